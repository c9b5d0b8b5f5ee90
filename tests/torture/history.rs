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

/// The run-wide ID of a call that requests a lease. In hexadecimal, it is the holder label of the
/// call's entries. The high half identifies the worker process, and the low half counts its calls.
pub(crate) type CallId = u64;

/// Returns the ID that labels all entries of a worker that retains its leases, because one call's
/// entry also serves later calls.
pub(crate) fn any_of(worker: u32) -> CallId {
    CallId::from(worker) << 32
}

/// An event, with its time and the process that recorded it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The time of the event. Where it matters, [`Action`] states whether the clock is read before
    /// or after the call.
    pub(crate) at: Time,
    /// The worker process; 0 is the supervisor.
    pub(crate) by: u32,
    pub(crate) action: Action,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Action {
    // Workers: the outcome of a request.
    /// A key is requested; timestamped before the call. A zero `wait` means one attempt.
    Requested {
        call_id: CallId,
        key: String,
        ttl: Time,
        wait: Time,
    },
    /// The request is one of several keys, and its call may make this many full `attempts` in a row after its wait.
    IsOneOfMany { call_id: CallId, attempts: u64 },
    /// The lease is granted until `until`; timestamped after the call. `view` and `replicas` are
    /// the router's at that time. The library last checked the lease after `decided_after`.
    Granted {
        call_id: CallId,
        decided_after: Time,
        fence: u64,
        until: Time,
        view: String,
        replicas: Vec<String>,
    },
    /// The request is refused; timestamped after the call.
    Refused {
        call_id: CallId,
        refusal: Refusal,
        view: String,
        replicas: Vec<String>,
        /// The text of the error.
        error: String,
    },
    /// The future was dropped before it completed; timestamped after the drop.
    Abandoned { call_id: CallId },

    // Workers: the lease lifecycle.
    /// The lease was extended to `until`. At `decided_after` it still had its earlier expiry.
    Kept {
        call_id: CallId,
        decided_after: Time,
        until: Time,
    },
    /// A manual extend returned. `until` is the new expiry, or `None` on failure.
    Extended {
        call_id: CallId,
        until: Option<Time>,
    },
    /// The holder learned that the lease is lost; timestamped at that moment. At `decided_after` it
    /// was not lost yet. That is `None` for an expiry, whose time is known.
    Lost {
        call_id: CallId,
        decided_after: Option<Time>,
    },
    /// The holder has finished; timestamped before the release or the drop.
    Ended { call_id: CallId },
    /// The release returned.
    Released { call_id: CallId, how: Release },

    // Workers: documents, which are read and written.
    /// A holder relied on a document's lease; recorded at the end of that period.
    HeldDocument {
        document: String,
        is_reader: bool,
        fence: u64,
        from: Time,
        until: Time,
    },

    // Workers: process state.
    /// The process (or its runtime) did not run from `from` to the record's
    /// time: it is not responsible for anything that was due then.
    Stalled { from: Time },
    /// A thread of the worker waited for a CPU, for as long as from `from` to the record's time.
    WaitedForCpu { from: Time },
    /// The worker's router moved to another view.
    Moved { epoch: u32 },

    // CLI jobs: the other records of a job are those of a worker's request.
    /// `ringlock exec` was started for this request, with this configuration.
    Launched { call_id: CallId, setup: Setup },

    // The trials of `crate::work`.
    /// The work under `key` took a step, in a poll that began at `polled_at`.
    Worked {
        key: String,
        form: Form,
        polled_at: Time,
    },
    /// The first holders are about to be deposed; timestamped before the fault.
    Deposing { ending: Ending },

    // The fenced resource.
    /// A write with this fence arrived and was taken, or refused as stale.
    /// `believed`: the holder had checked, and its lease was still valid.
    Offered {
        call_id: CallId,
        key: String,
        fence: u64,
        is_taken: bool,
        believed: bool,
    },

    /// A holder wrote to Redis with this fence, alone or in a batch; timestamped after the reply.
    /// `is_taken` means that no later holder had written. `has_ended`: by the time of the reply, the
    /// guard knew that its lease had ended.
    Wrote {
        call_id: CallId,
        key: String,
        fence: u64,
        sent_after: Time,
        is_taken: bool,
        has_ended: bool,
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

    // The observer, which reads the servers directly, bypassing the proxies.
    /// The state of node `node`, read in one step, between `from` and the
    /// record's time: the view's id, and for each locked key the owner of the
    /// entry and its remaining time; `None` is a foreign entry.
    Observed {
        node: String,
        from: Time,
        serves: Option<String>,
        entries: Vec<(String, Option<CallId>, Time)>,
    },

    // Faults. `FaultStarted` is timestamped before the fault is injected, and `FaultEnded` after it is
    // removed.
    /// Fault `id` begins.
    FaultStarted { id: u64, fault: Fault },
    /// Fault `id` is over.
    FaultEnded { id: u64 },
    /// A change of membership ended, or failed.
    Changed { what: String, error: Option<String> },
    /// The highest permit limit that a later call may see. Recorded before a change that may raise
    /// the limit, and after one that lowers it.
    Limited { permits: u16 },
    /// No fault occurs from here on.
    FaultsStopped,
    /// The final request for a key, made once after all faults and changes have ended.
    FinalAcquire { key: String, error: Option<String> },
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

/// The call that protects some work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Form {
    Scope,
    Run,
    /// The `scope` of a shared lock.
    Shared,
    /// The `scope` of `acquire_all`.
    Set,
    /// The `scope` of a semaphore with one permit.
    Permit,
    /// The `scope` of an election.
    Election,
    /// `ringlock exec`, with a script whose step ignores SIGTERM.
    Exec,
    /// The same with a step in its own session, as under `su -c`.
    ExecSession,
    /// A guard from `acquire`.
    Guard,
    /// The control: `with` runs its work to the end.
    With,
}

impl Form {
    pub(crate) const ALL: [Self; 10] = [
        Self::Scope,
        Self::Run,
        Self::Shared,
        Self::Set,
        Self::Permit,
        Self::Election,
        Self::Exec,
        Self::ExecSession,
        Self::Guard,
        Self::With,
    ];

    pub(crate) fn is_exec(self) -> bool {
        matches!(self, Self::Exec | Self::ExecSession)
    }
}

/// What makes working holders give way to the next ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Ending {
    /// No fault: the work finishes after more than a TTL.
    Release,
    /// SIGSTOP of the holders.
    Pause,
    /// SIGSTOP of all servers.
    Freeze,
    /// The holders reach no server, while their successors do.
    Partition,
    /// SIGKILL of every process that has the name of the script under `exec`. Its step does not have that name.
    Kill,
}

