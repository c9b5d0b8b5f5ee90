//! The node side of semaphores: chooses among the free permits. A granted permit is an ordinary
//! lock entry.

use crate::lease::{Key, Permit, Token};
use crate::node::lock_table::LockTable;
use crate::node::message::{AcquireAny, CurrentHolder, InUse, Reply};
use crate::time::Instant;

impl LockTable {
    /// Executes ACQUIRE_ANY (N14). As in [`Self::acquire`], the counter advances even on a refusal.
    pub(super) fn acquire_any(&mut self, now: Instant, any: &AcquireAny) -> Reply {
        let counter = self.advance_counter(any.slot, any.floor, 1);
        let key = |number| any.key.permit(Permit::Number(number));
        let (mut free, mut others) = (Vec::new(), Vec::new());
        for number in any.circle() {
            match self.entry(now, &key(number)) {
                None => free.push(number),
                Some(entry) => {
                    let holder = |(token, end): (&Token, _)| (token.holder(), end);
                    others.extend(entry.holders(now).map(holder));
                }
            }
        }
        let chosen = free.iter().copied().filter(|&number| any.may_take(number));
        let mut numbers: Vec<u16> = chosen.take(any.weight.into()).collect();
        if numbers.len() < any.weight.into() {
            free.sort_unstable();
            let first_end = others.iter().filter_map(|(_, end)| *end).min();
            let remaining = first_end.map(|end: Instant| end.saturating_since(now));
            let rival = match others.into_iter().next() {
                Some((holder, _)) => CurrentHolder::new(holder, remaining),
                None => CurrentHolder::UNKNOWN,
            };
            return Reply::Full(Box::new(InUse { free, rival }));
        }
        numbers.sort_unstable();
        for &number in &numbers {
            self.insert(now, &key(number), &any.token, any.ttl);
        }
        let numbers = numbers.into();
        Reply::Permits { numbers, counter }
    }

