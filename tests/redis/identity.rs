//! A server that passed the checks at connect time changes its identity or starts evicting while
//! connections stay open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringlock::unstable::node::redis::{Encoding, RedisNode, RedisOptions};
use ringlock::{Init, Router};
use ringlock_proto::node::message::{Answer, Ballot, NodeErrorKind, NodeState, Reply, Request};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::node::{DEADLINE_MARGIN, VIEW, acquire, ask, now, release, serving};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{KEY, MARGIN, RedisServer, eventually, ms, name};

/// The longest time that a change without a push may go unnoticed, and a little
/// more.
const MAX_DETECTION_DELAY: Duration = Duration::from_millis(110);

const LONG: Duration = Duration::from_secs(60);

/// What happens to the server.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Disruption {
    /// A full resync from a former replica, and promotion: streamed.
    Resync,
    /// The same through a file on disk.
    ResyncFromDisk,
    /// The same into a second set of databases, which are then swapped in.
    ResyncSwapped,
    /// A partial resync from a former replica that deleted the lock, and
    /// promotion.
    PartialResync,
    /// A replica of an unreachable primary, and promotion: the data stays the
    /// same.
    RoleOnly,
    /// A policy that evicts and too little memory; then both are corrected.
    Evicted(&'static str),
}

use Disruption::{Evicted, PartialResync, Resync, ResyncFromDisk, ResyncSwapped, RoleOnly};

impl Disruption {
    const ALL: [Self; 8] = [
        Resync,
        ResyncFromDisk,
        ResyncSwapped,
        PartialResync,
        RoleOnly,
        Evicted("volatile-ttl"),
        Evicted("volatile-lru"),
        Evicted("allkeys-random"),
    ];

    /// Whether it is pushed ahead of every later reply, and thus always noticed
    /// in time.
    fn is_pushed(self) -> bool {
        matches!(self, Resync | ResyncFromDisk | ResyncSwapped)
    }

    fn arguments(self) -> (&'static [&'static str], &'static [&'static str]) {
        const AT_ONCE: [&str; 4] = [
            "--repl-diskless-sync",
            "yes",
            "--repl-diskless-sync-delay",
            "0",
        ];
        match self {
            ResyncFromDisk => (&[], &["--repl-diskless-sync", "no"]),
            ResyncSwapped => (&["--repl-diskless-load", "swapdb"], &AT_ONCE),
            _ => (&AT_ONCE, &AT_ONCE),
        }
    }
}

fn run(server: &RedisServer, command: &[&str]) {
    redis::cmd(command[0])
        .arg(&command[1..])
        .exec(&mut server.client())
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
}

fn fact(server: &RedisServer, section: &str, name: &str) -> String {
    let info: String = redis::cmd("INFO")
        .arg(section)
        .query(&mut server.client())
        .expect("INFO");
    let mut lines = info.lines().filter_map(|line| line.split_once(':'));
    let found = lines.find_map(|(fact, value)| (fact == name).then(|| value.to_owned()));
    found.unwrap_or_else(|| panic!("no {name} in {info}"))
}

/// A primary, and a replica of it.
struct Pair {
    primary: RedisServer,
    port: u16,
    replica: RedisServer,
    replica_port: u16,
}

impl Pair {
    async fn start(edition: Edition, disruption: Disruption) -> Self {
        let (ours, theirs) = disruption.arguments();
        let (primary, port) = RedisServer::start_edition_on_tcp(edition, ours);
        let (replica, replica_port) = RedisServer::start_edition_on_tcp(edition, theirs);
        let pair = Self {
            primary,
            port,
            replica,
            replica_port,
        };
        follow(&pair.replica, pair.port).await;
        pair
    }

    /// Waits until the replica has all of the primary's data, then detaches it.
    async fn part(&self) {
        // Anything that the primary replicates later would rule out a partial resync: its pings, and
        // the expiry of a shared identity check.
        run(
            &self.primary,
            &["CONFIG", "SET", "repl-ping-replica-period", "3600"],
        );
        run(&self.primary, &["DEL", "ringlock!i"]);
        let offset = |server| fact(server, "replication", "master_repl_offset");
        eventually(LONG, "the replica has everything", || {
            offset(&self.primary) == offset(&self.replica)
        })
        .await;
        run(&self.replica, &["REPLICAOF", "NO", "ONE"]);
    }

