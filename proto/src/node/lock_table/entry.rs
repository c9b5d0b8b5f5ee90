//! The value of a lock key: one exclusive holder, or a set of readers and a writer's intent.
//!
//! Readers share the key, each with its own expiry. A waiting writer records an *intent* so that
//! readers cannot starve it (W2). While the intent lasts, no new reader is admitted, and after the
//! last reader leaves, only a waiting writer can acquire the key. An intent has no owner: the
//! attempts of any waiting writer renew it, and otherwise it expires.

use crate::lease::{Holder, Mode, Token};
use crate::node::message::{CurrentHolder, Reply};
use crate::time::Instant;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Entry {
    Exclusive(Hold),
    Shared(Readers),
}

/// An exclusive holder and its expiry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Hold {
    pub(super) token: Token,
    /// `None` if the entry never expires. No request of this crate creates such an entry.
    pub(super) expires: Option<Instant>,
}

/// Holders that share a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Readers {
    /// The readers and their expiries, sorted by token so that arrival order does not matter.
    holds: Vec<(Token, Instant)>,
    /// The time until which new readers are refused.
    intent: Option<Instant>,
}

/// The result of extending an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExtendResult {
    /// The token already held the key.
    Kept,
    /// The token was missing from the readers and has been added.
    Made,
    /// The token is not among the readers.
    Absent,
    /// A conflicting holder has the key.
    Excluded,
}

impl Entry {
    /// Creates the entry for a previously free key.
    pub(super) fn new(token: &Token, end: Instant) -> Self {
        let token = token.clone();
        if token.mode().is_shared() {
            return Self::Shared(Readers {
                holds: vec![(token, end)],
                intent: None,
            });
        }
        let expires = Some(end);
        Self::Exclusive(Hold { token, expires })
    }

    /// Returns true if `token` holds the key exclusively.
    pub(super) fn is_held_by(&self, token: &Token) -> bool {
        matches!(self, Self::Exclusive(hold) if hold.token.is_of_holder(token))
    }

    /// Removes expired readers and intents. Returns false if the whole entry has expired.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        match self {
            Self::Exclusive(hold) => hold.expires.is_none_or(|expires| expires > now),
            Self::Shared(readers) => {
                readers.holds.retain(|(_, end)| *end > now);
                readers.intent = readers.intent.filter(|end| *end > now);
                !readers.is_empty()
            }
        }
    }

    /// Returns true if a writer's intent blocks new readers.
    pub(super) fn is_reserved(&self, now: Instant) -> bool {
        match self {
            Self::Exclusive(_) => false,
            Self::Shared(readers) => readers.intent.is_some_and(|end| end > now),
        }
    }

    /// Returns true if the key has no holder, or has only readers and no intent.
    pub(super) fn is_open(&self, now: Instant) -> bool {
        let is_free = self.holders(now).next().is_none();
        is_free || matches!(self, Self::Shared(_)) && !self.is_reserved(now)
    }

    /// Returns the unexpired holders at `now`.
    pub(super) fn holders(&self, now: Instant) -> impl Iterator<Item = (&Token, Option<Instant>)> {
        let (alone, readers) = match self {
            Self::Exclusive(hold) => (Some((&hold.token, hold.expires)), None),
            Self::Shared(readers) => (None, Some(&readers.holds)),
        };
        let readers = readers.into_iter().flatten();
        let all = alone
            .into_iter()
            .chain(readers.map(|(token, end)| (token, Some(*end))));
        all.filter(move |(_, end)| end.is_none_or(|end| end > now))
    }

    /// Returns the holder and remaining TTL to report to a refused request.
    pub(super) fn current_holder(&self, now: Instant) -> CurrentHolder {
        let left = |end: Instant| end.saturating_since(now);
        match self {
            Self::Exclusive(hold) => {
                CurrentHolder::new(hold.token.holder(), hold.expires.map(left))
            }
            Self::Shared(readers) => {
                CurrentHolder::new(Holder::readers(), readers.ends().max().map(left))
            }
        }
    }

    /// Applies an ACQUIRE. Returns true if `token` now holds the key until at least `end`.
    pub(super) fn try_acquire(&mut self, now: Instant, token: &Token, end: Instant) -> bool {
        match (&mut *self, token.mode()) {
            (Self::Exclusive(_), Mode::Shared) | (Self::Shared(_), Mode::Exclusive) => false,
            (Self::Exclusive(hold), _) => hold.raise(token, end),
            (Self::Shared(readers), Mode::Shared) => {
                let is_reader = readers.raise(token, end);
                if !is_reader && readers.intent.is_none() {
                    readers.join(token, end);
                    return true;
                }
                is_reader
            }
            (Self::Shared(readers), Mode::Intent(life)) => {
                if readers.holds.is_empty() {
                    *self = Self::new(token, end);
                    return true;
                }
                // W2: renew the intent only after half of its TTL. Every write wakes all waiters,
                // so two writers would otherwise wake each other endlessly.
                let due = now + life.get() / 2;
                if readers.intent.is_none_or(|end| end < due) {
                    readers.intent = Some(now + life.get());
                }
                false
            }
        }
    }

    /// Extends the token's hold to `end`, or adds a missing reader if `heals` is set. An exclusive
    /// holder's token in shared mode downgrades the holder to a reader (W5).
    pub(super) fn extend(&mut self, token: &Token, end: Instant, heals: bool) -> ExtendResult {
        let is_shared = token.mode().is_shared();
        match self {
            Self::Exclusive(hold) => {
                if !hold.raise(token, end) {
                    return ExtendResult::Excluded;
                }
                if is_shared {
                    *self = Self::new(token, hold.expires.unwrap_or(end));
                }
                ExtendResult::Kept
            }
            Self::Shared(_) if !is_shared => ExtendResult::Excluded,
            Self::Shared(readers) => {
                if readers.raise(token, end) {
                    return ExtendResult::Kept;
                }
                // W3: an intent does not block healing, because this reader already holds a lease.
                if heals {
                    readers.join(token, end);
                    return ExtendResult::Made;
                }
                ExtendResult::Absent
            }
        }
    }

    /// Makes the token's hold end at `end`.
    pub(super) fn end_at(&mut self, token: &Token, end: Instant) -> Reply {
        match self {
            Self::Exclusive(hold) if hold.token.is_of_holder(token) => hold.expires = Some(end),
            Self::Exclusive(_) => return Reply::Foreign,
            Self::Shared(readers) => {
                let mut holds = readers.holds.iter_mut();
                let Some(hold) = holds.find(|it| it.0.is_of_holder(token)) else {
                    return Reply::Missing;
                };
                hold.1 = end;
                readers.holds.sort_unstable();
            }
        }
        Reply::Released
    }

    /// Releases the token's hold. Returns the reply, and whether the entry should be deleted.
    pub(super) fn release(&mut self, token: &Token) -> (Reply, bool) {
        match self {
            Self::Exclusive(hold) if hold.token.is_of_holder(token) => (Reply::Released, true),
            Self::Exclusive(_) => (Reply::Foreign, false),
            Self::Shared(readers) => {
                // Never reply `Foreign` here: other readers do not show that the key was taken
                // over.
                let is_own = token.mode().is_shared() && readers.leave(token);
                let reply = if is_own {
                    Reply::Released
                } else {
                    Reply::Missing
                };
                (reply, readers.is_empty())
            }
        }
    }
}

