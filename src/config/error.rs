//! The errors of a configuration.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::source_text::append_source;
use crate::proto::lease::TtlError;
use crate::proto::membership::decision::UnsafeSetup;
use crate::proto::membership::topology::TopologyError;
use crate::proto::redact::redact;

/// An invalid or unreadable configuration. As with [`Error`](crate::Error), `{:#}` prints the
/// source on the same line.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error(fmt = unread)]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        error: Arc<std::io::Error>,
    },
    /// The text is invalid TOML, or has an unknown, missing or malformed setting.
    #[error("{}line {line}: {message}", origin(path.as_deref()))]
    Syntax {
        /// The file, if the text is from one.
        path: Option<PathBuf>,
        /// The line number, starting at 1.
        line: usize,
        /// The problem in that line.
        message: String,
    },
    /// The nodes, ring settings and replica counts do not form a valid topology.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The default TTL is out of range.
    #[error(fmt = ttl_unfit)]
    Ttl(#[source] TtlError),
    /// A setting is out of range.
    #[error("{setting} = {value}: {remedy}")]
    Setting {
        /// The setting's name.
        setting: &'static str,
        /// The rejected value.
        value: String,
        /// The requirement that the value must meet.
        remedy: &'static str,
    },
    /// With this configuration, a key could get two holders in the cluster that was found or would
    /// be created.
    #[error("{problem}: {remedy}")]
    #[non_exhaustive]
    Conflict {
        /// The setting, and what it would cause.
        problem: String,
        /// The corrected setting.
        remedy: String,
    },
    /// A node's URL is invalid. The URL itself is not shown: it may contain a
    /// password.
    #[error("node {}: its url {problem}", redact(node))]
    Url {
        /// The node's name.
        node: String,
        /// The problem, and what to write instead.
        problem: String,
    },
}

#[doc(hidden)]
impl From<UnsafeSetup> for ConfigError {
    fn from(UnsafeSetup { problem, remedy }: UnsafeSetup) -> Self {
        Self::Conflict { problem, remedy }
    }
}

/// Prints the message and its source, because a `main` that returns an error shows this form.
impl fmt::Debug for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

fn unread(path: &Path, error: &Arc<std::io::Error>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "cannot read {}", redact(&path.to_string_lossy()))?;
    append_source(f, error)
}

fn ttl_unfit(error: &TtlError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str("router.ttl is invalid")?;
    append_source(f, error)
}

fn origin(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| format!("{}: ", path.display()))
}
