//! Partitions that leave holders beside an old primary, while its replica is promoted.
//!
//! They strike a second cluster with the run's layout, which lasts for the whole run, so that its
//! servers fail back too. Only the CLI touches it, so `TORTURE_CLI` alone decides which version is
//! tried. Its jobs go into the run's history under keys of their own, and the checker judges them.
//!
//! * `network`: addresses that depend on the caller's side
//! * `cluster`: primaries, replicas and sentinels
//! * `lanes`: the jobs of both sides

mod cluster;
mod lanes;
mod network;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use ringlock_test_support::sentinel::STEP_TIMEOUT;
use ringlock_test_support::wait_until;

use self::cluster::Cluster;
use self::lanes::Lanes;
pub(super) use self::lanes::{NEW_SIDE, OLD_SIDE};
use self::network::Side;
use crate::deployment::cli::Cli;
use crate::deployment::schedule::Partition;
use crate::fault_injector::FaultInjector;
use crate::history::{Action, Fault, Setup};
use crate::layout::Layout;

/// The hold of a job that renews for as long as it is allowed to.
const ENDLESS: Duration = Duration::from_secs(600);

/// The hold of the other jobs.
const BRIEF: Duration = Duration::from_millis(300);

/// Two keys of one node.
struct Keys {
    /// The old side holds it from before the partition, so a wrong renewal overlaps.
    held: String,
    /// Both sides ask for it again and again, so a wrong grant has a lower fence.
    busy: String,
}

pub(super) struct Partitions {
    lanes: Lanes,
    cluster: Cluster,
    keys: BTreeMap<String, Keys>,
}

impl Partitions {
    pub(super) fn start(layout: Layout, history: &Path, sockets: &Path) -> Self {
        let directory = sockets.join("partitioned");
        std::fs::create_dir(&directory).expect("a directory");
        let cluster = Cluster::start(&layout, &directory);
        wait_until(STEP_TIMEOUT, "the servers are ready", || cluster.is_ready());
        let cli = Cli::new(layout, cluster.urls(), &directory);
        let run = |words: &[&str]| {
            let mut command = cli.command(&Setup::Current);
            let child = command.args(words).stdout(Stdio::piped()).spawn();
            let child = child.expect("the CLI");
            let pid = child.id();
            cluster.network.place(pid, Side::New);
            let output = child.wait_with_output().expect("its output");
            cluster.network.remove(pid);
            assert!(output.status.success(), "{words:?}: {output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        run(&["init", "--now"]);
        let keys_of = |node: String| {
            let [held, busy] = ["held", "busy"].map(|kind| {
                let mut keys = (0..100).map(|number| format!("partition/{kind}{number}"));
                let key = keys.find(|key| run(&["route", key, "--output", "name"]).trim() == node);
                key.expect("a key of each node")
            });
            (node, Keys { held, busy })
        };
        let keys = layout.names().into_iter().map(keys_of).collect();
        Self {
            lanes: Lanes::new(cli, history),
            cluster,
            keys,
        }
    }

    /// Carries out a partition, and checks that its keys are granted afterward.
    pub(super) fn run(
        &mut self,
        injector: &FaultInjector,
        event: &Partition,
    ) -> Result<(), String> {
        let result = self.split_and_heal(injector, event);
        // Also after a failure: a job's records are written when it ends.
        self.lanes.clear(&self.cluster);
        result?;
        let keys = event.nodes.iter().map(|node| &self.keys[node]);
        let keys = keys.flat_map(|keys| [&keys.held, &keys.busy]);
        for key in keys.clone() {
            self.lanes.add(Side::Old, key, Duration::ZERO);
        }
        let is_granted = |lanes: &Lanes| lanes.have_grants(Side::Old);
        let what = "grants after the partition";
        let result = self.lanes.run_until(&self.cluster, what, is_granted);
        self.lanes.clear(&self.cluster);
        for key in keys {
            let (key, error) = (key.clone(), result.clone().err());
            injector.log.write(Action::FinalAcquire { key, error });
        }
        result
    }

    fn split_and_heal(
        &mut self,
        injector: &FaultInjector,
        event: &Partition,
    ) -> Result<(), String> {
        let (lanes, cluster, nodes) = (&mut self.lanes, &mut self.cluster, &event.nodes);
        let keys = || nodes.iter().map(|node| &self.keys[node]);
        for Keys { held, busy } in keys() {
            lanes.add(Side::Old, held, ENDLESS);
            lanes.add(Side::Old, busy, BRIEF);
        }
        lanes.run_until(cluster, "holders on the old side", |lanes| {
            lanes.have_grants(Side::Old) && cluster.is_ready()
        })?;
        lanes.run_for(cluster, event.lead);

        cluster.split(event);
        let began = Instant::now();
        let id = injector.injected(Fault::Partitioned {
            nodes: nodes.clone(),
        });
        for Keys { held, busy } in keys() {
            lanes.add(Side::New, held, BRIEF);
            lanes.add(Side::New, busy, BRIEF);
        }
        if !cluster.has_sentinels() {
            lanes.run_for(cluster, event.promotion_delay);
            nodes.iter().for_each(|node| cluster.promote(node));
        }
        lanes.run_until(cluster, "the promotion", |_| {
            nodes.iter().all(|node| cluster.is_promoted(node))
        })?;
        let promoted = began.elapsed();
        let is_granted = |lanes: &Lanes| lanes.have_grants(Side::New);
        lanes.run_until(cluster, "holders on the new side", is_granted)?;
        let granted = began.elapsed();
        lanes.run_for(cluster, event.stay);

        injector.log.write(Action::FaultEnded { id });
        cluster.heal(nodes);
        lanes.run_until(cluster, "the demotion", |_| cluster.is_ready())?;
        let demoted = began.elapsed();
        println!("promoted after {promoted:.1?}, granted {granted:.1?}, demoted {demoted:.1?}");
        Ok(())
    }
}
