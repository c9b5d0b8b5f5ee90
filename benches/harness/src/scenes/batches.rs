//! The whole job of batch workers, beside other libraries; and `acquire_all` beside a hand-written pipeline.

use std::sync::Arc;
use std::time::Duration;

use crate::Fault;
use crate::batch::Workers;
use crate::batch::data::{self, Data, Write};
use crate::batch::job::Job;
use crate::contenders::bare::BarePipeline;
use crate::contenders::batched::{AcquireAll, AcquireSome, BlockingAcquireSome};
use crate::contenders::routed::Routed;
use crate::contenders::rslock::RSLOCK;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Contender, Load};
use crate::peers::{Peer, Site};
use crate::report::comparison::Comparison;
use crate::rounds::{MeasurementId, tasks_of};
use crate::run::Run;
use crate::statistics::ratios;

const WORKERS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    OneServer,
    Sharded,
    Quorum,
}

/// The name, layout, batch size and command of each comparison. `--quick` leaves out those on one server.
/// The report recognizes the names by their first word.
#[rustfmt::skip]
const STEPS: [(&str, Layout, usize, Write); 6] = [
    ("batches of 10, one server", Layout::OneServer, 10, Write::Set),
    ("batches of 256, one server", Layout::OneServer, 256, Write::Set),
    ("batches of 5000, one server", Layout::OneServer, 5000, Write::Set),
    ("batches of 256 with INCRBY, one server", Layout::OneServer, 256, Write::IncrBy),
    ("batches of 256, sharded", Layout::Sharded, 256, Write::Set),
    ("batches of 256, quorum", Layout::Quorum, 256, Write::Set),
];

/// One comparison. Its first contender is the baseline.
struct Step {
    name: &'static str,
    deployment: Deployment,
    replicas: usize,
    workers: usize,
    batch_size: usize,
    /// `None` if the workers only lock.
    write: Option<Write>,
    contenders: Vec<(&'static str, Arc<Job>, Arc<dyn Contender>)>,
}

pub(crate) async fn batches(run: &mut Run<'_>) -> Result<(), Fault> {
    let nodes = run.stage.nodes.len();
    let all = run.stage.deployment(nodes);
    if all.urls().is_err() {
        run.note("batches: skipped, because it needs standalone servers");
        return Ok(());
    }
    if let Err(reason) = data::check_rights(&all, &run.stage.own_namespace("batches")) {
        run.note(format!("batches: skipped: {reason}"));
        return Ok(());
    }
    for (name, layout, batch_size, write) in STEPS {
        let (nodes, replicas) = match (layout, run.workload.quorum(nodes)) {
            (Layout::OneServer, _) if run.is_full => (1, 1),
            // In a full run, an earlier step has measured a single node.
            (Layout::Sharded, _) if nodes > 1 || !run.is_full => (nodes, 1),
            (Layout::Quorum, Some(replicas)) => (replicas, replicas),
            _ => continue,
        };
        let mut step = Step {
            name,
            deployment: run.stage.deployment(nodes),
            replicas,
            workers: WORKERS,
            batch_size,
            write: Some(write),
            contenders: Vec::new(),
        };
        step.add_peers(run).await?;
        step.add_ringlock(run).await?;
        step.measure(run).await?;
    }
    if run.is_full {
        small_sets(run).await?;
    }
    Ok(())
}

/// Compares `acquire_all` with the least that locking its keys can cost.
async fn small_sets(run: &mut Run<'_>) -> Result<(), Fault> {
    for workers in [1, 4, 16] {
        let mut step = Step {
            name: "batches of 10 without writes",
            deployment: run.stage.deployment(1),
            replicas: 1,
            workers,
            batch_size: 10,
            write: None,
            contenders: Vec::new(),
        };
        let bare = BarePipeline::connect(&step.deployment, step.peer_keys(run)).await?;
        step.add(run, "hand-written", false, |job| {
            Workers::contender(bare, job)
        });
        let all = AcquireAll(step.router(run).await?);
        step.add(run, "acquire_all", false, |job| {
            Workers::contender(all, job)
        });
        step.measure(run).await?;
    }
    Ok(())
}

impl Step {
    fn keys(&self, prefix: &str) -> KeySpace {
        KeySpace::new(prefix, Job::key_count(self.workers), 0.0)
    }

    /// Returns new lock keys that are as long as ringlock's with their prefix.
    fn peer_keys(&self, run: &Run<'_>) -> Arc<KeySpace> {
        Arc::new(self.keys(&format!("{}:lock:", run.stage.own_namespace("batches"))))
    }