impl Ending {
    pub(crate) const ALL: [Self; 5] = [
        Self::Release,
        Self::Pause,
        Self::Freeze,
        Self::Partition,
        Self::Kill,
    ];

    /// Returns the forms that are tried. A guard cannot stop its holder's work after a fault, and
    /// the control overlaps only after one.
    pub(crate) fn forms(self) -> impl Iterator<Item = Form> {
        Form::ALL.into_iter().filter(move |&form| match self {
            Self::Release => form != Form::With,
            Self::Kill => form.is_exec(),
            _ => form != Form::Guard,
        })
    }
}

/// A fault.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// kill -9; the server comes back with all its data, with a truncated log,
    /// or with none.
    Killed { node: String, back: RestoredData },
    /// SIGSTOP of a server.
    Frozen { node: String },
    /// The node's proxy buffers all traffic and forwards nothing.
    Stalled { node: String },
    /// The node's proxy has closed all connections and refuses new ones.
    Cut { node: String },
    /// The node's proxy forwards requests but drops replies.
    Deaf { node: String },
    /// The node's proxy delays all traffic by `millis`.
    Slow { node: String, millis: u64 },
    /// FLUSHALL.
    Flushed { node: String },
    /// SCRIPT FLUSH.
    ScriptsFlushed { node: String },
    /// CLIENT KILL of all the server's clients.
    Disconnected { node: String },
    /// A lagging replica has replaced the server.
    Promoted { node: String },
    /// A replica was promoted, but only new connections reach it: the old primary keeps running.
    Superseded { node: String },
    /// `SENTINEL FAILOVER`. It lasts until Sentinel has demoted the old primary.
    SentinelFailover { node: String },
    /// A partition separates the primaries of these nodes, and some jobs, from the replicas, which
    /// are promoted. It strikes a cluster of its own.
    Partitioned { nodes: Vec<String> },
    /// `ringlock seal` succeeded; a restart or a failover follows.
    Sealed { node: String, then: AfterSeal },
    /// These servers restarted together.
    Outage {
        nodes: Vec<String>,
        restart: Restart,
        /// Whether the long-lived routers kept running.
        has_routers: bool,
    },
    /// The server's wall clock was stepped forward by `millis`.
    Stepped { node: String, millis: u64 },
    /// The server has no memory left for writes.
    Full { node: String },
    /// The server's disk accepts no writes.
    DiskFull { node: String },
    /// SIGSTOP of a worker.
    Paused { worker: u32 },
    /// kill -9 of a worker; another replaces it with another number.
    WorkerKilled { worker: u32 },
}

/// The data with which a killed server restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RestoredData {
    /// All data, because every command was written to disk.
    Whole,
    /// The data on disk, truncated.
    Truncated,
    /// No data.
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
    /// Returns the affected node.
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
            Self::Paused { .. }
            | Self::WorkerKilled { .. }
            | Self::Outage { .. }
            | Self::Partitioned { .. } => None,
        }
    }

    /// Whether this fault of a single node may leave its server without cluster state.
    pub(crate) fn erases(&self) -> bool {
        matches!(
            self,
            Self::Flushed { .. }
                | Self::Killed {
                    back: RestoredData::Truncated | RestoredData::Empty,
                    ..
                }
        )
    }

    /// Whether the fault keeps the node from replying.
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
