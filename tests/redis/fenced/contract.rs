//! Cases that the differential test does not generate: transactions, ACLs and fence keys.

use std::time::Duration;

use redis::{Client, Cmd, Commands, Connection, ErrorKind, cmd, pipe};
use ringlock::redis::{DEFAULT_FENCE_TTL, Fenced, is_late};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisCluster, RedisServer};

use super::{fence, query, run};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn a_watched_transaction_is_repeated_even_if_the_script_was_missing() {
    let server = RedisServer::start();
    let (mut data, mut other) = (server.client(), server.client());
    run(&mut data, "SET stock 10");
    let mut tries = 0;
    let result: (i64,) = redis::transaction(&mut data, &["stock"], |data, pipeline| {
        let stock: i64 = data.get("stock")?;
        tries += 1;
        if tries == 1 {
            run(&mut other, "INCRBY stock 100");
        }
        run(&mut other, "SCRIPT FLUSH");
        pipeline.set("stock", stock - 1).ignore().get("stock");
        pipeline.fenced("stock", fence(1)).query(data)
    })
    .unwrap();
    assert_eq!((result, tries), ((109,), 2));
}

#[tokio::test]
async fn a_transaction_that_times_out_leaves_no_key_watched() {
    let server = RedisServer::start();
    let client = Client::open(server.admin_url()).unwrap();
    let mut data = client.get_multiplexed_async_connection().await.unwrap();
    cmd("WATCH")
        .arg("stock")
        .exec_async(&mut data)
        .await
        .unwrap();
    server.freeze();
    let mut transaction = pipe();
    transaction.atomic().set("account", 10);
    let write = transaction.fenced("account", fence(1));
    assert!(
        write
            .clone()
            .exec_async(&mut data)
            .await
            .unwrap_err()
            .is_timeout()
    );
    server.thaw();
    run(&mut server.client(), "SET stock 1");
    data.set_response_timeout(HOUR);
    write.exec_async(&mut data).await.unwrap();
    assert_eq!(
        query::<Option<u32>>(&mut server.client(), "GET account"),
        Some(10)
    );
}

#[test]
#[ignore = "needs Valkey: scripts/check.sh"]
fn a_cluster_replica_tells_a_readonly_connection_to_find_the_primary() {
    let cluster = RedisCluster::start(Edition::Valkey);
    let tag = cluster.tags(0).next().unwrap();
    let mut replica = cluster.server(3).client();
    run(&mut replica, "READONLY");
    let write = Cmd::set(&tag, 1);
    let error = write.fenced(&tag, fence(1)).exec(&mut replica).unwrap_err();
    assert_eq!(error.code(), Some("READONLY"), "{error}");
}

#[test]
fn a_key_of_another_slot_that_the_user_may_only_write_is_refused_first() {
    let cluster = RedisCluster::start(Edition::System);
    let [own, other] = [0, 1].map(|primary| cluster.tags(primary).next().unwrap());
    let mut data = cluster.server(0).client();
    let rights = [
        "on",
        "nopass",
        "+@all",
        &format!("~{own}"),
        &format!("~{{{own}}}!f*"),
        &format!("(%W~{other} +@all)"),
    ];
    cluster.server(0).set_user("app", &rights);
    run(&mut data, "AUTH app any");
    let mut transaction = pipe();
    transaction.atomic().set(&own, 1).set(&other, 1);
    let error = transaction
        .fenced(&own, fence(1))
        .exec(&mut data)
        .unwrap_err();
    assert!(error.to_string().contains("a single hash slot"), "{error}");
    assert_eq!(query::<Option<u32>>(&mut data, &format!("GET {own}")), None);
}

#[test]
#[ignore = "needs Valkey: scripts/check.sh"]
fn keys_of_two_slots_leave_a_valkey_cluster_intact() {
    let cluster = RedisCluster::start(Edition::Valkey);
    let tag = cluster.tags(0).next().unwrap();
    let mut data = cluster.server(0).client();
    for rights in ["+cluster", "-cluster"] {
        run(&mut data, &format!("ACL SETUSER default {rights}"));
        // Each name has a second fence key in another slot, on this server or on another.
        let names = (0..40).map(|number| format!("a}}{number}"));
        let writes = names.map(|name| Cmd::set(&name, 1).fenced(&name, fence(1)).exec(&mut data));
        let errors: Vec<_> = writes.filter_map(Result::err).collect();
        assert!(
            errors.len() < 40 && errors.iter().all(|it| it.code() == Some("MOVED")),
            "{errors:?}"
        );
        Cmd::set(&tag, 1)
            .fenced(&tag, fence(1))
            .exec(&mut data)
            .unwrap();
    }
}

