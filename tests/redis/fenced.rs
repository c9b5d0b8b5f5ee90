//! Fenced writes over connections of the `redis` crate.

mod batch;
mod contract;
mod differential;
mod generator;
mod guards;
mod migration;

use std::collections::BTreeSet;

use redis::{
    Client, Cmd, Connection, ErrorKind, FromRedisValue, Pipeline, RedisResult, ServerErrorKind,
    Value, cmd, pipe,
};
use ringlock::redis::{DEFAULT_FENCE_TTL, Fenced, is_late};
use ringlock::{Fence, Key, Router, blocking};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisCluster, RedisServer};

/// The fences at the end of the range are no numbers of Lua.
const LAST: u64 = i64::MAX as u64;

fn fence(number: u64) -> Fence {
    number.try_into().unwrap()
}

/// Sends a command whose parts are separated by spaces.
#[track_caller]
fn query<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    let mut command = Cmd::new();
    command.arg(Vec::from_iter(line.split(' ')));
    command.query(connection).unwrap()
}

#[track_caller]
fn run(connection: &mut Connection, line: &str) {
    query(connection, line)
}

/// Commands with every form of answer.
fn forms() -> Pipeline {
    let mut pipe = pipe();
    for command in [
        "SET text a",
        "GET text",
        "GET missing",
        "MGET missing text missing",
        "INCRBY number 9007199254740991",
        "DECRBY number 1",
        "RPUSH list 1 2",
        "LRANGE list 0 -1",
        "LRANGE missing 0 -1",
        "XADD stream 1-1 field value",
        "XRANGE stream - +",
        "ZADD scores 1.5 a",
        "ZSCORE scores a",
        "HSET hash a 1 b 2",
        "HGETALL hash",
        "TYPE hash",
        "PING",
    ] {
        let mut parts = command.split(' ');
        pipe.cmd(parts.next().unwrap())
            .arg(parts.collect::<Vec<_>>());
    }
    pipe.cmd("SET")
        .arg("text")
        .arg(b"\0\xff\r\n")
        .cmd("GET")
        .arg("text");
    pipe
}

#[test]
fn answers_are_those_of_the_pipeline() {
    let mut with_error = forms();
    with_error
        .cmd("INCR")
        .arg("list")
        .cmd("SET")
        .arg("after")
        .arg(1);
    let pipelines = [
        forms(),
        forms().ignore().atomic().clone(),
        forms().cmd("GET").arg("text").ignore().clone(),
        with_error.clone(),
        with_error.clone().ignore_errors().clone(),
        with_error.atomic().clone(),
        with_error.ignore_errors().clone(),
        pipe(),
    ];
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut client = server.client();
        for pipeline in &pipelines {
            server.flush();
            let plain: RedisResult<Value> = pipeline.query(&mut client);
            server.flush();
            let fenced = pipeline.fenced("data", fence(1)).query(&mut client);
            assert_eq!(plain, fenced, "{edition:?}");
            assert_eq!(plain.is_ok(), fenced.is_ok());
        }
        let unknown = cmd("NONE").fenced("data", fence(1)).exec(&mut client);
        assert_eq!(unknown.unwrap_err().code(), Some("ERR"), "{edition:?}");
    }
}

#[test]
fn numbers_beyond_those_of_lua_are_exact_or_an_error() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut client = server.client();
        let mut pipe = pipe();
        pipe.cmd("INCRBY").arg("up").arg(LAST - 1);
        pipe.cmd("INCR").arg("up");
        pipe.cmd("DECRBY").arg("down").arg(LAST - 2);
        pipe.cmd("decr").arg("down");
        pipe.cmd("HINCRBY").arg("hash").arg("field").arg(LAST);
        let numbers: Vec<i64> = pipe.fenced("data", fence(1)).query(&mut client).unwrap();
        let last = LAST as i64;
        assert_eq!(
            numbers,
            [last - 1, last, 2 - last, 1 - last, last],
            "{edition:?}"
        );

        let mut field = cmd("BITFIELD");
        field.arg("bits").arg("SET").arg("i64").arg(0).arg(LAST);
        field.arg("GET").arg("i64").arg(0);
        let error = field
            .fenced("data", fence(1))
            .exec(&mut client)
            .unwrap_err();
        assert_eq!(error.code(), Some("INEXACT"), "{edition:?}: {error}");
        let bits: Vec<u8> = cmd("GET").arg("bits").query(&mut client).unwrap();
        assert_eq!(bits, LAST.to_be_bytes());
    }
}