    /// Deletes every permit of a semaphore that `token` holds.
    pub(super) fn release_permits(
        &mut self,
        now: Instant,
        semaphore: &Key,
        token: &Token,
    ) -> Reply {
        let is_permit = |key: &Key| {
            matches!(key.as_permit(), Some(Permit::Number(it)) if it < semaphore.permit_limit())
                && key.route() == semaphore.route()
        };
        let mut reply = Reply::Missing;
        self.entries.retain(|key, entry| {
            let is_ours = entry.is_held_by(token) && is_permit(key);
            if is_ours && entry.expire(now) {
                reply = Reply::Released;
            }
            !is_ours
        });
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lease::Ttl;
    use crate::node::message::{FenceCounterId, Request, ViewId};

    const VIEW: ViewId = ViewId {
        epoch: 5,
        digest: 55,
    };

    fn at(secs: u64) -> Instant {
        Instant::from_nanos(secs * 1_000_000_000)
    }

    fn key() -> Key {
        Key::new("k").unwrap()
    }

    /// A node that serves [`VIEW`], and requests for permits of a semaphore of four.
    struct Node(LockTable);

    impl Node {
        fn serving() -> Self {
            let mut table = LockTable::new("run-1");
            for request in [
                Request::Quarantine {
                    expected_nonce: None,
                    expected_view: None,
                    nonce: "n".into(),
                },
                Request::Adopt {
                    view: VIEW,
                    document: "".into(),
                    nonce: "n".into(),
                },
            ] {
                assert_eq!(table.apply(at(0), &request), Reply::Done);
            }
            Self(table)
        }

        /// Executes an ACQUIRE_ANY with the token `of` for `secs` seconds.
        fn ask(&mut self, now: u64, of: u128, secs: u64, which: (Permit, u16, u16)) -> Reply {
            let (permit, first, weight) = which;
            let ttl = Duration::from_secs(secs);
            let request = AcquireAny {
                view: VIEW,
                key: key().permit(permit),
                limit: 4,
                first,
                weight,
                token: Token::new(of, None),
                ttl: Ttl::new(ttl, ttl).unwrap(),
                slot: FenceCounterId::SINGLE,
                floor: 0,
            };
            self.0
                .apply(at(now), &Request::AcquireAny(Box::new(request)))
        }

        fn release(&mut self, now: u64, of: u128, permit: Permit) -> Reply {
            let (key, token) = (key().permit(permit), Token::new(of, None));
            self.0.apply(at(now), &Request::Release { key, token })
        }
    }

    fn granted(numbers: &[u16], counter: u64) -> Reply {
        let numbers = numbers.into();
        Reply::Permits { numbers, counter }
    }

    fn in_use(reply: Reply) -> InUse {
        match reply {
            Reply::Full(in_use) => *in_use,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_first_free_permits_are_taken_in_a_circle() {
        let mut node = Node::serving();
        assert_eq!(node.ask(0, 1, 9, (Permit::Any, 3, 1)), granted(&[3], 1));
        assert_eq!(node.ask(0, 2, 9, (Permit::Any, 3, 2)), granted(&[0, 1], 2));
        assert_eq!(node.ask(0, 3, 9, (Permit::Any, 0, 1)), granted(&[2], 3));
        assert_eq!(in_use(node.ask(0, 4, 9, (Permit::Any, 0, 1))).free, [0; 0]);
        // Expired permits are free.
        assert_eq!(
            node.ask(9, 4, 9, (Permit::Any, 1, 4)),
            granted(&[0, 1, 2, 3], 5)
        );
    }

    #[test]
    fn permits_are_all_or_none_and_a_refusal_names_the_holder() {
        let mut node = Node::serving();
        let _ = node.ask(0, 1, 30, (Permit::Any, 2, 1));
        let _ = node.ask(0, 2, 20, (Permit::Any, 3, 1));
        let refused = in_use(node.ask(5, 3, 9, (Permit::Any, 2, 3)));
        assert_eq!(refused.free, [0, 1]);
        // The reply names one holder and the earliest expiry.
        let holder = Token::new(1, None).holder();
        let remaining = Some(Duration::from_secs(15));
        assert_eq!(refused.rival, CurrentHolder::new(holder, remaining));
        assert_eq!(node.0.live(at(5)).count(), 2, "nothing was taken");
    }

    #[test]
    fn a_certain_permit_or_none() {
        let mut node = Node::serving();
        assert_eq!(
            node.ask(0, 1, 9, (Permit::Number(2), 2, 1)),
            granted(&[2], 1)
        );
        let refused = in_use(node.ask(0, 2, 9, (Permit::Number(2), 2, 1)));
        assert_eq!(refused.free, [0, 1, 3]);
        // Above the limit there is nothing to take.
        let refused = in_use(node.ask(0, 2, 9, (Permit::Number(4), 4, 1)));
        assert_eq!(refused.free, [0, 1, 3]);
    }

    #[test]
    fn a_permit_is_not_free_for_the_token_that_holds_it() {
        let mut node = Node::serving();
        assert_eq!(node.ask(0, 1, 9, (Permit::Any, 3, 2)), granted(&[0, 3], 1));
        assert_eq!(in_use(node.ask(5, 1, 9, (Permit::Any, 3, 3))).free, [1, 2]);
    }

    #[test]
    fn a_release_of_any_deletes_all_of_its_token() {
        let mut node = Node::serving();
        let _ = node.ask(0, 1, 9, (Permit::Any, 0, 2));
        let _ = node.ask(0, 2, 9, (Permit::Any, 0, 1));
        let lock = Key::new("k#0").unwrap();
        node.0.persist(at(0), &lock, &Token::new(1, None));
        assert_eq!(node.release(0, 3, Permit::Any), Reply::Missing);
        assert_eq!(node.release(0, 1, Permit::Any), Reply::Released);
        assert_eq!(node.release(0, 1, Permit::Any), Reply::Missing);
        assert_eq!(node.release(0, 2, Permit::Number(2)), Reply::Released);
        assert!(
            node.0.is_held(&lock, at(0)),
            "a lock with the name of a permit"
        );
    }
}
