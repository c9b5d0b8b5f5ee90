//! Generates random requests from a small set of values.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ringlock_proto::lease::{Key, MAX_RANGE_SIZE, Mode, Permit, Token, Ttl, with_note};
use ringlock_proto::node::message::{
    AcquireAny, Ballot, FenceCounterId, IfMissing, Incarnation, NodeStatus, Nonce, Request, Swap,
    ViewId,
};

/// Ttls are multiples of this, far longer than a run.
pub(super) const TTL_STEP: Duration = Duration::from_secs(1000);

/// Initially all keys are free, so that many can be set together.
pub(super) const MANY_KEYS: u8 = 60;

pub(super) const KEYS: u8 = 5;

/// The permits of each semaphore.
pub(super) const PERMITS: u16 = 4;

/// The next step.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Ask(Request),
    /// The entry of a key disappears, as if it had expired.
    Lapse(Key),
    /// The entry of a key loses its expiry; or, where there is none, another
    /// program sets one without expiry.
    Persist(Key, Token),
    /// The state has the stamp of this incarnation.
    Forge(Incarnation),
}

/// Draws steps from few values, so that they collide often.
pub(super) struct Generator {
    pub(super) rng: StdRng,
    pub(super) keys: u8,
    pub(super) ttls: u32,
    /// Whether each key has its own slot.
    pub(super) slot_per_key: bool,
    /// The base from which ballots are drawn.
    pub(super) round: u32,
    /// Whether most requests are those of readers, and of writers that wait for them.
    pub(super) are_readers: bool,
}

