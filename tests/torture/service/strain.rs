//! Applications that hold every kind of lock while their runtime runs nothing else in time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringlock::{Init, Router, RouterBuilder};
use ringlock_test_support::{RedisServer, ms};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::service::application::{LONG_WORK, MODES, TTL, available_key};
use crate::service::ledger::{Finding, Ledger};
use crate::service::locks::Kind;

/// Spans the round's event, and more than a TTL after it.
const STRAIN_TIME: Duration = LONG_WORK.saturating_mul(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum Strain {
    BlockedWorkers,
    /// Thousands of short tasks.
    Backlog,
    FullBlockingPool,
}

pub(super) struct StrainedApplication {
    pub(super) strain: Strain,
    /// Zero selects a `current_thread` runtime.
    pub(super) workers: usize,
    pub(super) dying_node: Option<String>,
    pub(super) ledger: Arc<Ledger>,
}

impl Strain {
    pub(super) const ALL: [Self; 3] = [Self::BlockedWorkers, Self::Backlog, Self::FullBlockingPool];

    fn start(self, workers: usize) -> JoinSet<()> {
        let block = |time| async move { std::thread::sleep(time) };
        let mut tasks = JoinSet::new();
        match self {
            Self::BlockedWorkers => tasks.extend((0..workers).map(|_| block(STRAIN_TIME))),
            Self::Backlog => tasks
                .extend((0..workers * STRAIN_TIME.as_millis() as usize / 2).map(|_| block(ms(2)))),
            Self::FullBlockingPool => _ = tasks.spawn_blocking(|| std::thread::sleep(STRAIN_TIME)),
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
        // A second cluster has a host name, and closes its connections under the strain.
        let (server, port) = RedisServer::start_on_tcp(&[]);
        let named = Router::builder()
            .node("a", format!("redis://localhost:{port}"))
            .init(Init::Now)
            .ttl(TTL);
        let [router, named] = [cluster, named].map(|it| runtime.block_on(it.connect()).unwrap());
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
                Ok(held) => leases.push((key, Instant::now(), held)),
                Err(error) => self
                    .ledger
                    .report(Finding::FreeKeyRefused, format!("{error:#}")),
            }
        }
        std::thread::spawn(move || {
            runtime.block_on(async {
                let tasks = self.strain.start(workers);
                redis::cmd("CLIENT")
                    .arg(&["KILL", "TYPE", "normal"])
                    .exec(&mut server.client())
                    .unwrap();
                tasks.join_all().await;
                for (key, granted, held) in leases {
                    self.ledger.record_lease(&key, granted, held.loss());
                }
                router.shutdown().await;
            });
        })
    }
}