#[test]
fn a_late_writer_changes_nothing() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut client = server.client();
        // In this order: by length, and then by bytes.
        for number in [9, 10, 1 << 53, (1 << 53) + 1, LAST - 1, LAST] {
            let mut write = |number: u64| {
                let mut pipe = pipe();
                pipe.cmd("SET").arg("data").arg(number);
                pipe.cmd("INCR").arg("writes").ignore();
                pipe.fenced("data", fence(number)).exec(&mut client)
            };
            write(number).unwrap();
            write(number).unwrap();
            let late = write(number - 1).unwrap_err();
            assert!(is_late(&late), "{edition:?}: {late}");
            let data: u64 = cmd("GET").arg("data").query(&mut client).unwrap();
            assert_eq!(data, number);
        }
        let writes: u64 = cmd("GET").arg("writes").query(&mut client).unwrap();
        assert_eq!(writes, 12);
        let highest: Fence = cmd("GET").arg("{data}!f").query(&mut client).unwrap();
        assert_eq!(highest, fence(LAST));
        let push = cmd("LPUSH").arg("data").arg(1).clone();
        let other = push.fenced("data", highest).exec(&mut client);
        assert!(!is_late(&other.unwrap_err()));
    }
}

/// What a client does next depends on the code of the error.
#[test]
fn a_server_that_accepts_no_writes_says_why() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut client = server.client();
        for (setting, code) in [
            ("maxmemory", "OOM"),
            ("min-replicas-to-write", "NOREPLICAS"),
        ] {
            if code == "NOREPLICAS" && !edition.enforces_min_replicas() {
                continue;
            }

            let mut set = |value| {
                let mut set = cmd("CONFIG");
                set.arg(&["SET", setting, value]).exec(&mut client).unwrap();
            };
            set("1");
            let write = cmd("SET").arg("data").arg(1).clone();
            let write = write.fenced("data", fence(1)).exec(&mut server.client());
            let error = write.unwrap_err();
            assert_eq!(error.code(), Some(code), "{edition:?}: {error}");
            set("0");
        }
        let keys: u64 = cmd("DBSIZE").query(&mut client).unwrap();
        assert_eq!(keys, 0);
    }
}

#[test]
fn every_write_renews_the_fence() {
    let server = RedisServer::start();
    let mut client = server.client();
    let write = cmd("PING");
    for _ in 0..2 {
        write.fenced("data", fence(7)).exec(&mut client).unwrap();
        let left: u64 = cmd("TTL").arg("{data}!f").query(&mut client).unwrap();
        assert!(DEFAULT_FENCE_TTL.as_secs() - left < 60, "{left}");
        cmd("EXPIRE")
            .arg("{data}!f")
            .arg(100)
            .exec(&mut client)
            .unwrap();
    }
}

/// A command whose answer shows that it was carried out.
fn add(name: &str) -> Pipeline {
    let mut pipe = pipe();
    pipe.cmd("SADD").arg("writers").arg(name);
    pipe
}

