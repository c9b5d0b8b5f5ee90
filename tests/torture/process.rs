//! Starts, configures and stops the child processes that the test may kill.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringlock::{Init, NodeConfig, Router, RouterBuilder};
use serde::{Deserialize, Serialize};

use crate::history::{Action, MS};
use crate::layout::Layout;
use crate::log::{Log, now};
use crate::settings::{MAX_TTL, PERMITS, RETAIN, SEMAPHORE, VIEW_LEASE, retains};
use crate::{changer, worker};
use ringlock_test_support::process::signal;

const REPORTED: &str = "TORTURE_PROCESS";

/// A runtime or a process that missed beats for this long has stalled.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
const MISSED: u64 = 25 * MS;

/// What a process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    /// Takes locks.
    Worker,
    /// Changes the membership.
    Changer,
}

/// The settings of a process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Reported {
    pub(crate) role: Role,
    pub(crate) number: u32,
    pub(crate) seed: u64,
    pub(crate) layout: Layout,
    /// The directory of its history.
    pub(crate) directory: PathBuf,
    /// The directory of the sockets.
    pub(crate) sockets: PathBuf,
    /// Members, with their URLs.
    pub(crate) members: Vec<(String, String)>,
    /// All servers, with their URLs.
    pub(crate) servers: Vec<(String, String)>,
}

impl Reported {
    /// A router of the cluster, for any process.
    pub(crate) fn builder(&self) -> RouterBuilder {
        let builder = Router::builder()
            .replicas(self.layout.replicas)
            .init(Init::Never);
        let builder = self.members.iter().fold(builder, |builder, (name, url)| {
            builder.node_config(self.node(name, url))
        });
        let builder = builder.permits(SEMAPHORE, PERMITS).shared_leases();
        let retains = self.role == Role::Worker && retains(self.number);
        builder.configure(|config| {
            // Every call specifies its own TTL.
            config.router.ttl = if retains { MAX_TTL / 2 } else { MAX_TTL };
            config.router.retain = if retains { RETAIN } else { Duration::ZERO };
            config.router.max_ttl = MAX_TTL;
            config.router.view_lease = VIEW_LEASE;
            config.router.key_prefix = self.layout.key_prefix().into();
            if self.layout.continues {
                config.router.on_data_loss = ringlock::OnDataLoss::Continue;
            }
        })
    }

    /// Returns the configuration of a node.
    pub(crate) fn node(&self, name: &str, url: &str) -> NodeConfig {
        let mut node = NodeConfig::new(name, url);
        node.durable = self.layout.is_durable(name);
        node
    }

    /// Retries until connected. Returns `None` if the run ends first.
    pub(crate) async fn connect(&self, is_over: &AtomicBool) -> Option<Router> {
        while !is_over.load(Ordering::Relaxed) {
            match self.builder().connect().await {
                Ok(router) => return Some(router),
                Err(error) => println!("{}: {error}", self.number),
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
        None
    }
}

/// A child process; it is killed on drop.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) number: u32,
    child: Child,
    /// The child exits when its stdin is closed.
    stdin: Option<ChildStdin>,
}

impl Process {
    pub(crate) fn start(reported: &Reported) -> Self {
        let path = reported.directory.join(format!("{}.out", reported.number));
        let out = std::fs::File::create(path).expect("a file");
        // Workers use all the CPU that they get. The servers and the network have machines of their own
        // in a real deployment, and must not starve.
        let mut child = Command::new("nice")
            .arg(std::env::current_exe().expect("this very program"))
            .args(["the_process", "--exact", "--nocapture"])
            .env(
                REPORTED,
                serde_json::to_string(reported).expect("plain data"),
            )
            .stdin(Stdio::piped())
            .stdout(out.try_clone().expect("a handle"))
            .stderr(out)
            .spawn()
            .expect("this very program");
        Self {
            number: reported.number,
            stdin: child.stdin.take(),
            child,
        }
    }

    pub(crate) fn pause(&self) {
        signal(&self.child, "-STOP");
    }

    pub(crate) fn go_on(&self) {
        signal(&self.child, "-CONT");
    }

    pub(crate) fn kill_worker(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Whether the process is still running. It should never exit on its own.
    pub(crate) fn is_alive(&mut self) -> bool {
        let status = self.child.try_wait();
        if let Ok(Some(status)) = status {
            // A process that a signal has ended leaves no output.
            println!("process {} has ended: {status}", self.number);
        }
        status.is_ok_and(|status| status.is_none())
    }

    /// Asks the process to stop.
    pub(crate) fn ask_to_stop(&mut self) {
        self.stdin = None;
    }

    /// Waits for the process to exit. Returns false if it failed or had to be killed.
    pub(crate) fn wait(&mut self, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        loop {
            match self.child.try_wait() {
                Ok(Some(status)) => return status.success(),
                Ok(None) if Instant::now() < deadline => std::thread::sleep(HEARTBEAT_INTERVAL),
                _ => {
                    self.kill_worker();
                    return false;
                }
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_worker();
    }
}

/// The main function of a child process. Does nothing in any other process.
pub(crate) fn live() {
    let Ok(reported) = std::env::var(REPORTED) else {
        return;
    };
    let reported: Reported = serde_json::from_str(&reported).expect("what it is told");
    let log = Log::create(&reported.directory, reported.number);
    let is_over = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&is_over);
    std::thread::spawn(move || {
        // Blocks until the parent closes stdin or dies.
        let _ = std::io::stdin().read(&mut [0]);
        ended.store(true, Ordering::Relaxed);
    });
    watch_over(Arc::clone(&log));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    match reported.role {
        Role::Worker => runtime.block_on(worker::work(reported, log, is_over)),
        Role::Changer => runtime.block_on(changer::change(reported, log, is_over)),
    }
}

/// Records when this process stalls.
pub(crate) fn watch_over(log: Arc<Log>) {
    std::thread::spawn(move || {
        let mut stall_detector = StallDetector::new(log);
        loop {
            std::thread::sleep(HEARTBEAT_INTERVAL);
            stall_detector.beat();
        }
    });
}

/// Detects when its process stalled.
struct StallDetector {
    log: Arc<Log>,
    last: u64,
}

impl StallDetector {
    fn new(log: Arc<Log>) -> Self {
        Self { log, last: now() }
    }

    fn beat(&mut self) {
        let (from, at) = (self.last, now());
        self.last = at;
        if at > from + MISSED {
            self.log.write_at(at, Action::Stalled { from });
        }
    }
}

/// Records when the application's runtime stalls, and when the router moves to another view. A stall
/// that only ringlock's threads have is a fault, and excuses nothing.
pub(crate) async fn beat(log: Arc<Log>, router: Router) {
    let mut stall_detector = StallDetector::new(Arc::clone(&log));
    let mut epoch = 0;
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        stall_detector.beat();
        let newest = router.view().id().epoch;
        if newest != epoch {
            epoch = newest;
            log.write(Action::Moved { epoch });
        }
    }
}

/// The sockets of a run.
pub(crate) fn url(sockets: &Path, name: &str) -> PathBuf {
    sockets.join(format!("{name}.sock"))
}
