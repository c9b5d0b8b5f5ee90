//! The components of a lease: its key, its holder's token, and its fencing token.

mod fence;
mod fence_range;
mod handed_over;
mod holder;
mod holder_text;
mod inline_key;
mod into_key;
mod loss;
mod mode;
mod permit;
#[cfg(feature = "redis-1")]
mod redis;
mod stamp;
mod ttl;
mod uncompared;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU32;
use std::sync::Arc;

use serde::{Serialize, Serializer};

pub use self::fence::{Fence, FenceBlock, FenceError, MAX_BLOCK};
pub use self::fence_range::{Counting, FenceRange, MAX_RANGE_SIZE};
pub use self::handed_over::{HandedOver, HandedOverError};
pub use self::holder::{Circumstances, Holder};
use self::holder_text::HolderText;
pub use self::holder_text::{MAX_LABEL_BYTES, MAX_NOTE_BYTES, with_note};
use self::inline_key::InlineKey;
pub use self::into_key::IntoKey;
pub use self::loss::Loss;
pub use self::mode::Mode;
use self::permit::PermitKey;
pub use self::permit::{MAX_PERMITS, Permit};
pub use self::stamp::{stamped, with_kind_of_call};
pub use self::ttl::{Ttl, TtlError};
use crate::hex;

/// The longest key, in bytes.
pub const MAX_KEY_BYTES: usize = 1024;

/// The number of epochs that a forced view adds to the highest known epoch, to cover views that
/// unreachable nodes may have decided (F2).
pub const FORCE_EPOCH_GAP: u32 = 1024;

/// The name of a resource to lock: 1 to 1,024 arbitrary bytes.
///
/// The keys of a semaphore's permits are separate from all other keys.
#[derive(Clone)]
pub struct Key(KeyBytes);

#[derive(Clone)]
enum KeyBytes {
    Inline(InlineKey),
    Shared(Arc<[u8]>),
    Permit(Arc<PermitKey>),
}

/// Why bytes are not a valid [`Key`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key is empty.
    #[error("a lock key must not be empty: specify the resource to lock")]
    Empty,
    /// More than [`MAX_KEY_BYTES`].
    #[error(
        "a lock key of {len} bytes is too long: the maximum is {MAX_KEY_BYTES}; use a hash of the key"
    )]
    TooLong {
        /// Length of the key that was refused, in bytes.
        len: usize,
    },
    /// The key is in the namespace that ringlock reserves for its own state.
    #[error(
        "the lock key {key:?} is reserved: keys that begin with {reserved:?} hold ringlock's metadata"
    )]
    Reserved {
        /// The key that was refused.
        key: String,
        /// The prefix reserved for ringlock.
        reserved: String,
    },
}

impl Key {
    /// Creates a key from a copy of `bytes`.
    ///
    /// # Errors
    /// [`KeyError::Empty`] and [`KeyError::TooLong`].
    pub fn new(bytes: impl AsRef<[u8]>) -> Result<Self, KeyError> {
        let bytes = bytes.as_ref();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            len if len > MAX_KEY_BYTES => Err(KeyError::TooLong { len }),
            _ => Ok(Self(match InlineKey::new(bytes) {
                Some(key) => KeyBytes::Inline(key),
                None => KeyBytes::Shared(bytes.into()),
            })),
        }
    }

    /// Creates a key from the `Display` output of `id`.
    ///
    /// # Errors
    /// The errors of [`Key::new`].
    pub fn display(id: impl fmt::Display) -> Result<Self, KeyError> {
        Self::new(id.to_string())
    }

    /// Returns the key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            KeyBytes::Inline(key) => key.as_bytes(),
            KeyBytes::Shared(bytes) => bytes,
            KeyBytes::Permit(permit) => &permit.name,
        }
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        if let (KeyBytes::Inline(key), KeyBytes::Inline(other)) = (&self.0, &other.0) {
            return key == other;
        }
        self.as_bytes() == other.as_bytes()
            && self.as_permit().is_some() == other.as_permit().is_some()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        let kind = |key: &Self| key.as_permit().is_some();
        let order = self.as_bytes().cmp(other.as_bytes());
        order.then_with(|| kind(self).cmp(&kind(other)))
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_bytes().escape_ascii().fmt(f)
    }
}

/// Serializes the key in its `Display` form, which escapes bytes that are not printable ASCII.
impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// Identifies a router that retains idle leases, so that other clients can recall them (I4). If two
/// routers share an ID, a recall reaches both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecallId(NonZeroU32);

/// Digits of a displayed [`RecallId`].
const RECALL_DIGITS: usize = 8;

