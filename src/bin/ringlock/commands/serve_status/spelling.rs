//! Spells keys so that a visitor can tell them apart, and reads such a spelling back.

use crate::output::printable;

/// What may follow the backslash of an escape.
const ESCAPES: &[u8] = br"\nrt0xu";

/// Returns `key` as the page shows it. Beyond the usual escapes, it has one for each space that a browser would hide, and
/// for each backslash that would look like an escape.
pub(super) fn spell(key: &[u8]) -> String {
    let mut bytes = Vec::new();
    for (at, &byte) in key.iter().enumerate() {
        let next = key.get(at + 1);
        let is_hidden = at == 0 || next.is_none_or(|&it| it == b' ');
        let starts_escape = |it: &u8| ESCAPES.contains(it) || !it.is_ascii_graphic();
        match byte {
            b' ' if is_hidden => bytes.extend(br"\x20"),
            b'\\' if next.is_some_and(starts_escape) => bytes.extend(br"\\"),
            _ => bytes.push(byte),
        }
    }
    printable(&bytes)
}

/// Returns the key that [`spell`] shows as `text`.
pub(super) fn read(mut text: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    while let Some((&first, rest)) = text.split_first() {
        let escape = (first == b'\\').then(|| read_escape(rest)).flatten();
        let (bytes, len) = escape.unwrap_or_else(|| (vec![first], 0));
        key.extend(bytes);
        text = &rest[len..];
    }
    key
}

/// Returns the bytes for the escape whose backslash is followed by `text`, and how much of `text` it takes.
fn read_escape(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    let number = |digits: &[u8]| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    Some(match text {
        [b'x', ..] => (vec![number(text.get(1..3)?)? as u8], 3),
        [b'u', b'{', rest @ ..] => {
            let len = rest.iter().position(|&it| it == b'}')?;
            (
                char::from_u32(number(&rest[..len])?)?.to_string().into(),
                len + 3,
            )
        }
        _ => (
            vec![
                b"\\\n\r\t\0"[ESCAPES[..5]
                    .iter()
                    .position(|it| Some(it) == text.first())?],
            ],
            1,
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_reads_back_as_its_key() {
        let parts: [&[u8]; 12] = [
            b" ",
            b"\\",
            b"n",
            b"x20",
            b"u{7}",
            b"\n",
            b"\xff",
            b"\x07",
            b"\0",
            b"J",
            "é".as_bytes(),
            "\u{202e}".as_bytes(),
        ];
        for number in 0..parts.len().pow(4) {
            let key = [0, 1, 2, 3]
                .map(|it| parts[number / parts.len().pow(it) % parts.len()])
                .concat();
            let text = spell(&key);
            assert_eq!(read(text.as_bytes()), key, "{text}");
            assert!(text.trim() == text && !text.contains("  "), "{text}");
        }
        assert_eq!(spell(br"App\Job 7"), r"App\Job 7");
    }
}
