//! The deployments that are restarted: one for each row of the table.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    /// A snapshot, written at shutdown.
    Rdb,
    Aof,
    /// An append-only file with `appendfsync always`.
    SyncedAof,
    /// An append-only file, and a replica that stays attached while its primary restarts.
    Replica,
    /// A replica that a sentinel promotes, instead of a restart.
    Sentinel,
}

/// What protects the leases during a restart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    Seal,
    Durable,
    /// Nothing: the control row, which shows that the test detects lost leases.
    Control,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Sequential,
    Parallel,
}

#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) servers: usize,
    pub(super) protection: Protection,
    pub(super) replicas: usize,
    pub(super) order: Order,
    pub(super) storage: Storage,
}

impl Row {
    pub(super) fn all() -> Vec<Self> {
        use Order::{Parallel, Sequential};
        use Storage::{Aof, Rdb, Replica, Sentinel, SyncedAof};

        let row = |servers, protection, replicas, order, storage| Self {
            servers,
            protection,
            replicas,
            order,
            storage,
        };
        let mut rows = vec![
            row(3, Protection::Control, 1, Sequential, Rdb),
            row(1, Protection::Durable, 1, Sequential, SyncedAof),
            row(2, Protection::Durable, 1, Sequential, SyncedAof),
            row(2, Protection::Durable, 1, Parallel, SyncedAof),
        ];
        for (servers, replicas) in [(3, 1), (3, 3), (5, 1), (5, 3)] {
            for order in [Sequential, Parallel] {
                for storage in [Rdb, Aof, Replica, Sentinel] {
                    rows.push(row(servers, Protection::Seal, replicas, order, storage));
                }
            }
        }
        rows
    }

    /// Returns the cells that identify the row in the table.
    pub(super) fn cells(&self) -> [String; 5] {
        let protection = match self.protection {
            Protection::Seal => "seal",
            Protection::Durable => "durable",
            Protection::Control => "control",
        };
        let mode = if self.replicas == 1 {
            "sharded"
        } else {
            "quorum"
        };
        let order = match self.order {
            Order::Sequential => "sequential",
            Order::Parallel => "parallel",
        };
        let storage = match self.storage {
            Storage::Rdb => "RDB",
            Storage::Aof | Storage::SyncedAof => "AOF",
            Storage::Replica => "replica",
            Storage::Sentinel => "Sentinel",
        };
        [&self.servers.to_string(), protection, mode, order, storage].map(str::to_owned)
    }

    /// Returns true if the row has all words of one of the filter's comma-separated parts.
    pub(super) fn matches(&self, filter: &str) -> bool {
        let cells = self.cells();
        let has = |word: &str| cells.iter().any(|cell| cell.eq_ignore_ascii_case(word));
        let mut parts = filter.split(',');
        parts.any(|part| part.split_whitespace().all(has))
    }
}