#[test]
#[ignore = "needs Valkey: scripts/check.sh"]
fn a_standalone_valkey_is_not_taken_for_a_cluster() {
    let server = RedisServer::start_edition(Edition::Valkey, &[]);
    let mut data = server.client();
    let rights = ["on", "nopass", "+@all", "~k", "~{k}!f", "(+rpush ~audit)"];
    server.set_user("app", &rights);
    run(&mut data, "AUTH app any");
    let mut transaction = pipe();
    transaction.atomic().del("k").rpush("k", 1);
    transaction.fenced("k", fence(1)).exec(&mut data).unwrap();
    run(&mut server.client(), "ACL SETUSER app ~{k}!f*");
    transaction.rpush("audit", 1);
    transaction.fenced("k", fence(1)).exec(&mut data).unwrap();
    server.set_user("app", &["-cluster", "+cluster|keyslot"]);
    transaction.fenced("k", fence(1)).exec(&mut data).unwrap();

    // The fence key of earlier versions counts, even if the user cannot rule out a cluster.
    server.set_user("app", &["-asking", "~a}b*", "~{a}b}*"]);
    run(
        &mut server.client(),
        &format!("SET {{a}}b}}!f {}", fence(9)),
    );
    let stale = Cmd::set("a}b", 1).fenced("a}b", fence(5)).exec(&mut data);
    assert!(is_late(&stale.unwrap_err()));
}

#[test]
#[ignore = "needs Valkey: scripts/check.sh"]
fn a_foreign_key_on_the_same_valkey_server_is_refused_first() {
    let cluster = RedisCluster::start(Edition::Valkey);
    let mut tags = cluster.tags(0);
    let [own, other] = [(); 2].map(|()| format!("{{{}}}", tags.next().unwrap()));
    let (server, patterns) = (
        cluster.server(0),
        [format!("~{own}*"), format!("%R~{other}")],
    );
    let rights = [
        "on",
        "nopass",
        "+@all",
        "-cluster",
        &patterns[0],
        &patterns[1],
    ];
    server.set_user("app", &rights);
    let mut data = server.client();
    let mut union = cmd("ZUNIONSTORE");
    let union = union.arg(&[&*own, "1.0", &other]).fenced(&own, fence(1));
    assert!(union.exec(&mut data).is_err());
    run(&mut data, "AUTH app any");
    let write = Cmd::set(&own, 1);
    write.fenced(&own, fence(1)).exec(&mut data).unwrap();
    let mut transaction = pipe();
    transaction
        .atomic()
        .del(&own)
        .cmd("COPY")
        .arg(&[&other, &own]);
    let refused = transaction.fenced(&own, fence(1)).exec(&mut data);
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("a single hash slot")
    );
    assert_eq!(query::<u32>(&mut data, &format!("GET {own}")), 1);
    write.fenced(&own, fence(1)).exec(&mut data).unwrap();
}

#[test]
fn the_script_is_sent_once() {
    let server = RedisServer::start();
    let mut data = server.client();
    for _ in 0..10 {
        Cmd::incr("a", 1)
            .fenced("a", fence(1))
            .exec(&mut data)
            .unwrap();
        let mut transaction = pipe();
        transaction.atomic().incr("a", 1);
        transaction.fenced("a", fence(1)).exec(&mut data).unwrap();
    }
    let counts: String = query(&mut data, "INFO commandstats");
    assert!(counts.contains("cmdstat_eval:calls=1,"), "{counts}");
    assert_eq!(query::<u32>(&mut data, "GET a"), 20);
}

#[test]
fn a_fenced_read_refuses_the_write_of_an_earlier_holder() {
    let server = RedisServer::start();
    let mut data = server.client();
    for number in [1, 2] {
        Cmd::get("a")
            .fenced("a", fence(number))
            .exec(&mut data)
            .unwrap();
    }
    let late = Cmd::set("a", 1).fenced("a", fence(1)).exec(&mut data);
    assert!(is_late(&late.unwrap_err()));
}

