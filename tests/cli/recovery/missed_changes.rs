//! Members and configuration files that have missed a membership change (PROTOCOL T10, P10, C11).

use std::time::Duration;

use ringlock::{Change, Config, Init, Router};
use ringlock_test_support::RedisServer;
use ringlock_test_support::proxy::{Mode, Proxy, Target};
use rustix::process::Signal;

use crate::support::operator::{FORCE, bootstrap_b, change, succeed};
use crate::support::paused_router::PausedRouter;
use crate::support::servers::{lose_stamp, save, until_quarantined};
use crate::support::testbed::{SHORT, TOKEN, Testbed};

/// Five servers behind proxies. The cluster starts on a, b and c.
struct Deployment {
    testbed: Testbed,
    proxies: Vec<Proxy>,
    urls: Vec<String>,
}

impl Deployment {
    fn new() -> Self {
        let testbed = Testbed::new(5, 1);
        let proxy = |server: &RedisServer| Proxy::in_mode(server.socket(), Mode::Pass);
        let proxies: Vec<_> = testbed.servers.iter().map(proxy).collect();
        let urls: Vec<_> = proxies.iter().map(Proxy::url).collect();
        testbed.configure(&urls[..3], 1, SHORT);
        succeed(&testbed, "ringlock init --now");
        Self {
            testbed,
            proxies,
            urls,
        }
    }

    fn change_without_c(&self, plan: &str) {
        self.proxies[2].set(Mode::Cut);
        change(&self.testbed, plan);
        self.proxies[2].set(Mode::Pass);
    }

    /// The cluster has moved to c, d and e, but only c can be reached. a and b are down.
    fn moved() -> Self {
        let mut this = Self::new();
        let (d, e) = (&this.urls[3], &this.urls[4]);
        this.change_without_c(&format!(
            "add d --url {d} --and add e --url {e} --and remove a --and remove b"
        ));
        this.testbed.configure(&this.urls, 1, SHORT);
        this.testbed.servers[..2]
            .iter_mut()
            .for_each(RedisServer::kill);
        this.set_new_nodes(Mode::Cut);
        this
    }

    fn set_new_nodes(&self, mode: Mode) {
        self.proxies[3..].iter().for_each(|proxy| proxy.set(mode));
    }
}

#[test]
fn the_old_view_is_not_bootstrapped_while_a_configured_node_is_unreachable() {
    let mut deployment = Deployment::moved();
    deployment.testbed.servers[..2]
        .iter_mut()
        .for_each(RedisServer::restart);
    let Deployment { testbed, urls, .. } = &deployment;
    let by_url = format!("--nodes {}", urls[2..].join(","));
    for source in ["", &by_url] {
        for command in ["exec k --wait 5s -- true", "readmit --wait"] {
            let run = testbed.shell(&format!("ringlock {source} {command}"));
            assert!(run.code == 3 && run.stderr.contains(&urls[3]), "{run:?}");
        }
    }
    let (human, _) = testbed.both(&["status"], 4);
    assert!(human.contains("make d, e reachable"), "{human}");
    assert!(human.contains("may be in a later one"), "{human}");
    deployment.set_new_nodes(Mode::Pass);
    succeed(testbed, "ringlock exec k -- true");
}

#[test]
fn a_force_needs_every_configured_node_unless_it_is_abandoned() {
    let Deployment { testbed, .. } = &Deployment::moved();
    let run = testbed.shell(&format!("{FORCE} --abandon a --abandon b"));
    assert!(run.code == 2 && run.stderr.contains("node d"), "{run:?}");
    let (_, status) = testbed.both(&["status"], 4);
    succeed(testbed, status["if_lost"][0].as_str().unwrap());
    succeed(testbed, "ringlock exec k -- true");
}

#[test]
fn the_configuration_is_compared_with_the_latest_view() {
    for (max_ttl, code) in [("1s", 3), ("2s", 0)] {
        let mut deployment = Deployment::new();
        deployment.change_without_c("max-ttl 2s");
        let Deployment { testbed, urls, .. } = &mut deployment;
        for server in &mut testbed.servers[..2] {
            save(server);
            server.restart();
        }
        let settings = SHORT.replace("1s", max_ttl) + "\non_mismatch = \"refuse\"";
        testbed.configure(&urls[..3], 1, &settings);
        let run = testbed.shell("ringlock exec k -- true");
        assert_eq!(
            (run.code, run.stderr.contains("max_ttl")),
            (code, code != 0),
            "{run:?}"
        );
    }
}

