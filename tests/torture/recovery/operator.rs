//! An operator who only does what `ringlock status` says.

use std::collections::VecDeque;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use crate::recovery::cluster::Cluster;
use crate::recovery::dead_end::{DeadEndCheck, check_failure};
use crate::recovery::monitor::Monitor;
use crate::recovery::scenario::{Interruption, Scenario};
use crate::recovery::shell::Running;
use crate::recovery::status::Status;
use crate::recovery::waits;

/// Follows the advice until the cluster is healthy, and returns how long that took.
pub(super) fn recover(cluster: &Cluster, scenario: &Scenario) -> Result<Duration, String> {
    let mut operator = Operator {
        cluster,
        scenario,
        monitor: Monitor::default(),
        dead_end: DeadEndCheck::new(cluster.layout.period(), cluster.lost.len()),
        interruptions: scenario.interruptions.iter().copied().collect(),
        began: Instant::now(),
    };
    if let Err(error) = operator.run() {
        cluster.shell.start("ringlock status").finish()?;
        return Err(error);
    }
    let elapsed = operator.began.elapsed();
    if scenario.checks_waits {
        for wait in waits::check(&operator.monitor.samples)? {
            cluster.journal.record(wait);
        }
    }
    Ok(elapsed)
}

struct Operator<'a> {
    cluster: &'a Cluster,
    scenario: &'a Scenario,
    monitor: Monitor,
    dead_end: DeadEndCheck,
    interruptions: VecDeque<Interruption>,
    began: Instant,
}

impl Operator<'_> {
    fn run(&mut self) -> Result<(), String> {
        loop {
            let status = self.poll(false)?;
            if status.is_healthy {
                return Ok(());
            }
            if !self.choose(&status).is_empty() && self.confirm_advice(&status)? {
                self.follow(&status)?;
            }
        }
    }

    fn poll(&mut self, is_busy: bool) -> Result<Status, String> {
        let status = self.monitor.poll(self.cluster)?;
        (self.dead_end).on_status(self.began.elapsed(), &status, is_busy)?;
        Ok(status)
    }

    /// Returns the commands to run now. Without any, the operator waits.
    fn choose<'s>(&self, status: &'s Status) -> &'s [String] {
        let can_give_up = !self.cluster.lost.is_empty() && !status.if_lost.is_empty();
        if can_give_up && (self.scenario.gives_up_early || status.next.is_empty()) {
            &status.if_lost
        } else if self.scenario.trusts_router && !status.waits().is_empty() {
            &[]
        } else {
            &status.next
        }
    }

    /// Checks that the text for people has the commands of the JSON document, each in backticks.
    /// Returns false if the advice has changed meanwhile, or the operator now prefers to wait.
    fn confirm_advice(&mut self, status: &Status) -> Result<bool, String> {
        let mut command = self.cluster.shell.start_unlogged("ringlock status");
        command.finish()?;
        let latest = self.monitor.status(self.cluster)?;
        if !latest.has_same_advice(status) || self.choose(&latest).is_empty() {
            return Ok(false);
        }
        let text = command.stdout();
        let mut lines = status.next.iter().chain(&status.if_lost);
        match lines.find(|line| !text.contains(&format!("`{line}`"))) {
            Some(line) => Err(format!("only the JSON of `status` has `{line}`:\n{text}")),
            None => Ok(true),
        }
    }

    /// Runs the chosen commands in order, until one fails or is interrupted.
    fn follow(&mut self, advice: &Status) -> Result<(), String> {
        for line in self.choose(advice) {
            let Some(exit) = self.supervise(self.cluster.shell.start(line))? else {
                return Ok(());
            };
            let status = self.poll(true)?;
            if !exit.success() {
                return check_failure(line, advice, &status);
            }
        }
        Ok(())
    }

    /// Polls until the command ends. Returns `None` if the operator interrupted it.
    fn supervise(&mut self, mut command: Running) -> Result<Option<ExitStatus>, String> {
        if let Some(interruption) = self.interruptions.pop_front() {
            let exit = command.interrupt(interruption)?;
            if exit.is_none() {
                self.dead_end.on_interruption();
            }
            return Ok(exit);
        }
        loop {
            self.poll(true)?;
            if let Some(exit) = command.wait(Duration::ZERO) {
                return Ok(Some(exit));
            }
        }
    }
}