/// Separates the recall ID from the holder's label and note, which contain no tabs.
const RECALL_SEPARATOR: u8 = b'\t';

impl RecallId {
    /// Creates an ID from random bits.
    pub fn from_random(random: u64) -> Self {
        Self(NonZeroU32::new(random as u32).unwrap_or(NonZeroU32::MIN))
    }

    fn digits(self) -> [u8; RECALL_DIGITS] {
        let digits = hex::digits(u128::from(self.0.get()));
        std::array::from_fn(|at| digits[hex::DIGITS - RECALL_DIGITS + at])
    }

    /// Splits the recall ID, if any, off the end of a stored label.
    fn split(label: &[u8]) -> (&[u8], Option<Self>) {
        let read = || {
            let (rest, digits) = label.split_last_chunk::<RECALL_DIGITS>()?;
            let (mark, label) = rest.split_last()?;
            let number = u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
            let id = Self(NonZeroU32::new(number)?);
            // Accept only the canonical spelling, because the ID is part of a Pub/Sub channel name.
            (*mark == RECALL_SEPARATOR && id.digits() == *digits).then_some((label, Some(id)))
        };
        read().unwrap_or((label, None))
    }
}

impl fmt::Display for RecallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// Length of the random part of a stored token: 128 bits in hex.
const RANDOM_LEN: usize = hex::DIGITS;

/// Identifies the owner of an entry: 128 random bits, unique to each attempt, and the holder's
/// label.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token {
    /// Not a `u128`, whose alignment would add 8 bytes to every request.
    random: [u64; 2],
    label: Arc<TokenLabel>,
}

/// The holder metadata in a token. Most tokens of a router share one instance.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenLabel {
    text: HolderText,
    recall: Option<RecallId>,
    mode: Mode,
}

impl TokenLabel {
    /// Creates the metadata for exclusive leases.
    ///
    /// `text` is the holder's label, or the result of [`with_note`]. It is truncated to
    /// [`MAX_LABEL_BYTES`] and [`MAX_NOTE_BYTES`]. `recall` identifies the router if the lease may
    /// be retained after its caller finishes.
    pub fn new(text: Option<Arc<str>>, recall: Option<RecallId>) -> Self {
        Self {
            text: HolderText::new(text),
            recall,
            mode: Mode::Exclusive,
        }
    }
}

impl Hash for Token {
    /// Hashes the random bits, which identify the holder, and the mode.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(self.random() ^ self.mode().hash_bits());
    }
}

impl Token {
    /// The maximum length of a stored token in bytes: the random part, label, note and recall ID,
    /// with their separators.
    pub const MAX_STORED: usize =
        RANDOM_LEN + 1 + MAX_LABEL_BYTES + 1 + MAX_NOTE_BYTES + 1 + RECALL_DIGITS;

    /// Parses a stored token. Returns `None` if the value is not in ringlock's format.
    pub fn from_stored(stored: &[u8]) -> Option<Self> {
        let (random, rest) = stored.split_at_checked(RANDOM_LEN)?;
        let random = u128::from_str_radix(std::str::from_utf8(random).ok()?, 16).ok()?;
        let (text, recall) = RecallId::split(rest.strip_prefix(b" ").unwrap_or(rest));
        let text = std::str::from_utf8(text).ok()?;
        let token = Self::recallable(random, Some(text.into()), recall);
        (token.stored() == stored).then_some(token)
    }

    /// Returns the random bits that identify the token.
    #[inline]
    pub fn random(&self) -> u128 {
        let [high, low] = self.random;
        u128::from(high) << 64 | u128::from(low)
    }

    /// Creates a token. `random` must come from an unpredictable generator.
    #[inline]
    pub fn labelled(random: u128, label: Arc<TokenLabel>) -> Self {
        let random = [(random >> 64) as u64, random as u64];
        Self { random, label }
    }

    /// Creates a token whose label is built from `text` by [`TokenLabel::new`].
    pub fn new(random: u128, text: Option<Arc<str>>) -> Self {
        Self::recallable(random, text, None)
    }

    /// Creates a token for a lease that may be retained. Other clients recall the lease from the
    /// router `recall`.
    pub fn recallable(random: u128, text: Option<Arc<str>>, recall: Option<RecallId>) -> Self {
        Self::labelled(random, Arc::new(TokenLabel::new(text, recall)))
    }

    /// Returns the token of the same holder in another mode.
    #[must_use]
    pub fn in_mode(&self, mode: Mode) -> Self {
        let label = TokenLabel {
            text: self.label.text.clone(),
            recall: self.label.recall,
            mode,
        };
        Self {
            random: self.random,
            label: Arc::new(label),
        }
    }

