//! What a stored lock says about its holder.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::holder_text::HolderText;
use super::uncompared::Uncompared;
use super::{RANDOM_LEN, RecallId, stamp};

/// The holder of a key, as far as the stored value identifies it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Holder {
    text: HolderText,
    recall: Option<RecallId>,
    kind: EntryKind,
    /// Not compared, because two leases with the same label and note count as one holder.
    fingerprint: Uncompared<u16>,
    /// In seconds since the Unix epoch, or 0 if unknown.
    since: Uncompared<u32>,
    is_of_set: Uncompared<bool>,
    circumstances: Uncompared<Option<Arc<Circumstances>>>,
}

/// What a refused call knows besides the holder.
#[derive(Clone, Debug, Default)]
pub struct Circumstances {
    /// How long the holder had had the key.
    pub held_for: Option<Duration>,
    /// Whether the call wanted to read, so that only a waiting writer can have kept it from readers.
    pub is_reader: bool,
    /// How many processes were ahead of it in the wait queue.
    pub ahead: usize,
    /// For a reader, the writer at the head of the queue.
    pub writer: Option<Holder>,
}

/// Who wrote an entry, and whether it expires. One byte, because every reply has room for a holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum EntryKind {
    #[default]
    Own,
    Readers,
    Foreign,
    EndlessOwn,
    EndlessReaders,
    EndlessForeign,
}

impl Holder {
    /// Reads the holder from the value found under a key.
    pub fn from_stored(value: &[u8]) -> Self {
        let (head, tail) = value.split_at(value.len().min(RANDOM_LEN));
        let is_ours = head.len() == RANDOM_LEN
            && head.iter().all(u8::is_ascii_hexdigit)
            && tail.first().is_none_or(|&byte| byte == b' ');
        let text = if is_ours {
            tail.get(1..).unwrap_or_default()
        } else {
            &[][..]
        };
        let (text, recall) = RecallId::split(text);
        Self {
            text: HolderText::from_stored(text),
            recall,
            kind: if is_ours {
                EntryKind::Own
            } else {
                EntryKind::Foreign
            },
            fingerprint: Uncompared(xxhash_rust::xxh3::xxh3_64(value) as u16),
            since: Uncompared(stamp::unix_seconds(head).filter(|_| is_ours).unwrap_or(0)),
            is_of_set: Uncompared(is_ours && stamp::is_of_set(head)),
            ..Self::default()
        }
    }

    /// Creates a holder that represents all readers of a key. It has no label.
    pub fn readers() -> Self {
        Self {
            kind: EntryKind::Readers,
            ..Self::default()
        }
    }

    /// Returns true if readers share the key, or a writer that waits for them has reserved it.
    pub fn is_shared(&self) -> bool {
        matches!(self.kind, EntryKind::Readers | EntryKind::EndlessReaders)
    }

    /// Returns the holder's label, `host:pid` by convention. Characters that are unsafe to display
    /// are escaped.
    pub fn label(&self) -> Option<&str> {
        self.text.label()
    }

    /// Returns the holder's note for this lock, escaped like the label. See `Acquire::note`.
    pub fn note(&self) -> Option<&str> {
        self.text.note()
    }

    /// Returns when the holder took the key, in whole seconds since the Unix epoch by its own clock. Renewals
    /// do not change it. `None` if the entry has no time, like those of other clients.
    pub fn since(&self) -> Option<Duration> {
        (self.since.0 > 0).then(|| Duration::from_secs(self.since.0.into()))
    }

    /// Returns a hash that tells the entries of different attempts apart. All readers have the same.
    pub(crate) fn fingerprint(&self) -> u16 {
        self.fingerprint.0
    }

    /// Returns more about the refusal that names this holder. It is kept here because the error variants cannot
    /// gain a field.
    #[doc(hidden)]
    pub fn circumstances(&self) -> Option<&Circumstances> {
        self.circumstances.0.as_deref()
    }

    /// See [`Self::circumstances`].
    #[doc(hidden)]
    pub fn circumstances_mut(&mut self) -> &mut Circumstances {
        Arc::make_mut(self.circumstances.0.get_or_insert_default())
    }

    /// Marks the holder's entry as having no expiry.
    pub(crate) fn for_ever(self) -> Self {
        let kind = match self.kind {
            EntryKind::Own => EntryKind::EndlessOwn,
            EntryKind::Readers => EntryKind::EndlessReaders,
            EntryKind::Foreign => EntryKind::EndlessForeign,
            endless => endless,
        };
        Self { kind, ..self }
    }

    /// Returns true if the entry has no expiry.
    ///
    /// ringlock never creates such an entry. The cause is another program's `SET` without `PX`, or
    /// a `PERSIST`. The entry does not expire until its holder extends it. The holder can also
    /// release it, or an operator can run `ringlock release KEY --force`.
    pub fn never_expires(&self) -> bool {
        self.kind >= EntryKind::EndlessOwn
    }

    /// Returns true if the lock may be idle: the holding process retains it briefly after use, and
    /// releases it when another process requests the key. See `router.retain`.
    pub fn may_be_idle(&self) -> bool {
        self.recall.is_some()
    }

    /// Returns true if the holder may keep this key while it waits for another (G15). Readers do not show their tokens,
    /// and a retained lease keeps its token for the next call.
    #[doc(hidden)]
    pub fn may_be_a_set(&self) -> bool {
        self.is_of_set.0 || self.is_shared() || self.may_be_idle()
    }

    /// Returns the router to recall the lock from, if it may be idle.
    #[doc(hidden)]
    pub fn recall_id(&self) -> Option<RecallId> {
        self.recall
    }

    /// Returns true if the value is not in the format that ringlock writes: another kind of
    /// client holds the key.
    pub fn is_foreign(&self) -> bool {
        matches!(self.kind, EntryKind::Foreign | EntryKind::EndlessForeign)
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_shared() {
            f.write_str("readers")
        } else if self.is_foreign() {
            f.write_str("a client other than ringlock")
        } else {
            self.text.fmt(f)
        }
    }
}