#[tokio::test]
async fn async_connections_and_the_leases_of_async_code() -> Result<(), Box<dyn std::error::Error>>
{
    let (_server, port) = RedisServer::start_on_tcp(&[]);
    let client = Client::open(format!("redis://127.0.0.1:{port}/?protocol=resp3"))?;
    let mut multiplexed = client.get_multiplexed_async_connection().await?;
    let mut manager = client.get_connection_manager().await?;
    let node = ringlock::MemoryNode::new("a");
    let router = Router::builder().memory_node(node).permits("api", 2);
    let router = router.connect().await?;

    let guard = router.acquire("a").await?;
    let added = add("guard");
    let added = added.fenced("data", &guard).query_async(&mut multiplexed);
    let added: (u8,) = added.await?;
    assert_eq!(added, (1,));
    let term = router.election("c").campaign("").await?;
    let added = add("term");
    added.fenced("term", &term).exec_async(&mut manager).await?;
    let permit = router.permits("api").acquire().await?;
    let added = add("permit");
    added.fenced("x", &permit).exec_async(&mut manager).await?;
    let scoped = router.run("b", async |lease| {
        let added = add("scoped");
        let added = added.fenced("other", lease).query_async(&mut manager);
        Ok::<(u8,), _>(added.await?)
    });
    assert_eq!(scoped.await?, (1,));

    let mut writers = pipe();
    writers.cmd("SMEMBERS").arg("writers");
    let writers = writers.fenced("data", &guard).query_async(&mut manager);
    let (writers,): (BTreeSet<String>,) = writers.await?;
    assert_eq!(writers.len(), 4, "{writers:?}");
    let late = add("late");
    let late = late.fenced("data", fence(1)).exec_async(&mut manager);
    assert!(is_late(&late.await.unwrap_err()));
    Ok(())
}

#[test]
fn blocking_connections_and_the_leases_of_blocking_code() -> Result<(), Box<dyn std::error::Error>>
{
    let server = RedisServer::start();
    let mut data = server.client();
    let node = ringlock::MemoryNode::new("a");
    let builder = Router::builder().memory_node(node).permits("api", 2);
    let router = blocking::Router::build(builder)?;
    let guard = router.acquire("a").lock()?;
    add("guard").fenced("x", &guard).exec(&mut data)?;
    let permit = router.permits("api").acquire().lock()?;
    add("permit").fenced("y", &permit).exec(&mut data)?;
    let scoped = router.run("b", |lease| {
        let added: (u8,) = add("scoped").fenced("z", lease).query(&mut data)?;
        Ok(added)
    });
    assert_eq!(scoped?, (1,));
    let writers: u32 = cmd("SCARD").arg("writers").query(&mut data)?;
    assert_eq!(writers, 3);
    Ok(())
}

#[test]
fn what_a_script_cannot_do_is_refused_before_anything_is_sent() {
    struct UnusedConnection;
    impl redis::ConnectionLike for UnusedConnection {
        fn req_packed_command(&mut self, _: &[u8]) -> RedisResult<Value> {
            panic!("a command was sent")
        }
        fn req_packed_commands(&mut self, _: &[u8], _: usize, _: usize) -> RedisResult<Vec<Value>> {
            panic!("commands were sent")
        }
        fn get_db(&self) -> i64 {
            0
        }
        fn check_connection(&mut self) -> bool {
            true
        }
        fn is_open(&self) -> bool {
            true
        }
    }
    let long = format!("DEL{}", " a".repeat(7_900));
    for (command, advice) in [
        ("blpop a 0", "nonblocking variant"),
        ("XREAD BLOCK 0 STREAMS a 0", "omit BLOCK"),
        ("MULTI", "already runs as a single step"),
        ("EVAL x 0", "its commands individually"),
        ("SUBSCRIBE a", "send it separately"),
        ("SELECT 1", "send it separately"),
        ("CONFIG GET a", "administrative command"),
        (&long, "split it into several commands"),
    ] {
        let mut parts = command.split(' ');
        let mut pipe = pipe();
        pipe.cmd("SET")
            .arg("data")
            .arg(1)
            .cmd(parts.next().unwrap());
        pipe.arg(parts.collect::<Vec<_>>());
        let error = pipe
            .fenced("data", fence(1))
            .exec(&mut UnusedConnection)
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Client);
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[test]
fn a_command_may_be_as_long_as_stated() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let members: Vec<u32> = (0..7_898).collect();
        let add = cmd("SADD").arg("set").arg(&members).clone();
        let added = add.fenced("set", fence(1)).query(&mut server.client());
        assert_eq!(added, Ok(members.len()), "{edition:?}");
    }
}

