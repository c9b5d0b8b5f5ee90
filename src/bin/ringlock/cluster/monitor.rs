//! Polls a cluster's servers over persistent connections.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use ringlock::rebalancer::ViewId;
use ringlock::unstable::node::redis::inspect::Server;
use ringlock::{NodeError, NodeErrorKind};
use ringlock_proto::membership::view::View;

use super::{
    Cluster, ClusterSnapshot, Inspection, ServerReport, inspect, probe_writes, read_state,
};
use crate::output::Failure;

/// How often the user's password and permissions are checked, which takes a new connection and several commands.
const RIGHTS_INTERVAL: Duration = Duration::from_secs(10);

/// An attempt to reach the server of the report with this index.
type Attempt<'a> = LocalBoxFuture<'a, (usize, Result<Inspection<'a>, NodeError>)>;

/// A snapshot that is kept up to date while its view is current.
///
/// A server that stops responding delays one poll by the reply timeout. After that, the monitor
/// tries to reconnect between polls.
pub(crate) struct Monitor<'a> {
    pub(crate) snapshot: ClusterSnapshot<'a>,
    /// The newest served view when monitoring started.
    served: Option<ViewId>,
    /// The pending reconnects, at most one per server.
    attempts: FuturesUnordered<Attempt<'a>>,
    attempted: BTreeSet<usize>,
    rights_checked_at: Instant,
}

impl<'a> Monitor<'a> {
    /// Inspects every server.
    pub(crate) async fn begin(cluster: &'a Cluster) -> Result<Self, Failure> {
        let snapshot = cluster.snapshot().await?;
        Ok(Self {
            served: served(&snapshot.server_reports),
            snapshot,
            attempts: FuturesUnordered::new(),
            attempted: BTreeSet::new(),
            rights_checked_at: Instant::now(),
        })
    }

    /// Tries to reconnect to unreachable servers until `next`, then polls the others. Returns false
    /// if the view has changed, because the cluster may then have different servers.
    pub(crate) async fn refresh(&mut self, next: Instant) -> bool {
        self.reconnect(next).await;
        // A user who may not lock would fill the servers' logs of denials.
        let mut all = self.snapshot.server_reports.iter().flat_map(|it| &it.seen);
        let may_lock = all.any(|it| it.lock_denial.is_none());
        let checks_rights = may_lock && self.rights_checked_at.elapsed() >= RIGHTS_INTERVAL;
        if checks_rights {
            self.rights_checked_at = Instant::now();
            (0..self.snapshot.server_reports.len()).for_each(|index| self.connect(index));
        }
        let reports = std::mem::take(&mut self.snapshot.server_reports).into_iter();
        self.snapshot.server_reports = join_all(reports.map(async |mut report| {
            if let Ok(seen) = report.seen {
                report.seen = seen.refreshed(&report.node.server, checks_rights).await;
            }
            report
        }))
        .await;
        if let Some(setting) = self.snapshot.view.as_ref().map(View::on_data_loss) {
            self.snapshot.set_on_data_loss(setting);
        }
        served(&self.snapshot.server_reports) == self.served
    }

    /// Starts a new connection to a server, unless one is being made.
    fn connect(&mut self, index: usize) {
        if self.attempted.insert(index) {
            let server = &self.snapshot.server_reports[index].node.server;
            self.attempts
                .push(Box::pin(async move { (index, inspect(server).await) }));
        }
    }

    /// Tries to reconnect to unreachable servers until `next`. Cancel safe.
    pub(crate) async fn reconnect(&mut self, next: Instant) {
        for index in 0..self.snapshot.server_reports.len() {
            if self.snapshot.server_reports[index].seen.is_err() {
                self.connect(index);
            }
        }
        let rest = tokio::time::sleep_until(next.into());
        tokio::pin!(rest);
        loop {
            tokio::select! {
                Some((index, seen)) = self.attempts.next() => {
                    self.attempted.remove(&index);
                    let known = &mut self.snapshot.server_reports[index].seen;
                    // An open connection survives a change of the password. Otherwise it is the better one.
                    if known.is_err() || seen.as_ref().is_err_and(|it| it.kind() == NodeErrorKind::Denied) {
                        *known = seen;
                    }
                }
                () = &mut rest => return,
            }
        }
    }
}

impl<'a> Inspection<'a> {
    /// Polls the server again.
    async fn refreshed(self, server: &'a Server, checks_rights: bool) -> Result<Self, NodeError> {
        let mut seen = read_state(self.inspector).await?;
        seen.lock_denial = self.lock_denial;
        probe_writes(server, seen, checks_rights).await
    }
}

/// Returns the newest view that any server serves.
fn served(reports: &[ServerReport<'_>]) -> Option<ViewId> {
    let seen = reports
        .iter()
        .filter_map(|report| report.seen.as_ref().ok());
    seen.filter_map(Inspection::serving).max()
}
