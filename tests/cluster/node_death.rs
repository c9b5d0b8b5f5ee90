//! A quorum lease without keep-alive survives the death of one of its three servers.

use std::pin::Pin;
use std::time::Duration;

use redis::Commands;
use ringlock::{Error, Router};
use ringlock_test_support::{
    KEY, RedisServer, TEST_TIMEOUT, eventually, is_waiting, name, wait_until,
};

const TTL: Duration = Duration::from_secs(30);

/// The server that answers last. The first one is killed.
const SLOW: usize = 2;

/// Extends a lease that it owns.
type Extend = Pin<Box<dyn Future<Output = Result<(), Error>>>>;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Exclusive,
    Shared,
    Permit,
    Set,
}

const KINDS: [Kind; 4] = [Kind::Exclusive, Kind::Shared, Kind::Permit, Kind::Set];

impl Kind {
    /// Acquires a lease. The extend begins when the result is polled.
    async fn acquire(self, router: &Router) -> Extend {
        macro_rules! extend {
            ($acquire:expr) => {{
                let guard = $acquire.await.unwrap();
                Box::pin(async move { guard.extend().await })
            }};
        }
        match self {
            Self::Exclusive => extend!(router.acquire(KEY)),
            Self::Shared => extend!(router.acquire(KEY).shared()),
            Self::Permit => extend!(router.permits("api/x").acquire()),
            Self::Set => extend!(router.acquire_all([KEY, "orders/43"])),
        }
    }

    fn leases(self) -> u64 {
        1 + u64::from(matches!(self, Self::Set))
    }
}

/// Returns three servers and a router that has used the fence counter of every key of these tests.
async fn start() -> ([RedisServer; 3], Router) {
    start_with(Router::builder()).await
}

/// Like [`start`], but the router does nothing while the test blocks its thread.
async fn start_on_this_thread() -> ([RedisServer; 3], Router) {
    start_with(Router::builder().on_current_runtime()).await
}

async fn start_with(builder: ringlock::RouterBuilder) -> ([RedisServer; 3], Router) {
    let servers = [(); 3].map(|()| RedisServer::start());
    let mut builder = builder.init(ringlock::Init::Now).replicas(3);
    for (index, server) in servers.iter().enumerate() {
        builder = builder.node(name(index), server.url());
    }
    let builder = builder.shared_leases().permits("api/", 2);
    let router = builder.ttl(TTL).node_timeout(TEST_TIMEOUT).connect().await;
    let router = router.unwrap();
    for kind in KINDS {
        drop(kind.acquire(&router).await);
        assert!(router.drained().await);
    }
    (servers, router)
}

/// Makes the server's fence counters run ahead, as requests that reached no other server do.
fn advance_counters(server: &RedisServer) {
    let mut client = server.client();
    let counters: Vec<String> = client.hkeys("ringlock!c").unwrap();
    assert!(!counters.is_empty());
    for counter in counters {
        let _: u64 = client.hincr("ringlock!c", counter, 100).unwrap();
    }
}

fn has_entry(server: &RedisServer) -> bool {
    server.client().exists(format!("ringlock:{KEY}")).unwrap()
}

#[tokio::test]
async fn any_server_may_die_once_all_have_the_entry() {
    for victim in 0..3 {
        let (mut servers, router) = start_on_this_thread().await;
        let guard = router.acquire(KEY).await.unwrap();
        // Blocking, so that the router reads no answer meanwhile.
        wait_until(TEST_TIMEOUT, "all have the entry", || {
            servers.iter().all(has_entry)
        });
        servers[victim].kill();
        guard.extend().await.unwrap();
    }
}

#[tokio::test]
async fn a_grant_that_arrives_during_the_extend_counts() {
    for kind in KINDS {
        let (mut servers, router) = start().await;
        servers[SLOW].freeze();
        let mut extend = kind.acquire(&router).await;
        servers[0].kill();
        assert!(is_waiting(&mut extend).await, "{kind:?}");
        servers[SLOW].thaw();
        let extended = extend.await;
        assert!(extended.is_ok(), "{kind:?}: {extended:?}");
    }
}

#[tokio::test]
async fn a_server_whose_counter_is_ahead_counts_after_one_confirmation() {
    for kind in KINDS {
        let (mut servers, router) = start().await;
        advance_counters(&servers[SLOW]);
        let before = router.stats().extended;
        servers[SLOW].freeze();
        let extend = kind.acquire(&router).await;
        servers[SLOW].thaw();
        eventually(TEST_TIMEOUT, "the leases are confirmed", || {
            router.stats().extended == before + kind.leases()
        })
        .await;
        servers[0].kill();
        let extended = extend.await;
        assert!(extended.is_ok(), "{kind:?}: {extended:?}");
    }
}

#[tokio::test]
async fn a_server_that_was_busy_gets_the_entry_and_the_deadline_stays() {
    let (mut servers, router) = start_on_this_thread().await;
    let (entry, mut client) = (format!("ringlock:{KEY}"), servers[SLOW].client());
    let rival = "000000000000000000000000000000ab web-1:42";
    let () = client.set_ex(&entry, rival, TTL.as_secs()).unwrap();
    let counters = |client: &mut redis::Connection| -> u64 {
        let counters: Vec<u64> = client.hvals("ringlock!c").unwrap();
        counters.iter().sum()
    };
    let (counted, extended) = (counters(&mut client), router.stats().extended);
    // No grant, and so no confirmation, comes before the rival's entry is gone.
    servers[..SLOW].iter().for_each(RedisServer::freeze);
    let (guard, ()) = tokio::join!(router.acquire(KEY).ttl(TTL), async {
        eventually(TEST_TIMEOUT, "it has refused", || {
            counters(&mut client) > counted
        })
        .await;
        let () = client.del(&entry).unwrap();
        servers[..SLOW].iter().for_each(RedisServer::thaw);
    });
    let guard = guard.unwrap();
    let deadline = guard.valid_until();
    eventually(TEST_TIMEOUT, "the entry is created and confirmed", || {
        router.stats().extended == extended + 2
    })
    .await;
    assert_eq!(guard.valid_until(), deadline);
    servers[0].kill();
    guard.extend().await.unwrap();
}

/// The holder cannot rule out that another client held the key through the dead server and the
/// slow one.
#[tokio::test]
async fn the_error_names_a_server_that_has_the_entry_and_does_not_count() {
    let (mut servers, router) = start().await;
    advance_counters(&servers[SLOW]);
    servers[SLOW].freeze();
    let guard = router.acquire(KEY).await.unwrap();
    servers[0].kill();
    servers[SLOW].thaw();
    let error = guard.extend().await.unwrap_err();
    let Error::NoQuorum {
        granted, needed, ..
    } = error
    else {
        panic!("{error:?}");
    };
    assert_eq!((granted, needed), (1, 2));
    assert!(error.to_string().contains("cannot prove"), "{error}");
    assert_eq!(guard.loss(), None);
}
