//! Nodes that are configured at another address than the view's (PROTOCOL C11).

use std::time::Duration;

use ringlock::rebalancer::RebalanceError;
use ringlock::{Config, Router};
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, eventually};

use crate::support::operator::FORCE;
use crate::support::operator::{change, succeed};
use crate::support::servers::restart_loading;
use crate::support::servers::save;
use crate::support::testbed::SHORT;
use crate::support::testbed::Testbed;

/// Makes the server refuse new connections for as long as the returned one is open.
fn refuse_new_clients(server: &RedisServer) -> redis::Connection {
    let (mut client, mut config) = (server.client(), redis::cmd("CONFIG"));
    config
        .arg(&["SET", "maxclients", "1"])
        .exec(&mut client)
        .unwrap();
    client
}

/// Starts a cluster on two servers, and closes the address that its view has for the first.
fn with_unrecorded_move() -> (Testbed, String) {
    let testbed = Testbed::new(2, 1);
    let old = Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass);
    testbed.configure(&[old.url(), testbed.servers[1].url()], 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    old.set(Mode::Cut);
    (testbed, old.url())
}

#[test]
fn another_database_of_the_same_server_is_not_the_node() {
    let (server, port) = RedisServer::start_on_tcp(&[]);
    let testbed = Testbed::from_servers(vec![server, RedisServer::start()], 1);
    let configure = |database: u8| {
        let url = format!("redis://127.0.0.1:{port}/{database}");
        testbed.configure(&[url, testbed.servers[1].url()], 1, SHORT);
    };
    configure(0);
    succeed(&testbed, "ringlock init --now");
    let epoch = testbed.epoch();
    configure(1);
    succeed(&testbed, "ringlock exec k -- true");
    configure(0);
    assert_eq!(testbed.epoch(), epoch);
}

#[test]
fn a_bootstrap_through_a_tunnel_keeps_an_address_that_works() {
    let mut testbed = Testbed::short(1, 1, 1);
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    let tunnel = Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass);
    testbed.configure(&[tunnel.url()], 1, SHORT);
    succeed(&testbed, "ringlock exec k -- true");
    testbed.configure(&testbed.urls(), 1, SHORT);
    let (human, _) = testbed.both(&["status"], 0);
    assert!(!human.contains("the cluster has node a at"), "{human}");
}

#[test]
fn finishing_a_force_through_a_tunnel_keeps_an_address_that_works() {
    let mut testbed = Testbed::with_times(2, 2, 1, "max_ttl = \"3s\"\nview_lease = \"300ms\"");
    testbed.servers[1].kill();
    let force = ["force", "--abandon", "b", "--i-promise-they-never-return"];
    testbed.interrupt(&force, "waiting for nodes to be readmitted");
    let tunnel = Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass);
    testbed.configure(&[tunnel.url()], 1, SHORT);
    succeed(&testbed, "ringlock exec k -- true");
    testbed.configure(&testbed.urls()[..1], 1, SHORT);
    let (human, _) = testbed.both(&["status"], 0);
    assert!(!human.contains("the cluster has node a at"), "{human}");
}

