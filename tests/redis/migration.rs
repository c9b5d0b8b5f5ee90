//! The guide's migration under load: run beside the old client, finish the deploy, then shard.

use std::cell::{Cell, RefCell};

use futures_util::future::join_all;
use ringlock::{Change, NodeConfig, Router};
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, eventually, ms};

use crate::guide_code::{after_rslock, after_set_nx, with_rslock, with_set_nx};

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const OLD: usize = 0;
const NEW: usize = 1;

/// Counts the jobs of the old and the new code, and those that overlap on a key.
#[derive(Debug, Default)]
struct Ledger {
    running: RefCell<Vec<&'static str>>,
    jobs: [Cell<usize>; 2],
    overlaps: Cell<usize>,
    is_deployed: Cell<bool>,
}

impl Ledger {
    async fn job(&self, code: usize, key: &'static str) {
        self.overlaps
            .update(|it| it + usize::from(self.running.borrow().contains(&key)));
        self.running.borrow_mut().push(key);
        tokio::time::sleep(ms(3)).await;
        self.running.borrow_mut().retain(|it| *it != key);
        self.jobs[code].update(|it| it + 1);
    }

    /// Calls `lock` for one key after another in four tasks. The old code stops after the deploy.
    async fn load(&self, code: usize, lock: impl AsyncFn(&'static str)) {
        let task = async |first| {
            for key in KEYS.into_iter().cycle().skip(first) {
                if code == OLD && self.is_deployed.get() {
                    break;
                }
                lock(key).await;
                tokio::time::sleep(ms(5)).await;
            }
        };
        join_all((0..4).map(task)).await;
    }

    async fn more_jobs(&self, code: usize) {
        let target = self.jobs[code].get() + 200;
        eventually(10 * TEST_TIMEOUT, "jobs are done", || {
            self.jobs[code].get() >= target
        })
        .await;
    }

    /// Runs both codes side by side, stops the `old` one, and applies `changes` beside the `new` one.
    async fn migrate(
        &self,
        old: impl AsyncFn(&'static str),
        new: impl AsyncFn(&'static str),
        router: &Router,
        changes: Vec<Change>,
    ) {
        let deploy = async {
            self.more_jobs(NEW).await;
            self.more_jobs(OLD).await;
            self.is_deployed.set(true);
        };
        let steps = async {
            tokio::join!(self.load(OLD, old), deploy);
            let plan = router.rebalancer().plan(changes).await.unwrap();
            router.rebalancer().apply(&plan, |_| ()).await.unwrap();
            self.more_jobs(NEW).await;
        };
        tokio::select! {
            () = steps => {}
            () = self.load(NEW, new) => unreachable!(),
        }
        println!(
            "{} old and {} new jobs, {} overlaps",
            self.jobs[OLD].get(),
            self.jobs[NEW].get(),
            self.overlaps.get()
        );
    }
}

fn servers(count: usize) -> (Vec<RedisServer>, Vec<String>) {
    let servers = (0..count).map(|_| RedisServer::start_on_tcp(&[]));
    let settings = "max_ttl=3s&view_lease=1s&node_timeout=1s";
    servers
        .map(|(server, port)| (server, format!("redis://127.0.0.1:{port}?{settings}")))
        .unzip()
}

fn add(url: &str) -> Change {
    Change::Add(NodeConfig::new("new", url.split('?').next().unwrap()))
}

/// Returns the overlaps of a migration from rslock with two routers from `connect`.
async fn from_rslock(connect: impl Fn(&[String]) -> ringlock::Result<Router>) -> usize {
    let (_servers, urls) = servers(4);
    let (ledger, manager) = (Ledger::default(), with_rslock::connect(&urls[..3]));
    let routers = [(); 2].map(|()| connect(&urls[..3]).unwrap());
    // rslock gives up on a busy key.
    let old = async |key| drop(with_rslock::locked(&manager, key, ledger.job(OLD, key)).await);
    let new = async |key| {
        let router = &routers[ledger.jobs[NEW].get() % 2];
        after_rslock::locked(router, key, ledger.job(NEW, key))
            .await
            .unwrap();
    };
    let changes = vec![
        Change::Replicas {
            prefix: None,
            replicas: Some(1),
        },
        add(&urls[3]),
    ];
    ledger.migrate(old, new, &routers[0], changes).await;
    assert_eq!(routers[0].route("a").unwrap().replicas.len(), 1);
    ledger.overlaps.get()
}

#[tokio::test]
async fn from_rslock_no_jobs_overlap() {
    assert_eq!(from_rslock(after_rslock::connect).await, 0);
}

#[tokio::test]
async fn control_with_the_default_prefix_jobs_overlap() {
    assert_ne!(
        from_rslock(|urls| Router::connect_lazy(urls.join(",") + "&replicas=3")).await,
        0
    );
}

#[tokio::test]
async fn control_with_one_replica_jobs_overlap() {
    assert_ne!(
        from_rslock(|urls| Router::connect_lazy(urls.join(",") + "&key_prefix=&replicas=1")).await,
        0
    );
}

#[tokio::test]
async fn from_set_nx_no_jobs_overlap() {
    let (_servers, urls) = servers(2);
    let (ledger, client) = (Ledger::default(), redis::Client::open(&*urls[0]).unwrap());
    let patient = redis::AsyncConnectionConfig::new().set_response_timeout(Some(TEST_TIMEOUT));
    let redis = client
        .get_multiplexed_async_connection_with_config(&patient)
        .await
        .unwrap();
    let router = Router::connect_lazy(format!("{}&key_prefix=", urls[0])).unwrap();
    let old = async |key| {
        with_set_nx::try_locked(redis.clone(), key, ledger.job(OLD, key))
            .await
            .unwrap();
    };
    // Calls fail during the wait of the first start.
    let new = async |key| drop(after_set_nx::try_locked(&router, key, ledger.job(NEW, key)).await);
    ledger.migrate(old, new, &router, vec![add(&urls[1])]).await;
    assert_eq!(ledger.overlaps.get(), 0);
}

#[tokio::test]
async fn the_ported_code_refuses_a_cluster_from_a_sharded_trial() {
    let (_servers, urls) = servers(3);
    let trial = urls.join(",") + "&init=now&key_prefix=&replicas=1";
    Router::connect(trial).await.unwrap();
    let error = after_rslock::connect(&urls)
        .unwrap()
        .acquire("a")
        .await
        .unwrap_err();
    assert!(
        matches!(error, ringlock::Error::LessSafe { .. }),
        "{error:?}"
    );
}
