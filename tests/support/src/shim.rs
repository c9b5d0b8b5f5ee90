//! A library preloaded into a server to step or slew its wall clock and to simulate a full disk.
//! Linux only.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

use crate::c_library::compile_c;

/// Compiles the library into `directory`. If unsupported, says so on stdout and returns `None`.
pub fn compile(directory: &Path) -> Option<PathBuf> {
    if !cfg!(target_os = "linux") {
        println!("NOT RUN: stepped clocks and full disks, which are had on Linux only");
        return None;
    }
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/shim.c");
    Some(compile_c(source, directory.join("shim.so")))
}

/// The settings of one server's shim.
#[derive(Debug)]
pub struct Shim {
    library: PathBuf,
    reported: PathBuf,
    step_millis: i64,
}

impl Shim {
    /// Creates a shim from the compiled `library`. Each server needs its own settings file.
    pub fn new(library: PathBuf, reported: PathBuf) -> Self {
        std::fs::write(&reported, [0; 32]).expect("a file");
        Self {
            library,
            reported,
            step_millis: 0,
        }
    }

    /// Returns the environment variables that enable the shim in a server.
    pub fn environment(&self) -> Vec<(String, PathBuf)> {
        vec![
            ("LD_PRELOAD".into(), self.library.clone()),
            ("RINGLOCK_SHIM".into(), self.reported.clone()),
        ]
    }

    /// Steps the wall clock forward by `millis`, or backward if negative.
    pub fn step(&mut self, millis: i64) {
        self.step_millis += millis;
        self.report(0, self.step_millis);
    }

    /// Slews the wall clock, so that it runs fast by `ppm` parts per million. Call at most once per
    /// server.
    pub fn correct(&self, ppm: i64) {
        let time = clock_gettime(ClockId::Monotonic);
        self.report(24, time.tv_sec * 1_000_000_000 + time.tv_nsec);
        self.report(16, ppm);
    }

    /// Makes every write to a file fail, or stops that.
    pub fn fill_disk(&self, is_full: bool) {
        self.report(8, is_full.into());
    }

    fn report(&self, at: u64, number: i64) {
        let file = OpenOptions::new().write(true).open(&self.reported);
        file.expect("the file")
            .write_all_at(&number.to_ne_bytes(), at)
            .expect("a write");
    }
}