#[test]
fn a_force_continues_from_a_later_stored_view() {
    let mut deployment = Deployment::new();
    deployment.change_without_c("max-ttl 2s");
    let Deployment { testbed, urls, .. } = &mut deployment;
    testbed.servers[0].kill();
    save(&testbed.servers[1]);
    testbed.servers[1].restart();
    succeed(testbed, &format!("{FORCE} --abandon a"));
    succeed(
        testbed,
        &format!(
            "ringlock exec --no-init --nodes {} k --ttl 2s -- true",
            urls[1]
        ),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_that_connects_during_the_outage_keeps_its_lower_permit_limit() {
    let mut deployment = Deployment::new();
    change(&deployment.testbed, "permits jobs/ 3");
    deployment.change_without_c("permits jobs/ 1");
    let Deployment { testbed, urls, .. } = &mut deployment;
    let settings = format!("{SHORT}\n[[permits]]\nprefix = \"jobs/\"\npermits = 1");
    testbed.configure(&urls[..3], 1, &settings);
    testbed.servers[..2].iter_mut().for_each(RedisServer::kill);
    let router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    assert_eq!(router.view().topology().permits_of("jobs/"), Some(3));
    testbed.servers[..2]
        .iter_mut()
        .for_each(RedisServer::restart);
    let _guard = router.acquire("k").await.unwrap();
    assert_eq!(router.view().topology().permits_of("jobs/"), Some(1));
}

#[test]
fn a_force_does_not_use_the_view_of_a_node_that_was_drained_before_a_bootstrap() {
    let Deployment { testbed, urls, .. } = &mut Deployment::new();
    succeed(testbed, "ringlock drain c");
    testbed.servers[1].restart();
    succeed(testbed, "ringlock readmit --wait");
    change(testbed, "max-ttl 2s");
    testbed.servers[1].kill();
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    succeed(testbed, &format!("{FORCE} --abandon b"));
    succeed(
        testbed,
        &format!("ringlock exec --nodes {} k --ttl 2s -- true", urls[0]),
    );
}

#[test]
fn a_job_on_the_surviving_node_learns_that_the_cluster_needs_init() {
    let mut testbed = Testbed::short(3, 3, 1);
    let (_, route) = testbed.both(&["route", "k"], 0);
    for (name, server) in ["a", "b", "c"].into_iter().zip(&mut testbed.servers) {
        if !route.to_string().contains(&format!("\"owner\":\"{name}\"")) {
            server.restart();
        }
    }
    let run = testbed.shell("RINGLOCK_INIT=never ringlock exec k --wait 2s -- true");
    let says = |text| run.stderr.contains(text);
    assert!(
        says("confirm the view") && says("run `ringlock init`"),
        "{run:?}"
    );
}

#[test]
fn a_retired_server_leads_to_its_cluster_while_it_waits_to_join_again() {
    let mut testbed = Testbed::short(3, 1, 1);
    let [a, b, c] = &testbed.urls()[..] else {
        unreachable!("three servers were started")
    };
    change(&testbed, &format!("replace a --by b --url {b}"));
    succeed(
        &testbed,
        &format!("ringlock --nodes {b} plan add a --url {a} --and add c --url {c} --out plan.json"),
    );
    testbed.servers[2].kill();
    let mut apply = testbed
        .command(&["--nodes", b, "apply", "plan.json"])
        .current_dir(testbed.file().parent().unwrap())
        .spawn()
        .unwrap();
    until_quarantined(&testbed.servers[0]);
    apply.kill().unwrap();
    apply.wait().unwrap();
    let run = testbed.shell(&format!(
        "ringlock --nodes {b} exec k --ttl 1s -- ringlock exec --no-init k --wait 2s -- true"
    ));
    assert!(run.stderr.contains("k is held by"), "{run:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_does_not_return_to_the_address_from_before_a_move() {
    for is_reused in [false, true] {
        let mut testbed = Testbed::new(2, 1);
        let target = Target::new(testbed.servers[0].socket());
        let old = Proxy::on(
            testbed.file().with_extension("sock"),
            target.clone(),
            Mode::Pass,
        );
        testbed.configure(&[old.url()], 1, SHORT);
        succeed(&testbed, "ringlock init --now");
        change(&testbed, &format!("move a --url {}", testbed.urls()[0]));
        let router = Router::connect(Config::load(testbed.file()).unwrap())
            .await
            .unwrap();
        old.set(Mode::Cut);
        let before = router.acquire("k").await.unwrap().fence();
        if is_reused {
            target.set(testbed.servers[1].socket());
            old.set(Mode::Pass);
        }
        testbed.servers[0].restart();
        let guard = router.acquire("k").await.unwrap();
        assert!(guard.fence() > before && testbed.get(0, "k").is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_follows_a_bootstrap_in_which_half_of_the_nodes_moved() {
    let mut testbed = Testbed::new(2, 1);
    let (old, urls) = (
        Proxy::in_mode(testbed.servers[0].socket(), Mode::Pass),
        testbed.urls(),
    );
    testbed.configure(&[old.url(), urls[1].clone()], 1, SHORT);
    let router = Router::connect(Config::load(testbed.file()).unwrap())
        .await
        .unwrap();
    old.set(Mode::Cut);
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    testbed.configure(&urls, 1, SHORT);
    succeed(&testbed, "ringlock readmit --wait");
    change(&testbed, &format!("move a --url {}", urls[0]));
    for key in 0..16 {
        drop(router.acquire(format!("k{key}")).await.unwrap());
    }
}

#[test]
fn status_names_a_stored_member_that_the_file_lacks() {
    let mut testbed = Testbed::short(3, 2, 1);
    change(
        &testbed,
        &format!("replace b --by c --url {}", testbed.urls()[2]),
    );
    testbed.servers.iter().for_each(save);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    let (human, _) = testbed.both(&["status"], 4);
    assert!(
        human.contains(&format!(
            "c ({}); if those are the current nodes",
            testbed.urls()[2]
        )),
        "{human}"
    );
    assert!(!human.contains("ringlock readmit"), "{human}");
}

#[test]
fn a_resumed_router_finds_its_renamed_cluster_on_a_configured_node() {
    let mut testbed = Testbed::short(2, 1, 1);
    let urls = testbed.urls();
    testbed.configure(&urls, 1, SHORT);
    let paused = PausedRouter::new(&testbed, Init::Wait);
    change(&testbed, &format!("replace a --by b --url {}", urls[1]));
    save(&testbed.servers[1]);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    bootstrap_b(&testbed);
    paused.resume_until("the key is granted", |error| error.is_none());
    assert_eq!(&*paused.router.route("k").unwrap().owner, "b");
}

#[test]
fn an_apply_that_missed_a_change_leaves_the_view_on_a_retired_node() {
    let mut testbed = Testbed::short(3, 1, 1);
    let urls = testbed.urls();
    let plan = testbed.plan(&["add", "c", "--url", &urls[2]]);
    testbed.servers[2].kill();
    let apply = testbed.begin(&["apply", &plan], "epoch");
    apply.signal(Signal::STOP);
    change(&testbed, &format!("replace a --by b --url {}", urls[1]));
    save(&testbed.servers[0]);
    testbed.servers[0].restart();
    apply.signal(Signal::CONT);
    let run = apply.end();
    assert_eq!(run.code, 5, "{run:?}");
    testbed.set(1, "k", TOKEN, 60_000);
    assert_eq!(
        testbed.shell("ringlock exec --no-init -n k -- true").code,
        6
    );
}

#[test]
fn the_bootstrap_of_an_outdated_view_waits_for_the_locks_of_a_later_member() {
    bootstrap_an_outdated_view(|_| {});
}

#[test]
fn the_bootstrap_of_an_outdated_view_waits_for_a_node_that_forgot_its_return() {
    bootstrap_an_outdated_view(|testbed| {
        change(testbed, &format!("add b --url {}", testbed.urls()[1]));
        succeed(testbed, "ringlock drain b");
        save(&testbed.servers[1]);
    });
}

/// After `prepare`, b replaces a, and restarts while a has an outdated view and b holds a lock.
fn bootstrap_an_outdated_view(prepare: impl FnOnce(&Testbed)) {
    let mut testbed = Testbed::with_times(2, 1, 1, "max_ttl = \"2s\"\nview_lease = \"300ms\"");
    prepare(&testbed);
    let urls = testbed.urls();
    let outdated = PausedRouter::new(&testbed, Init::Never);
    change(&testbed, &format!("replace a --by b --url {}", urls[1]));
    let current = PausedRouter::new(&testbed, Init::Never);
    testbed.servers[0].restart();
    outdated.resume_until("the old view is stored", |_| {
        let exists = redis::Cmd::exists("ringlock!m");
        exists.query(&mut testbed.servers[0].client()).unwrap()
    });
    // The third lease begins after a has been in quarantine for longer than a bootstrap waits.
    let leases = [(); 3].map(|()| {
        let lease = current.router.acquire("k").ttl(Duration::from_secs(2));
        current.resume(lease.into_future()).unwrap()
    });
    testbed.servers[1].restart();
    succeed(
        &testbed,
        &format!(
            "ringlock --nodes {} exec k --ttl 1s -- true",
            urls.join(",")
        ),
    );
    assert!(leases[2].remaining().is_zero(), "the key had two holders");
    testbed.set(0, "k", TOKEN, 60_000);
    let run = testbed.shell(&format!(
        "ringlock --nodes {} exec --no-init -n k --ttl 1s -- true",
        urls[1]
    ));
    assert_eq!(run.code, 6, "b does not lead to a: {run:?}");
}

#[test]
fn an_interrupted_bootstrap_does_not_let_an_old_file_restore_a_drained_node() {
    let mut testbed = Testbed::short(2, 2, 1);
    succeed(&testbed, "ringlock drain b");
    testbed.servers.iter().for_each(save);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    let init = testbed.begin(&["init"], "expired");
    until_quarantined(&testbed.servers[1]);
    drop(init);
    succeed(&testbed, "ringlock exec k -- true");
    let (_, status) = testbed.both(&["status"], 4);
    assert_eq!(status["nodes"][1]["state"], "retired", "{status}");
}

#[test]
fn status_names_a_drained_node_that_blocks_the_bootstrap() {
    let mut testbed = Testbed::short(2, 2, 1);
    succeed(&testbed, "ringlock drain b");
    save(&testbed.servers[0]);
    testbed.servers.iter_mut().for_each(RedisServer::restart);
    let mut reject_writes = redis::cmd("CONFIG");
    reject_writes.arg(&["SET", "min-replicas-to-write", "1"]);
    reject_writes
        .exec(&mut testbed.servers[1].client())
        .unwrap();
    let (human, _) = testbed.both(&["status"], 4);
    assert!(human.contains("but blocks the bootstrap"), "{human}");
}

#[test]
fn a_drained_node_does_not_make_a_connect_forget_the_latest_view() {
    let mut testbed = Testbed::short(2, 2, 1);
    succeed(&testbed, "ringlock drain b");
    save(&testbed.servers[0]);
    lose_stamp(&testbed.servers[0]);
    succeed(&testbed, "ringlock readmit --wait");
    change(&testbed, "max-ttl 3s");
    lose_stamp(&testbed.servers[0]);
    let init = testbed.begin(&["init"], "waiting until all earlier locks");
    testbed.servers[0].restart();
    let run = init.end();
    assert_eq!(run.code, 0, "{run:?}");
    let url = &testbed.urls()[0];
    succeed(
        &testbed,
        &format!("ringlock exec --nodes {url} k --ttl 3s -- true"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_force_that_sets_one_permit_limit_still_lowers_the_others() {
    let mut testbed = Testbed::new(2, 1);
    let configure = |permits: u16| {
        let limits = ["api/", "other/"]
            .map(|prefix| format!("[[permits]]\nprefix = '{prefix}'\npermits = {permits}\n"));
        testbed.configure(&testbed.urls(), 1, &format!("{SHORT}\n{}", limits.concat()));
    };
    configure(3);
    succeed(&testbed, "ringlock init --now");
    configure(1);
    let config = Config::load(testbed.file()).unwrap();
    let router = Router::connect(config).await.unwrap();
    testbed.servers[1].kill();
    let change = Change::Permits {
        prefix: "other/".into(),
        permits: Some(2),
    };
    router
        .rebalancer()
        .force(["b".into()], [change], |_| {})
        .await
        .unwrap();
    let limits = ["api/", "other/"].map(|it| router.view().topology().permits_of(it));
    assert_eq!(limits, [Some(1), Some(2)]);
}
