//! The jobs on the two sides of a partition.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::deployment::cli::Cli;
use crate::deployment::job::Job;
use crate::deployment::jobs::JOBS_PROCESS;
use crate::deployment::partition::cluster::Cluster;
use crate::deployment::partition::network::Side;
use crate::deployment::schedule::Request;
use crate::history::{CallId, Setup, any_of};
use crate::log::Log;

/// The process numbers in the records of each side's jobs. They are odd, as that of other jobs.
pub(in crate::deployment) const OLD_SIDE: u32 = JOBS_PROCESS + 2;
pub(in crate::deployment) const NEW_SIDE: u32 = JOBS_PROCESS + 4;

/// The limit of each step. It covers a Sentinel in TILT mode, and several split votes.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// The pause between two looks at the jobs, and so between two jobs of a lane.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a job waits for its key: longer than a quarantine.
const WAIT: Duration = Duration::from_secs(8);

/// Runs one job after the other, all alike.
pub(super) struct Lane {
    side: Side,
    request: Request,
    job: Option<Job>,
    has_grant: bool,
}

/// Lanes advance only during [`Self::run_until`] and [`Self::run_for`].
pub(super) struct Lanes {
    cli: Cli,
    logs: [Arc<Log>; 2],
    launched: CallId,
    lanes: Vec<Lane>,
}

impl Lanes {
    pub(super) fn new(cli: Cli, history: &Path) -> Self {
        Self {
            cli,
            logs: [OLD_SIDE, NEW_SIDE].map(|by| Log::create(history, by)),
            launched: 0,
            lanes: Vec::new(),
        }
    }

    /// Adds a lane whose jobs hold `key` for `hold`.
    pub(super) fn add(&mut self, side: Side, key: &str, hold: Duration) {
        let (key, wait) = (key.into(), WAIT);
        self.lanes.push(Lane {
            side,
            request: Request { key, wait, hold },
            job: None,
            has_grant: false,
        });
    }

    /// Whether every lane of this side has had its key.
    pub(super) fn have_grants(&self, side: Side) -> bool {
        let mut lanes = self.lanes.iter();
        lanes.all(|lane| lane.side != side || lane.has_grant)
    }

    pub(super) fn run_until(
        &mut self,
        cluster: &Cluster,
        what: &str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !is_done(self) {
            if Instant::now() > deadline {
                return Err(format!("not within {STEP_TIMEOUT:?}: {what}"));
            }
            self.advance(cluster);
        }
        Ok(())
    }

    pub(super) fn run_for(&mut self, cluster: &Cluster, span: Duration) {
        let end = Instant::now() + span;
        while Instant::now() < end {
            self.advance(cluster);
        }
    }

    /// Kills and records all jobs, and removes the lanes.
    pub(super) fn clear(&mut self, cluster: &Cluster) {
        for mut lane in self.lanes.drain(..) {
            lane.finish(cluster, &self.logs[lane.side as usize]);
        }
    }

    fn advance(&mut self, cluster: &Cluster) {
        for lane in &mut self.lanes {
            let log = &self.logs[lane.side as usize];
            let is_running = lane.job.as_mut().is_some_and(Job::is_running);
            lane.has_grant |= lane.job.as_ref().is_some_and(Job::is_granted);
            if !is_running {
                lane.finish(cluster, log);
                self.launched += 1;
                let call_id = any_of([OLD_SIDE, NEW_SIDE][lane.side as usize]) | self.launched;
                let job = Job::launch(&self.cli, log, call_id, &Setup::Current, &lane.request);
                cluster.network.place(job.pid(), lane.side);
                lane.job = Some(job);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Lane {
    fn finish(&mut self, cluster: &Cluster, log: &Log) {
        if let Some(job) = self.job.take() {
            cluster.network.remove(job.pid());
            job.finish(log);
        }
    }
}