    /// Becomes a replica of its former replica, and then a primary again.
    async fn back_and_forth(&self) {
        follow(&self.primary, self.replica_port).await;
        run(&self.primary, &["REPLICAOF", "NO", "ONE"]);
    }

    /// Performs `disrupt`.
    async fn disrupt(&self, disruption: Disruption) {
        match disruption {
            Resync | ResyncFromDisk | ResyncSwapped => self.back_and_forth().await,
            PartialResync => {
                run(&self.replica, &["DEL", &format!("ringlock:{KEY}")]);
                self.back_and_forth().await;
                assert_eq!(fact(&self.replica, "stats", "sync_partial_ok"), "1");
            }
            RoleOnly => {
                run(&self.primary, &["REPLICAOF", "127.0.0.1", "1"]);
                run(&self.primary, &["REPLICAOF", "NO", "ONE"]);
            }
            Evicted(policy) => evict(&self.primary, policy).await,
        }
    }
}

/// The token that holds the lock.
fn holder(server: &RedisServer) -> Option<String> {
    let mut get = redis::cmd("GET");
    get.arg(format!("ringlock:{KEY}"))
        .query(&mut server.client())
        .expect("GET")
}

async fn follow(server: &RedisServer, port: u16) {
    run(server, &["REPLICAOF", "127.0.0.1", &port.to_string()]);
    eventually(LONG, "the replica is in sync", || {
        fact(server, "replication", "master_link_status") == "up"
    })
    .await;
}

async fn evict(server: &RedisServer, policy: &str) {
    let before = holder(server);
    run(server, &["CONFIG", "SET", "maxmemory-policy", policy]);
    run(server, &["CONFIG", "SET", "maxmemory", "100kb"]);
    let mut client = server.client();
    eventually(LONG, "the lock is evicted", || {
        // The server evicts only on behalf of a client that writes.
        let _ = redis::cmd("SET").arg(&["filler", "x"]).exec(&mut client);
        holder(server) != before
    })
    .await;
    run(server, &["CONFIG", "SET", "maxmemory", "0"]);
    run(server, &["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
}

/// Whether the server pushes changes of its data.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Reported {
    Yes,
    Denied,
}

/// A node in each encoding, all connected.
async fn nodes(url: &str) -> Vec<Arc<RedisNode>> {
    let mut nodes = Vec::new();
    for encoding in [Encoding::Script, Encoding::Pipeline, Encoding::Command] {
        let options = RedisOptions::default().encoding(encoding);
        let node = RedisNode::new(url, options).expect("a node");
        let answer = ask(&node, Request::Status, LONG).await;
        assert!(matches!(answer, Ok(Reply::Status(_))), "{answer:?}");
        nodes.push(Arc::new(node));
    }
    nodes
}

fn is_granted(answer: &Answer) -> bool {
    matches!(answer, Ok(Reply::Granted { .. }))
}

/// Requests the lock continuously, and counts the answers.
struct AcquireLoop {
    is_over: Arc<AtomicBool>,
    asked: Arc<AtomicUsize>,
    tasks: tokio::task::JoinSet<()>,
}

impl AcquireLoop {
    fn on(nodes: &[Arc<RedisNode>], tag: &str) -> Self {
        let mut acquire_loop = Self {
            is_over: Arc::default(),
            asked: Arc::default(),
            tasks: tokio::task::JoinSet::new(),
        };
        for node in nodes {
            let (node, tag) = (Arc::clone(node), tag.to_owned());
            let (is_over, asked) = (
                Arc::clone(&acquire_loop.is_over),
                Arc::clone(&acquire_loop.asked),
            );
            acquire_loop.tasks.spawn(async move {
                for token in 1_000.. {
                    if is_over.load(Ordering::Relaxed) {
                        return;
                    }
                    let answer = ask(&*node, acquire(KEY, token), LONG).await;
                    assert!(!is_granted(&answer), "{tag}: {answer:?}");
                    asked.fetch_add(1, Ordering::Relaxed);
                    if !matches!(answer, Ok(Reply::Busy(_))) {
                        // An answer may come at once: other tasks would never
                        // run.
                        tokio::time::sleep(ms(1)).await;
                    }
                }
            });
        }
        acquire_loop
    }

    async fn end(mut self) {
        let target = self.asked.load(Ordering::Relaxed) + 20;
        eventually(LONG, "it is answered", || {
            self.tasks.try_join_next().is_some_and(|ended| {
                ended.expect("no grant");
                false
            }) || self.asked.load(Ordering::Relaxed) >= target
        })
        .await;
        self.is_over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("no grant");
        }
    }
}