#[test]
fn a_force_is_refused_while_the_node_replies_with_an_error_at_its_new_address() {
    let (testbed, old) = with_unrecorded_move();
    let urls = testbed.urls();
    let _only_client = refuse_new_clients(&testbed.servers[0]);
    let both_addresses = vec![old, urls[1].clone(), urls[0].clone()];
    for (urls, expected) in [
        (urls, "--risk-two-holders"),
        (both_addresses, "nothing was done: node c "),
    ] {
        testbed.configure(&urls, 1, SHORT);
        let run = testbed.shell(&format!("{FORCE} --abandon a"));
        assert!(run.code != 0 && run.stderr.contains(expected), "{run:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_routers_force_is_refused_while_a_moved_node_is_busy() {
    let (testbed, old) = with_unrecorded_move();
    let urls = testbed.urls();
    let _only_client = refuse_new_clients(&testbed.servers[0]);
    testbed.configure(&[old, urls[1].clone(), urls[0].clone()], 1, SHORT);
    let router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    let result = router.rebalancer().force(["a".into()], [], |_| {}).await;
    assert!(
        matches!(&result, Err(RebalanceError::Blocked { nodes }) if nodes[0].0 == "c"),
        "{result:?}"
    );
}

#[test]
fn a_force_is_refused_while_the_server_that_locates_the_node_is_busy() {
    let (testbed, _) = with_unrecorded_move();
    let (locator, port) = RedisServer::start_on_tcp(&[]);
    let _only_client = refuse_new_clients(&locator);
    for url in [
        format!("redis+cluster://127.0.0.1:{port}?tag=a"),
        format!("redis+sentinel://127.0.0.1:{port}/main"),
    ] {
        testbed.configure(&[url, testbed.servers[1].url()], 1, SHORT);
        let run = testbed.shell(&format!("{FORCE} --abandon a"));
        assert!(
            run.code != 0 && run.stderr.contains("--risk-two-holders"),
            "{run:?}"
        );
    }
}

#[test]
fn a_bootstrap_and_a_force_notice_a_moved_node_that_replies_slowly() {
    let (mut testbed, empty) = (Testbed::new(4, 1), RedisServer::start());
    let target = Target::new(testbed.servers[0].socket());
    let old = Proxy::on(
        testbed.file().with_extension("sock"),
        target.clone(),
        Mode::Pass,
    );
    let mut urls = testbed.urls();
    urls[0] = old.url();
    testbed.configure(&urls, 1, SHORT);
    succeed(&testbed, "ringlock init --now");
    target.set(empty.socket());
    // With the handshake, this exceeds the 250 ms that a working cluster's last node gets.
    let new = Proxy::start(testbed.servers[0].socket(), Duration::from_millis(150));
    urls.push(new.url());
    testbed.configure(&urls, 1, SHORT);
    let force = format!("{FORCE} --abandon a");
    // First half of the members are intact, and then fewer.
    for lost in [1, 2] {
        testbed.servers[lost].restart();
        for (mode, command) in [(Mode::Pass, "ringlock exec k -- true"), (Mode::Cut, &force)] {
            old.set(mode);
            let run = testbed.shell(command);
            assert!(
                run.code != 0 && run.stderr.contains("it has the state of node a"),
                "{run:?}"
            );
        }
    }
}

#[test]
fn a_drained_server_blocks_a_bootstrap_while_it_is_busy_but_not_once_it_is_down() {
    let mut testbed = Testbed::short(3, 3, 1);
    succeed(&testbed, "ringlock drain c");
    testbed.servers[1].restart();
    let _only_client = refuse_new_clients(&testbed.servers[2]);
    let run = testbed.shell("ringlock readmit --wait");
    assert!(
        run.code != 0 && run.stderr.contains("not in the known view"),
        "{run:?}"
    );
    assert!(!run.stderr.contains("no node of the cluster"), "{run:?}");
    testbed.servers[2].kill();
    succeed(&testbed, "ringlock readmit --wait");
}

#[test]
fn a_force_may_abandon_a_drained_node_while_half_of_the_members_are_intact() {
    let mut testbed = Testbed::short(3, 3, 1);
    succeed(&testbed, "ringlock drain c");
    testbed.servers[1..].iter_mut().for_each(RedisServer::kill);
    succeed(&testbed, &format!("{FORCE} --abandon b --abandon c"));
}

#[test]
fn a_bootstrap_waits_for_a_drained_server_to_load_its_data() {
    let mut testbed = Testbed::short(3, 3, 1);
    succeed(&testbed, "ringlock drain c");
    let epoch = testbed.epoch();
    testbed.servers[1].restart();
    testbed.amend("connect_timeout = \"3s\"", "connect_timeout = \"30s\"");
    restart_loading(&mut testbed.servers[2], 5);
    succeed(&testbed, "ringlock exec k -- true");
    assert!(testbed.epoch() > epoch);
}

#[test]
fn a_url_is_matched_to_the_node_that_has_taken_its_address() {
    let testbed = Testbed::new(2, 1);
    let target = Target::new(testbed.servers[0].socket());
    let reused = Proxy::on(
        testbed.file().with_extension("sock"),
        target.clone(),
        Mode::Pass,
    );
    let (old, new) = (reused.url(), testbed.servers[0].url());
    let name = testbed.init_with_first_node_named_by_url(std::slice::from_ref(&old));
    change(&testbed, &format!("move {name} --url {new}"));
    target.set(testbed.servers[1].socket());
    testbed.configure(std::slice::from_ref(&new), 1, SHORT);
    change(&testbed, &format!("add n --url {old}"));
    let run = testbed.shell(&format!(
        "ringlock --nodes {old},{new} exec k --ttl 1s -- true"
    ));
    assert!(run.code == 0 && run.stderr.is_empty(), "{run:?}");
}

#[test]
fn a_full_server_that_was_drained_does_not_keep_a_router_from_connecting() {
    let mut testbed = Testbed::short(3, 3, 1);
    succeed(&testbed, "ringlock drain c");
    testbed.servers[1].kill();
    let _only_client = refuse_new_clients(&testbed.servers[2]);
    succeed(&testbed, "ringlock route k");
}

#[test]
fn a_copy_of_a_node_is_noticed_whichever_address_sorts_first() {
    for member in [0, 1] {
        let mut testbed = Testbed::new(2, 1);
        testbed.servers.sort_by_key(RedisServer::url);
        let urls = testbed.urls();
        testbed.configure(&urls[member..=member], 1, SHORT);
        succeed(&testbed, "ringlock init --now");
        let (original, copy) = (&testbed.servers[member], &testbed.servers[1 - member]);
        let state: Vec<(String, String)> = redis::Cmd::hgetall("ringlock!m")
            .query(&mut original.client())
            .unwrap();
        redis::Cmd::hset_multiple("ringlock!m", &state)
            .exec(&mut copy.client())
            .unwrap();
        save(original);
        testbed.servers[member].restart();
        let run = testbed.shell(&format!(
            "ringlock --nodes {} exec -n k -- true",
            urls.join(",")
        ));
        assert!(run.stderr.contains("it has the state of node a"), "{run:?}");
    }
}

#[test]
fn status_and_doctor_name_the_node_at_a_second_address() {
    let (testbed, old) = with_unrecorded_move();
    let urls = testbed.urls();
    testbed.configure(&[old, urls[1].clone(), urls[0].clone()], 1, SHORT);
    for command in ["status", "doctor"] {
        let (human, _) = testbed.both(&[command], 4);
        assert!(human.contains("it has the state of node a"), "{human}");
        assert!(!human.contains("--abandon"), "{human}");
    }
}

#[test]
fn an_old_copy_is_not_bootstrapped_while_the_views_address_refuses_the_process() {
    let testbed = Testbed::short(2, 2, 1);
    let copy = RedisServer::start();
    let mut client = testbed.servers[0].client();
    // A shared identity check could expire during the copy.
    redis::cmd("DEL")
        .arg("ringlock!i")
        .exec(&mut client)
        .unwrap();
    for key in redis::cmd("KEYS")
        .arg("*")
        .query::<Vec<String>>(&mut client)
        .unwrap()
    {
        let value: Vec<u8> = redis::cmd("DUMP").arg(&key).query(&mut client).unwrap();
        redis::cmd("RESTORE")
            .arg(key)
            .arg(0)
            .arg(value)
            .exec(&mut copy.client())
            .unwrap();
    }
    let epoch = testbed.epoch();
    let mut set_password = |it| {
        redis::cmd("CONFIG")
            .arg(&["SET", "requirepass", it])
            .exec(&mut client)
            .unwrap()
    };
    set_password("new");
    testbed.configure(&[copy.url(), testbed.servers[1].url()], 1, SHORT);
    for command in ["ringlock exec k -- true", "ringlock readmit --wait"] {
        let run = testbed.shell(command);
        assert!(run.code == 3 && run.stderr.contains("NOAUTH"), "{run:?}");
    }
    for command in ["status", "doctor"] {
        let run = testbed.run(&[command]);
        assert!(run.stdout.contains(&testbed.servers[0].url()), "{run:?}");
    }
    set_password("");
    testbed.configure(&testbed.urls(), 1, SHORT);
    assert_eq!(testbed.epoch(), epoch);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_followed_a_move_finds_the_cluster_back_at_its_configured_address() {
    follows_the_return(|testbed| {
        change(
            testbed,
            &format!("move a --url {}", testbed.servers[0].url()),
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_followed_a_move_finds_a_bootstrap_at_its_configured_address() {
    follows_the_return(|testbed| {
        save(&testbed.servers[0]);
        testbed.servers[0].restart();
        succeed(testbed, "ringlock readmit --wait");
    })
    .await;
}

/// Moves the only node, and closes its new address during `move_back`. An empty server then starts
/// there, which the router must not bootstrap.
async fn follows_the_return(move_back: impl FnOnce(&mut Testbed)) {
    let mut testbed = Testbed::short(1, 1, 1);
    let urls = testbed.urls();
    let router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    let target = Target::new(testbed.servers[0].socket());
    let other = Proxy::on(
        testbed.folder.path().join("other"),
        target.clone(),
        Mode::Pass,
    );
    change(&testbed, &format!("move a --url {}", other.url()));
    eventually(TEST_TIMEOUT, "the move", || {
        router.view().topology().nodes[0].address == other.url()
    })
    .await;

    other.set(Mode::Cut);
    move_back(&mut testbed);
    let empty = RedisServer::start();
    target.set(empty.socket());
    other.set(Mode::Pass);
    let _guard = router
        .acquire("k")
        .keep_alive()
        .wait(TEST_TIMEOUT)
        .await
        .unwrap();
    assert_eq!(
        router.view().topology().nodes[0].address,
        urls[0],
        "a second cluster"
    );
}