impl Hold {
    /// Raises the expiry to `end` and returns true if `token` is the holder's.
    ///
    /// The expiry never decreases, so a late or repeated request cannot shorten a lease (N6). An
    /// entry without an expiry gets one, because it would otherwise block the key forever.
    fn raise(&mut self, token: &Token, end: Instant) -> bool {
        let is_own = self.token.is_of_holder(token);
        if is_own {
            self.expires = Some(self.expires.map_or(end, |expires| expires.max(end)));
        }
        is_own
    }
}

impl Readers {
    fn ends(&self) -> impl Iterator<Item = Instant> {
        let ends = self.holds.iter().map(|(_, end)| *end);
        ends.chain(self.intent)
    }

    fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.intent.is_none()
    }

    fn raise(&mut self, token: &Token, end: Instant) -> bool {
        let mut holds = self.holds.iter_mut();
        let own = holds.find(|(reader, _)| reader.is_of_holder(token));
        own.map(|(_, until)| *until = end.max(*until)).is_some()
    }

    fn join(&mut self, token: &Token, end: Instant) {
        self.holds.push((token.clone(), end));
        self.holds.sort_unstable();
    }

    fn leave(&mut self, token: &Token) -> bool {
        let before = self.holds.len();
        self.holds.retain(|(reader, _)| !reader.is_of_holder(token));
        self.holds.len() < before
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lease::Ttl;

    fn at(secs: u64) -> Instant {
        Instant::from_nanos(secs * 1_000_000_000)
    }

    fn reader(number: u128) -> Token {
        Token::new(number, None).in_mode(Mode::Shared)
    }

    /// Returns the token of a waiting writer whose intent lasts `secs` seconds.
    fn waiting(number: u128, secs: u64) -> Token {
        let life = Duration::from_secs(secs);
        let life = Ttl::new(life, life).unwrap();
        Token::new(number, None).in_mode(Mode::Intent(life))
    }

    fn holders(entry: &Entry, now: Instant) -> Vec<(u128, Instant)> {
        let holders = entry.holders(now);
        holders
            .map(|(token, end)| (token.random(), end.unwrap()))
            .collect()
    }

    #[test]
    fn readers_hold_a_key_together_each_until_its_own_end() {
        let mut entry = Entry::new(&reader(2), at(5));
        assert!(entry.try_acquire(at(0), &reader(1), at(9)));
        assert_eq!(holders(&entry, at(0)), [(1, at(9)), (2, at(5))]);
        assert!(
            entry.try_acquire(at(0), &reader(1), at(3)),
            "it is one already"
        );
        assert_eq!(holders(&entry, at(5)), [(1, at(9))]);
        let holder = entry.current_holder(at(6));
        assert_eq!(holder.remaining, Some(Duration::from_secs(3)));
        assert!(holder.holder.unwrap().is_shared());
        assert_eq!(entry.release(&reader(2)), (Reply::Released, false));
        assert_eq!(entry.release(&reader(2)), (Reply::Missing, false));
        assert_eq!(entry.release(&reader(1)), (Reply::Released, true));
    }

    #[test]
    fn no_mode_displaces_the_other() {
        let writer = Token::new(7, None);
        for other in [writer.clone(), waiting(7, 1)] {
            let mut entry = Entry::new(&reader(1), at(9));
            assert!(!entry.try_acquire(at(0), &other, at(9)));
            assert_eq!(entry.extend(&other, at(9), true), ExtendResult::Excluded);
            assert_eq!(entry.release(&other), (Reply::Missing, false));
            assert_eq!(holders(&entry, at(0)), [(1, at(9))]);
        }
        let mut entry = Entry::new(&writer, at(9));
        assert!(!entry.try_acquire(at(0), &reader(1), at(9)));
        assert!(!entry.is_open(at(8)) && entry.is_open(at(9)));
        assert_eq!(
            entry.extend(&reader(1), at(9), true),
            ExtendResult::Excluded
        );
        assert_eq!(entry.release(&reader(1)), (Reply::Foreign, false));
        assert_eq!(holders(&entry, at(0)), [(7, at(9))]);
    }

    #[test]
    fn a_writer_that_waits_keeps_new_readers_out_and_comes_next() {
        let mut entry = Entry::new(&reader(1), at(9));
        assert!(!entry.try_acquire(at(0), &waiting(7, 4), at(9)));
        assert!(entry.is_reserved(at(3)) && !entry.is_reserved(at(4)));
        assert!(!entry.is_open(at(3)) && entry.is_open(at(4)) && entry.is_open(at(9)));
        assert!(!entry.try_acquire(at(1), &reader(2), at(9)));
        // Existing readers can still extend and heal their entries.
        assert_eq!(entry.extend(&reader(1), at(10), false), ExtendResult::Kept);
        assert_eq!(entry.extend(&reader(3), at(10), true), ExtendResult::Made);
        // Another writer renews the intent once half of it has passed.
        assert!(!entry.try_acquire(at(2), &waiting(8, 4), at(9)));
        assert!(!entry.is_reserved(at(4)));
        assert!(!entry.try_acquire(at(3), &waiting(8, 4), at(9)));
        assert!(entry.is_reserved(at(6)));
        for (number, is_last) in [(1, false), (3, false)] {
            assert_eq!(entry.release(&reader(number)), (Reply::Released, is_last));
        }
        let others = [reader(2), Token::new(9, None)];
        assert!(
            others
                .iter()
                .all(|other| !entry.try_acquire(at(4), other, at(9)))
        );
        assert!(entry.try_acquire(at(4), &waiting(8, 4), at(9)));
        assert_eq!(entry, Entry::new(&waiting(8, 4), at(9)));
    }

    #[test]
    fn an_intent_ends_by_itself() {
        let mut entry = Entry::new(&reader(1), at(2));
        assert!(!entry.try_acquire(at(0), &waiting(7, 4), at(9)));
        assert!(entry.expire(at(3)) && holders(&entry, at(3)).is_empty());
        assert!(!entry.expire(at(4)));
    }

    #[test]
    fn a_writer_downgrades_to_a_reader_and_not_back() {
        let writer = Token::new(7, None);
        let mut entry = Entry::new(&writer, at(9));
        let same = writer.in_mode(Mode::Shared);
        assert_eq!(entry.extend(&same, at(5), false), ExtendResult::Kept);
        assert_eq!(holders(&entry, at(0)), [(7, at(9))]);
        assert!(entry.try_acquire(at(0), &reader(1), at(9)));
        assert_eq!(entry.extend(&writer, at(9), true), ExtendResult::Excluded);
        assert_eq!(entry.release(&same), (Reply::Released, false));
        // The release also works on a node that missed the downgrade.
        let mut entry = Entry::new(&writer, at(9));
        assert_eq!(entry.release(&same), (Reply::Released, true));
    }
}