fn prepare() -> Request {
    let ballot = Ballot {
        round: 1,
        proposer: 1,
    };
    Request::Prepare { view: VIEW, ballot }
}

/// A held lock is not granted again, to any caller and however often it is
/// requested, and the node finds that the server has lost its data.
async fn nobody_gains(edition: Edition, disruption: Disruption, reported: Reported, is_busy: bool) {
    let tag = format!("{edition:?} {disruption:?} {reported:?} busy {is_busy}");
    let pair = Pair::start(edition, disruption).await;
    let server = &pair.primary;
    if reported == Reported::Denied {
        run(server, &["ACL", "SETUSER", "default", "-client"]);
    }
    drop(serving(&server.url(), RedisOptions::default()).await);
    let holders = nodes(&server.url()).await;
    if disruption == PartialResync {
        let answer = ask(&*holders[0], acquire(KEY, 1), LONG).await;
        assert!(is_granted(&answer), "{tag}: {answer:?}");
        pair.part().await;
    } else {
        pair.part().await;
        let answer = ask(&*holders[0], acquire(KEY, 1), LONG).await;
        assert!(is_granted(&answer), "{tag}: {answer:?}");
    }
    // The hammer's writes would rule out a partial resync.
    let acquire_loop = is_busy.then(|| AcquireLoop::on(&holders, &tag));
    pair.disrupt(disruption).await;
    match acquire_loop {
        Some(acquire_loop) => acquire_loop.end().await,
        None if holder(server).is_some() != (disruption == RoleOnly) => panic!("{tag}: no upset"),
        None if disruption.is_pushed() || reported == Reported::Denied => {}
        None => tokio::time::sleep(MAX_DETECTION_DELAY).await,
    }
    let deadline = now() + DEADLINE_MARGIN;
    for (index, node) in holders.iter().enumerate() {
        let vote = ask(&**node, prepare(), LONG).await;
        assert!(!matches!(vote, Ok(Reply::Promised(_))), "{tag}: {vote:?}");
        loop {
            let answer = ask(&**node, acquire(KEY, 2 + index as u128), LONG).await;
            assert!(!is_granted(&answer), "{tag}: {answer:?}");
            match answer {
                Ok(Reply::Stale(None)) => break,
                Err(error) => {
                    use NodeErrorKind::{LostData, Unreachable, Unsuitable};
                    let is_reported = matches!(error.kind(), LostData | Unreachable | Unsuitable);
                    assert!(is_reported, "{tag}: {error}");
                }
                other => panic!("{tag}: {other:?}"),
            }
            assert!(now() < deadline, "{tag}: it is not noticed");
            tokio::time::sleep(ms(1)).await;
        }
        let Ok(Reply::Status(status)) = ask(&**node, Request::Status, LONG).await else {
            panic!("{tag}: no status");
        };
        assert_eq!(status.standing(), NodeState::Absent, "{tag}: {status:?}");
    }
}

#[tokio::test]
async fn a_server_that_became_another_grants_nothing_to_idle_connections() {
    let each = Edition::configured().into_iter().map(async |edition| {
        for disruption in Disruption::ALL {
            nobody_gains(edition, disruption, Reported::Yes, false).await;
        }
    });
    join_all(each).await;
}

