//! The history of a run, as recorded by the processes that took part.
//!
//! All of them run on one machine and read one clock (the one that runs during
//! suspend), so that their records can be put in one order.

use serde::{Deserialize, Serialize};

/// A reading of that clock, in nanoseconds.
pub(crate) type Time = u64;

/// One millisecond.
pub(crate) const MS: Time = 1_000_000;

/// One second.
pub(crate) const SECOND: Time = 1_000 * MS;

/// One call that requests a lease, in the whole run. Its hexadecimal digits are
/// the holder label of its entries on the servers. The high half is the worker
/// process, the low half counts its calls.
pub(crate) type Ask = u64;

/// What stands for all calls of a worker that retains its leases, on the servers: the
/// entry of one call serves later ones.
pub(crate) fn any_of(worker: u32) -> Ask {
    Ask::from(worker) << 32
}

/// A record: when, by which process, what.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Read when the deed was done; where it matters, [`Action`] states on which
    /// side of the call.
    pub(crate) at: Time,
    /// The worker process; 0 is the one that runs the torture.
    pub(crate) by: u32,
    pub(crate) action: Action,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Action {
    // Workers: the outcome of a request.
    /// About to request a key; read before the call. `wait` zero: one attempt.
    Asked {
        ask: Ask,
        key: String,
        ttl: Time,
        wait: Time,
    },
    /// It holds the lease, up to `until`; read after the call. `view` and
    /// `replicas` are those that the router uses then.
    Granted {
        ask: Ask,
        fence: u64,
        until: Time,
        view: String,
        replicas: Vec<String>,
    },
    /// It does not get it; read after the call.
    Refused {
        ask: Ask,
        refusal: Refusal,
        view: String,
        replicas: Vec<String>,
        /// The text of the error.
        error: String,
    },
    /// The future was dropped before it was done; read after the drop.
    Abandoned { ask: Ask },

    // Workers: the course of the lease.
    /// The lease has moved to `until`, by itself.
    Kept { ask: Ask, until: Time },
    /// An extend by hand returned: with success up to `until`, or not.
    Extended { ask: Ask, until: Option<Time> },
    /// The holder learnt that it is over; read at that moment.
    Lost { ask: Ask },
    /// The holder lets go: read before the release begins, or the drop.
    Ended { ask: Ask },
    /// The release returned.
    Released { ask: Ask, how: Release },

    // Workers: documents, which are read and written.
    /// A holder relied on the lease of a document; written when that is over.
    Stayed {
        document: String,
        is_reader: bool,
        fence: u64,
        from: Time,
        until: Time,
    },

    // Workers: themselves.
    /// The process (or its runtime) did not run from `from` to the record's
    /// time: it is not responsible for anything that was due then.
    Stalled { from: Time },
    /// It uses another view now.
    Moved { epoch: u32 },

    // CLI jobs: the other records of a job are those of a worker's request.
    /// `ringlock exec` was started for this request, with this configuration.
    Launched { ask: Ask, setup: Setup },

    // The guarded resource.
    /// A write with this fence arrived and was taken, or refused as stale.
    /// `believed`: the holder had checked, and its lease was still valid.
    Offered {
        ask: Ask,
        key: String,
        fence: u64,
        is_taken: bool,
        believed: bool,
    },

    /// A holder wrote to Redis with this fence; `is_taken`: no later one had written.
    Wrote {
        ask: Ask,
        key: String,
        fence: u64,
        is_taken: bool,
    },
    /// The fences of the writes that Redis has accepted, in their order; read in the end.
    Stored { key: String, fences: Vec<u64> },
    /// A counter in Redis that holders have read, incremented and written back `updates` times;
    /// read in the end. The control's reads are not fenced.
    Counted {
        key: String,
        is_control: bool,
        updates: u64,
        value: u64,
    },

    // The observer, which reads the servers past every proxy.
    /// The state of node `node`, read in one step, between `from` and the
    /// record's time: the view's id, and for each locked key the owner of the
    /// entry and its remaining time; `None` is a foreign entry.
    Looked {
        node: String,
        from: Time,
        serves: Option<String>,
        entries: Vec<(String, Option<Ask>, Time)>,
    },

    // The faults. `Struck` is read before the fault is injected, and `Mended`
    // after it is removed.
    /// Fault `id` begins.
    Struck { id: u64, fault: Fault },
    /// Fault `id` is over.
    Mended { id: u64 },
    /// Every server is empty, and no running process remembers the cluster. Fences may restart
    /// at `calendar_epoch`, the number of hours since 2020.
    Forgotten { calendar_epoch: u64 },
    /// A change of membership ended, or failed.
    Changed { what: String, error: Option<String> },
    /// The most permits of the semaphore that a later call may find: written before a
    /// change that may raise it, and after one that lowers it.
    Limited { permits: u16 },
    /// No fault occurs from here on.
    Calm,
    /// After that, when every change is over: each key was requested once.
    Swept { key: String, error: Option<String> },
}

