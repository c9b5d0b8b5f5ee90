//! A real Sentinel that monitors one node's primary and its replica.

use parking_lot::Mutex;
use ringlock_test_support::sentinel::{STEP_TIMEOUT, Sentinel};
use ringlock_test_support::wait_until;

use crate::observer::fact;
use crate::server::{Server, Standby, connect};

/// The Sentinel and the replica are killed on drop.
pub(crate) struct MonitoredReplica {
    sentinel: Sentinel,
    replica: Mutex<Standby>,
}

impl MonitoredReplica {
    /// Starts a replica of `primary`, and a Sentinel.
    pub(crate) fn start(primary: &mut Server) -> Self {
        let replica = Mutex::new(primary.start_replica().expect("a replica"));
        // No planned fault lasts this long: every failover is requested.
        let options = [("down-after-milliseconds", "60000")];
        let sentinel = Sentinel::start(primary.listen().expect("a port"), 1, None, &options);
        Self { sentinel, replica }
    }

    pub(crate) fn url(&self) -> String {
        self.sentinel.url()
    }

    /// Waits until the replica is in sync.
    pub(crate) fn wait_for_replica(&self) {
        let socket = &self.replica.lock().socket;
        wait_until(STEP_TIMEOUT, "the old primary is a replica in sync", || {
            // Sentinel closes all connections of a server that it reconfigures.
            let link = connect(socket)
                .and_then(|mut server| fact(&mut server, "replication", "master_link_status"));
            link.is_ok_and(|link| link == "up")
        });
    }

    /// Promotes the replica, which changes places with `primary`.
    pub(crate) fn fail_over(&self, primary: &mut Server) {
        let mut replica = self.replica.lock();
        self.sentinel.fail_over_to(replica.port);
        primary.swap(&mut replica);
    }
}
