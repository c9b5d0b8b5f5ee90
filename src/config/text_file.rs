//! Reads text files in UTF-8 or UTF-16, with or without a byte order mark (BOM), and with any line
//! endings.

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
    decode(bytes).map_err(|problem| io::Error::new(ErrorKind::InvalidData, problem))
}

/// Detects the encoding of `bytes` and decodes them.
pub(crate) fn decode(mut bytes: Vec<u8>) -> Result<String, String> {
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => decode_utf16(&bytes[2..], u16::from_le_bytes),
        [0xfe, 0xff, ..] => decode_utf16(&bytes[2..], u16::from_be_bytes),
        // UTF-16 without a BOM: the first character is ASCII, and UTF-8 text has no NUL bytes.
        [1..=255, 0, ..] => decode_utf16(&bytes, u16::from_le_bytes),
        [0, 1..=255, ..] => decode_utf16(&bytes, u16::from_be_bytes),
        _ => {
            if bytes.starts_with(b"\xef\xbb\xbf") {
                bytes.drain(..3);
            }
            String::from_utf8(bytes).map_err(|error| {
                let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
                format!("line {line} is neither UTF-8 nor UTF-16: save the file as UTF-8")
            })
        }
    }?;
    // Convert classic Mac OS line endings (CR only).
    Ok(if text.contains('\r') && !text.contains('\n') {
        text.replace('\r', "\n")
    } else {
        text
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    match (String::from_utf16(&units), rest) {
        (Ok(text), []) => Ok(text),
        _ => Err("it starts as UTF-16 but is malformed: save the file as UTF-8".into()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns `text` in each supported encoding and line-ending style.
    pub(crate) fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let wide = |text: &str, bytes: fn(u16) -> [u8; 2]| {
            let units = text.encode_utf16().map(bytes);
            units.collect::<Vec<_>>().concat()
        };
        let windows = text.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");
        vec![
            ("UTF-8", text.into()),
            ("UTF-8 with a mark", marked.clone().into()),
            ("Windows line ends", windows.clone().into()),
            ("old Mac line ends", text.replace('\n', "\r").into()),
            ("UTF-16", wide(&marked, u16::to_le_bytes)),
            ("UTF-16, big end first", wide(&marked, u16::to_be_bytes)),
            ("UTF-16 without a mark", wide(&windows, u16::to_le_bytes)),
            (
                "UTF-16, big end first, without a mark",
                wide(&windows, u16::to_be_bytes),
            ),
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
    fn a_binary_file_is_reported() {
        for (bytes, longest, problem) in [
            (&b"a\nM\xfcller"[..], 99, "line 2 is neither UTF-8"),
            (b"\xff\xfea", 99, "malformed"),
            (b"\xff\xfe\x00\xdc", 99, "malformed"),
            (b"abc", 2, "longer than 2 bytes"),
        ] {
            let error = read(bytes, longest).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
