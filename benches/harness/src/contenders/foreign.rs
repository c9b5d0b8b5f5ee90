//! Lock libraries in other languages. Each has a driver program that runs one turn in a separate
//! process. `scripts/peers.sh` installs the libraries.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Fault;
use crate::checker::Faults;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Boxed, Contender, Load, Sample, Turn};

/// A driver program. Paths are relative to the repository root.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program {
    pub(crate) name: &'static str,
    /// A path, or a program name to look up in PATH.
    interpreter: &'static str,
    source: &'static str,
    /// A path that exists if the library is installed.
    package: &'static str,
}

/// The directory that holds the packages and in which the drivers run.
const HOME: &str = "target/peers";

/// The drivers for exclusive locks. They use only the first server.
pub(crate) const PROGRAMS: [Program; 2] = [
    Program {
        name: "redis-py",
        interpreter: "target/peers/venv/bin/python",
        source: "benches/harness/peers/redis_py_lock.py",
        package: "target/peers/venv/bin/python",
    },
    Program {
        name: "node-redlock",
        interpreter: "node",
        source: "benches/harness/peers/node_redlock.mjs",
        package: "target/peers/node_modules/redlock",
    },
];

pub(crate) const SEMAPHORE: Program = Program {
    name: "redis-semaphore",
    interpreter: "node",
    source: "benches/harness/peers/redis_semaphore.mjs",
    package: "target/peers/node_modules/redis-semaphore",
};

impl Program {
    pub(crate) fn is_installed(&self) -> bool {
        [self.source, self.package]
            .iter()
            .all(|path| Path::new(path).exists())
    }
}

#[derive(Clone)]
pub(crate) struct Foreign {
    program: Program,
    deployment: Deployment,
    /// The maximum number of concurrent holders per key.
    limit: u32,
    keys: Arc<KeySpace>,
    faults: Arc<Mutex<Faults>>,
}

/// The driver's input: one line of JSON.
#[derive(Serialize)]
struct Task<'a> {
    urls: &'a [String],
    limit: u32,
    prefix: &'a str,
    keys: usize,
    tasks: usize,
    length_ms: u128,
    ttl_ms: u128,
    hold_us: u128,
    exponent: Option<f64>,
}

/// The driver's output: one line of JSON.
#[derive(Deserialize)]
struct Log {
    failures: u64,
    overlaps: u64,
    late_releases: u64,
    processor_us: u64,
    /// Each pair's completion time and acquire latency.
    samples_us: Vec<(u64, u64)>,
}

impl Foreign {
    pub(crate) fn new(program: Program, deployment: &Deployment, keys: Arc<KeySpace>) -> Self {
        Self {
            program,
            deployment: deployment.clone(),
            limit: 1,
            keys,
            faults: Arc::default(),
        }
    }

    /// Uses semaphores with `limit` permits.
    pub(crate) fn with_limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    fn run(&self, load: &Load) -> Result<Turn, Fault> {
        let root = std::env::current_dir()?;
        // Leave a plain name unchanged for the PATH lookup.
        let interpreter = if self.program.interpreter.contains('/') {
            root.join(self.program.interpreter)
        } else {
            PathBuf::from(self.program.interpreter)
        };
        let mut child = Command::new(interpreter)
            .arg(root.join(self.program.source))
            .current_dir(root.join(HOME))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let task = serde_json::to_string(&Task {
            urls: &self.deployment.urls()?,
            limit: self.limit,
            prefix: self.keys.prefix(),
            keys: self.keys.len(),
            tasks: load.tasks,
            length_ms: (load.warm_up + load.span).as_millis(),
            ttl_ms: self.deployment.ttl().as_millis(),
            hold_us: load.hold.as_micros(),
            exponent: self.keys.exponent(),
        })?;
        if let Some(mut input) = child.stdin.take() {
            writeln!(input, "{task}")?;
        }
        let output = child.wait_with_output()?;
        if !output.status.success() {
            return Err(format!("its program failed: {}", output.status).into());
        }
        let log: Log = serde_json::from_slice(&output.stdout)?;
        let mut faults = self.faults.lock();
        faults.add(&Faults {
            overlaps: log.overlaps,
            late_releases: log.late_releases,
            first: (log.overlaps + log.late_releases > 0)
                .then(|| format!("seen by the program of {}", self.program.name)),
            ..Faults::default()
        });
        let mut turn = Turn::new(load);
        turn.failures = log.failures;
        turn.cpu_time = Some(Duration::from_micros(log.processor_us));
        let samples = log.samples_us.into_iter();
        turn.samples = samples
            .map(|(done, acquire)| Sample {
                done: Duration::from_micros(done),
                acquire: Duration::from_micros(acquire),
            })
            .collect();
        Ok(turn)
    }
}

impl Contender for Foreign {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        let (own, load) = (self.clone(), *load);
        Box::pin(async move { tokio::task::spawn_blocking(move || own.run(&load)).await? })
    }

    fn hottest_share(&self, tasks: usize) -> f64 {
        self.keys.hottest_share(tasks)
    }

    fn faults(&self) -> Faults {
        self.faults.lock().clone()
    }
}
