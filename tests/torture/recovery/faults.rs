//! Injects the faults of a scenario, one after the other.
//!
//! The commands of this phase may fail or refuse, since the cluster is often broken already. No
//! command outlives its fault, and afterward every server runs unless it is lost for good.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use redis::cmd;

use crate::recovery::cluster::Cluster;
use crate::recovery::monitor::Monitor;
use crate::recovery::scenario::{
    Change, ChangeEnd, Data, Fault, Interruption, Scenario, Sealing, Share, Targets,
};
use crate::recovery::shell::Running;

/// A command that is blocked for this long is killed, which keeps a seed short.
const BLOCKED_TIMEOUT: Duration = Duration::from_millis(1_500);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn inject(cluster: &mut Cluster, scenario: &Scenario) -> Result<(), String> {
    let mut injector = Injector {
        cluster,
        survivor: scenario.survivor.as_deref(),
        monitor: Monitor::default(),
    };
    for (pause, fault) in &scenario.faults {
        std::thread::sleep(*pause);
        injector.inject(*fault)?;
    }
    Ok(())
}

struct Injector<'a> {
    cluster: &'a mut Cluster,
    survivor: Option<&'a str>,
    monitor: Monitor,
}

impl Injector<'_> {
    fn inject(&mut self, fault: Fault) -> Result<(), String> {
        self.cluster
            .journal
            .record(format_args!("fault: {fault:?}"));
        match fault {
            Fault::Restart(targets, data) => self.restart(targets, data),
            Fault::Flush(targets) => {
                for node in select(self.live_nodes(), targets, None) {
                    self.cluster
                        .journal
                        .record(format_args!("FLUSHALL on {node}"));
                    self.cluster.query::<()>(&node, &cmd("FLUSHALL"));
                }
            }
            Fault::Seal(sealing, targets, restart) => self.seal(sealing, targets, restart),
            Fault::Change(change, target, end) => self.change(change, target, end)?,
            Fault::Interrupt(line, how) => drop(self.cluster.shell.start(line).interrupt(how)?),
            Fault::Lose(targets, force) => self.lose(targets, force)?,
            Fault::Snapshot => self.cluster.save_snapshots(),
            Fault::Poll => drop(self.monitor.poll(self.cluster)?),
        }
        Ok(())
    }

    /// Returns the configured nodes and the members of the newest view, unless they are lost.
    fn live_nodes(&self) -> Vec<String> {
        let mut nodes = BTreeSet::from_iter(self.cluster.configured_nodes());
        let views = self.cluster.adopted_views();
        if let Some(view) = views.max_by_key(|view| view.id().epoch) {
            nodes.extend(view.members().map(|member| member.name.clone()));
        }
        nodes.difference(&self.cluster.lost).cloned().collect()
    }

    fn restart(&mut self, targets: Targets, data: Data) {
        let nodes = select(self.live_nodes(), targets, None);
        self.cluster.restart(&nodes, data);
    }

    /// Acts like shutdown hooks: a server restarts as soon as its `seal` ends, with any exit code.
    fn seal(&mut self, sealing: Sealing, targets: Targets, restart: Option<Data>) {
        let start = |node: String| {
            let line = match sealing {
                Sealing::Once => format!("ringlock seal {node}"),
                Sealing::Twice => format!("ringlock seal {node}; ringlock seal {node}"),
                Sealing::Parallel => format!("ringlock seal {node} --timeout 1s"),
            };
            (node, self.cluster.shell.start(&line))
        };
        let nodes = select(self.live_nodes(), targets, None);
        let mut hooks: Vec<(String, Running)> = nodes.into_iter().map(start).collect();
        let deadline = Instant::now() + BLOCKED_TIMEOUT;
        while !hooks.is_empty() {
            let is_overdue = Instant::now() >= deadline;
            let mut commands = hooks.iter_mut().map(|(_, command)| command);
            let ended = commands.position(|seal| is_overdue || seal.wait(POLL_INTERVAL).is_some());
            if let Some(index) = ended {
                let (node, command) = hooks.remove(index);
                drop(command);
                if let Some(data) = restart {
                    self.cluster.restart(&[node], data);
                }
            }
        }
    }

    fn change(&mut self, change: Change, target: Targets, end: ChangeEnd) -> Result<(), String> {
        if !self.plan(change, target) {
            return Ok(());
        }
        let mut apply = self.cluster.shell.start("ringlock apply plan.json");
        match end {
            ChangeEnd::Completed => drop(apply.wait(self.cluster.layout.period() * 2)),
            ChangeEnd::KilledEarly(delay) => drop(apply.wait(delay)),
            ChangeEnd::Killed(delay) => self.wait_after_joint_view(&mut apply, delay),
            ChangeEnd::Hit(delay, targets, data) => {
                self.wait_after_joint_view(&mut apply, delay);
                self.restart(targets, data);
                apply.wait(delay);
            }
        }
        drop(apply);
        // Updates the config file if the change is complete.
        self.monitor.status(self.cluster).map(drop)
    }

    /// Writes `plan.json`. Returns false if the cluster allows no such change now.
    fn plan(&mut self, change: Change, target: Targets) -> bool {
        let node = select(self.cluster.configured_nodes(), target, self.survivor).pop();
        let mut new_node = || {
            let node = self.cluster.add_server();
            format!("{node} --url {}", self.cluster.url(&node))
        };
        let change = match (change, node) {
            (Change::Add, _) | (_, None) => format!("add {}", new_node()),
            (Change::Remove, Some(node)) => format!("remove {node}"),
            (Change::Reweight, Some(node)) => format!("reweight {node} 2"),
            (Change::Replace, Some(node)) => format!("replace {node} --by {}", new_node()),
        };
        let line = format!("ringlock plan {change} --out plan.json >/dev/null");
        let exit = self.cluster.shell.start(&line).wait(BLOCKED_TIMEOUT);
        exit.is_some_and(|exit| exit.success())
    }

    /// Returns `delay` after a server has adopted a joint view, or if `apply` ends or is blocked.
    fn wait_after_joint_view(&self, apply: &mut Running, delay: Duration) {
        let deadline = Instant::now() + BLOCKED_TIMEOUT;
        while self
            .cluster
            .adopted_views()
            .all(|view| view.next().is_none())
        {
            if apply.wait(POLL_INTERVAL).is_some() || Instant::now() >= deadline {
                return;
            }
        }
        apply.wait(delay);
    }

    fn lose(&mut self, targets: Targets, force: Option<Interruption>) -> Result<(), String> {
        let mut line = "ringlock force --replicas 1 --i-promise-they-never-return".to_owned();
        for node in select(self.live_nodes(), targets, self.survivor) {
            self.cluster.lose(&node);
            line += &format!(" --abandon {node}");
        }
        if let Some(interruption) = force {
            self.cluster.shell.start(&line).interrupt(interruption)?;
            // Updates the config file if the command was quicker than its signal.
            self.monitor.status(self.cluster)?;
        }
        Ok(())
    }
}

/// Selects the targets among `nodes`, but never the node `spared`.
fn select(mut nodes: Vec<String>, targets: Targets, spared: Option<&str>) -> Vec<String> {
    let count = match targets.share {
        Share::One => 1,
        Share::Most => nodes.len() / 2 + 1,
        Share::All => nodes.len(),
    };
    let first = targets.offset % nodes.len();
    nodes.rotate_left(first);
    nodes.retain(|node| Some(node.as_str()) != spared);
    nodes.truncate(count);
    nodes
}
