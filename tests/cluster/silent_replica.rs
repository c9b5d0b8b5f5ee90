//! A primary behind a plain address, whose replica's link can fall silent (Y1 to Y8).

mod healthy;
mod routine;

use std::time::Duration;

use ringlock::{Error, Guard, Router};
use ringlock_proto::time::valid_until;
use ringlock_test_support::proxy::{Mode, Proxy};

use ringlock_test_support::{
    KEY, RedisServer, TEST_TIMEOUT, eventually, is_fence_of, least_user, until_ok,
};

const MAX_TTL: Duration = Duration::from_secs(8);
const SETTINGS: &str = "?max_ttl=8s&ttl=4s&view_lease=3s&node_timeout=1s";

/// Longer than a silence takes to show, and a quarantine after it.
const TIMEOUT: Duration = Duration::from_secs(40);

struct Pair {
    primary: RedisServer,
    port: u16,
    replica: RedisServer,
    link: Proxy,
}

impl Pair {
    /// Starts both servers. The primary drops a silent replica after `timeout` seconds.
    async fn start(timeout: &str) -> Self {
        let user = least_user("secret");
        let mut arguments = vec!["--repl-diskless-sync-delay", "0", "--repl-timeout", timeout];
        arguments.extend(user.iter().map(String::as_str));
        let (primary, port) = RedisServer::start_on_tcp(&arguments);
        let link = Proxy::tcp(&format!("127.0.0.1:{port}"), Mode::Pass).unwrap();
        let address = link.address();
        let (host, link_port) = address.split_once(':').unwrap();
        let (replica, _) = RedisServer::start_on_tcp(&["--replicaof", host, link_port]);
        let is_online = || {
            primary
                .info("slave0")
                .is_some_and(|it| it.contains("online"))
        };
        eventually(TEST_TIMEOUT, "the replica is online", is_online).await;
        Self {
            primary,
            port,
            replica,
            link,
        }
    }

    /// Connects as the guide's least-privileged user. `more` follows the URL's settings.
    async fn connect(&self, more: &str) -> Router {
        let url = format!("redis://ringlock:secret@127.0.0.1:{}", self.port);
        let router = Router::connect(url + SETTINGS + "&init=now" + more);
        let router = router.await.unwrap();
        let has_view = || redis::Cmd::exists("ringlock!id").query(&mut self.replica.client());
        eventually(TEST_TIMEOUT, "the replica has the view", || {
            has_view() == Ok(true)
        })
        .await;
        router
    }

    /// Cuts the link off until the primary has dropped its replica.
    async fn lose_replica(&self) {
        self.link.set(Mode::HalfOpen);
        eventually(TIMEOUT, "the primary drops its replica", || {
            self.primary.info("connected_slaves").as_deref() == Some("0")
        })
        .await;
    }

    fn reattach_replica(&self) {
        self.link.set(Mode::Pass);
        self.link.hang_up();
    }

    fn has_stored_silence(&self) -> bool {
        let record = redis::Cmd::hget("ringlock!m", "proof").query(&mut self.primary.client());
        record.is_ok_and(|it: String| it.contains("\"silence\":{"))
    }
}

async fn granted(router: &Router, key: &str) -> Guard {
    until_ok(TIMEOUT, || router.try_acquire(key)).await
}

