//! Serializes a lease so that it can be handed over to another process.

use std::fmt::{self, Write};
use std::str::FromStr;

use xxhash_rust::xxh3::xxh3_64;

use crate::confusables::is_invisible;
use crate::lease::{Key, MAX_KEY_BYTES, Token};

/// The prefix of a serialized lease, including the format version.
const PREFIX: &str = "ringlock-lease:1:";

/// The maximum length of a serialized lease in bytes. Fits the longest key and token in hex.
const MAX_TEXT: usize = 4096;

/// The data that a process needs to adopt a lease that was handed over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedOver {
    /// The locked key.
    pub key: Key,
    /// The token whose entries are taken over.
    pub token: Token,
}

/// An error from parsing a serialized lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandedOverError {
    /// The string has an unsupported format version.
    #[error(
        "the serialized lease has a format that this version of ringlock cannot read: upgrade ringlock"
    )]
    Form,
    /// The string is not a serialized lease, or is incomplete.
    #[error(
        "the serialized lease is invalid or truncated: pass the whole string that Guard::hand_over returned"
    )]
    Malformed,
}

impl fmt::Display for HandedOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, token) = (hex(self.key.as_bytes()), hex(&self.token.stored()));
        let content = format!("{key}:{token}");
        write!(f, "{PREFIX}{content}:{:016x}", checksum(&content))
    }
}

impl FromStr for HandedOver {
    type Err = HandedOverError;

    fn from_str(text: &str) -> Result<Self, HandedOverError> {
        use HandedOverError::{Form, Malformed};
        // Files and pipes often add a trailing newline.
        let text = text.trim_matches(is_invisible);
        let Some(rest) = text.strip_prefix(PREFIX) else {
            let is_ours = text.starts_with("ringlock-lease:");
            return Err(if is_ours { Form } else { Malformed });
        };
        let read = || {
            let (content, digits) = rest.rsplit_once(':').filter(|_| text.len() <= MAX_TEXT)?;
            let (key, token) = content.split_once(':')?;
            let is_whole = format!("{:016x}", checksum(content)) == digits;
            let key = Key::new(bytes(key).filter(|_| is_whole)?).ok()?;
            let token = Token::from_stored(&bytes(token)?)?;
            Some(Self { key, token })
        };
        read().ok_or(Malformed)
    }
}

/// Returns the checksum that detects a truncated string.
fn checksum(content: &str) -> u64 {
    xxh3_64(content.as_bytes())
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a `String` does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

fn bytes(hex: &str) -> Option<Vec<u8>> {
    let pairs = hex.as_bytes().chunks(2);
    let byte = |pair: &[u8]| match pair {
        [a, b] if a.is_ascii_hexdigit() && b.is_ascii_hexdigit() => {
            u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()
        }
        _ => None,
    };
    pairs.map(byte).collect()
}

const _: () = assert!(MAX_TEXT > 2 * MAX_KEY_BYTES + 2 * Token::MAX_STORED + 64);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::{RecallId, with_note};

    fn samples() -> Vec<HandedOver> {
        let id = RecallId::from_random(7);
        let tokens = [
            Token::new(7, None),
            Token::new(u128::MAX, Some("web:1".into())),
            Token::recallable(1, with_note(Some("büro"), "a:b c"), Some(id)),
            Token::recallable(1, with_note(None, &"n".repeat(512)), Some(id)),
        ];
        let keys = [&b"k"[..], b"a\r\n:\0\xff", &[0xff; MAX_KEY_BYTES]];
        let all = keys
            .iter()
            .flat_map(|key| tokens.iter().map(move |token| (key, token)));
        all.map(|(key, token)| HandedOver {
            key: Key::new(key).unwrap(),
            token: token.clone(),
        })
        .collect()
    }

    #[test]
    fn a_serialized_lease_round_trips() {
        for lease in samples() {
            let text = lease.to_string();
            assert!(text.len() <= MAX_TEXT && text.bytes().all(|byte| byte.is_ascii_graphic()));
            assert_eq!(format!("\u{feff} {text}\r\n").parse(), Ok(lease.clone()));
            assert_eq!(text.parse(), Ok(lease));
        }
    }

    #[test]
    fn a_truncated_or_altered_token_is_refused() {
        let text = samples()[1].to_string();
        for end in 0..text.len() {
            assert!(text[..end].parse::<HandedOver>().is_err(), "{end}");
            let mut altered = text.clone().into_bytes();
            altered[end] ^= 1;
            let altered = String::from_utf8(altered).unwrap();
            assert!(altered.parse::<HandedOver>().is_err(), "{altered}");
        }
        let later = text.replacen(":1:", ":2:", 1);
        assert_eq!(later.parse::<HandedOver>(), Err(HandedOverError::Form));
        let long = "0".repeat(MAX_TEXT);
        let malformed = Err(HandedOverError::Malformed);
        assert_eq!(format!("{PREFIX}{long}").parse::<HandedOver>(), malformed);
    }
}