#[test]
fn a_full_server_can_be_emptied_and_still_raises_the_fence() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut data = server.client();
        run(&mut data, "MSET a 1 b 2");
        run(&mut data, "CONFIG SET maxmemory 1");
        assert_eq!(Cmd::del("a").fenced("a", fence(5)).query(&mut data), Ok(1));
        let late = Cmd::del("b").fenced("a", fence(4)).exec(&mut data);
        assert!(is_late(&late.unwrap_err()), "{edition:?}");
        assert!(query::<i64>(&mut data, "TTL {a}!f") > 0);
    }
}

#[test]
#[ignore = "needs Redis 6.2: scripts/check.sh"]
fn a_float_increment_does_not_crash_redis_62() {
    let server = RedisServer::start_edition(Edition::Redis62, &[]);
    let mut data = server.client();
    let mut write = pipe();
    write
        .rpush("list", Vec::from_iter(0..20))
        .incr("number", 0.5);
    write.rpush("list", Vec::from_iter(0..20));
    for _ in 0..100 {
        let fenced = write.fenced("a", fence(1)).persistent_fence();
        fenced.exec(&mut data).unwrap();
    }
    assert_eq!(query::<u32>(&mut data, "GET number"), 50);
    assert_eq!(query::<i64>(&mut data, "TTL {a}!f"), -1);
}

#[test]
fn the_ttl_of_a_fence_key_is_chosen_and_never_shortened() {
    let server = RedisServer::start();
    let (mut data, mut admin) = (server.client(), server.client());
    let mut hours = || (query::<f64>(&mut admin, "TTL {a}!f") / 3600.0).round() as u64;
    let read = Cmd::get("a");
    let fenced = || read.fenced("a", fence(1));
    for ttl in [Duration::ZERO, HOUR / 2, Duration::MAX] {
        let error = fenced().fence_ttl(ttl).exec(&mut data).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Client);
    }
    fenced().fence_ttl(HOUR).exec(&mut data).unwrap();
    assert_eq!(hours(), 1);
    fenced().exec(&mut data).unwrap();
    fenced().fence_ttl(HOUR).exec(&mut data).unwrap();
    assert_eq!(hours(), DEFAULT_FENCE_TTL.as_secs() / 3600);
    run(&mut data, "PEXPIRE {a}!f 7200499");
    let deadline = |data: &mut Connection| query::<u64>(data, "PEXPIRETIME {a}!f");
    let before = deadline(&mut data);
    fenced().fence_ttl(HOUR).exec(&mut data).unwrap();
    assert_eq!(deadline(&mut data), before);
    fenced().persistent_fence().exec(&mut data).unwrap();
    fenced().exec(&mut data).unwrap();
    assert_eq!(query::<i64>(&mut data, "TTL {a}!f"), -1);
}

#[test]
fn a_fence_key_expires_only_while_all_of_its_data_does() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let mut data = server.client();
        // The second name has two fence keys, and a transaction takes the script's longer path.
        for (name, fence_key, is_atomic) in [
            ("x", "{x}!f", false),
            ("b}", "{b}}!f", false),
            ("c", "{c}!f", true),
        ] {
            for (line, expires) in [
                ("GET NAME", true),
                ("SET NAME 1", false),
                ("SET side 1 EX 100", false),
                ("GET NAME", false),
                ("EXPIRE NAME 100", true),
                ("PERSIST NAME", false),
                ("DEL NAME", true),
                ("INCR shared-7", true),
                ("INCR NAME0", true),
                ("RPUSH NAME:log 1", false),
                ("SET NAME:tmp 1 EX 100", false),
                ("DEL NAME:tmp", false),
                ("GET NAME", false),
                ("LPOP NAME:log", true),
            ] {
                let mut call = pipe();
                if is_atomic {
                    call.atomic();
                }
                let mut command = Cmd::new();
                command.arg(Vec::from_iter(line.replace("NAME", name).split(' ')));
                let call = call.add_command(command).fenced(name, fence(1));
                call.exec(&mut data).unwrap();
                let ttl: i64 = query(&mut data, &format!("TTL {fence_key}"));
                let is_right = if expires { ttl > 100 } else { ttl == -1 };
                assert!(is_right, "{edition:?}: {name}: {line}: {ttl}");
            }
        }
    }
}

