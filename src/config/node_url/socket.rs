//! The path in the URL of a Unix socket.

use std::fmt::Write;
use std::path::{Path, PathBuf};

/// Decodes the path of a `unix://` URL.
#[cfg(unix)]
pub(super) fn socket_path(encoded: &str) -> Result<PathBuf, String> {
    use std::os::unix::ffi::OsStringExt;

    let bytes: Vec<u8> = percent_encoding::percent_decode_str(encoded).collect();
    if !encoded.starts_with('/') || bytes.contains(&0) {
        return Err(format!("has no absolute path: {}", super::HELP));
    }
    Ok(std::ffi::OsString::from_vec(bytes).into())
}

#[cfg(windows)]
pub(super) fn socket_path(_: &str) -> Result<PathBuf, String> {
    Err(
        "names a Unix socket, which ringlock does not support on Windows: use redis://127.0.0.1:6379"
            .into(),
    )
}

/// Formats a socket path for a URL, percent-encoding only the bytes that would be misread.
pub(super) fn printed(path: &Path) -> String {
    let mut text = String::new();
    let encode = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "%{byte:02X}");
        }
    };
    let bytes = path.as_os_str().as_encoded_bytes();
    let ends_blank = bytes.last() == Some(&b' ');
    let bytes = bytes.strip_suffix(b" ").unwrap_or(bytes);
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            // `${` would name an environment variable.
            if char.is_control() || matches!(char, '%' | '?' | '#' | '{') {
                encode(&mut text, char.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(char);
            }
        }
        encode(&mut text, chunk.invalid());
    }
    if ends_blank {
        encode(&mut text, b" ");
    }
    text
}
