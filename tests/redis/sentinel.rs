//! Nodes that are found through sentinels: real sentinels, a primary and a
//! replica each, and the state of locks after the replica takes over.

mod proofs;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ringlock::rebalancer::Change;
use ringlock::{
    Cause, Config, Error, Guard, Init, MemoryNode, NodeConfig, NodeErrorKind, Released, Router,
    RouterBuilder,
};
use ringlock_proto::membership::bootstrap::Goal;
use ringlock_proto::membership::identity::stored_view;
use ringlock_proto::membership::quarantine_record::QuarantineRecord;
use ringlock_test_support::sentinel::{SERVICE, Sentinel};
use ringlock_test_support::{
    MARGIN, RedisServer, TEST_TIMEOUT, is_fence_of, ms, until_ok, wait_until,
};

/// Longer than a failover takes on a busy machine.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(40);

const MAX_TTL: Duration = Duration::from_secs(3);

/// The passwords of the servers and of the sentinels.
const PASSWORD: &str = "s3cret";
const SENTINEL_PASSWORD: &str = "w4tcher";

/// A primary, its replica, and their sentinels.
struct Watched {
    primary: RedisServer,
    replica: RedisServer,
    sentinels: Vec<Sentinel>,
}

impl Watched {
    fn start(sentinels: usize) -> Self {
        let own = [
            "--requirepass",
            PASSWORD,
            "--masterauth",
            PASSWORD,
            "--repl-diskless-sync-delay",
            "0",
        ];
        let (primary, port) = RedisServer::start_on_tcp(&own);
        let of_primary = ["--replicaof", "127.0.0.1", &port.to_string()].map(str::to_owned);
        let arguments: Vec<&str> = own
            .into_iter()
            .chain(of_primary.iter().map(String::as_str))
            .collect();
        let (replica, _) = RedisServer::start_on_tcp(&arguments);
        wait_until(TEST_TIMEOUT, "the replica is in sync", || {
            fact(&replica, "master_link_status").as_deref() == Some("up")
        });
        let quorum = sentinels / 2 + 1;
        let options = [
            ("auth-pass", PASSWORD),
            ("down-after-milliseconds", "500"),
            ("failover-timeout", "3000"),
        ];
        let sentinels: Vec<_> = (0..sentinels)
            .map(|_| Sentinel::start(port, quorum, Some(SENTINEL_PASSWORD), &options))
            .collect();
        for sentinel in &sentinels {
            // A sentinel that does not know the others and the replica yet
            // decides nothing.
            sentinel.wait_for_replica();
        }
        let others = sentinels.len() - 1;
        for sentinel in &sentinels {
            wait_until(FAILOVER_TIMEOUT, "the sentinels know each other", || {
                let mut question = redis::cmd("SENTINEL");
                question.arg("SENTINELS").arg(SERVICE);
                let known: Vec<redis::Value> = question.query(&mut sentinel.client()).unwrap();
                known.len() == others
            });
        }
        Self {
            primary,
            replica,
            sentinels,
        }
    }

    fn url(&self) -> String {
        self.url_of(SERVICE)
    }

    fn url_of(&self, service: &str) -> String {
        let hosts: Vec<String> = self
            .sentinels
            .iter()
            .map(|sentinel| format!("127.0.0.1:{}", sentinel.port))
            .collect();
        let hosts = hosts.join(",");
        format!(
            "redis+sentinel://:{PASSWORD}@{hosts}/{service}?sentinel_password={SENTINEL_PASSWORD}"
        )
    }
}

fn admin(server: &RedisServer) -> redis::Connection {
    let url = format!("{}?pass={PASSWORD}", server.url());
    redis::Client::open(url).unwrap().get_connection().unwrap()
}

/// A line of INFO; `None` also where the server hangs up, as it does on all
/// clients when its role changes.
fn fact(server: &RedisServer, name: &str) -> Option<String> {
    let url = format!("{}?pass={PASSWORD}", server.url());
    let mut client = redis::Client::open(url).unwrap().get_connection().ok()?;
    let info: String = redis::cmd("INFO").query(&mut client).ok()?;
    let mut facts = info.lines().filter_map(|line| line.split_once(':'));
    facts
        .find(|(fact, _)| *fact == name)
        .map(|(_, value)| value.trim().to_owned())
}