#[test]
fn missing_permissions_are_named() {
    for edition in Edition::configured() {
        let (server, port) = RedisServer::start_edition_on_tcp(edition, &[]);
        let write = |key: &str| {
            let client = Client::open(format!("redis://app:secret@127.0.0.1:{port}")).unwrap();
            let write = cmd("SET").arg(key).arg(1).clone();
            write
                .fenced("order:1", fence(1))
                .exec(&mut client.get_connection().unwrap())
        };
        server.set_user("app", &["on", ">secret", "~order:*", "+set", "+get"]);
        let error = write("order:1").unwrap_err();
        assert!(error.to_string().contains("+eval +get +set"), "{error}");
        server.set_user("app", &["+eval"]);
        let error = write("order:1").unwrap_err();
        assert!(
            error.to_string().contains("the name of the fence key"),
            "{error}"
        );
        assert_eq!(error.kind(), ErrorKind::Server(ServerErrorKind::NoPerm));
        server.set_user("app", &["~{order:*"]);
        write("order:1").unwrap();
        assert!(write("other").is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_cluster_keeps_fences_beside_the_data() {
    for edition in Edition::system_and(&[Edition::Valkey]) {
        let cluster = RedisCluster::start(edition);
        let seed = format!("redis://127.0.0.1:{}", cluster.port(0));
        let client = redis::cluster::ClusterClient::new(vec![seed]).unwrap();
        let mut data = client.get_async_connection().await.unwrap();
        // On each of the primaries.
        for tag in (0..3).filter_map(|primary| cluster.tags(primary).next()) {
            let lines = format!("{{{tag}}}:lines");
            let write = |number: u64| {
                let mut pipe = pipe();
                pipe.cmd("SET")
                    .arg(&tag)
                    .arg(number)
                    .cmd("INCR")
                    .arg(&lines);
                pipe
            };
            let written = write(10)
                .fenced(&tag, fence(10))
                .query_async(&mut data)
                .await;
            assert_eq!(written, Ok(("OK".to_owned(), 1)), "{edition:?}");
            let late = write(9).fenced(&tag, fence(9)).exec_async(&mut data).await;
            assert!(is_late(&late.unwrap_err()));

            let other = format!("{tag} elsewhere");
            let mut apart = write(11);
            apart.cmd("SET").arg(other).arg(1);
            let error = apart
                .fenced(&tag, fence(11))
                .exec_async(&mut data)
                .await
                .unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Server(ServerErrorKind::CrossSlot));
            assert!(error.to_string().contains("hash tag"), "{error}");
            let kept: u64 = cmd("GET").arg(&tag).query_async(&mut data).await.unwrap();
            assert_eq!(kept, 10);
        }
        let blocking = std::thread::spawn(move || {
            let mut data = client.get_connection().unwrap();
            let write = |number| {
                let write = cmd("SET").arg("{a}:b").arg(number).clone();
                write.fenced("{a}:b", fence(number)).exec(&mut data)
            };
            [2, 1].map(write)
        });
        let [in_time, late] = blocking.join().unwrap();
        in_time.unwrap();
        assert!(is_late(&late.unwrap_err()));
    }
}

#[test]
fn fences_and_keys_are_arguments_and_fences_are_answers() {
    let server = RedisServer::start();
    let mut client = server.client();
    let key = Key::new([0xff, 0]).unwrap();
    cmd("SET")
        .arg(&key)
        .arg(fence(LAST))
        .exec(&mut client)
        .unwrap();
    let found: Option<Fence> = cmd("GET").arg(key).query(&mut client).unwrap();
    assert_eq!(found, Some(fence(LAST)));
    cmd("SET").arg("none").arg(0).exec(&mut client).unwrap();
    let error = cmd("GET")
        .arg("none")
        .query::<Fence>(&mut client)
        .unwrap_err();
    assert!(
        error.to_string().contains("invalid fencing token"),
        "{error}"
    );
}
