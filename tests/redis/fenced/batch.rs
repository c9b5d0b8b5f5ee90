//! What a batch costs, and what it does when a server refuses it as a whole.

use redis::cluster::ClusterClient;
use redis::{Client, Cmd, RedisResult, cmd, pipe};
use ringlock::redis::{Fenced, FencedBatch, is_late};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisCluster, RedisServer};

use super::{fence, query, run};

/// Returns a batch that increments each of `names`, with the fence 5.
fn increments(names: impl IntoIterator<Item = impl AsRef<str>>) -> FencedBatch {
    let mut batch = FencedBatch::new();
    for name in names {
        batch.add(Cmd::incr(name.as_ref(), 1).fenced(name.as_ref(), fence(5)));
    }
    batch
}

/// Returns each resource's reply, or the code of its error.
fn summary(results: Vec<RedisResult<u32>>) -> Vec<String> {
    let text = |result| match result {
        Ok(number) => format!("{number}"),
        Err(error) if is_late(&error) => "late".into(),
        Err(error) => redis::RedisError::code(&error).unwrap_or("no code").into(),
    };
    results.into_iter().map(text).collect()
}

#[test]
fn each_resource_has_its_own_result() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut data = server.client();
        run(&mut data, "SET {late}!f 6");
        run(&mut data, "RPUSH list 1");
        let mut batch = increments(["a", "late", "list", "a"]);
        batch.add(cmd("MULTI").fenced("b", fence(5)));
        batch.add(Cmd::incr("a", 1).fenced("a", fence(4)));
        batch.add(Cmd::incr("c", 7).fenced("c", fence(5)));
        let expected = ["1", "late", "WRONGTYPE", "2", "no code", "late", "7"];
        assert_eq!(summary(batch.query(&mut data)), expected, "{edition:?}");
        assert!(FencedBatch::new().exec(&mut data).is_empty());
    }
}

#[test]
fn a_large_batch_takes_few_calls_and_commands() {
    let server = RedisServer::start();
    let mut data = server.client();
    let batch = increments((0..5_000).map(|number| format!("device:{number}")));
    for round in 1..=2 {
        run(&mut data, "CONFIG RESETSTAT");
        assert!(batch.query(&mut data).into_iter().all(|it| it == Ok(round)));
        let counts = ["evalsha", "mget", "mset", "ttl", "set"].map(|it| server.call_count(it));
        assert_eq!(counts, [10, 10, 10, 5_000, 0]);
    }
    assert_eq!(query::<i64>(&mut data, "TTL {device:4999}!f"), -1);

    let mut large = FencedBatch::new();
    for name in ["a", "b", "c"] {
        large.add(Cmd::set(name, "x".repeat(300_000)).fenced(name, fence(1)));
    }
    run(&mut data, "CONFIG RESETSTAT");
    assert!(large.exec(&mut data).iter().all(Result::is_ok));
    assert_eq!(server.call_count("evalsha"), 3);
}

#[test]
fn a_forbidden_resource_fails_alone() {
    for edition in Edition::configured() {
        for commands in [
            "+@all",
            "+eval +get +set +incrby",
            "+@all -mget",
            "+@all -mset",
        ] {
            let server = RedisServer::start_edition(edition, &[]);
            let rules = format!("on nopass ~own:* ~{{own:* {commands}");
            server.set_user("app", &Vec::from_iter(rules.split(' ')));
            let mut data = server.client();
            run(&mut data, "AUTH app any");
            let mixed = increments(["own:1", "foreign", "own:2"]).query(&mut data);
            assert_eq!(
                summary(mixed),
                ["1", "NOPERM", "1"],
                "{edition:?}: {commands}"
            );
            let own = increments(["own:1", "own:3"]).query(&mut data);
            assert_eq!(summary(own), ["2", "1"], "{edition:?}: {commands}");
            assert_eq!(query::<u8>(&mut data, "GET {own:3}!f"), 5);
        }
    }
}

#[tokio::test]
async fn a_silent_server_costs_one_timeout() {
    let server = RedisServer::start();
    let client = Client::open(server.admin_url()).unwrap();
    let mut data = client.get_multiplexed_async_connection().await.unwrap();
    increments(["load"]).exec_async(&mut data).await[0]
        .clone()
        .unwrap();
    server.freeze();
    let batch = increments((0..600).map(|number| format!("{number}")));
    let results = tokio::spawn(async move { batch.exec_async(&mut data).await }).await;
    let results = results.unwrap();
    assert_eq!(results.len(), 600);
    assert!(
        results
            .iter()
            .all(|it| it.as_ref().unwrap_err().is_timeout())
    );
    server.thaw();
    assert_eq!(query::<u8>(&mut server.client(), "EXISTS 599"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_cluster_gets_one_call_for_each_slot() {
    for edition in Edition::system_and(&[Edition::Valkey]) {
        let cluster = RedisCluster::start(edition);
        let client =
            ClusterClient::new([format!("redis://127.0.0.1:{}", cluster.port(0))]).unwrap();
        let mut data = client.get_async_connection().await.unwrap();
        let tags = Vec::from_iter((0..3).flat_map(|primary| cluster.tags(primary).take(2)));
        let names = Vec::from_iter((0..60).map(|at| format!("{{{}}}:{at}", tags[at % 6])));
        let read = Cmd::get(&names[7]);
        read.fenced(&names[7], fence(6))
            .exec_async(&mut data)
            .await
            .unwrap();
        let expected =
            |count| Vec::from_iter((0..60).map(|at| if at == 7 { "late" } else { count }));

        let mut batch = increments(&names);
        assert_eq!(summary(batch.query_async(&mut data).await), expected("1"));
        let calls = || {
            (0..3)
                .map(|it| cluster.server(it).call_count("evalsha"))
                .sum::<u64>()
        };
        let before = calls();
        assert_eq!(summary(batch.query_async(&mut data).await), expected("2"));
        assert_eq!(calls() - before, 6, "{edition:?}");

        let apart = pipe().incr(&names[0], 1).incr(&names[1], 1).clone();
        batch.add(apart.fenced(&names[0], fence(5)));
        let blocking =
            std::thread::spawn(move || batch.query(&mut client.get_connection().unwrap()));
        let results = summary(blocking.join().unwrap());
        assert_eq!(
            results,
            [expected("3"), vec!["CROSSSLOT"]].concat(),
            "{edition:?}"
        );
    }
}