fn builder() -> RouterBuilder {
    Router::builder()
        .init(Init::Now)
        .ttl(MAX_TTL)
        .configure(|config| {
            config.router.max_ttl = MAX_TTL;
            config.router.view_lease = ms(1_000);
        })
}

/// A key that node `a` owns.
fn key_of_a(router: &Router) -> String {
    (0..)
        .map(|number| format!("key-{number}"))
        .find(|key| *router.route(key).unwrap().owner == *"a")
        .unwrap()
}

/// Tries until it is granted.
async fn granted(router: &Router, key: &str) -> Guard {
    until_ok(FAILOVER_TIMEOUT, || router.try_acquire(key)).await
}

/// Kills the primary under a lease that the replica then does not know, and
/// asserts that no other caller gets the lock while the lease could last.
async fn fails_over(mut watched: Watched, builder: impl Fn() -> RouterBuilder) {
    let router = builder().connect().await.unwrap();
    let other = builder().connect().await.unwrap();
    let key = key_of_a(&router);
    let first = router.acquire(&key).await.unwrap();
    let before = first.fence();
    assert_eq!(first.release().await.unwrap(), Released::InTime);
    wait_for_replication(&watched);
    let held = router.acquire(&key).await.unwrap();
    let last = held.fence();
    assert!(last > before);
    watched.primary.kill();
    let killed_at = Instant::now();
    wait_until(FAILOVER_TIMEOUT, "the replica is promoted", || {
        fact(&watched.replica, "role").as_deref() == Some("master")
    });
    let promoted = killed_at.elapsed();
    // As if the entry had not been replicated.
    redis::cmd("DEL")
        .arg(format!("ringlock:{key}"))
        .exec(&mut admin(&watched.replica))
        .unwrap();
    let next = granted(&other, &key).await;
    let took = killed_at.elapsed();
    println!("promoted after {promoted:?}, let in after {took:?}");
    assert!(took >= promoted + MAX_TTL, "it may have known of a lease");
    assert!(held.loss().is_some(), "two hold it");
    assert!(next.fence() > last, "{:?} after {last:?}", next.fence());
    // The routers follow by themselves, including tracking.
    let waiting = tokio::spawn(router.acquire(&key).wait(12 * TEST_TIMEOUT).into_future());
    wait_until(TEST_TIMEOUT, "somebody is told when it is free", || {
        fact(&watched.replica, "tracking_total_keys").as_deref() == Some("1")
    });
    let fence = next.fence();
    assert_eq!(next.release().await.unwrap(), Released::InTime);
    let woken = tokio::time::timeout(TEST_TIMEOUT, waiting).await;
    let woken = woken.expect("woken up").unwrap().unwrap();
    assert!(woken.fence() > fence);
    assert_eq!(woken.release().await.unwrap(), Released::InTime);
    // A router that starts now finds it too, and debug output does not show the
    // password.
    let late = builder().connect().await.unwrap();
    let guard = late.acquire(&key).await.unwrap();
    assert!(guard.fence() > fence);
    assert!(!format!("{late:?}{guard:?}").contains(PASSWORD));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_that_fails_over() {
    let watched = Watched::start(3);
    let url = watched.url();
    fails_over(watched, || builder().node("a", &url)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_nodes_fails_over() {
    let watched = Watched::start(1);
    let url = watched.url();
    let others = ["b", "c"].map(MemoryNode::new);
    fails_over(watched, || {
        let nodes = others.iter().cloned();
        nodes.fold(builder().node("a", &url), RouterBuilder::memory_node)
    })
    .await;
}

/// A failover on an operator's request: the old primary continues as a replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_on_request() {
    let watched = Watched::start(1);
    let others = ["b", "c"].map(MemoryNode::new);
    let nodes = others.iter().cloned();
    let router = nodes
        .fold(
            builder().node("a", watched.url()),
            RouterBuilder::memory_node,
        )
        .connect()
        .await
        .unwrap();
    let key = key_of_a(&router);
    let before = router.acquire(&key).await.unwrap();
    let fence = before.fence();
    assert_eq!(before.release().await.unwrap(), Released::InTime);
    redis::cmd("SENTINEL")
        .arg(&["FAILOVER", SERVICE])
        .exec(&mut watched.sentinels[0].client())
        .unwrap();
    wait_until(FAILOVER_TIMEOUT, "the primary is a replica", || {
        fact(&watched.primary, "role").as_deref() == Some("slave")
    });
    let next = granted(&router, &key).await;
    assert!(next.fence() > fence);
    assert!(!is_fence_of(&router.view(), fence), "let in by a vote");
    assert_eq!(next.release().await.unwrap(), Released::InTime);
}

/// The node is sealed first: the replica has all that counts, and the lease lives on. The router
/// follows the sentinels while the old primary still runs as one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_of_a_sealed_node() {
    const LONG: Duration = Duration::from_secs(20);
    let watched = Watched::start(1);
    let others = ["b", "c"].map(MemoryNode::new);
    let nodes = others.iter().cloned();
    let first = builder().node("a", watched.url()).configure(|config| {
        config.router.ttl = LONG;
        config.router.max_ttl = LONG;
    });
    let router = nodes.fold(first, RouterBuilder::memory_node);
    let router = router.connect().await.unwrap();
    let key = key_of_a(&router);
    let held = router.acquire(&key).keep_alive().await.unwrap();
    let sealed = router.rebalancer().seal(["a".to_owned()], |_| {}).await;
    sealed.unwrap();
    // A new replica gets no commands until it has acknowledged its first copy.
    wait_until(TEST_TIMEOUT, "the replica has the seal", || {
        let mut client = watched.replica.client();
        redis::cmd("AUTH").arg(PASSWORD).exec(&mut client).unwrap();
        let mut nonce = redis::cmd("HGET");
        let nonce = nonce.arg(&["ringlock!m", "nonce"]);
        let nonce: Option<String> = nonce.query(&mut client).unwrap();
        nonce.is_some_and(|nonce| nonce.ends_with("-sealed"))
    });
    let (before, begun) = (router.view().id().epoch, Instant::now());
    redis::cmd("SENTINEL")
        .arg(&["FAILOVER", SERVICE])
        .exec(&mut watched.sentinels[0].client())
        .unwrap();
    wait_until(FAILOVER_TIMEOUT, "the node serves", || {
        router.view().id().epoch > before
    });
    println!("it serves after {:?}", begun.elapsed());
    assert!(begun.elapsed() < LONG, "it waits for what it has");
    assert_eq!(fact(&watched.replica, "role").as_deref(), Some("master"));
    assert_eq!(fact(&watched.primary, "role").as_deref(), Some("master"));
    let end = held.valid_until();
    wait_until(LONG, "the lease is extended", || held.valid_until() > end);
    assert_eq!(held.release().await.unwrap(), Released::InTime);
}

/// The router is still connected to the old primary, whose replica has the entry and no longer follows it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_during_a_sealed_promotion_reaches_the_new_primary() {
    let (watched, others) = (Watched::start(1), ["b", "c"].map(MemoryNode::new));
    let connect = || {
        let first = Router::builder().init(Init::Now).node("a", watched.url());
        let nodes = others.iter().cloned();
        nodes.fold(first, RouterBuilder::memory_node).connect()
    };
    let (operator, holder) = (connect().await.unwrap(), connect().await.unwrap());
    let key = key_of_a(&holder);
    let held = holder.acquire(&key).ttl(ms(30_000)).await.unwrap();
    let sealed = operator.rebalancer().seal(["a".to_owned()], |_| {}).await;
    sealed.unwrap();
    wait_until(TEST_TIMEOUT, "the replica has the seal", || {
        exists(&watched.replica, &format!("ringlock:{key}"))
            && !exists(&watched.replica, "ringlock!id")
    });
    fail_over_on_request(&watched);
    assert_eq!(held.release().await.unwrap(), Released::InTime);
    assert!(holder.shutdown().await);
    assert!(!exists(&watched.replica, &format!("ringlock:{key}")));
}

