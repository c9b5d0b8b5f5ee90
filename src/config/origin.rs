//! Remembers the path of a configuration file, for reloading.

use std::path::{Path, PathBuf, absolute};
use std::time::SystemTime;

/// The file that a configuration was loaded from, if it can be reread. All values compare equal, so
/// that the path does not affect the equality of configurations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin(Option<LoadedFile>);

impl Origin {
    /// Records `path` if it is a regular file, since a pipe cannot be reread. The path is made
    /// absolute, because the working directory may change.
    #[expect(clippy::disallowed_methods, reason = "part of a load")]
    pub(crate) fn from_path(path: &Path) -> Self {
        let path = path.is_file().then(|| absolute(path).ok());
        Self(path.flatten().map(|path| LoadedFile {
            version: version(&path),
            path,
        }))
    }

    pub(crate) fn file(&self) -> Option<&LoadedFile> {
        self.0.as_ref()
    }
}

impl PartialEq for Origin {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Origin {}

/// A configuration file as it was loaded.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "redis"),
    expect(dead_code, reason = "in-memory nodes have no login")
)]
pub(crate) struct LoadedFile {
    pub(crate) path: PathBuf,
    version: Option<(SystemTime, u64)>,
}

#[cfg(feature = "redis")]
impl LoadedFile {
    pub(crate) fn has_changed(&self) -> bool {
        version(&self.path) != self.version
    }
}

/// Returns the file's modification time and length.
#[expect(clippy::disallowed_methods, reason = "part of a load")]
fn version(path: &Path) -> Option<(SystemTime, u64)> {
    let metadata = path.metadata().ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}