#[test]
fn an_eviction_policy_spares_the_fence_of_lasting_data() {
    let server = RedisServer::start();
    let mut data = server.client();
    run(&mut data, "SET a 1");
    let read = Cmd::get("a");
    read.fenced("a", fence(5)).exec(&mut data).unwrap();
    run(&mut data, "SET cached 1 EX 100");
    run(&mut data, "CONFIG SET maxmemory-policy volatile-lru");
    run(&mut data, "CONFIG SET maxmemory 1");
    assert_eq!(query::<u8>(&mut data, "EXISTS cached"), 0);
    run(&mut data, "CONFIG SET maxmemory 0");
    let late = Cmd::set("a", 2).fenced("a", fence(4)).exec(&mut data);
    assert!(is_late(&late.unwrap_err()));
}

/// A write as 12706fe sends it.
fn released_write(data: &mut Connection, fence_key: &str, number: u64) -> redis::RedisResult<()> {
    let mut write = cmd("EVAL");
    write.arg(include_str!("../upgrade/recordings/fenced-12706fe.lua"));
    write
        .arg(1)
        .arg(fence_key)
        .arg(number)
        .arg(DEFAULT_FENCE_TTL.as_secs());
    write.arg(4).arg("PING").exec(data)
}

#[test]
fn this_version_and_the_released_one_refuse_each_others_stale_writes() {
    let server = RedisServer::start();
    let mut data = server.client();
    let ping = cmd("PING");
    for (name, fence_key) in [
        ("a", "{a}!f"),
        ("{a}", "{a}:!f"),
        ("a}b", "{a}b}!f"),
        ("", "{}!f"),
    ] {
        released_write(&mut data, fence_key, 5).unwrap();
        let late = ping.fenced(name, fence(4)).exec(&mut data);
        assert!(is_late(&late.unwrap_err()), "{name}");
        let write = ping.fenced(name, fence(7)).persistent_fence();
        write.exec(&mut data).unwrap();
        let late = released_write(&mut data, fence_key, 6);
        assert!(is_late(&late.unwrap_err()), "{name}");
    }
}

fn connect_as(server: &RedisServer, port: u16, rules: &str) -> Connection {
    server.set_user("app", &["reset", "on", ">secret"]);
    server.set_user("app", &Vec::from_iter(rules.split_whitespace()));
    let client = Client::open(format!("redis://app:secret@127.0.0.1:{port}"));
    client.unwrap().get_connection().unwrap()
}

#[test]
fn the_permissions_that_12706fe_named_still_work() {
    for edition in Edition::configured() {
        let (server, port) = RedisServer::start_edition_on_tcp(edition, &[]);
        let rules = "+eval +get +set +del +rpush +expire ~order:* ~{order:*";
        let mut data = connect_as(&server, port, rules);
        let mut write = pipe();
        write.del("order:1").ignore().rpush("order:1", &[1, 2]);
        if edition != Edition::Redis62 {
            write.cmd("EXPIRE").arg(&["order:1", "999", "NX"]).ignore();
        }
        for write in [write.clone(), write.atomic().clone()] {
            let length = write.fenced("order:1", fence(2)).query(&mut data);
            assert_eq!(length, Ok((2,)), "{edition:?}");
            let late = write.fenced("order:1", fence(1)).exec(&mut data);
            assert!(is_late(&late.unwrap_err()), "{edition:?}");
        }
    }
}

#[test]
fn the_permissions_in_the_guide_allow_its_example() {
    let guide = include_str!("../../../src/redis/details.md");
    let (_, rules) = guide.split_once("ACL SETUSER app").unwrap();
    let (rules, _) = rules.split_once("```").unwrap();
    for edition in Edition::configured() {
        let (server, port) = RedisServer::start_edition_on_tcp(edition, &[]);
        let mut data = connect_as(&server, port, rules);
        let mut write = pipe();
        write
            .atomic()
            .set("account:42", 10)
            .rpush("{account:42}:log", "+10");
        for _ in 0..2 {
            let read = Cmd::get("account:42");
            read.fenced("account:42", fence(1)).exec(&mut data).unwrap();
            write
                .fenced("account:42", fence(1))
                .exec(&mut data)
                .unwrap();
        }
        // The crate itself sends CLIENT SETINFO when it connects.
        let mut denied = server.denied();
        denied.retain(|name| !name.starts_with("client"));
        assert_eq!(denied, [""; 0], "{edition:?}");
    }
}
