//! The stream of CLI jobs, and the gate by which an outage controls which of them start.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ringlock_test_support::wait_until;

use crate::anchors::Anchor;
use crate::deployment::cli::Cli;
use crate::deployment::job::Job;
use crate::deployment::schedule::{Request, Schedule};
use crate::history::{CallId, Setup, any_of};
use crate::log::Log;
use crate::server::has_state;
use crate::settings::{KEYS, MAX_TTL, VIEW_LEASE};
use crate::testbed::Testbed;

/// Concurrent jobs.
pub(super) const LANES: u64 = 4;

/// The process number in the records of all jobs. It is odd, because jobs retain no leases.
pub(super) const JOBS_PROCESS: u32 = 1_000_001;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The pause between two jobs of a lane.
const LAUNCH_DELAY: Duration = Duration::from_millis(100);

/// How long the lanes may take to kill their jobs.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the first jobs after an outage may run alone without a grant.
const FIRST_JOBS_TIMEOUT: Duration = Duration::from_secs(15);

/// The corresponding timeout for jobs that have only URLs. They assume the default `max_ttl`, so
/// they would wait for up to a minute before they create a cluster.
const FIRST_URL_JOBS_TIMEOUT: Duration = Duration::from_secs(90);

/// Which jobs may start.
#[derive(Clone, Debug, Default, PartialEq)]
enum Admission {
    #[default]
    All,
    Only {
        setup: Setup,
        needs_anchor: bool,
    },
    /// None, and running jobs are killed.
    Closed,
    /// Like `Closed`, but permanent.
    Stopped,
}

#[derive(Default)]
struct Gate {
    admission: Admission,
    running: u64,
    /// Whether a job got its lock since the gate was last closed.
    has_grant: bool,
}

pub(super) struct Jobs<'a> {
    testbed: &'a Testbed,
    cli: &'a Cli,
    log: Arc<Log>,
    launched: AtomicU32,
    gate: Mutex<Gate>,
    /// Held by the job with an old address. Two such jobs would keep restarting each other's
    /// quarantine of the former server, and neither would ever admit it.
    old_address: Mutex<()>,
}

/// Ends all lanes on drop.
pub(super) struct StopGuard<'a>(&'a Mutex<Gate>);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().admission = Admission::Stopped;
    }
}

impl<'a> Jobs<'a> {
    pub(super) fn new(testbed: &'a Testbed, cli: &'a Cli, history: &Path) -> Self {
        Self {
            testbed,
            cli,
            log: Log::create(history, JOBS_PROCESS),
            launched: AtomicU32::new(1),
            gate: Mutex::default(),
            old_address: Mutex::default(),
        }
    }

    pub(super) fn stop_on_drop(&self) -> StopGuard<'_> {
        StopGuard(&self.gate)
    }

    /// Kills all jobs, and starts no more.
    pub(super) fn close(&self) {
        self.gate.lock().admission = Admission::Closed;
        wait_until(CLOSE_TIMEOUT, "all jobs have ended", || {
            self.gate.lock().running == 0
        });
        self.gate.lock().has_grant = false;
    }

    /// Opens the closed gate to jobs with `setup`, and waits a limited time for their first grant.
    pub(super) fn run_first(&self, setup: &Setup, needs_anchor: bool) {
        let timeout = match setup {
            Setup::Urls(_) => FIRST_URL_JOBS_TIMEOUT,
            _ => FIRST_JOBS_TIMEOUT,
        };
        let setup = setup.clone();
        self.gate.lock().admission = Admission::Only {
            setup,
            needs_anchor,
        };
        let deadline = Instant::now() + timeout;
        while !self.gate.lock().has_grant && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Opens the gate to all jobs.
    pub(super) fn open(&self) {
        self.gate.lock().admission = Admission::All;
    }

    /// Runs one job after the other, until the [`StopGuard`] is dropped.
    pub(super) fn run_lane(&self, mut schedule: Schedule) {
        loop {
            std::thread::sleep(LAUNCH_DELAY);
            let mut gate = self.gate.lock();
            let (setup, needs_anchor) = match gate.admission.clone() {
                Admission::All => (schedule.setup(), true),
                Admission::Only {
                    setup,
                    needs_anchor,
                } => (setup, needs_anchor),
                Admission::Closed => continue,
                Admission::Stopped => return,
            };
            gate.running += 1;
            drop(gate);
            let needs_anchor = needs_anchor && setup != Setup::Current;
            let anchor = needs_anchor.then(|| self.anchor(&setup)).flatten();
            if anchor.is_some() || !needs_anchor {
                self.run_job(&setup, &mut schedule, anchor);
            }
            self.gate.lock().running -= 1;
        }
    }

    fn run_job(&self, setup: &Setup, schedule: &mut Schedule, mut anchor: Option<Anchor<'_>>) {
        let (request, _turn) = match setup {
            Setup::OldAddress(moved) => match self.old_address.try_lock() {
                Some(turn) => (self.request_at(moved, schedule), Some(turn)),
                None => return,
            },
            _ => (schedule.request(), None),
        };
        let call_id =
            any_of(JOBS_PROCESS) | CallId::from(self.launched.fetch_add(1, Ordering::Relaxed));
        let mut job = Job::launch(self.cli, &self.log, call_id, setup, &request);
        while job.is_running() {
            let mut gate = self.gate.lock();
            if job.is_granted() {
                // The job knows the cluster now, whatever happens to its servers.
                anchor = None;
                gate.has_grant = true;
            }
            let is_closed = matches!(gate.admission, Admission::Closed | Admission::Stopped);
            drop(gate);
            if is_closed || anchor.as_ref().is_some_and(Anchor::is_withdrawn) {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        job.finish(&self.log);
    }

    /// Draws a request for a key of `node`, with a wait that outlasts a readmission.
    fn request_at(&self, node: &str, schedule: &mut Schedule) -> Request {
        let router = self.testbed.router();
        let is_at_node = |key: &str| {
            router.as_ref().is_none_or(|router| {
                let route = router.route(key).expect("a key");
                route.replicas.iter().any(|replica| **replica == *node)
            })
        };
        let mut request = schedule.request();
        for _ in 0..KEYS {
            if is_at_node(&request.key) {
                break;
            }
            request = schedule.request();
        }
        request.wait += MAX_TTL + VIEW_LEASE;
        request
    }

    /// Returns an anchor on a server that `setup` names and that reveals the cluster.
    fn anchor(&self, setup: &Setup) -> Option<Anchor<'a>> {
        let mut nodes = match setup {
            Setup::FewerNodes(nodes) | Setup::Urls(nodes) => nodes.clone(),
            _ => self.testbed.layout.names(),
        };
        nodes.retain(|node| !matches!(setup, Setup::OldAddress(moved) if moved == node));
        // A URL list is safe once a router has touched the server. A file needs a stored view.
        let field = if matches!(setup, Setup::Urls(_)) {
            "nonce"
        } else {
            "doc"
        };
        nodes.iter().find_map(|node| {
            let anchor = self.testbed.anchors.hold(node)?;
            has_state(&self.testbed.places[node].target.get(), field).then_some(anchor)
        })
    }
}