    /// Returns the lock mode.
    #[inline]
    pub fn mode(&self) -> Mode {
        self.label.mode
    }

    /// Returns true if both tokens belong to the same holder, regardless of mode.
    #[inline]
    pub fn is_of_holder(&self, other: &Self) -> bool {
        self.random == other.random
    }

    /// Returns the holder's label and note.
    #[inline]
    pub fn text(&self) -> Option<&str> {
        self.label.text.get()
    }

    /// Appends the value that is stored under the key: the random bits in hex; after a
    /// space, the label; after a line feed, the note; after a tab, the name of the router
    /// that it can be recalled from.
    pub fn append_stored(&self, out: &mut Vec<u8>) {
        let recall = self.label.recall;
        out.extend_from_slice(&hex::digits(self.random()));
        if self.text().is_some() || recall.is_some() {
            out.push(b' ');
            out.extend_from_slice(self.text().unwrap_or_default().as_bytes());
        }
        if let Some(recall) = recall {
            out.push(RECALL_SEPARATOR);
            out.extend_from_slice(&recall.digits());
        }
    }

    /// Returns the length of the value that is stored under the key.
    #[inline]
    pub fn stored_len(&self) -> usize {
        let (text, recall) = (self.text(), self.label.recall);
        let space = usize::from(text.is_some() || recall.is_some());
        RANDOM_LEN + space + text.map_or(0, str::len) + recall.map_or(0, |_| 1 + RECALL_DIGITS)
    }

    /// Returns the value that is stored under the key.
    pub fn stored(&self) -> Vec<u8> {
        let mut stored = Vec::with_capacity(self.stored_len());
        self.append_stored(&mut stored);
        stored
    }

    /// Returns the holder that other clients read from this token.
    pub fn holder(&self) -> Holder {
        Holder::from_stored(&self.stored())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Hex digits are valid UTF-8, and so is the text.
        f.write_str(std::str::from_utf8(&self.stored()).unwrap_or_default())
    }
}

impl fmt::Debug for Token {
    /// Shows the label only: the random part is enough to release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = self.label.text.label().unwrap_or("unlabelled");
        write!(f, "Token({label:?})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_token_names_its_holder() {
        let token = Token::new(0xab, Some("web-3:4711".into()));
        let stored = token.stored();
        assert_eq!(&*stored, b"000000000000000000000000000000ab web-3:4711");
        assert_eq!(token.to_string().as_bytes(), &*stored);
        let holder = token.holder();
        assert_eq!(
            (holder.label(), holder.is_foreign()),
            (Some("web-3:4711"), false)
        );
    }

    #[test]
    fn a_token_names_the_router_that_it_is_recalled_from() {
        let id = RecallId::from_random(0xab);
        assert_eq!(id.to_string(), "000000ab");
        for (label, stored) in [(Some("web:1"), " web:1\t000000ab"), (None, " \t000000ab")] {
            let token = Token::recallable(7, label.map(Into::into), Some(id));
            assert_eq!(token.stored()[RANDOM_LEN..], *stored.as_bytes());
            assert_eq!(token.stored().len(), token.stored_len());
            let holder = token.holder();
            assert_eq!((holder.label(), holder.recall_id()), (label, Some(id)));
            assert!(holder.may_be_idle() && !holder.is_foreign());
        }
        // Labels that only resemble a recall ID.
        for label in [
            "000000ab",
            "x 000000ab",
            "x\t000000AB",
            "x\t00000000",
            "x\t+00000ab",
        ] {
            let holder = Token::new(7, Some(label.into())).holder();
            assert_eq!(holder.recall_id(), None, "{label:?}");
        }
    }

    #[test]
    fn other_values_are_foreign() {
        for value in [
            &b""[..],
            b"x",
            b"00000000-0000-0000-0000-0000000000ab",
            b"zz\xff",
        ] {
            assert!(Holder::from_stored(value).is_foreign(), "{value:?}");
        }
        assert!(!Holder::from_stored(&[b'f'; 32]).is_foreign());
    }

    #[test]
    fn a_token_hides_its_secret_in_debug_output() {
        let shown = format!("{:?}", Token::new(0xdead_beef, Some("me".into())));
        assert_eq!(shown, "Token(\"me\")");
    }

    #[test]
    fn key_bounds() {
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert!(Key::new([7; MAX_KEY_BYTES]).is_ok());
        assert_eq!(Key::new([7; 1025]), Err(KeyError::TooLong { len: 1025 }));
        assert_eq!(Key::new(b"a\x00\xff").unwrap().to_string(), "a\\x00\\xff");
    }
}
