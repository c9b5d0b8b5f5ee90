//! Reads a text file in UTF-8, or in UTF-16 with a byte order mark.

use std::io::{self, ErrorKind, Read};

/// The maximum size of a plan file.
pub(crate) const MAX_FILE_SIZE: u64 = 16 << 20;

/// Reads all of `source`, which may have at most `longest` bytes.
pub(crate) fn read(source: impl Read, longest: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    // Read one extra byte to detect an oversized file.
    source.take(longest + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > longest {
        let problem = match longest >> 20 {
            0 => format!("it is longer than {longest} bytes"),
            size => format!("it is longer than {size} MiB"),
        };
        return Err(io::Error::new(ErrorKind::FileTooLarge, problem));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        let problem = "it is neither UTF-8 nor UTF-16 with a byte order mark: save it as UTF-8";
        return Err(io::Error::new(ErrorKind::InvalidData, problem));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn wide(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Returns `text` in each supported encoding and line-ending style.
    pub(crate) fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let windows = text.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");
        vec![
            ("UTF-8", text.into()),
            ("UTF-8 with a mark", marked.clone().into()),
            ("Windows line ends", windows.into()),
            ("UTF-16", wide(&marked, u16::to_le_bytes)),
            ("UTF-16, big end first", wide(&marked, u16::to_be_bytes)),
        ]
    }

    #[test]
    fn one_text_however_it_is_saved() {
        let text = "# J\u{fc}rgen \u{1f980}\nreplicas = 3\n";
        for (how, bytes) in saved(text) {
            let read = read(&*bytes, MAX_FILE_SIZE).unwrap();
            assert_eq!(read.replace("\r\n", "\n"), text, "{how}");
        }
        assert_eq!(read(&b""[..], 0).unwrap(), "");
    }

    #[test]
    fn any_other_encoding_is_refused() {
        for (bytes, longest, problem) in [
            (&b"a\nM\xfcller"[..], 99, "save it as UTF-8"),
            (b"\xff\xfea", 99, "save it as UTF-8"),
            (b"\xff\xfe\x00\xdc", 99, "save it as UTF-8"),
            (&wide("ttl", u16::to_le_bytes), 99, "byte order mark"),
            (b"abc", 2, "longer than 2 bytes"),
        ] {
            let error = read(bytes, longest).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
