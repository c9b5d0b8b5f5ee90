//! Remembers the path of a configuration file, for reloading.

use std::path::{Path, PathBuf, absolute};

/// The file that a configuration was loaded from, if it can be reread. All values compare equal, so
/// that the path does not affect the equality of configurations.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin(
    #[cfg_attr(
        not(feature = "redis"),
        expect(dead_code, reason = "in-memory nodes have no login")
    )]
    Option<PathBuf>,
);

impl Origin {
    /// Records `path` if it is a regular file, since a pipe cannot be reread. The path is made
    /// absolute, because the working directory may change.
    pub(crate) fn from_path(path: &Path) -> Self {
        let path = path.is_file().then(|| absolute(path).ok());
        Self(path.flatten())
    }

    #[cfg(feature = "redis")]
    pub(crate) fn path(&self) -> Option<&Path> {
        self.0.as_deref()
    }
}

impl PartialEq for Origin {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Origin {}