    async fn router(&self, run: &Run<'_>) -> Result<Routed, Fault> {
        let (namespace, keys) = (run.stage.own_namespace("batches"), self.keys("lock:"));
        Routed::connect(&self.deployment, self.replicas, &namespace, &keys.into()).await
    }

    /// Returns a job with data of its own.
    fn job(&self, run: &Run<'_>, is_fenced: bool) -> Arc<Job> {
        let data = self.write.map(|write| Data {
            deployment: self.deployment.clone(),
            keys: self.keys(&format!("{}:", run.stage.own_namespace("data"))),
            write,
            is_fenced,
        });
        Arc::new(Job::new(self.workers, self.batch_size, data))
    }

    fn add(
        &mut self,
        run: &Run<'_>,
        name: &'static str,
        is_fenced: bool,
        contender: impl FnOnce(Arc<Job>) -> Arc<dyn Contender>,
    ) {
        let job = self.job(run, is_fenced);
        self.contenders.push((name, job.clone(), contender(job)));
    }

    async fn add_peers(&mut self, run: &mut Run<'_>) -> Result<(), Fault> {
        self.add_peer(run, &RSLOCK).await?;
        for peer in run.other_peers() {
            if (self.replicas == 1 || peer.has_quorum)
                && let Err(reason) = self.add_peer(run, peer).await
            {
                run.note(format!(
                    "{}: {} was not measured: {reason}",
                    self.name, peer.name
                ));
            }
        }
        Ok(())
    }

    async fn add_peer(&mut self, run: &Run<'_>, peer: &Peer) -> Result<(), Fault> {
        let clients = match self.replicas {
            1 => self.deployment.split(),
            _ => vec![self.deployment.clone()],
        };
        let job = self.job(run, false);
        let site = Site::batches(clients, Arc::clone(&job), self.peer_keys(run));
        let contender = (peer.make)(site).await?;
        self.contenders.push((peer.name, job, contender));
        Ok(())
    }

    async fn add_ringlock(&mut self, run: &Run<'_>) -> Result<(), Fault> {
        let locker = AcquireSome(self.router(run).await?);
        for (name, is_fenced) in [("ringlock", false), ("ringlock fenced", true)] {
            self.add(run, name, is_fenced, |job| {
                Workers::contender(locker.clone(), job)
            });
        }
        if !run.is_full {
            return Ok(());
        }
        let (namespace, keys) = (run.stage.own_namespace("batches"), self.keys("lock:"));
        let locker = BlockingAcquireSome::connect(
            &self.deployment,
            self.replicas,
            &namespace,
            &keys.into(),
        )?;
        for (name, is_fenced) in [
            ("ringlock blocking", false),
            ("ringlock blocking fenced", true),
        ] {
            self.add(run, name, is_fenced, |job| {
                Workers::contender(locker.clone(), job)
            });
        }
        Ok(())
    }

    /// Runs the rounds, verifies the data, and compares each contender with the baseline.
    async fn measure(self, run: &mut Run<'_>) -> Result<(), Fault> {
        let span = run.plan.span / if run.is_full { 1 } else { 2 };
        let load = Load {
            warm_up: Duration::ZERO,
            ..Load::closed(self.workers, span)
        };
        let named = |name, fault| format!("{}, {name}: {fault}", self.name);
        let mut entries = Vec::new();
        for (name, _, contender) in &self.contenders {
            run.progress.set_message(named(name, "warming up".into()));
            // One untimed turn is the warm-up: it loads the scripts and creates the data.
            let warm_up = contender.turn(&load).await;
            warm_up.map_err(|fault| named(name, fault))?;
            let about = MeasurementId::new(self.name, *name, self.deployment.len(), self.replicas);
            entries.push(run.entry(about, load, Arc::clone(contender))?);
        }
        run.compete(run.plan, &mut entries).await?;
        for (name, job, _) in &self.contenders {
            job.finish().map_err(|fault| named(name, fault))?;
        }
        let (baseline, tasks) = (&entries[0], tasks_of(self.workers));
        for entry in &entries[1..] {
            let (name, other) = (&entry.about.contender, &baseline.about.contender);
            let what = format!("{}, {tasks}: {name} against {other}", self.name);
            let rounds = ratios(&entry.throughput(), &baseline.throughput());
            let note = "keys per second";
            run.compare(Comparison::higher_is_better(what, rounds, note).between(name, other));
        }
        Ok(())
    }
}