/// Without a pause: a push is processed ahead of the next reply.
#[tokio::test]
async fn replaced_data_is_noticed_ahead_of_the_next_grant() {
    let each = Edition::configured().into_iter().map(async |edition| {
        for disruption in Disruption::ALL
            .into_iter()
            .filter(|disruption| disruption.is_pushed())
        {
            nobody_gains(edition, disruption, Reported::Yes, true).await;
        }
    });
    join_all(each).await;
}

/// Without pushes, every reply waits for a check behind it.
#[tokio::test]
async fn a_user_who_learns_nothing_gets_no_more() {
    // Most of it is waiting for resyncs.
    let each = Edition::configured()
        .into_iter()
        .flat_map(|edition| [(edition, false), (edition, true)])
        .map(async |(edition, is_busy)| {
            for disruption in Disruption::ALL {
                // A connection that writes rules out a partial resync.
                if !(is_busy && disruption == PartialResync) {
                    nobody_gains(edition, disruption, Reported::Denied, is_busy).await;
                }
            }
        });
    join_all(each).await;
}

/// The same scenario, as a router sees it.
#[tokio::test]
async fn a_lease_outlives_its_server_and_its_fence_is_not_given_again() {
    for replicas in [1, 3] {
        let mut pairs = Vec::new();
        for _ in 0..replicas {
            pairs.push(Pair::start(Edition::System, Resync).await);
        }
        let router = || {
            let nodes = pairs.iter().enumerate();
            let builder = nodes.fold(Router::builder(), |builder, (index, pair)| {
                builder.node(name(index), pair.primary.url())
            });
            let builder = builder.init(Init::Now).replicas(replicas);
            builder.configure(|config| {
                config.router.ttl = ms(4_000);
                config.router.max_ttl = ms(4_000);
            })
        };
        for pair in &pairs {
            pair.part().await;
        }
        let (holder, rival) = (router().connect().await, router().connect().await);
        let (holder, rival) = (holder.unwrap(), rival.unwrap());
        let guard = holder.try_acquire(KEY).await.unwrap();
        let refused = rival.try_acquire(KEY).await.unwrap_err();
        assert!(refused.is_contention(), "{refused}");
        // Most of them, where there are several.
        for pair in pairs.iter().skip(replicas / 3) {
            pair.back_and_forth().await;
        }
        while guard.remaining() > Duration::ZERO {
            let granted = rival.try_acquire(KEY).await;
            let is_over = guard.remaining() == Duration::ZERO;
            assert!(granted.is_err() || is_over, "a second holder");
            tokio::time::sleep(ms(5)).await;
        }
        if replicas == 1 {
            // The node is let in again by itself; of three, most are lost.
            let second = rival.acquire(KEY).wait(LONG).await.unwrap();
            assert!(second.fence() > guard.fence(), "an equal fence");
        }
    }
}

/// A server that gets its first replica begins another replication history: that ends
/// open connections, and the next one finds that it has lost nothing.
#[tokio::test]
async fn a_first_replica_is_no_loss_of_data() {
    for edition in Edition::configured() {
        let (server, port) = RedisServer::start_edition_on_tcp(edition, &[]);
        let node = serving(&server.url(), RedisOptions::default()).await;
        assert!(is_granted(&ask(&node, acquire("a", 1), LONG).await));
        let (replica, _) = RedisServer::start_edition_on_tcp(edition, &[]);
        follow(&replica, port).await;
        tokio::time::sleep(MAX_DETECTION_DELAY).await;
        let error = ask(&node, acquire("b", 1), LONG).await.unwrap_err();
        assert_eq!(
            error.kind(),
            NodeErrorKind::LostData,
            "{edition:?}: {error}"
        );
        let answer = ask(&node, acquire("a", 2), LONG).await;
        assert!(
            matches!(answer, Ok(Reply::Busy(_))),
            "{edition:?}: {answer:?}"
        );
        assert!(is_granted(&ask(&node, acquire("c", 1), LONG).await));
    }
}