/// Renews a lease for longer than any proof from before this call could allow.
async fn assert_stays_held(guard: &Guard) {
    let end = guard.valid_until() + MAX_TTL;
    eventually(TIMEOUT, "the lease is renewed", || {
        assert_eq!(guard.loss(), None);
        guard.valid_until() > end
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_primary_grants_nothing_beside_its_successor() {
    let pair = Pair::start("8").await;
    let first = granted(&pair.connect("").await, KEY).await;
    pair.lose_replica().await;
    redis::cmd("REPLICAOF")
        .arg(("NO", "ONE"))
        .exec(&mut pair.replica.client())
        .unwrap();
    tokio::time::timeout(MAX_TTL, first.lost()).await.unwrap();
    // The primary lists no replica any more, so only its record tells a new process.
    let error = pair
        .connect("")
        .await
        .try_acquire("other")
        .await
        .unwrap_err();
    assert!(matches!(error, Error::Unconfirmed { .. }), "{error}");
    assert!(error.to_string().contains("is silent"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lease_outlasts_the_last_proof_by_max_ttl() {
    let pair = Pair::start("60").await;
    let router = pair.connect("").await;
    let guard = router.acquire(KEY).ttl(MAX_TTL).await.unwrap();
    pair.link.set(Mode::Stall);
    eventually(TIMEOUT, "a silence", || pair.has_stored_silence()).await;
    guard.extend().await.unwrap();
    // The last proof is at least one proof interval old.
    assert!(guard.remaining() < MAX_TTL - Duration::from_secs(1));
}

/// As for `exec --grace`.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_time_to_stop_does_not_shorten_the_lease() {
    let pair = Pair::start("60").await;
    let router = pair.connect("").await;
    let (ttl, started) = (MAX_TTL / 2, ringlock_test_support::node::now());
    let call = router.acquire(KEY).ttl(ttl).keep_alive();
    let guard = call.stop_time(MAX_TTL).await.unwrap();
    assert!(guard.valid_until() >= valid_until(started, ttl));
    let started = ringlock_test_support::node::now();
    guard.extend().await.unwrap();
    assert!(guard.valid_until() >= valid_until(started, ttl));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_kept_its_link_costs_no_quarantine() {
    let pair = Pair::start("60").await;
    let router = pair.connect("").await;
    let first = granted(&router, KEY).await;
    pair.link.set(Mode::Stall);
    tokio::time::timeout(TIMEOUT, first.lost()).await.unwrap();
    pair.link.set(Mode::Pass);
    drop(granted(&router, "other").await);
    assert!(is_fence_of(&router.view(), first.fence()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_reattaches_after_a_long_silence_counts_as_a_data_loss() {
    let pair = Pair::start("8").await;
    let router = pair.connect("").await;
    let before = granted(&router, KEY).await.fence();
    pair.lose_replica().await;
    // The last proof can outlast the link by a moment (D14), and would allow the next grant.
    until_ok(TIMEOUT, async || match router.try_acquire(KEY).await {
        Err(Error::Unconfirmed { .. }) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    pair.reattach_replica();
    assert!(granted(&router, KEY).await.fence() > before);
    assert!(!is_fence_of(&router.view(), before));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_process_resumes_two_nodes_whose_replicas_are_back() {
    let (first, second) = (Pair::start("8").await, Pair::start("8").await);
    let other = format!(",redis://ringlock:secret@127.0.0.1:{}", second.port);
    let router = first.connect(&other).await;
    let before = granted(&router, KEY).await.fence();
    tokio::join!(first.lose_replica(), second.lose_replica());
    assert!(first.has_stored_silence() && second.has_stored_silence());
    router.shutdown().await;
    first.reattach_replica();
    second.reattach_replica();
    let url = format!("redis://ringlock:secret@127.0.0.1:{}", first.port) + SETTINGS + &other;
    let job = || async { Router::connect(&url).await?.try_acquire(KEY).await };
    assert!(until_ok(TIMEOUT, job).await.fence() > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_replica_that_attaches_during_a_silence_replaces_the_silent_one() {
    // No process runs from before the second replica attaches until the first is silent.
    let check = async |is_replacement: bool| {
        let pair = Pair::start("60").await;
        pair.connect("").await.shutdown().await;
        let lags = async |seconds: u64| {
            let lag = || {
                pair.primary
                    .info("slave0")?
                    .split(',')
                    .find_map(|it| it.strip_prefix("lag="))?
                    .parse()
                    .ok()
            };
            eventually(TIMEOUT, "the replica lags", || lag() >= Some(seconds)).await;
        };
        if is_replacement {
            pair.link.set(Mode::Stall);
            lags(2).await;
        }
        let _second =
            RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &pair.port.to_string()]);
        let is_online = || {
            pair.primary
                .info("slave1")
                .is_some_and(|it| it.contains("online"))
        };
        eventually(TIMEOUT, "the second replica is online", is_online).await;
        // Ages and lags are whole seconds, so the order of two events shows only if they are further apart.
        let is_older = || {
            let mut list = redis::cmd("CLIENT");
            let list = list.arg(&["LIST", "TYPE", "replica"]);
            let list: String = list.query(&mut pair.primary.client()).unwrap();
            is_replacement || !(0..3).any(|age| list.contains(&format!(" age={age} ")))
        };
        eventually(TIMEOUT, "the second replica's link is older", is_older).await;
        pair.link.set(Mode::Stall);
        lags(4).await;
        let router = Router::connect(pair.primary.admin_url() + SETTINGS)
            .await
            .unwrap();
        if is_replacement {
            drop(granted(&router, KEY).await);
        } else {
            lags(8).await;
            let error = router.try_acquire(KEY).await.unwrap_err();
            assert!(error.to_string().contains("is silent"), "{error}");
        }
    };
    tokio::join!(check(true), check(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_three_nodes_one_silent_replica_costs_nothing() {
    let (pair, others) = (
        Pair::start("8").await,
        [(); 2].map(|()| RedisServer::start()),
    );
    let urls = format!(",{},{}", others[0].admin_url(), others[1].admin_url());
    let router = pair.connect(&urls).await;
    let mut keys = (0..).map(|it| format!("key-{it}"));
    let is_on_primary = |key: &String| {
        router
            .route(key)
            .unwrap()
            .owner
            .ends_with(&format!("{}", pair.port))
    };
    let guard = granted(&router, &keys.find(is_on_primary).unwrap()).await;
    pair.lose_replica().await;
    assert!(pair.has_stored_silence());
    pair.reattach_replica();
    eventually(TIMEOUT, "the silence ends", || !pair.has_stored_silence()).await;
    assert_stays_held(&guard).await;
    assert!(is_fence_of(&router.view(), guard.fence()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_closes_its_link_costs_nothing() {
    let mut pair = Pair::start("60").await;
    let guard = granted(&pair.connect("").await, KEY).await;
    pair.replica.kill();
    assert_stays_held(&guard).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_promotion_and_continue_skip_the_rule() {
    let check = async |setting| {
        let pair = Pair::start("60").await;
        let guard = granted(&pair.connect(setting).await, KEY).await;
        pair.link.set(Mode::Stall);
        assert_stays_held(&guard).await;
        assert!(!pair.has_stored_silence());
    };
    tokio::join!(
        check("&manual_promotion=true"),
        check("&on_data_loss=continue")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_needs_proofs_only_from_its_first_replica_on() {
    let (primary, port) = RedisServer::start_on_tcp(&["--repl-diskless-sync-delay", "0"]);
    let url = format!("redis://127.0.0.1:{port}{SETTINGS}&init=now");
    let guard = granted(&Router::connect(url).await.unwrap(), KEY).await;
    let is_checked = || redis::Cmd::hexists("ringlock!m", "proof_at").query(&mut primary.client());
    assert_stays_held(&guard).await;
    assert_eq!(is_checked(), Ok(false));
    let (replica, _) = RedisServer::start_on_tcp(&["--replicaof", "127.0.0.1", &port.to_string()]);
    assert_stays_held(&guard).await;
    assert_eq!(is_checked(), Ok(true));
    replica.freeze();
    tokio::time::timeout(TIMEOUT, guard.lost()).await.unwrap();
}
