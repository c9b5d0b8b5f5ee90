//! Polls `status` and `doctor`, and checks that an exit code of 0 is true.
//!
//! There is one exception: `doctor` is also the check before the first start, so it may exit with
//! 0 if no configured server has any ringlock state.

use std::time::{Duration, Instant};

use crate::recovery::cluster::Cluster;
use crate::recovery::probe::lock_on_every_node;
use crate::recovery::shell::COMMAND_TIMEOUT;
use crate::recovery::status::Status;
use crate::recovery::waits::Sample;

const STATUS_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Monitor {
    /// Every result of `status`, in order.
    pub(super) samples: Vec<Sample>,
}

impl Monitor {
    /// Runs `doctor` once, and `status` repeatedly meanwhile. Returns the last status.
    pub(super) fn poll(&mut self, cluster: &Cluster) -> Result<Status, String> {
        // Read first, because a router may write to the servers after `doctor` has read them.
        let was_blank = cluster.is_blank();
        let mut doctor = cluster.shell.start_unlogged("ringlock doctor");
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        loop {
            let status = self.status(cluster)?;
            if let Some(exit) = doctor.wait(STATUS_INTERVAL) {
                if exit.success() && !was_blank {
                    confirm_health(cluster, "doctor", &doctor.output())?;
                }
                return Ok(status);
            }
            if Instant::now() >= deadline {
                return Err(format!("`doctor` hangs for {COMMAND_TIMEOUT:?}"));
            }
        }
    }

    /// Runs `status` once. If it shows a completed membership change, updates the config file.
    pub(super) fn status(&mut self, cluster: &Cluster) -> Result<Status, String> {
        let began = Instant::now();
        let mut command = cluster.shell.start_unlogged("ringlock status --json");
        let exit = command.finish()?;
        let mut status: Status = serde_json::from_str(&command.stdout())
            .map_err(|error| format!("`status --json`: {error}: {}", command.output()))?;
        status.is_healthy = exit.success();
        self.record(cluster, began, &status);
        if status.is_healthy {
            confirm_health(cluster, "status", &command.output())?;
        }
        follow_served_topology(cluster, &status);
        Ok(status)
    }

    fn record(&mut self, cluster: &Cluster, began: Instant, status: &Status) {
        let is_repeated = self.samples.last().is_some_and(|last| {
            last.status.state() == status.state()
                && last.status.has_same_advice(status)
                && last.status.is_healthy == status.is_healthy
                && last.status.waits().len() == status.waits().len()
        });
        if !is_repeated {
            cluster.journal.record(format_args!(
                "status: {}{}; ready_in_ms {:?}, next {:?}, if_lost {:?}",
                if status.is_healthy { "healthy, " } else { "" },
                status.state(),
                status.waits(),
                status.next,
                status.if_lost,
            ));
        }
        self.samples.push(Sample {
            taken: began..Instant::now(),
            status: status.clone(),
        });
    }
}

fn confirm_health(cluster: &Cluster, command: &str, output: &str) -> Result<(), String> {
    lock_on_every_node(cluster).map_err(|error| {
        let entry = format!("`{command}` exited with 0:\n{output}");
        cluster.journal.record(entry);
        format!("`{command}` exits with 0, but {error}")
    })
}

/// Updates the config file if most members serve the reported view, and that view is stable. A
/// view that only a retired server still serves does not count.
fn follow_served_topology(cluster: &Cluster, status: &Status) {
    let mut views = cluster.adopted_views();
    let Some(view) = views.find(|view| Some(view.id().to_string()) == status.view) else {
        return;
    };
    let serves = |name: &str| {
        let mut nodes = status.nodes.iter();
        nodes.any(|node| node.name == name && node.serving == status.view)
    };
    if view.next().is_none() && view.has_majority(|node| serves(&view.member(node).name)) {
        cluster.update_config(view.topology());
    }
}
