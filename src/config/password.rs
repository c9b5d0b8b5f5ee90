//! Passwords that may change while a router runs.

use std::fmt;
#[cfg(feature = "redis")]
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[cfg(feature = "redis")]
use crate::config::text_file;
use crate::proto::redact::HIDDEN;

/// A password that can be rotated while a router runs. It is reread for every connection attempt,
/// including the retry after a failed login.
///
/// Rotation does not affect open connections. To avoid failed logins, add the new password on the
/// server (`ACL SETUSER ringlock >NEW`), update the file, and then remove the old one (`<OLD`).
///
/// ```
/// use std::sync::{Arc, Mutex};
/// use ringlock::{NodeConfig, Password};
///
/// let node = NodeConfig::new("a", "redis://10.0.0.1").username("ringlock");
/// let from_file = node.clone().password(Password::file("/run/secrets/redis"));
///
/// // Or whatever the code has that renews it:
/// let token = Arc::new(Mutex::new(String::from("the first")));
/// let from_code = node.password(Password::from_fn(move || {
///     Ok(token.lock().map_err(|_| "whoever renews it has panicked")?.clone())
/// }));
/// ```
#[derive(Clone)]
pub struct Password(Source);

#[derive(Clone)]
enum Source {
    #[cfg(feature = "redis")]
    Written(String),
    File(PathBuf),
    Code(Arc<Provider>),
}

type Problem = Box<dyn std::error::Error + Send + Sync>;
type Provider = dyn Fn() -> Result<String, Problem> + Send + Sync;

impl Password {
    /// Creates a password that is read from a file, ignoring surrounding whitespace and newlines.
    /// If a read takes longer than a second, the last password is used.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self(Source::File(path.into()))
    }

    /// Creates a password that is supplied by a callback.
    ///
    /// `provide` is called for every connection attempt; concurrent attempts share a call. It runs on a
    /// separate thread, with the runtime and the signal mask of the code that created the router. A slow
    /// call delays the connection, so prefer a value that other code has already fetched.
    /// **Give it a timeout**: once eight calls hang, it is not called again, and the last password is used.
    /// Its errors appear in messages, and must not contain secrets.
    pub fn from_fn(provide: impl Fn() -> Result<String, Problem> + Send + Sync + 'static) -> Self {
        Self(Source::Code(Arc::new(provide)))
    }

    /// Creates a fixed password.
    #[cfg(feature = "redis")]
    pub(crate) fn written(password: impl Into<String>) -> Self {
        Self(Source::Written(password.into()))
    }

    /// Returns true if reading the password runs the application's code.
    #[cfg(feature = "redis")]
    pub(crate) fn is_callback(&self) -> bool {
        matches!(self.0, Source::Code(_))
    }

    /// Returns the password if it never changes, and so needs no read.
    #[cfg(feature = "redis")]
    pub(crate) fn fixed(&self) -> Option<&str> {
        match &self.0 {
            Source::Written(password) => Some(password),
            _ => None,
        }
    }

    /// Returns the current password, or a message that explains why it is unavailable. May block.
    #[cfg(feature = "redis")]
    pub(crate) fn get(&self) -> Result<String, String> {
        match &self.0 {
            Source::Written(password) => Ok(password.clone()),
            Source::File(path) => read(path),
            Source::Code(provide) => {
                let provided = catch_unwind(AssertUnwindSafe(|| provide()));
                provided
                    .map_err(|_| "the password provider panicked")?
                    .map_err(|error| format!("cannot get the password: {error}"))
            }
        }
    }

    /// Describes the source of the credentials, for the error after a failed login.
    #[cfg(feature = "redis")]
    pub(crate) fn describe_source(&self) -> String {
        match &self.0 {
            Source::Written(_) => "user and password in the node's url".into(),
            Source::File(path) => format!("username, and the password in {}", path.display()),
            Source::Code(_) => "username, and the password provider".into(),
        }
    }
}

#[cfg(feature = "redis")]
#[expect(clippy::disallowed_methods, reason = "part of Password::get")]
fn read(path: &std::path::Path) -> Result<String, String> {
    /// The maximum size of a password file, in bytes.
    const MAX_FILE_SIZE: u64 = 64 * 1024;
    let about = |problem: &dyn fmt::Display| {
        let path = path.display();
        format!("the password_file {path} cannot be read: {problem}")
    };
    let text = std::fs::File::open(path).and_then(|file| text_file::read(file, MAX_FILE_SIZE));
    let text = text.map_err(|error| about(&error))?;
    match text.trim() {
        "" => Err(about(&"it is empty")),
        password => Ok(password.into()),
    }
}

impl<'de> Deserialize<'de> for Password {
    /// Deserializes the path of a password file.
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        PathBuf::deserialize(input).map(Self::file)
    }
}

impl Serialize for Password {
    /// Serializes the path of the password file, or `***` for any other source.
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Source::File(path) => path.serialize(out),
            _ => out.serialize_str(HIDDEN),
        }
    }
}

impl PartialEq for Password {
    /// Returns true for the same path, the same callback or the same fixed password.
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            #[cfg(feature = "redis")]
            (Source::Written(own), Source::Written(other)) => own == other,
            (Source::File(own), Source::File(other)) => own == other,
            (Source::Code(own), Source::Code(other)) => Arc::ptr_eq(own, other),
            _ => false,
        }
    }
}

impl Eq for Password {}

impl fmt::Debug for Password {
    /// Shows the source, never the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Password");
        if let Source::File(path) = &self.0 {
            shown.field("file", path);
        }
        shown.finish_non_exhaustive()
    }
}

#[cfg(feature = "redis")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::text_file::tests::saved;

    #[test]
    fn files_are_read_again_and_without_their_line_end() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("password");
        let password = Password::file(&path);
        let missing = password.get().unwrap_err();
        assert!(missing.contains("password_file") && missing.contains("No such file"));
        for (text, expected) in [("one\n", "one"), ("t w o\r\n", "t w o"), (" 3 ", "3")] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(password.get().unwrap(), expected);
        }
        for (bytes, expected) in [
            (b"\n".to_vec(), "empty"),
            (vec![b'a'; 70_000], "longer than"),
            (vec![0xff], "UTF-8"),
        ] {
            std::fs::write(&path, bytes).unwrap();
            let problem = password.get().unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    #[test]
    fn a_password_is_the_same_however_it_is_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (how, bytes) in saved("s3%41cret\n") {
            std::fs::write(&file, bytes).unwrap();
            let password = Password::file(file.path()).get();
            assert_eq!(password.unwrap(), "s3%41cret", "{how}");
        }
    }

    #[test]
    fn no_password_is_shown() {
        let provider = Password::from_fn(|| Ok("s3cret".into()));
        let shown = format!("{provider:?}{:?}", Password::written("s3cret"));
        assert!(!shown.contains("s3cret"), "{shown}");
        assert_eq!(provider.get().unwrap(), "s3cret");
    }
}
