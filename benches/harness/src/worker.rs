//! Runs waiters for one key in a child process.

use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::Duration;

use ringlock::TlsConfig;
use serde::{Deserialize, Serialize};

use super::contenders::routed::Routed;
use super::contenders::signal::SignalList;
use super::keys::KeySpace;
use super::load::Locker;
use super::process::Process;
use super::waiter_group::{Log, WaiterGroup, gather};
use crate::Fault;
use crate::deployment::Deployment;

/// The argument that starts a worker. The task arrives on standard input, because its URL may
/// contain a password and command lines are public.
pub(crate) const ARGUMENT: &str = "bench-worker";

/// The task of a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) protocol: Protocol,
    pub(crate) url: String,
    pub(crate) tls: TlsConfig,
    pub(crate) namespace: String,
    pub(crate) first: usize,
    pub(crate) waiters: usize,
    pub(crate) hold_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Protocol {
    Ringlock,
    SignalList,
}

/// One turn, by the clock that all processes share.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Order {
    begin: u64,
    end: u64,
}

/// Reads the task, then runs one turn per order until standard input closes.
pub(crate) fn run() -> Result<(), Fault> {
    let mut task = String::new();
    std::io::stdin().read_line(&mut task)?;
    let task: Task = serde_json::from_str(&task)?;
    let mut deployment = Deployment::from_urls([task.url.clone()]);
    deployment.config.tls = task.tls.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        match task.protocol {
            Protocol::Ringlock => {
                let keys = Arc::new(KeySpace::new("hot:", 1, 0.0));

                let routed = Routed::connect(&deployment, 1, &task.namespace, &keys).await?;
                serve(&routed, &task).await
            }
            Protocol::SignalList => {
                let list = SignalList::connect(&deployment, &task.namespace, task.waiters).await?;
                serve(&list, &task).await
            }
        }
    })
}

async fn serve<L: Locker>(locker: &L, task: &Task) -> Result<(), Fault> {
    let mut out = std::io::stdout();
    writeln!(out, "\"ready\"")?;
    // Between the turns there is nothing else to do: reading may block.
    for order in std::io::stdin().lock().lines() {
        let Order { begin, end } = serde_json::from_str(&order?)?;
        let waiter_group = WaiterGroup {
            first: task.first,
            waiters: task.waiters,
            hold: Duration::from_micros(task.hold_us),
            begin,
            end,
        };
        let log = gather(locker, waiter_group).await?;
        writeln!(out, "{}", serde_json::to_string(&log)?)?;
    }
    Ok(())
}

/// The parent's handle to a worker.
#[derive(Debug)]
pub(crate) struct Worker(Process);

impl Worker {
    /// Starts one worker per task and waits until all of them are connected.
    pub(crate) fn start_all(tasks: impl Iterator<Item = Task>) -> Result<Vec<Self>, Fault> {
        let workers = tasks.map(|task| Self::start(&task));
        let mut workers = workers.collect::<Result<Vec<_>, _>>()?;
        for worker in &mut workers {
            let _ready: String = worker.result()?;
        }
        Ok(workers)
    }

    fn start(task: &Task) -> Result<Self, Fault> {
        let mut process = Process::start(|command| {
            command.arg(ARGUMENT);
        })?;
        process.order(&serde_json::to_string(task)?)?;
        Ok(Self(process))
    }

    pub(crate) fn order(&mut self, begin: u64, end: u64) -> Result<(), Fault> {
        self.0.order(&serde_json::to_string(&Order { begin, end })?)
    }

    /// Blocks until all workers have finished their turn, and merges their logs.
    pub(crate) fn collect(workers: &mut [Self]) -> Result<Log, Fault> {
        let mut log = Log::default();
        for worker in workers {
            log.append(worker.result()?);
        }
        Ok(log)
    }

    fn result<T: serde::de::DeserializeOwned>(&mut self) -> Result<T, Fault> {
        Ok(serde_json::from_str(&self.0.line()?)?)
    }
}
