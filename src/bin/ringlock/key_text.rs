//! Formats keys, which may contain arbitrary bytes. Machine-readable output preserves the bytes,
//! and text output escapes control and invisible characters.

use std::fmt;

use serde::Serialize;

use crate::output::printable;

/// A key in JSON or YAML output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct KeyText {
    /// The key, with invalid UTF-8 replaced by U+FFFD.
    key: String,
    /// The key's bytes in hex, if they are not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    #[serde(skip)]
    bytes: Vec<u8>,
}

impl KeyText {
    pub(crate) fn new(key: impl AsRef<[u8]>) -> Self {
        let bytes = key.as_ref();
        let hex = || bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        Self {
            key: String::from_utf8_lossy(bytes).into(),
            key_hex: std::str::from_utf8(bytes).is_err().then(hex),
            bytes: bytes.into(),
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl fmt::Display for KeyText {
    /// Writes the escaped, human-readable form.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&self.bytes))
    }
}
