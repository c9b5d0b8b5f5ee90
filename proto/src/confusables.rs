//! Normalizes strings that look alike.

/// Returns true for whitespace and invisible characters, which often appear in pasted text.
pub fn is_invisible(char: char) -> bool {
    matches!(char, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2064}' | '\u{feff}')
        || char.is_whitespace()
}

/// Trims whitespace and invisible characters from a label. Returns `None` if nothing remains.
pub fn trimmed(label: Option<&str>) -> Option<String> {
    let label = label?.trim_matches(is_invisible);
    (!label.is_empty()).then(|| label.into())
}

/// Normalizes `text` for comparison: removes invisible characters, converts whitespace to spaces,
/// lowercases, and trims.
pub fn normalize(text: &str) -> String {
    let seen = text.chars().filter_map(|char| match char {
        char if char.is_whitespace() => Some(' '),
        char => (!is_invisible(char)).then_some(char),
    });
    let seen: String = seen.flat_map(char::to_lowercase).collect();
    seen.trim().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_around_a_label_are_no_part_of_it() {
        for (label, expected) in [
            ("rack7", Some("rack7")),
            (" rack 7\t", Some("rack 7")),
            ("rack7\u{a0}", Some("rack7")),
            ("\u{feff}rack7\u{200b}", Some("rack7")),
            (" ", None),
        ] {
            assert_eq!(trimmed(Some(label)).as_deref(), expected, "{label:?}");
        }
    }

    #[test]
    fn confusable_labels_normalize_alike() {
        for text in ["Rack 7", "rack\u{a0}7", " ra\u{ad}ck 7", "rack 7\u{200b}"] {
            assert_eq!(normalize(text), "rack 7", "{text:?}");
        }
    }
}