/// A change that is undone is harmless, and events elsewhere on the server have
/// no effect.
#[tokio::test]
async fn a_server_that_stays_itself_goes_on() {
    for edition in Edition::configured() {
        for reported in [Reported::Yes, Reported::Denied] {
            let (server, _) = RedisServer::start_edition_on_tcp(edition, &[]);
            if reported == Reported::Denied {
                run(&server, &["ACL", "SETUSER", "default", "-client"]);
            }
            drop(serving(&server.url(), RedisOptions::default()).await);
            let nodes = nodes(&server.url()).await;
            let holder = &nodes[0];
            assert!(is_granted(&ask(&**holder, acquire(KEY, 1), LONG).await));
            let url = format!("{}?db=9", server.url());
            let mut elsewhere = redis::Client::open(url).unwrap().get_connection().unwrap();
            for round in 0..40 {
                let tag = format!("{edition:?} {reported:?} {round}");
                redis::cmd("FLUSHDB").exec(&mut elsewhere).expect("FLUSHDB");
                if round % 8 == 0 {
                    run(&server, &["CONFIG", "RESETSTAT"]);
                    if edition == Edition::Redis62 {
                        run(&server, &["DEBUG", "RELOAD"]);
                    }
                }
                for node in &nodes {
                    let answer = ask(&**node, acquire(KEY, 2), LONG).await;
                    assert!(matches!(answer, Ok(Reply::Busy(_))), "{tag}: {answer:?}");
                    let answer = ask(&**node, acquire("other", 3), LONG).await;
                    assert!(is_granted(&answer), "{tag}: {answer:?}");
                    let answer = ask(&**node, release("other", 3), LONG).await;
                    assert_eq!(answer, Ok(Reply::Released), "{tag}");
                }
            }
        }
    }
}

/// While a server is not permitted to hold locks, its error states why.
#[tokio::test]
async fn a_policy_or_role_that_changes_is_reported_with_what_to_do() {
    for edition in Edition::configured() {
        let (server, _) = RedisServer::start_edition_on_tcp(edition, &[]);
        drop(serving(&server.url(), RedisOptions::default()).await);
        for node in nodes(&server.url()).await {
            assert!(is_granted(&ask(&*node, acquire("a", 1), LONG).await));
            run(&server, &["CONFIG", "SET", "maxmemory", "256mb"]);
            for policy in ["allkeys-random", "allkeys-lru"] {
                run(&server, &["CONFIG", "SET", "maxmemory-policy", policy]);
                tokio::time::sleep(MAX_DETECTION_DELAY).await;
                let error = ask(&*node, acquire("b", 1), LONG).await.unwrap_err();
                assert_eq!(error.kind(), NodeErrorKind::Unsuitable, "{error}");
                let text = error.to_string();
                assert!(
                    text.contains(policy) && text.contains("noeviction"),
                    "{text}"
                );
                run(
                    &server,
                    &["CONFIG", "SET", "maxmemory-policy", "noeviction"],
                );
                // Nothing was evicted.
                granted_again(&node, "b").await;
            }
            run(&server, &["REPLICAOF", "127.0.0.1", "1"]);
            tokio::time::sleep(MAX_DETECTION_DELAY).await;
            let error = ask(&*node, acquire("c", 1), LONG).await.unwrap_err();
            assert_eq!(error.kind(), NodeErrorKind::Unsuitable, "{error}");
            assert!(error.to_string().contains("replica"), "{error}");
            run(&server, &["REPLICAOF", "NO", "ONE"]);
            run(&server, &["FLUSHALL"]);
            drop(node);
            drop(serving(&server.url(), RedisOptions::default()).await);
        }
    }
}

