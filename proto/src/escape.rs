//! Escapes untrusted text for display in errors, logs and tables.

use std::fmt::Write;

use crate::redact::redact;

/// Returns `text` for display, truncated with an ellipsis once the output reaches `max` bytes.
///
/// Hides passwords, and escapes invalid UTF-8 and the characters that a terminal or log would
/// interpret: control characters, escape sequences and bidirectional marks.
pub fn for_display(text: &[u8], max: usize) -> String {
    let mut out = String::new();
    for chunk in text.utf8_chunks() {
        let valid = redact(chunk.valid());
        let invalid = chunk.invalid().iter().map(Err);
        let mut follows_script = false;
        for part in valid.chars().map(Ok).chain(invalid) {
            if out.len() >= max {
                return out + "…";
            }
            // Emoji and many scripts need combining marks and joiners, which may continue an identifier.
            // After ASCII they are escaped, because they would make two keys look alike.
            let is_joined = follows_script
                && part.is_ok_and(|it| !it.is_ascii() && unicode_ident::is_xid_continue(it));
            follows_script =
                is_joined || part.is_ok_and(|it| !it.is_ascii() && it.escape_debug().len() == 1);
            // Writing to a `String` does not fail.
            _ = match part {
                // Printable ASCII is unchanged, including quotes and backslashes.
                Ok(char @ ' '..='~') => out.write_char(char),
                Ok(char) if is_joined => out.write_char(char),
                Ok(char) => write!(out, "{}", char.escape_debug()),
                Err(byte) => write!(out, "\\x{byte:02x}"),
            };
        }
    }
    out
}

/// Returns `text` as a single shell word, quoted if necessary.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "/:._-@,+%=".contains(char);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.into()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_and_joiners_are_shown_except_after_ascii() {
        for text in ["हिन्दी", "น้ำ", "❤\u{fe0f}", "👩\u{200d}💻"] {
            assert_eq!(for_display(text.as_bytes(), 99), text);
        }
        for (text, shown) in [("a\u{200d}", r"a\u{200d}"), ("é\u{202e}", r"é\u{202e}")] {
            assert_eq!(for_display(text.as_bytes(), 99), shown);
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            for_display(b"a\x1b[31m\r\nb\x07", 99),
            "a\\u{1b}[31m\\r\\nb\\u{7}"
        );
        assert_eq!(
            for_display("x\u{202e}y\u{9b}".as_bytes(), 99),
            "x\\u{202e}y\\u{9b}"
        );
        assert_eq!(for_display(b"\xff!", 99), "\\xff!");
        for plain in ["web-1:42", "b\u{fc}ro \"7\" o'clock \\o/", ""] {
            assert_eq!(for_display(plain.as_bytes(), 99), plain);
        }
    }

    #[test]
    fn a_word_stays_one_word_in_a_shell() {
        assert_eq!(shell_quote("redis://a:1/2"), "redis://a:1/2");
        assert_eq!(shell_quote("unix:///s?db=2"), "'unix:///s?db=2'");
        assert_eq!(shell_quote(""), "''");
        assert_eq!(shell_quote("it's"), r"'it'\''s'");
    }

    #[test]
    fn long_text_is_truncated() {
        assert_eq!(for_display(b"abcdef", 6), "abcdef");
        assert_eq!(for_display(b"abcdefg", 6), "abcdef…");
        assert!(for_display(&[0x1b; 1 << 20], 100).len() < 120);
        assert!(for_display("\u{fc}".repeat(100).as_bytes(), 10).len() < 20);
    }
}
