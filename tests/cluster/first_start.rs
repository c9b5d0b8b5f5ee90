//! A cluster's first bootstrap waits only for locks that its servers may have lost.

use std::time::{Duration, Instant};

use ringlock::{ConnectProgress, Init, Router, RouterBuilder};
use ringlock_proto::node::message::Nonce;
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{
    ARMS, Arm, Cluster, KEY, RedisCluster, RedisServer, TEST_TIMEOUT, TestNode, is_fence_of,
    least_user, ms, name, node,
};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(60);

/// Commands that cost a server its memory, or the proof of it.
const FORGETS: [&[&[&str]]; 3] = [
    &[&["FLUSHALL"]],
    &[
        &["REPLICAOF", "127.0.0.1", "1"],
        &["REPLICAOF", "NO", "ONE"],
    ],
    &[&["CONFIG", "RESETSTAT"]],
];

fn builder(servers: &[&RedisServer], max_ttl: Duration) -> RouterBuilder {
    let named = servers.iter().enumerate();
    let builder = named.fold(Router::builder(), |builder, (index, server)| {
        builder.node(name(index), server.url())
    });
    builder.ttl(ms(200)).configure(move |config| {
        // Several nodes also wait for the view lease.
        (config.router.max_ttl, config.router.view_lease) = (max_ttl, ms(100));
    })
}

/// How long a first start waits. It is given up where it does.
async fn wait(builder: RouterBuilder) -> Option<Duration> {
    let (hear, mut heard) = mpsc::unbounded_channel();
    let connect = builder.on_progress(move |progress| {
        if let ConnectProgress::FirstStart { wait } = progress {
            hear.send(*wait).unwrap();
        }
    });
    tokio::select! {
        biased;
        Some(wait) = heard.recv() => Some(wait),
        router = connect.connect() => {
            drop(router.unwrap().acquire(KEY).await.unwrap());
            None
        }
    }
}

/// Waits until the server counts this many seconds since its start.
async fn up_for(server: &RedisServer, seconds: u64) {
    let uptime = || -> u64 {
        let section = redis::cmd("INFO").arg("server").query(&mut server.client());
        let section: String = section.unwrap();
        let mut lines = section.lines();
        let line = lines.find_map(|line| line.strip_prefix("uptime_in_seconds:"));
        line.unwrap().parse().unwrap()
    };
    while uptime() < seconds {
        tokio::time::sleep(ms(20)).await;
    }
}

fn carry_out(server: &RedisServer, commands: &[&[&str]]) {
    for command in commands {
        let mut sent = redis::cmd(command[0]);
        sent.arg(&command[1..]).exec(&mut server.client()).unwrap();
    }
}

#[tokio::test]
async fn servers_that_have_forgotten_nothing_start_at_once() {
    let servers = Edition::configured().into_iter().map(|edition| {
        let flushed = FORGETS.map(|commands| {
            let server = RedisServer::start_edition(edition, &[]);
            carry_out(&server, commands);
            server
        });
        (edition, RedisServer::start_edition(edition, &[]), flushed)
    });
    for (edition, sound, flushed) in &servers.collect::<Vec<_>>() {
        up_for(sound, 2).await;
        for (server, commands) in flushed.iter().zip(FORGETS) {
            up_for(server, 2).await;
            let waits = wait(builder(&[sound, server], ms(300))).await;
            assert!(waits.is_some(), "{edition:?} {commands:?}");
        }
        assert_eq!(wait(builder(&[sound], ms(300))).await, None, "{edition:?}");
    }
}

/// The user that the guide recommends needs no further right for it, and asks for none.
#[tokio::test]
async fn minimal_permissions_are_enough_to_start_at_once() {
    let user = least_user("s3cret");
    let user: Vec<&str> = user.iter().map(String::as_str).collect();
    let (server, port) = RedisServer::start_on_tcp(&user);
    up_for(&server, 2).await;
    let url = format!("redis://ringlock:s3cret@127.0.0.1:{port}");
    let builder = builder(&[], ms(300)).node("a", url);
    assert_eq!(wait(builder).await, None);
    assert_eq!(server.denied(), [""; 0]);
}