impl Generator {
    pub(super) fn new(seed: u64, slot_per_key: bool) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self {
            rng,
            keys: KEYS,
            ttls: 5,
            slot_per_key,
            round: 1,
            are_readers: false,
        }
    }

    pub(super) fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values.choose(&mut self.rng).expect("values").clone()
    }

    pub(super) fn view(&mut self) -> ViewId {
        let (epoch, digest) = (self.rng.random_range(0..5), self.rng.random_range(1..3));
        ViewId { epoch, digest }
    }

    pub(super) fn token(&mut self) -> Token {
        match self.rng.random_range(0..3) {
            0 => Token::new(0, None),
            1 => Token::new(u128::MAX, Some("host-1:4711".into())),
            _ => Token::new(1, with_note(Some("ü"), "job 17")),
        }
    }

    /// How the holder of a token shares its key. Where many keys must be free, no
    /// intent stays behind.
    pub(super) fn mode(&mut self) -> Mode {
        let is_free = self.keys == MANY_KEYS;
        match self.rng.random_range(0..10) {
            0..3 if self.are_readers => Mode::Shared,
            3 if self.are_readers => Mode::Intent(ttl(self.pick(&[1, 3]))),
            _ if is_free && self.rng.random_bool(0.95) => Mode::Exclusive,
            0..5 => Mode::Exclusive,
            5..9 => Mode::Shared,
            _ if is_free => Mode::Exclusive,
            // No life is half of another: whether an intent is renewed is certain.
            _ => Mode::Intent(ttl(self.pick(&[1, 3]))),
        }
    }

    pub(super) fn nonce(&mut self) -> Nonce {
        self.pick(&["n1", "n2", "n3"]).into()
    }

    /// Rounds grow over time; otherwise hardly any ballot would be promised.
    pub(super) fn ballot(&mut self) -> Ballot {
        self.round += u32::from(self.rng.random_bool(0.5));
        // Around 2^63 a server's numbers would lose the difference.
        let proposers = [0, 0xaa, 0xff, (1 << 63) - 1, 1 << 63, u64::MAX];
        Ballot {
            round: self.round + self.rng.random_range(0..3),
            proposer: self.pick(&proposers),
        }
    }

    pub(super) fn slot(&mut self, key: u8) -> FenceCounterId {
        let part = if self.slot_per_key {
            u16::from(key)
        } else {
            self.rng.random_range(0..2)
        };
        FenceCounterId {
            replicas: 1,
            arc: 9,
            part,
        }
    }

    /// Mostly none or small; sometimes so near the limit that counts exceed it.
    pub(super) fn floor(&mut self) -> u64 {
        match self.rng.random_range(0..100) {
            0..70 => 0,
            70..99 => self.rng.random_range(1..500),
            _ => MAX_RANGE_SIZE - self.rng.random_range(1..9),
        }
    }

    /// A request about the permits of a semaphore, whose locks no other request is for.
    /// In a batch, all of them name the same key, so that their order is kept.
    pub(super) fn permits(&mut self, view: ViewId) -> Request {
        let index = self.rng.random_range(0..self.keys.min(KEYS));
        let semaphore = Key::new([b'p', b'#', 0xfe, index]).unwrap();
        let number = self.rng.random_range(0..PERMITS + 1);
        let is_any = self.slot_per_key || self.rng.random_bool(0.7);
        let permit = if is_any {
            Permit::Any
        } else {
            Permit::Number(number)
        };
        let (key, token) = (semaphore.permit(permit), self.token());
        let slot = FenceCounterId {
            replicas: 1,
            arc: 8,
            part: index.into(),
        };
        let ttl = ttl(self.rng.random_range(1..=self.ttls));
        match self.rng.random_range(0..10) {
            0..6 => Request::AcquireAny(Box::new(AcquireAny {
                view,
                key,
                limit: PERMITS - self.rng.random_range(0..2),
                first: if is_any { number % PERMITS } else { number },
                weight: if is_any { self.pick(&[1, 1, 2, 3]) } else { 1 },
                token,
                ttl,
                slot,
                floor: self.floor(),
            })),
            6..8 if !is_any => Request::Extend {
                view,
                key,
                token,
                ttl,
                slot,
                floor: self.floor(),
                if_missing: self.pick(&[IfMissing::Recreate, IfMissing::Report]),
            },
            _ => Request::Release { key, token },
        }
    }

    fn release(&mut self, key: Key, token: Token, ttl: Ttl) -> Request {
        match self.pick(&[None, None, None, Some(ttl.get())]) {
            Some(after) => Request::Expire { key, token, after },
            None => Request::Release { key, token },
        }
    }

    /// A request, usually one that fits the node's state.
    pub(super) fn request(&mut self, status: &NodeStatus) -> Request {
        let key_index = self.rng.random_range(0..self.keys);
        // Bytes that would break a line-based protocol.
        let key = numbered(key_index);
        let view = match status.serving {
            Some(serving) if self.rng.random_bool(0.9) => serving,
            _ => self.view(),
        };
        let (token, slot, floor) = (self.token(), self.slot(key_index), self.floor());
        let token = token.in_mode(self.mode());
        let ttl = ttl(self.rng.random_range(1..=self.ttls));
        match self.rng.random_range(0..100) {
            0..10 => self.permits(view),
            10..32 => Request::Acquire {
                view,
                key,
                token,
                ttl,
                slot,
                floor,
                count: self.pick(&[1, 1, 1, 2, 9]),
            },
            32..39 => self.swap(view, key, ttl, slot),
            39..60 => Request::Extend {
                view,
                key,
                token,
                ttl,
                slot,
                floor,
                if_missing: self.pick(&[IfMissing::Recreate, IfMissing::Report]),
            },
            60..76 => self.release(key, token, ttl),
            76..78 => Request::Inspect { view, key },
            78..80 => Request::Status,
            80..81 => Request::PriorState,
            81..82 => Request::Document,
            82..83 => self.seal(view, status),
            83..85 => {
                let as_it_is = self.rng.random_bool(0.5);
                let nonces = [None, Some(self.nonce())];
                let views = [None, Some(self.view())];
                let (nonce, view) = (self.pick(&nonces), self.pick(&views));
                let (expected_nonce, expected_view) = if as_it_is {
                    (status.nonce.clone(), status.serving)
                } else {
                    (nonce, view)
                };
                self.quarantine(expected_nonce, expected_view)
            }
            85..94 => self.vote(view),
            94..99 => {
                let as_it_is = self.rng.random_bool(0.7);
                let nonce = self.nonce();
                let view = self.view();
                Request::Adopt {
                    view,
                    document: document(view),
                    nonce: status.nonce.clone().filter(|_| as_it_is).unwrap_or(nonce),
                }
            }
            _ => {
                let stamped = status.stamped.clone().unwrap_or_default();
                let others = ["elsewhere".into(), stamped.clone(), stamped];
                Request::Restamp {
                    expected: self.pick(&others),
                }
            }
        }
    }

    fn quarantine(
        &mut self,
        expected_nonce: Option<Arc<str>>,
        expected_view: Option<ViewId>,
    ) -> Request {
        let (nonce, stored) = (self.nonce(), self.view());
        if self.rng.random_bool(0.5) {
            return Request::Quarantine {
                expected_nonce,
                expected_view,
                nonce,
            };
        }
        Request::QuarantineWithView {
            expected_nonce,
            expected_view,
            nonce,
            epoch: stored.epoch,
            document: document(stored),
        }
    }

    fn seal(&mut self, view: ViewId, status: &NodeStatus) -> Request {
        Request::Seal {
            view,
            expected: status.nonce.clone().unwrap_or_else(|| self.nonce()),
            nonce: "n1>n2-sealed".into(),
        }
    }

    pub(super) fn swap(
        &mut self,
        view: ViewId,
        key: Key,
        ttl: Ttl,
        slot: FenceCounterId,
    ) -> Request {
        let (count, if_missing) = self.pick(&[
            (0, IfMissing::Report),
            (1, IfMissing::Report),
            (2, IfMissing::Report),
            (1, IfMissing::Recreate),
            (2, IfMissing::Recreate),
        ]);
        Request::Swap(Box::new(Swap {
            view,
            key,
            from: self.token(),
            token: self.token(),
            ttl,
            slot,
            floor: self.floor(),
            count,
            if_missing,
        }))
    }

    pub(super) fn vote(&mut self, view: ViewId) -> Request {
        let (ballot, next) = (self.ballot(), self.view());
        if self.rng.random_bool(0.6) {
            return Request::Prepare { view, ballot };
        }
        Request::Accept {
            view,
            ballot,
            next,
            document: document(next),
        }
    }

    pub(super) fn step(&mut self, status: &NodeStatus) -> Step {
        match (self.request(status), self.rng.random_range(0..1000)) {
            (Request::Acquire { key, .. } | Request::Extend { key, .. }, 0..40) => Step::Lapse(key),
            (Request::Acquire { key, token, .. } | Request::Extend { key, token, .. }, 40..80) => {
                Step::Persist(key, token.in_mode(Mode::Exclusive))
            }
            (_, 998..) => Step::Forge("elsewhere".into()),
            (request, _) => Step::Ask(request),
        }
    }
}

pub(super) fn numbered(key: u8) -> Key {
    Key::new([b'k', b'\r', b'\n', 0, 0xfe + (key & 1), key]).unwrap()
}

pub(super) fn ttl(steps: u32) -> Ttl {
    Ttl::new(TTL_STEP * steps, TTL_STEP * 100).unwrap()
}

/// Lists two of the three nonces: a quarantine keeps only a document that lists the node.
pub(super) fn document(view: ViewId) -> Arc<str> {
    format!("the document of \"n1\" and \"n2\"\r\n{view}").into()
}
