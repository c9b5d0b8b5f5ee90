//! Servers that have evicted keys. Each released version stamps them in a different format, and
//! routers of all versions must interoperate.

use redis::Commands;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock_proto::node::message::Reply;
use ringlock_test_support::node::{DEADLINE_MARGIN, acquire, adopt, ask, quarantine_as, release};
use ringlock_test_support::{KEY, RedisServer};

const MEMBER: &str = "ringlock!m";

fn fact(server: &RedisServer, name: &str) -> String {
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut server.client()).unwrap();
    info.get(name).unwrap()
}

fn set(server: &RedisServer, setting: &str, value: &str) {
    let mut command = redis::cmd("CONFIG");
    let command = command.arg("SET").arg(setting).arg(value);
    command.exec(&mut server.client()).unwrap();
}

/// Has the server evict data of another client, and returns how many keys it has evicted.
fn evict(server: &RedisServer) -> String {
    let before = fact(server, "evicted_keys");
    set(server, "maxmemory-policy", "volatile-ttl");
    let mut client = server.client();
    for number in 0..10 {
        let () = client.set_ex(format!("cache:{number}"), "x", 60).unwrap();
    }
    set(server, "maxmemory", "1");
    while fact(server, "evicted_keys") == before {
        // It evicts only on behalf of a client that writes.
        let _: redis::RedisResult<()> = client.set("cache", "x");
    }
    set(server, "maxmemory", "0");
    set(server, "maxmemory-policy", "noeviction");
    fact(server, "evicted_keys")
}

/// Quarantines the server, and has it serve.
async fn admit(server: &RedisServer) {
    let node = RedisNode::new(&server.url(), RedisOptions::default()).unwrap();
    quarantine_as(&node, "n").await;
    assert_eq!(ask(&node, adopt(), DEADLINE_MARGIN).await, Ok(Reply::Done));
}

/// Whether a router that connects now takes the state for the server's own.
async fn is_own(server: &RedisServer) -> bool {
    let node = RedisNode::new(&server.url(), RedisOptions::default()).unwrap();
    match ask(&node, acquire(KEY, 1), DEADLINE_MARGIN).await {
        Ok(Reply::Granted { .. }) => {
            let answer = ask(&node, release(KEY, 1), DEADLINE_MARGIN).await;
            assert_eq!(answer, Ok(Reply::Released));
            true
        }
        answer => {
            assert_eq!(answer, Ok(Reply::Stale(None)));
            false
        }
    }
}

#[tokio::test]
async fn a_server_that_evicted_keys_once_serves_every_version() {
    let server = RedisServer::start();
    let evicted = evict(&server);
    admit(&server).await;
    let mut client = server.client();
    let bare = format!(
        "{}/{}",
        fact(&server, "run_id"),
        fact(&server, "master_replid")
    );
    let stamped: [String; 2] = client.hmget(MEMBER, &["inc", "evicted"]).unwrap();
    assert_eq!(
        stamped,
        [bare.clone(), evicted.clone()],
        "fe4fda7 knows the first"
    );
    assert!(is_own(&server).await);

    // So that 2914f88 knows it too.
    redis::cmd("CONFIG")
        .arg("RESETSTAT")
        .exec(&mut client)
        .unwrap();
    assert!(is_own(&server).await);
    let evicted = evict(&server);
    admit(&server).await;

    // As revision 2914f88 writes it.
    let () = client.hdel(MEMBER, "evicted").unwrap();
    let () = client
        .hset(MEMBER, "inc", format!("{bare}/{evicted}"))
        .unwrap();
    assert!(is_own(&server).await);
    // It writes the count only where there is one: here, keys were evicted since.
    let () = client.hset(MEMBER, "inc", &bare).unwrap();
    assert!(!is_own(&server).await);
    // As revision fe4fda7 writes it.
    let () = client.hdel(MEMBER, &["since", "admitted"]).unwrap();
    assert!(is_own(&server).await);
}

#[tokio::test]
async fn evictions_since_the_stamp_are_a_loss() {
    let server = RedisServer::start();
    for _ in 0..3 {
        admit(&server).await;
        assert!(is_own(&server).await);
        evict(&server);
        assert!(!is_own(&server).await);
    }
}