/// Why a router cannot connect; the error must arrive in time, without a
/// password.
async fn refused(url: &str) -> Error {
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
    let builder = builder().node("a", url);
    let builder = builder.configure(|config| config.router.connect_timeout = CONNECT_TIMEOUT);
    let connecting =
        tokio::time::timeout(CONNECT_TIMEOUT + TEST_TIMEOUT + MARGIN, builder.connect());
    let error = connecting.await.expect("in time").unwrap_err();
    let text = format!("{error:#}");
    assert!(
        !text.contains(PASSWORD) && !text.contains(SENTINEL_PASSWORD),
        "{text}"
    );
    error
}

fn kind(error: &Error) -> Option<NodeErrorKind> {
    match error {
        Error::Node(at) => match &at.cause {
            Cause::Failed(error) => Some(error.kind()),
            _ => None,
        },
        _ => None,
    }
}

#[tokio::test]
async fn misconfiguration_is_reported() {
    let mut watched = Watched::start(1);
    let reported = |error: &Error, parts: &[&str]| {
        let text = format!("{error:#}");
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    };
    let error = refused(&watched.url_of("nobody")).await;
    assert_eq!(kind(&error), Some(NodeErrorKind::Unsuitable));
    reported(
        &error,
        &["does not know the service \"nobody\"", "correct the url"],
    );

    let url = watched.url();
    let (bare, _) = url.split_once('?').unwrap();
    let error = refused(bare).await;
    assert_eq!(kind(&error), Some(NodeErrorKind::Denied));
    reported(&error, &["sentinel_password"]);

    let error = refused(&url.replace(SENTINEL_PASSWORD, "wrong")).await;
    assert_eq!(kind(&error), Some(NodeErrorKind::Denied));

    let plain = format!(
        "redis://:{SENTINEL_PASSWORD}@127.0.0.1:{}",
        watched.sentinels[0].port
    );
    let error = refused(&plain).await;
    assert_eq!(kind(&error), Some(NodeErrorKind::Unsuitable));
    reported(&error, &["redis+sentinel://"]);

    let (_server, port) = RedisServer::start_on_tcp(&[]);
    let error = refused(&format!("redis+sentinel://127.0.0.1:{port}/main")).await;
    assert_eq!(kind(&error), Some(NodeErrorKind::Unsuitable));
    reported(&error, &["is not a sentinel", "redis://"]);

    // The second of two sentinels knows the service.
    let live = url.replace("127.0.0.1:", "127.0.0.1:1,127.0.0.1:");
    let twice = builder().node("a", &url).node("b", &live).connect().await;
    let error = twice.unwrap_err();
    assert!(matches!(error, Error::SameServer { .. }), "{error}");
    let router = builder().node("a", &live).connect().await.unwrap();
    router.acquire("k").await.unwrap().release().await.unwrap();

    watched.sentinels.clear();
    let error = refused(&url).await;
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    reported(
        &error,
        &["no sentinel reports the primary of main", "cannot reach"],
    );
}

