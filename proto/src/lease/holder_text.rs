//! A holder's label and per-lock note. They share one string, so a lock without a note uses no
//! space for it.

use std::fmt;
use std::sync::Arc;

use crate::escape::for_display;

/// The longest holder label, in bytes.
pub const MAX_LABEL_BYTES: usize = 64;

/// The longest note, in bytes.
pub const MAX_NOTE_BYTES: usize = 512;

/// The longest label as displayed, in bytes: every byte of it may be escaped.
const MAX_SHOWN_LABEL: usize = 8 * MAX_LABEL_BYTES;

/// The longest note as displayed, in bytes. A note with many escapes is truncated.
const MAX_SHOWN_NOTE: usize = 2 * MAX_NOTE_BYTES;

/// Separates the label from the note. Neither contains control characters.
const NOTE_SEPARATOR: char = '\n';

/// A label, or a label and a note.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HolderText(Option<Arc<str>>);

/// Joins a label and a note into the text for [`Token::new`](crate::lease::Token::new).
pub fn with_note(label: Option<&str>, note: &str) -> Option<Arc<str>> {
    let label = label.unwrap_or_default();
    match note {
        "" => (!label.is_empty()).then(|| label.into()),
        note => Some(format!("{label}{NOTE_SEPARATOR}{note}").into()),
    }
}

impl HolderText {
    /// Creates the text, truncated to [`MAX_LABEL_BYTES`] and [`MAX_NOTE_BYTES`].
    #[inline]
    pub(crate) fn new(text: Option<Arc<str>>) -> Self {
        let text = text.filter(|text| !text.is_empty());
        match text {
            Some(text) if text.len() > MAX_LABEL_BYTES => Self(truncate(text)),
            text => Self(text),
        }
    }

    /// Parses stored text and escapes it for display.
    pub(crate) fn from_stored(stored: &[u8]) -> Self {
        let mut parts = stored.splitn(2, |&byte| byte == NOTE_SEPARATOR as u8);
        let mut part = |max: usize, most_shown| {
            let part = parts.next().unwrap_or_default();
            for_display(&part[..part.len().min(max)], most_shown)
        };
        let label = part(MAX_LABEL_BYTES, MAX_SHOWN_LABEL);
        Self(with_note(
            Some(&label),
            &part(MAX_NOTE_BYTES, MAX_SHOWN_NOTE),
        ))
    }

    /// Returns the whole text, as it is stored.
    #[inline]
    pub(crate) fn get(&self) -> Option<&str> {
        self.0.as_deref()
    }

    pub(crate) fn label(&self) -> Option<&str> {
        let (label, _) = self.parts();
        (!label.is_empty()).then_some(label)
    }

    pub(crate) fn note(&self) -> Option<&str> {
        self.parts().1
    }

    fn parts(&self) -> (&str, Option<&str>) {
        let text = self.0.as_deref().unwrap_or_default();
        match text.split_once(NOTE_SEPARATOR) {
            Some((label, note)) => (label, Some(note)),
            None => (text, None),
        }
    }
}

/// Truncates the label and the note to their maximum lengths.
fn truncate(text: Arc<str>) -> Option<Arc<str>> {
    let (label, note) = text.split_once(NOTE_SEPARATOR).unwrap_or((&text, ""));
    if label.len() <= MAX_LABEL_BYTES && note.len() <= MAX_NOTE_BYTES {
        return Some(text);
    }
    // A part is dropped if its limit falls inside a character. This is only a fallback, because
    // callers truncate their own text.
    let part = |part: &str, max: usize| {
        if part.len() <= max {
            Some(part.to_owned())
        } else {
            part.get(..max).map(Into::into)
        }
    };
    let note = part(note, MAX_NOTE_BYTES).unwrap_or_default();
    with_note(part(label, MAX_LABEL_BYTES).as_deref(), &note)
}

impl fmt::Display for HolderText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label().unwrap_or("an unnamed holder"))?;
        self.note().map_or(Ok(()), |note| write!(f, " ({note})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{Holder, RecallId, Token};

    #[test]
    fn a_note_is_stored_after_the_label() {
        let id = RecallId::from_random(0xab);
        for (label, recall, stored) in [
            (Some("web:1"), None, " web:1\njob 17"),
            (None, None, " \njob 17"),
            (Some("web:1"), Some(id), " web:1\njob 17\t000000ab"),
        ] {
            let token = Token::recallable(7, with_note(label, "job 17"), recall);
            let whole = token.stored();
            assert_eq!(whole[32..], *stored.as_bytes());
            assert_eq!(whole.len(), token.stored_len());
            let holder = token.holder();
            assert_eq!((holder.label(), holder.note()), (label, Some("job 17")));
            assert_eq!(holder.recall_id(), recall);
            assert!(holder.to_string().ends_with(" (job 17)"), "{holder}");
        }
        let plain = Token::new(7, with_note(Some("web:1"), ""));
        assert_eq!(plain.stored()[32..], *b" web:1");
        assert_eq!(plain.holder().note(), None);
    }

    #[test]
    fn overlong_text_is_truncated() {
        let (label, note) = ("l".repeat(99), "n".repeat(999));
        let token = Token::new(7, with_note(Some(&label), &note));
        let longest = 32 + 1 + MAX_LABEL_BYTES + 1 + 512;
        assert_eq!(token.stored_len(), longest);
        // Other clients may store anything.
        let stored = format!("{:032x} {label}\n{note}{note}", 7);
        let holder = Holder::from_stored(stored.as_bytes());
        assert_eq!(holder.label(), Some(&label[..MAX_LABEL_BYTES]));
        assert_eq!(holder.note(), Some(&note[..MAX_NOTE_BYTES]));
        let hostile = format!("{:032x} x\n{}", 7, "\u{1b}\n".repeat(300));
        let shown = Holder::from_stored(hostile.as_bytes()).to_string();
        assert!(shown.len() < MAX_SHOWN_NOTE + 20 && !shown.contains(char::is_control));
    }
}
