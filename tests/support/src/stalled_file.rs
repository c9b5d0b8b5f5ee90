//! A file on a volume that does not answer.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, mkfifoat};

/// Puts a FIFO in the place of a file, so that every read blocks. Dropping it restores the file.
#[derive(Debug)]
pub struct StalledFile {
    path: PathBuf,
    contents: Vec<u8>,
    /// The FIFO's only writer. Its readers get an answer when it is closed.
    writer: File,
}

impl StalledFile {
    /// Stalls the file at `path`.
    pub fn new(path: &Path) -> Self {
        let (contents, fifo) = (fs::read(path).expect("a file"), path.with_extension("fifo"));
        mkfifoat(CWD, &fifo, Mode::RUSR | Mode::WUSR).expect("a FIFO");
        let writer = File::options().read(true).write(true).open(&fifo);
        let writer = writer.expect("the FIFO");
        fs::rename(fifo, path).expect("the directory");
        Self {
            path: path.into(),
            contents,
            writer,
        }
    }
}

impl Drop for StalledFile {
    fn drop(&mut self) {
        let restored = self.path.with_extension("restored");
        let _ = fs::write(&restored, &self.contents);
        let _ = fs::rename(restored, &self.path);
        let _ = self.writer.write_all(&self.contents);
    }
}