/// What the guide prints for the configuration of servers is read by a server as printed.
#[test]
fn the_guides_settings_are_a_configuration() {
    let guide = include_str!("../../docs/guide/deployment.md");
    let table = guide.lines();
    let table = table.skip_while(|line| !line.starts_with("| setting of the server"));
    let cells = table.take_while(|line| line.starts_with('|'));
    let cells = cells.filter_map(|line| line.split('|').nth(1));
    let quoted = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let settings: Vec<&str> = quoted.filter(|setting| setting.contains(' ')).collect();
    assert!(settings.len() > 3, "{settings:?}");

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("guide.conf");
    std::fs::write(&file, settings.join("\n")).unwrap();
    let server = RedisServer::start_with(&["--include", file.to_str().unwrap()]);
    for setting in settings {
        let (name, value) = setting.split_once(' ').unwrap();
        let mut question = redis::cmd("CONFIG");
        question.arg("GET").arg(name);
        let found: HashMap<String, String> = question.query(&mut server.client()).unwrap();
        assert_eq!(found[name], value);
    }
}

/// Returns when the sentinel names the replica.
fn fail_over_on_request(watched: &Watched) {
    let promoted = fact(&watched.replica, "tcp_port").unwrap();
    let mut sentinel = watched.sentinels[0].client();
    redis::cmd("SENTINEL")
        .arg(&["FAILOVER", SERVICE])
        .exec(&mut sentinel)
        .unwrap();
    wait_until(FAILOVER_TIMEOUT, "the sentinel names the replica", || {
        let mut question = redis::cmd("SENTINEL");
        question.arg(&["GET-MASTER-ADDR-BY-NAME", SERVICE]);
        let (_, port): (String, String) = question.query(&mut sentinel).unwrap();
        port == promoted
    });
}