/// Waits for a grant of the reconnected node, and releases it.
async fn granted_again(node: &RedisNode, key: &str) {
    let deadline = now() + DEADLINE_MARGIN;
    loop {
        match ask(node, acquire(key, 1), LONG).await {
            Ok(Reply::Granted { .. }) => break,
            answer => assert!(now() < deadline, "{answer:?}"),
        }
        tokio::time::sleep(ms(1)).await;
    }
    let answer = ask(node, release(key, 1), LONG).await;
    assert_eq!(answer, Ok(Reply::Released));
}

/// An operator's statement that a server keeps its data does not cover a resync
/// or evicted keys.
#[tokio::test]
async fn durable_servers_are_no_exception() {
    for disruption in [Resync, RoleOnly, Evicted("volatile-ttl")] {
        let pair = Pair::start(Edition::System, disruption).await;
        let server = &pair.primary;
        run(server, &["CONFIG", "SET", "appendonly", "yes"]);
        run(server, &["CONFIG", "SET", "appendfsync", "always"]);
        let durable = || RedisOptions::default().durable(true);
        drop(serving(&server.url(), durable()).await);
        pair.part().await;
        let node = RedisNode::new(&server.url(), durable()).unwrap();
        assert!(is_granted(&ask(&node, acquire(KEY, 1), LONG).await));
        pair.disrupt(disruption).await;
        tokio::time::sleep(MAX_DETECTION_DELAY).await;
        let deadline = now() + DEADLINE_MARGIN;
        loop {
            let answer = ask(&node, acquire(KEY, 2), LONG).await;
            assert!(!is_granted(&answer), "{disruption:?}: {answer:?}");
            if answer == Ok(Reply::Stale(None)) {
                break;
            }
            assert!(now() < deadline, "{disruption:?}: {answer:?}");
            tokio::time::sleep(ms(1)).await;
        }
    }
}

/// A check is three commands. With pushes there is at most one every 50 ms;
/// without, two commands, or three, follow each batch.
#[tokio::test]
async fn identity_check_cost_is_bounded() {
    for reported in [Reported::Yes, Reported::Denied] {
        let server = RedisServer::start();
        if reported == Reported::Denied {
            run(&server, &["ACL", "SETUSER", "default", "-client"]);
        }
        let node = serving(&server.url(), RedisOptions::default()).await;
        let (mut pairs, before) = (0, server.call_count("info"));
        let begun = std::time::Instant::now();
        while begun.elapsed() < ms(600) {
            assert!(is_granted(&ask(&node, acquire("k", 1), LONG).await));
            let answer = ask(&node, release("k", 1), LONG).await;
            assert_eq!(answer, Ok(Reply::Released));
            pairs += 1;
        }
        // Without the INFO of this count.
        let checks = server.call_count("info") - before - 1;
        let spans = begun.elapsed().as_millis() as u64 / 50 + 1;
        println!(
            "{reported:?}: {pairs} pairs, {checks} INFO in {:?}",
            begun.elapsed()
        );
        match reported {
            Reported::Yes => assert!((1..=3 * spans).contains(&checks), "{checks} in {spans}"),
            Reported::Denied => assert!(
                (2 * pairs..=2 * pairs + spans).contains(&checks),
                "{checks} for {pairs} pairs"
            ),
        }
    }
}

/// A late answer counts only after a check of the server, which takes as long again.
#[tokio::test]
async fn a_slow_server_does_not_prolong_a_wait() {
    const ROUND_TRIP: Duration = Duration::from_secs(2);
    const WAIT: Duration = Duration::from_millis(2_300);

    let server = RedisServer::start();
    let proxy = Proxy::in_mode(server.socket(), Mode::Pass);
    let builder = Router::builder().init(Init::Now).node("a", proxy.url());
    let router = builder.node_timeout(2 * WAIT).connect().await.unwrap();
    // The quicker the server has been, the later its check.
    for _ in 0..20 {
        router.acquire("k").await.unwrap().release().await.unwrap();
    }
    proxy.set(Mode::SlowReplies(ROUND_TRIP));
    let begun = Instant::now();
    let outcome = router.acquire("k").wait(WAIT).await;
    let took = begun.elapsed();
    assert!(took < WAIT + MARGIN, "{took:?}: {outcome:?}");
}