/// Why there was no lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// Another holder has the key; also after a wait.
    Contended,
    /// Too few nodes could grant it or confirm the view; also after a wait.
    NoQuorum,
    /// Granted too late to be valid; also after a wait.
    TooSlow,
    /// Anything else.
    Other,
}

/// How a release ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Release {
    InTime,
    TooLate,
    Failed,
}

/// A fault.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// kill -9; the server comes back with all its data, with a truncated log,
    /// or with none.
    Killed { node: String, back: Back },
    /// SIGSTOP of a server.
    Frozen { node: String },
    /// Its proxy forwards nothing, and holds what arrives.
    Stalled { node: String },
    /// Its proxy has hung up and refuses connections.
    Cut { node: String },
    /// Its proxy drops replies: requests arrive.
    Deaf { node: String },
    /// Its proxy delays everything by this many milliseconds.
    Slow { node: String, millis: u64 },
    /// FLUSHALL.
    Flushed { node: String },
    /// SCRIPT FLUSH.
    ScriptsFlushed { node: String },
    /// CLIENT KILL of all its clients.
    Disconnected { node: String },
    /// A replica that lagged behind has replaced it.
    Promoted { node: String },
    /// A replica was promoted, but only new connections reach it: the old primary keeps running.
    Superseded { node: String },
    /// `SENTINEL FAILOVER`. It lasts until Sentinel has demoted the old primary.
    SentinelFailover { node: String },
    /// `ringlock seal` succeeded; a restart or a failover follows.
    Sealed { node: String, then: AfterSeal },
    /// These servers restarted together.
    Outage {
        nodes: Vec<String>,
        restart: Restart,
        /// Whether the long-lived routers kept running.
        has_routers: bool,
    },
    /// Its wall clock was stepped forward by this many milliseconds.
    Stepped { node: String, millis: u64 },
    /// It has no memory left for writes.
    Full { node: String },
    /// Its disk accepts no writes.
    DiskFull { node: String },
    /// SIGSTOP of a worker.
    Paused { worker: u32 },
    /// kill -9 of a worker; another replaces it with another number.
    Slain { worker: u32 },
}

/// How a killed server comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Back {
    /// With everything: it wrote each command to disk.
    Whole,
    /// With the data of its last write to disk, truncated.
    Truncated,
    /// With nothing.
    Empty,
}

/// The data with which a server restarts in a deployment event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Restart {
    /// An RDB snapshot, which may lack the last writes.
    Snapshot,
    Empty,
}

/// What happens to a sealed server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum AfterSeal {
    Restart(Restart),
    Failover,
}

/// The configuration of a CLI job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Setup {
    /// The up-to-date file.
    Current,
    /// A file in which this node has a former address, where an empty server listens.
    OldAddress(String),
    /// A file with a shorter `max_ttl`.
    ShortMaxTtl,
    /// A file without the cluster's `key_prefix`.
    NoKeyPrefix,
    /// A file from the time when the cluster had only these nodes.
    FewerNodes(Vec<String>),
    /// No file, but the URLs of these nodes.
    Urls(Vec<String>),
}

impl Fault {
    /// The node that it concerns.
    pub(crate) fn node(&self) -> Option<&str> {
        match self {
            Self::Killed { node, .. }
            | Self::Frozen { node }
            | Self::Stalled { node }
            | Self::Cut { node }
            | Self::Deaf { node }
            | Self::Slow { node, .. }
            | Self::Flushed { node }
            | Self::ScriptsFlushed { node }
            | Self::Disconnected { node }
            | Self::Promoted { node }
            | Self::Superseded { node }
            | Self::SentinelFailover { node }
            | Self::Sealed { node, .. }
            | Self::Stepped { node, .. }
            | Self::Full { node }
            | Self::DiskFull { node } => Some(node),
            Self::Paused { .. } | Self::Slain { .. } | Self::Outage { .. } => None,
        }
    }

    /// Whether this fault of a single node may leave its server without cluster state.
    pub(crate) fn erases(&self) -> bool {
        matches!(
            self,
            Self::Flushed { .. }
                | Self::Killed {
                    back: Back::Truncated | Back::Empty,
                    ..
                }
        )
    }

    /// Whether the node cannot answer while it lasts.
    pub(crate) fn silences(&self) -> bool {
        matches!(
            self,
            Self::Killed { .. }
                | Self::Frozen { .. }
                | Self::Stalled { .. }
                | Self::Cut { .. }
                | Self::Deaf { .. }
        )
    }
}