/// The old primary runs on for some seconds, and no other node can exclude it.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_on_request_of_the_only_node_stops_the_old_primary() {
    stops_the_old_primary(Watched::url).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_names_the_new_primary_directly_stops_the_old_one() {
    stops_the_old_primary(|watched| direct_url(watched, &watched.replica)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_finishes_a_force_on_the_new_primary_stops_the_old_one() {
    stops_the_old_primary(|watched| {
        // The state of a replica that has received the start of a force, but not its end.
        let mut client = admin(&watched.replica);
        let document: String = redis::Cmd::hget("ringlock!m", "doc")
            .query(&mut client)
            .unwrap();
        let view = stored_view(&document).unwrap();
        let forced = Goal::force(&view, view.topology().clone()).requirements;
        let nonce = QuarantineRecord::new("a", forced).to_nonce("forced");
        redis::pipe()
            .del("ringlock!id")
            .hset("ringlock!m", "nonce", &*nonce)
            .exec(&mut client)
            .unwrap();
        direct_url(watched, &watched.replica)
    })
    .await;
}

#[cfg(feature = "cli")]
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_is_readmitted_through_a_url_with_the_sentinels_in_another_order() {
    let (mut watched, [b, c]) = (Watched::start(2), [(); 2].map(|()| RedisServer::start()));
    let builder = builder()
        .node("a", watched.url())
        .node("b", b.url())
        .node("c", c.url());
    drop(builder.connect().await.unwrap());
    redis::cmd("FLUSHALL")
        .exec(&mut admin(&watched.primary))
        .unwrap();
    watched.sentinels.reverse();
    let nodes = [b.url(), c.url(), watched.url()].join(",");
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_ringlock"))
        .args(["--nodes", &nodes, "readmit", "--wait"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Returns the URL of `server` itself.
fn direct_url(watched: &Watched, server: &RedisServer) -> String {
    // A process without a sentinel URL has no password for the sentinels.
    remove_sentinel_password(watched);
    format!("{}?pass={PASSWORD}", server.url())
}

fn remove_sentinel_password(watched: &Watched) {
    let mut open = redis::cmd("ACL");
    open.arg(&["SETUSER", "default", "nopass"]);
    open.exec(&mut watched.sentinels[0].client()).unwrap();
}

async fn stops_the_old_primary(rivals_url: fn(&Watched) -> String) {
    let watched = Watched::start(1);
    let first = holder_on_the_old_primary(&watched, builder()).await;
    let rival = builder().node("a", rivals_url(&watched));
    let rival = rival.connect().await.unwrap();
    let second = granted(&rival, "job").await;
    assert_eq!(first.remaining(), Duration::ZERO, "two hold it");
    assert!(second.fence() > first.fence());
    let address = &rival.view().topology().nodes[0].address.clone();
    assert!(address.contains("+sentinel://"), "{address}");
}

/// Returns a lease of `job` on the primary, after the failover to its replica.
async fn holder_on_the_old_primary(watched: &Watched, builder: RouterBuilder) -> Guard {
    let holder = builder.node("a", watched.url()).connect().await.unwrap();
    let first = holder.acquire("job").keep_alive().await.unwrap();
    wait_for_replication(watched);
    fail_over_on_request(watched);
    first
}

/// Waits until the replica has the view. On an empty one, `Init::Now` would skip the wait.
fn wait_for_replication(watched: &Watched) {
    wait_until(TEST_TIMEOUT, "the replica has the state", || {
        exists(&watched.replica, "ringlock!id")
    });
}

fn exists(server: &RedisServer, key: &str) -> bool {
    let exists = redis::cmd("EXISTS").arg(key).query(&mut admin(server));
    exists.unwrap()
}

/// The connection of the bootstrapping router stays with the old primary.
#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_that_a_failover_overtakes_ends_on_the_new_primary() {
    let watched = Watched::start(1);
    let builder = builder().node("a", watched.url()).init(Init::Wait);
    let max_ttl = Duration::from_secs(4);
    let builder = builder.configure(|config| config.router.max_ttl = max_ttl);
    let connect = tokio::spawn(builder.connect());
    wait_until(TEST_TIMEOUT, "it has begun", || {
        exists(&watched.replica, "ringlock!m")
    });
    fail_over_on_request(&watched);
    assert!(!connect.is_finished());
    let _router = connect.await.unwrap().unwrap();
    assert!(exists(&watched.replica, "ringlock!id"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_at_the_old_primarys_own_address_ends_on_the_new_primary() {
    let watched = Watched::start(1);
    let builder = || builder().configure(|config| config.router.max_ttl = ms(4_000));
    let first = builder().node("a", watched.url()).connect().await.unwrap();
    first.shutdown().await;
    // The server keeps its view, but no longer serves it.
    redis::cmd("DEL")
        .arg("ringlock!id")
        .exec(&mut admin(&watched.primary))
        .unwrap();
    let (announce, mut announced) = tokio::sync::mpsc::unbounded_channel();
    let direct = builder().on_progress(move |_| _ = announce.send(()));
    let connect = tokio::spawn(
        direct
            .node("a", direct_url(&watched, &watched.primary))
            .connect(),
    );
    announced.recv().await.unwrap();
    fail_over_on_request(&watched);
    assert!(!connect.is_finished());
    let _router = connect.await.unwrap().unwrap();
    assert!(exists(&watched.replica, "ringlock!id"));
}

#[cfg(feature = "cli")]
#[tokio::test(flavor = "multi_thread")]
async fn a_plan_to_move_behind_sentinels_begins_with_their_credentials() {
    let watched = Watched::start(1);
    let url = format!("{}?pass={PASSWORD}", watched.primary.url());
    let _router = builder().node("a", &url).connect().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_ringlock"))
        .current_dir(&directory)
        .args(["--nodes", &url, "plan", "--out", "plan.json"])
        .args(["move", "a", "--url", &watched.url()])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("1. if the sentinels of node a need"),
        "{output:?}"
    );
    assert!(text.contains("next: step 1, then"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_router_reads_the_sentinel_password_of_a_new_node_from_its_file() {
    let (watched, plain) = (Watched::start(1), RedisServer::start());
    follows_to_a_new_node(plain.url(), watched.url(), watched.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_entry_without_a_sentinel_password_works_with_the_inherited_one_or_none() {
    for is_open in [false, true] {
        let (first, new) = (Watched::start(1), Watched::start(1));
        let entry = new.url().split_once('?').unwrap().0.to_owned();
        if is_open {
            remove_sentinel_password(&new);
        }
        let url = if is_open { entry.clone() } else { new.url() };
        follows_to_a_new_node(first.url(), entry, url).await;
    }
}

/// Adds a node at `url` to a cluster at `first`. A running router's file gets `entry` for it.
async fn follows_to_a_new_node(first: String, entry: String, url: String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = |name: &str, url: String| format!("[[node]]\nname = '{name}'\nurl = '{url}'\n");
    let settings = "[router]\ninit = 'now'\nttl = '2s'\nmax_ttl = '2s'\nview_lease = '1s'\n";
    let text = settings.to_owned() + &node("b", first);
    std::fs::write(&file, &text).unwrap();
    let running = Router::connect(Config::load(file.path()).unwrap())
        .await
        .unwrap();
    std::fs::write(&file, text.clone() + &node("a", entry)).unwrap();
    let config: Config = (text + &node("a", url.clone())).parse().unwrap();
    let operator = Router::connect(config).await.unwrap();
    let rebalancer = operator.rebalancer();
    let change = Change::Add(NodeConfig::new("a", url));
    let plan = rebalancer.plan([change]).await.unwrap();
    rebalancer.apply(&plan, |_| {}).await.unwrap();
    let guard = granted(&running, &key_of_a(&operator)).await;
    assert!(is_fence_of(&operator.view(), guard.fence()));
}
