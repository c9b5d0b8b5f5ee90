//! Keeps proving that a node's server is still its primary, for as long as a connection lasts (Y1).
//!
//! [`Prover`] decides. This module checks the server, asks the authority, and publishes the result.

use std::future::pending;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::clock;
use crate::config::node_url::Endpoint;
use crate::node::redis::codec::command_group::{CommandGroup, GroupKind};
use crate::node::redis::codec::request::closed;
use crate::node::redis::connection::address::Address;
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::authority::Primary;
use crate::node::redis::connection::replication::{Link, ReplicationCheck};
use crate::node::redis::options::RedisOptions;
use crate::node::redis::pipeline::state::Pipeline;
use crate::proto::membership::proof::{Authority, Doubt, Prover, Replication, Step, Times, Update};
use crate::proto::node::message::{NodeError, NodeErrorKind};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// How often, and for how long, a new connection without another proof looks for the replicas'
/// acknowledgments. They come once a second.
const FIRST_PROOF_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_PROOF_TIMEOUT: Duration = Duration::from_millis(1_200);

/// The node whose server is to be proved.
#[derive(Clone, Copy)]
pub(super) struct ProvedNode<'a> {
    pub(super) name: &'a str,
    pub(super) address: &'a Address,
    pub(super) options: &'a RedisOptions,
    pub(super) pipeline: &'a Pipeline,
}

/// The proofs of one connection.
pub(super) struct Proving {
    server: Option<Endpoint>,
    check: ReplicationCheck,
    prover: Prover,
    checked_at: Instant,
    /// Why the authority's last answer was no proof.
    doubt: Option<Doubt>,
}

impl Link for &Pipeline {
    async fn send(&mut self, commands: Vec<u8>, replies: usize) -> Result<Vec<u8>, NodeError> {
        let (sender, receiver) = oneshot::channel();
        *self.proof.check.lock() = Some(sender);
        let kind = GroupKind::Replication(Box::new((commands, replies)));
        self.send_group(CommandGroup::new(kind, Vec::new(), clock::now()));
        receiver.await.map_err(|_| closed())
    }
}

impl Proving {
    pub(super) fn new(server: Option<Endpoint>, check: ReplicationCheck) -> Self {
        Self {
            server,
            check,
            prover: Prover::default(),
            checked_at: Instant::default(),
            doubt: None,
        }
    }

    /// Gets the first proof, so that the first lock need not wait for one. `is_first` says that the
    /// connection itself shows where the address leads. A later one may have reused an old lookup.
    ///
    /// # Errors
    /// Also fails if the sentinels or the Redis Cluster do not agree on this server.
    pub(super) async fn begin(
        &mut self,
        node: ProvedNode<'_>,
        link: &mut impl Link,
        is_first: bool,
    ) -> Result<(), NodeError> {
        let mut seen = self.check.run(link, None).await?;
        let give_up_at = seen.asked_at + FIRST_PROOF_TIMEOUT;
        self.process(node, link, &mut seen, is_first).await?;
        // Y6: its quarantine would begin while its predecessor can still be proved.
        let is_early = !seen.is_serving && self.doubt == Some(Doubt::TooFewSentinels);
        if is_early || self.is_replaced(node) {
            node.address.ask_another_first();
            let message = format!(
                "{} has no primary that a majority agrees on: unless a promotion is in progress, make a majority of all sentinels or primaries reachable",
                node.address
            );
            return Err(NodeError::new(NodeErrorKind::Unreachable, message));
        }
        let mut may_wait = true;
        while may_wait && self.prover.proven_at() == Instant::default() && seen.is_healthy() {
            may_wait = clock::now() < give_up_at;
            clock::sleep_until(seen.asked_at + FIRST_PROOF_INTERVAL).await;
            seen = self.check.run(link, None).await?;
            self.prover.on_check(&seen, node.times());
        }
        Ok(())
    }

