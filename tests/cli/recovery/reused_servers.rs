//! Servers that leave a cluster while a router is paused, and then serve as other nodes (PROTOCOL B6,
//! C10).

use ringlock::Init;
use ringlock_test_support::proxy::{Mode, Proxy, Target};

use crate::support::operator::{change, succeed};
use crate::support::paused_router::PausedRouter;
use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

#[test]
fn a_connection_to_a_former_server_of_a_node_is_not_used_for_its_keys() {
    let testbed = Testbed::new(3, 1);
    let (target, urls) = (Target::new(testbed.servers[1].socket()), testbed.urls());
    let address = Proxy::on(
        testbed.file().with_extension("sock"),
        target.clone(),
        Mode::Pass,
    );
    testbed.configure(&[urls[0].clone(), address.url()], 1, SHORT);
    let paused = PausedRouter::new(&testbed, Init::Now);
    let is_on_b = |key: &String| *paused.router.route(key).unwrap().owner == *"b";
    let keys: Vec<String> = (0..40).map(|it| format!("k{it}")).collect();
    succeed(&testbed, "ringlock drain b");
    target.set(testbed.servers[2].socket());
    change(
        &testbed,
        &format!(
            "add c --url {} --and add b --url {}",
            urls[1],
            address.url()
        ),
    );
    let _guards = paused.resume(async {
        let calls = keys
            .iter()
            .map(|key| paused.router.acquire(key).into_future());
        futures_util::future::try_join_all(calls).await.unwrap()
    });
    let keys_of_b: Vec<_> = keys.into_iter().filter(is_on_b).collect();
    assert!(!keys_of_b.is_empty());
    for key in keys_of_b {
        assert_eq!(testbed.get(1, &key), None, "{key} was locked on node c");
    }
}

#[test]
fn a_router_stays_with_its_cluster_although_most_of_its_servers_serve_another() {
    let testbed = Testbed::new(3, 1);
    let (link, mut urls) = (
        Proxy::in_mode(testbed.servers[2].socket(), Mode::Pass),
        testbed.urls(),
    );
    urls[2] = link.url();
    testbed.configure(&urls, 1, SHORT);
    let paused = PausedRouter::new(&testbed, Init::Now);
    change(&testbed, "remove a --and remove b");
    testbed.servers[..2]
        .iter()
        .for_each(|server| server.flush());
    testbed.configure(&urls[..2], 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    change(&testbed, "max-ttl 2s");
    link.set(Mode::Cut);
    let wait = std::time::Duration::from_secs(1);
    assert!(paused.resume(async { paused.router.acquire("k").wait(wait).await.is_err() }));
    link.set(Mode::Pass);
    paused.resume_until("the key is granted", |error| error.is_none());
    assert_eq!(&*paused.router.route("k").unwrap().owner, "c");
}

#[test]
fn durable_does_not_pass_to_another_server_with_the_same_name() {
    let mut testbed = Testbed::short(3, 2, 1);
    testbed.servers[2] = ringlock_test_support::RedisServer::start_with(&[
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
    ]);
    succeed(&testbed, "ringlock drain b");
    testbed.servers[1].kill();
    change(&testbed, &format!("add b --url {}", testbed.urls()[2]));
    testbed.servers[2].restart();
    let nonce = || {
        redis::Cmd::hget("ringlock!m", "nonce")
            .query::<String>(&mut testbed.servers[2].client())
            .unwrap()
    };
    let before = nonce();
    succeed(
        &testbed,
        "echo 'durable = true' >> ringlock.toml && ringlock exec k -- true",
    );
    assert_ne!(nonce(), before, "the server was not quarantined");
}
