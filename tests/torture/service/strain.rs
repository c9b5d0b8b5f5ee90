//! Applications that hold every kind of lock while their runtime, their log or their disk does not keep up.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ringlock::{Init, NodeConfig, Password, Router, RouterBuilder};
use ringlock_test_support::log::log_to;
use ringlock_test_support::{RedisServer, StalledFile, ms};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::Level;

use crate::service::application::{LONG_WORK, MODES, TTL, available_key};
use crate::service::ledger::{Finding, Ledger};
use crate::service::locks::Kind;

/// Spans the round's event, and more than a TTL after it.
const STRAIN_TIME: Duration = LONG_WORK.saturating_mul(2);

const SLOW_LINE_TIME: Duration = Duration::from_millis(50);

/// Writing these takes longer than a TTL.
const SLOW_LINES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Strain {
    BlockedWorkers,
    /// Thousands of short tasks.
    Backlog,
    FullBlockingPool,
    /// A burst of warnings for a log that takes 50 ms a line.
    SlowLog,
    /// The volume with the password does not answer.
    StalledFile,
}

pub(super) struct StrainedApplication {
    pub(super) strain: Strain,
    /// Zero selects a `current_thread` runtime.
    pub(super) workers: usize,
    pub(super) dying_node: Option<String>,
    pub(super) ledger: Arc<Ledger>,
}

impl Strain {
    pub(super) const ALL: [Self; 5] = [
        Self::BlockedWorkers,
        Self::Backlog,
        Self::FullBlockingPool,
        Self::SlowLog,
        Self::StalledFile,
    ];

    fn start(self, workers: usize, router: &Router, password: &Path) -> JoinSet<()> {
        let block = |time| async move { std::thread::sleep(time) };
        let mut tasks = JoinSet::new();
        match self {
            Self::BlockedWorkers => tasks.extend((0..workers).map(|_| block(STRAIN_TIME))),
            Self::Backlog => tasks
                .extend((0..workers * STRAIN_TIME.as_millis() as usize / 2).map(|_| block(ms(2)))),
            Self::FullBlockingPool => _ = tasks.spawn_blocking(|| std::thread::sleep(STRAIN_TIME)),
            Self::SlowLog => {
                let keys = (0..SLOW_LINES).map(|it| format!("brief/{it}"));
                let brief = router.acquire_many(keys).keep_alive().max_hold(TTL / 3);
                tasks.spawn(async move {
                    let _lost = brief.await;
                    sleep(STRAIN_TIME).await;
                });
            }
            Self::StalledFile => {
                let file = StalledFile::new(password);
                tasks.spawn(async move {
                    sleep(STRAIN_TIME).await;
                    drop(file);
                });
            }
        }
        tasks
    }
}

impl StrainedApplication {
    /// Takes the locks, and then strains the runtime on a new thread.
    pub(super) fn start(self, cluster: RouterBuilder) -> std::thread::JoinHandle<()> {
        let (mut runtime, workers) = match self.workers {
            0 => (Builder::new_current_thread(), 1),
            workers => (Builder::new_multi_thread(), workers),
        };
        let runtime = runtime
            .worker_threads(workers)
            .max_blocking_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (server, password, named) = second_cluster();
        let connect = || [cluster, named].map(|it| runtime.block_on(it.connect()).unwrap());
        let [router, named] = if self.strain == Strain::SlowLog {
            let log = log_to(Level::WARN, |_| std::thread::sleep(SLOW_LINE_TIME));
            tracing::dispatcher::with_default(&log, connect)
        } else {
            connect()
        };
        let name = format!("{:?}/{}-workers", self.strain, self.workers);
        let mut wanted = vec![(&named, Kind::Exclusive, format!("named/{name}"))];
        for (mode, kind) in MODES
            .into_iter()
            .flat_map(|mode| Kind::ALL.map(|kind| (mode, kind)))
        {
            let key = available_key(
                &router,
                &format!("{mode}/{name}/{kind:?}"),
                self.dying_node.as_deref(),
            );
            wanted.push((&router, kind, key));
        }
        let mut leases = Vec::new();
        for (router, kind, key) in wanted {
            match runtime.block_on(kind.lock(router, &key, TTL)) {
                Ok(held) => leases.push((key, held)),
                Err(error) => self
                    .ledger
                    .report(Finding::FreeKeyRefused, format!("{error:#}")),
            }
        }
        std::thread::spawn(move || {
            runtime.block_on(async {
                let tasks = self.strain.start(workers, &named, &password);
                redis::cmd("CLIENT")
                    .arg(&["KILL", "TYPE", "normal"])
                    .exec(&mut server.client())
                    .unwrap();
                tasks.join_all().await;
                for (key, held) in leases {
                    self.ledger.record_lease(&key, held.loss());
                }
                router.shutdown().await;
            });
        })
    }
}

/// Starts a cluster that has a host name and a password file. It closes its connections under the strain.
fn second_cluster() -> (RedisServer, PathBuf, RouterBuilder) {
    let rights = ["--user", "locker", "on", ">pw", "~*", "+@all"];
    let (server, port) = RedisServer::start_on_tcp(&rights);
    let password = server.directory().join("password");
    std::fs::write(&password, "pw").unwrap();
    let node = NodeConfig::new("a", format!("redis://localhost:{port}")).username("locker");
    let builder = Router::builder().node_config(node.password(Password::file(&password)));
    (server, password, builder.init(Init::Now).ttl(TTL))
}