#[tokio::test]
async fn servers_that_run_for_less_than_the_wait_shorten_it() {
    let started = Instant::now();
    let mut servers = [RedisServer::start(), RedisServer::start()];
    up_for(&servers[0], 3).await;
    up_for(&servers[1], 3).await;
    let waits = wait(builder(&[&servers[0], &servers[1]], LONG))
        .await
        .unwrap();
    assert!(waits < LONG, "{waits:?}");
    assert!(waits + started.elapsed() >= LONG, "{waits:?}");
    // What the last one remembers counts.
    let restarted = Instant::now();
    servers[1].restart();
    let waits = wait(builder(&[&servers[0], &servers[1]], LONG)).await;
    let waits = waits.unwrap();
    assert!(waits + restarted.elapsed() >= LONG, "{waits:?}");
}

/// Another server may have had the slot until a moment ago.
#[tokio::test]
async fn a_redis_cluster_does_not_start_at_once() {
    let cluster = RedisCluster::start(Edition::System);
    up_for(cluster.server(0), 2).await;
    let tag = cluster.tags(0).next().unwrap();
    let builder = builder(&[], ms(300)).node("a", cluster.url(&tag));
    assert!(wait(builder).await.is_some());
}

/// The operator's word also ends a wait that has begun, here or in another process.
#[tokio::test]
async fn operator_override_ends_the_wait_of_others() {
    let cluster = Cluster::start(Arm::Redis, 3);
    cluster.forget();
    let first = cluster.builder().init(Init::Wait).connect();
    let first = tokio::spawn(first);
    while nonce(&cluster.nodes[2]).await.is_none() {}
    let second = timeout(TEST_TIMEOUT, cluster.builder().init(Init::Now).connect());
    let second = second.await.expect("no wait").unwrap();
    let first = timeout(TEST_TIMEOUT, first).await.expect("no wait");
    let first = first.unwrap().unwrap();
    assert_eq!(first.route(KEY).unwrap(), second.route(KEY).unwrap());
}

/// A process that knows the cluster goes ahead of one that does not: fences keep growing.
#[tokio::test]
async fn a_process_that_knows_the_cluster_is_not_overtaken() {
    for arm in ARMS {
        let mut cluster = Cluster::start(arm, 1);
        let connect = || {
            let builder = cluster.builder().ttl(ms(200));
            let short = builder.configure(|config| config.router.max_ttl = ms(1_000));
            short.connect()
        };
        let knowing = connect().await.unwrap();
        let joining_node = connect();
        drop(knowing.acquire(KEY).await.unwrap());
        let lost = nonce(&cluster.nodes[0]).await;
        cluster.nodes[0].wipe();
        let starts = async {
            // It has quarantined the node.
            while [None, lost.clone()].contains(&nonce(&cluster.nodes[0]).await) {
                tokio::time::sleep(ms(1)).await;
            }
            joining_node.await.unwrap().route(KEY).unwrap().view
        };
        let (guard, view) = tokio::join!(knowing.acquire(KEY).wait(LONG), starts);
        assert!(view.epoch > 1_000, "{arm:?}: {view}");
        assert_eq!(knowing.view().id(), view, "{arm:?}");
        assert!(is_fence_of(&knowing.view(), guard.unwrap().fence()));
    }
}

async fn nonce(node: &TestNode) -> Option<Nonce> {
    node::status(&*node::direct(node)).await.nonce
}

#[tokio::test]
async fn a_server_that_was_cleared_key_by_key_waits_however_it_granted_locks() {
    let durable = ["--appendonly", "yes", "--appendfsync", "always"];
    let connect = async |server: &RedisServer| {
        let builder = builder(&[server], ms(300)).init(Init::Now);
        let builder = builder.configure(|config| config.nodes[0].durable = true);
        builder.connect().await.unwrap().shutdown().await;
    };
    // Neither server grants a lock. The first adopts a view, and the second is only restamped.
    let mut servers = [(); 2].map(|()| RedisServer::start_with(&durable));
    connect(&servers[1]).await;
    servers[1].restart();
    for server in &servers {
        connect(server).await;
        up_for(server, 2).await;
        let keys: Vec<String> = redis::Cmd::keys("*").query(&mut server.client()).unwrap();
        redis::Cmd::del(keys).exec(&mut server.client()).unwrap();
        assert!(wait(builder(&[server], ms(300))).await.is_some());
    }
}
