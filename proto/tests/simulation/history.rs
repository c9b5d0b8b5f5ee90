//! The events of a run, in true time.

use ringlock_proto::node::message::ViewId;

/// True time: nanoseconds since the run began.
pub(crate) type Time = u64;

/// One millisecond.
pub(crate) const MS: Time = 1_000_000;

/// One second.
pub(crate) const SECOND: Time = 1_000 * MS;

/// One event.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// A client requests a lease on a key.
    Began { lease: u64, key: usize },
    /// The lease is granted, valid until `until` on the client's clock.
    Granted {
        lease: u64,
        fence: u64,
        until: Time,
        /// Whether no other client could have been granted the key at that moment.
        is_exclusive: bool,
    },
    /// The lease is extended.
    Extended {
        lease: u64,
        /// When the extend began.
        began: Time,
        until: Time,
        is_exclusive: bool,
    },
    /// Another client could be granted the key while the lease is valid.
    Exposed { lease: u64 },
    /// An operator starts to force-release the lease, node by node.
    Forced { lease: u64 },
    /// The holder releases the lease.
    Ended { lease: u64 },
    /// A node reports that it has the entry of a lease.
    Held { lease: u64, node: usize, nonce: u64 },
    /// A client assumes that a node has the entry.
    Relied { lease: u64, node: usize, nonce: u64 },
    /// A view is served, or its proposer knows that it follows.
    Decided(ViewId),
    /// A client uses a view.
    Moved { client: usize, epoch: u32 },
    /// A node refuses a client up to `until`, because of an entry that was last
    /// requested up to `landed`; both by the node's clock.
    Blocked {
        node: usize,
        until: Time,
        landed: Time,
    },
    /// From now on no fault occurs.
    Healed,
    /// Every change is over, and every member serves the last view.
    Settled,
    /// A key was acquired after that.
    Swept { key: usize },
}

/// All events, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// Time and event.
    pub(crate) records: Vec<(Time, Action)>,
    /// Number of keys.
    pub(crate) keys: usize,
}

impl History {
    pub(crate) fn note(&mut self, at: Time, action: Action) {
        self.records.push((at, action));
    }
}
