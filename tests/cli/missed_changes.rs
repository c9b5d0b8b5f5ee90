//! A member that was cut off during a change, and still serves the old view (PROTOCOL T10).

use ringlock::{Config, Router};
use ringlock_test_support::RedisServer;
use ringlock_test_support::proxy::{Mode, Proxy};

use crate::membership::SHORT;
use crate::snapshots::{change, save, succeed};
use crate::testbed::Testbed;

const FORCE: &str = "ringlock force --i-promise-they-never-return";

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
    assert!(!human.contains("it has left the cluster:"), "{human}");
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
        &format!("ringlock exec --nodes {} k --ttl 2s -- true", urls[1]),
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
fn a_repeated_force_says_that_the_node_may_have_been_removed() {
    let mut testbed = Testbed::short(2, 2, 1);
    testbed.servers[1].kill();
    succeed(&testbed, &format!("{FORCE} --abandon b"));
    let run = testbed.shell(&format!("{FORCE} --abandon b"));
    assert!(
        run.code == 2 && run.stderr.contains("an earlier force"),
        "{run:?}"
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
