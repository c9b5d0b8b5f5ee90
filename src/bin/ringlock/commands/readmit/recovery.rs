//! The part of `readmit --wait` that bootstraps a cluster whose nodes cannot vote.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlock::{Config, Init, RouterBuilder};
use ringlock_proto::membership::decision::Decision;
use ringlock_proto::membership::missed_change::latest_known;
use ringlock_proto::membership::view::View;

use crate::cluster::addresses::has_intact_majority;
use crate::cluster::{Cluster, ClusterSnapshot, Inspection, ViewState};
use crate::commands::init;
use crate::config_source::ConfigSource;
use crate::connection::{INIT_ADVICE, connect};
use crate::output::{Exit, Failure, Output};
use crate::progress::ProgressReporter;

/// The interval at which the command inspects the servers while it waits.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches a cluster, and bootstraps it when it has lost its majority.
pub(super) struct Recovery<'a> {
    config: &'a Config,
    source: &'a ConfigSource,
    /// How long a server may block a step.
    patience: Duration,
    output: Output,
    /// The latest view seen during a wait. The servers may lose it before the bootstrap (T5).
    last_view: Option<Arc<View>>,
}

impl<'a> Recovery<'a> {
    pub(super) fn new(
        config: &'a Config,
        source: &'a ConfigSource,
        patience: Duration,
        output: Output,
    ) -> Self {
        Self {
            config,
            source,
            patience,
            output,
            last_view: None,
        }
    }

    /// Waits for the servers of the `named` nodes, or of all nodes. The later
    /// steps report a server that is still not ready.
    pub(super) async fn wait_for_servers(&mut self, named: &[String]) -> Result<(), Failure> {
        let (began, mut reporter) = (Instant::now(), ProgressReporter::new(self.output));
        while began.elapsed() < self.patience {
            let cluster = Cluster::new(self.config)?;
            let snapshot = cluster.snapshot().await?;
            let Some(blocker) = blocker(&snapshot, named) else {
                break;
            };
            self.remember(&snapshot);
            reporter.report(&blocker, None);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Completes when the cluster needs a bootstrap and all its members reply.
    pub(super) async fn majority_lost(&mut self) {
        loop {
            // The readmission that runs meanwhile reports any error.
            if let Ok(cluster) = Cluster::new(self.config)
                && let Ok(snapshot) = cluster.snapshot().await
            {
                self.remember(&snapshot);
                if needs_connect(&snapshot, self.config) {
                    return;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn remember(&mut self, snapshot: &ClusterSnapshot<'_>) {
        let found = snapshot.view.clone().or_else(|| snapshot.stored_view());
        let reports = snapshot.server_reports.iter();
        let statuses = reports.filter_map(|it| snapshot.status(&it.name));
        self.last_view = latest_known(found.map(Arc::new), statuses, self.last_view.take());
    }

    /// Connects like any router if too few nodes seem to have kept their data, which bootstraps the
    /// cluster if necessary. Returns true if it has connected.
    pub(super) async fn bootstrap_if_lost(&mut self) -> Result<bool, Failure> {
        let cluster = Cluster::new(self.config)?;
        let mut snapshot = cluster.snapshot().await?;
        // C9: a connect is enough for restarted durable nodes to serve again.
        if self.config.nodes.iter().any(|node| node.durable) && !has_intact_majority(&snapshot) {
            self.remember(&snapshot);
            let _router = connect(self.config.clone()).await;
            snapshot = cluster.snapshot().await?;
        }
        if !needs_connect(&snapshot, self.config) {
            self.remember(&snapshot);
            return Ok(false);
        }
        if self.config.router.init == Init::Never {
            let message =
                "half or more of the configured nodes lost their data, and init = \"never\"";
            return Err(Failure::new(Exit::Failed, message).next(INIT_ADVICE));
        }
        let mut seen = (snapshot.server_reports.iter()).filter_map(|it| it.seen.as_ref().ok());
        if !self.source.is_file() && self.last_view.is_none() && !seen.any(Inspection::has_document)
        {
            // D12: the URLs may name only some of the nodes.
            let message = "no view is known, so no node can be readmitted";
            return Err(Failure::new(Exit::Failed, message).next(INIT_ADVICE));
        }
        let last_view = self.last_view.take().map(Arc::unwrap_or_clone);
        let recovering = |builder: RouterBuilder| builder.recovering(last_view, self.patience);
        let router =
            init::connect_with(self.config.clone(), self.source, recovering, self.output).await?;
        self.last_view = Some(router.view());
        // Only the remembered view may have led to the cluster. The router then stores it on the
        // configured servers (M1), for the next steps and for later runs.
        let connected_at = Instant::now();
        while Cluster::new(self.config)?.snapshot().await?.view.is_none()
            && connected_at.elapsed() < self.config.router.connect_timeout
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }
}

/// Describes a server to wait for: one that rejects writes, as a promoted one does until it has
/// replicas, or a `named` one that does not answer. With a view, the readmission waits for the latter.
fn blocker(snapshot: &ClusterSnapshot<'_>, named: &[String]) -> Option<String> {
    snapshot.server_reports.iter().find_map(|report| {
        let is_named = named.contains(&report.name);
        let error = match &report.seen {
            Ok(seen) if is_named || named.is_empty() => seen.not_ready()?,
            Err(error)
                if is_named
                    && snapshot.view.is_none()
                    && !report.answers()
                    && !snapshot.answers_elsewhere(&report.name) =>
            {
                error
            }
            _ => return None,
        };
        Some(format!("waiting for node {}: {error}", report.name))
    })
}

/// Returns true if a connect would bootstrap the cluster, or would say why a bootstrap that is due
/// cannot run.
fn needs_connect(snapshot: &ClusterSnapshot<'_>, config: &Config) -> bool {
    match snapshot.decision(config) {
        Decision::Bootstrap(_) => true,
        Decision::Join(_) => snapshot.view.is_none(),
        _ => {
            snapshot.view_state() == ViewState::None
                || snapshot
                    .view
                    .as_ref()
                    .is_some_and(|it| snapshot.poll().has_lost_majority(it))
        }
    }
}