    /// Renews the proof. Has the connection replaced if its server is no longer the primary.
    pub(super) async fn run(&mut self, node: ProvedNode<'_>) -> ! {
        let (mut link, state) = (node.pipeline, &node.pipeline.proof);
        loop {
            let due = self.prover.next_check(self.checked_at, node.times());
            clock::within(Some(due), state.changed.notified()).await;
            // A1: with `continue`, the successor does not wait, so a proof would protect nothing.
            while node.pipeline.evictions.are_ignored() {
                state.changed.notified().await;
            }
            self.checked_at = clock::now();
            let checked = match self.check.run(&mut link, None).await {
                // A server that has left the cluster and was emptied stays empty.
                Ok(_) if !self.check.has_state => continue,
                Ok(mut seen) => self.process(node, &mut link, &mut seen, false).await,
                Err(error) => Err(error),
            };
            self.publish(node);
            if checked.is_err() || self.is_replaced(node) {
                node.pipeline.replace_connection(Instant::MAX);
                pending::<!>().await;
            }
        }
    }

    /// Tells the router the latest proof, and the operator why there is none.
    pub(super) fn publish(&self, node: ProvedNode<'_>) {
        let state = &node.pipeline.proof;
        state.publish(self.prover.proven_at(), self.prover.lapses_at(node.times()));
        let is_overdue = self.checked_at >= self.prover.proven_at() + node.times().interval;
        let doubt = self.doubt.clone().filter(|_| is_overdue);
        let reported = std::mem::replace(&mut *state.doubt.lock(), doubt.clone());
        if let (None, Some(doubt)) = (reported, doubt) {
            events::unproven(node.name, &doubt.describe(node.name));
        }
    }

    /// Returns true if sentinels or a Redis Cluster name another server. C16 follows a plain address.
    fn is_replaced(&self, node: ProvedNode<'_>) -> bool {
        self.doubt == Some(Doubt::Replaced) && node.address.is_located()
    }

    /// Carries out the steps that the check `seen` calls for.
    async fn process(
        &mut self,
        node: ProvedNode<'_>,
        link: &mut impl Link,
        seen: &mut Replication,
        leads_here: bool,
    ) -> Result<(), NodeError> {
        self.checked_at = seen.asked_at;
        let times = node.times();
        let mut step = self.prover.on_check(seen, times);
        if let Step::Store(update) = &step {
            self.store(link, seen, update).await?;
            step = self.prover.on_check(seen, times);
        }
        if step != Step::AskAuthority {
            return Ok(());
        }
        // Boxed, because every node's task would otherwise keep room for these connections.
        let authority = Box::pin(self.ask_authority(node, seen, leads_here)).await;
        if let Some(update) = self.prover.on_authority(seen, times, authority) {
            self.store(link, seen, &update).await?;
            self.prover.on_authority(seen, times, authority);
        }
        self.doubt = seen.doubt(authority, times);
        Ok(())
    }

    async fn ask_authority(
        &self,
        node: ProvedNode<'_>,
        seen: &Replication,
        leads_here: bool,
    ) -> Authority {
        let (address, run_id) = (node.address, &*self.check.run_id);
        let primary = Primary {
            endpoint: self.server.as_ref(),
            run_id,
            seen,
        };
        let attempt = Attempt::for_authority(node.options.connect_timeout);
        match address.ask_peers(primary, &attempt).await {
            Some(authority) => authority,
            None if leads_here && !seen.has_late_replica() => Authority::Address,
            None => {
                let attempt = Attempt::for_authority(node.options.connect_timeout);
                address.ask_address(primary, &attempt).await
            }
        }
    }

    /// Stores `update`, and gives `seen` the record that the server then has.
    async fn store(
        &mut self,
        link: &mut impl Link,
        seen: &mut Replication,
        update: &Update,
    ) -> Result<(), NodeError> {
        match self.check.run(link, Some(update)).await {
            Ok(now) => seen.record = now.record,
            // A server that rejects writes grants nothing either, and its locks fail with the reason.
            Err(error) if error.kind().is_refusal() => return Ok(()),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl ProvedNode<'_> {
    fn times(self) -> Times {
        (self.pipeline.proof.times.lock()).unwrap_or(self.options.proof_times)
    }
}
