//! Formats an error and its source on one line.

use std::fmt;

/// Appends the text of `source` if the error is formatted with `{:#}`.
pub(crate) fn append_source(f: &mut fmt::Formatter<'_>, source: &dyn fmt::Display) -> fmt::Result {
    if f.alternate() {
        write!(f, ": {source:#}")?;
    }
    Ok(())
}
