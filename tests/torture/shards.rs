//! The `shards` preset: automatic failover under deaths, freezes, returns and one-sided partitions.
//!
//! A run is a series of rounds with new servers. A round begins with one event, whose effect on availability
//! is checked, and goes on with overlapping random faults. No leases may overlap and no fence may fall.

mod holds;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::node::redis::{RedisNode, RedisOptions};
use ringlock::proto::membership::transition::{Action, Goal, Transition, adopt};
use ringlock::rebalancer::View;
use ringlock::{Init, Router};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{RedisServer, eventually, name, node};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::holds::{Holds, Verdict};
use crate::settings::Settings;

/// The `ttl`, `max_ttl` and `view_lease`.
const TTL: Duration = Duration::from_secs(3);
const ROUTERS: usize = 3;
const RANDOM_FAULTS: usize = 4;
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// A fault of one node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The server returns empty.
    Death,
    Freeze,
    /// The first router reaches only this node, and no other router reaches it.
    Isolation,
    /// The last router gets no replies from this node.
    BadLink,
}

const FAULTS: [Fault; 4] = [
    Fault::Death,
    Fault::Freeze,
    Fault::Isolation,
    Fault::BadLink,
];

struct Round {
    servers: Vec<RedisServer>,
    /// By router, then by node.
    links: Vec<Vec<Proxy>>,
    routers: Vec<Router>,
    holds: Arc<Holds>,
    _load: JoinSet<()>,
}

/// Runs rounds with consecutive seeds for the length of the run.
#[tokio::main]
pub(crate) async fn run(settings: &Settings) {
    let (started, mut grants, mut seed) = (Instant::now(), 0, settings.seed);
    while started.elapsed() < settings.length {
        let (fault, nodes) = (FAULTS[seed as usize % 4], [3, 5, 4][seed as usize % 3]);
        println!("seed {seed}, {nodes} nodes, first event: {fault:?}");
        let mut round = Round::start(nodes).await;
        round.check_event(fault).await;
        round
            .inject_random_faults(StdRng::seed_from_u64(seed))
            .await;
        round.wait_until_home().await;
        grants += round.holds.verdict().assert_safe();
        seed = seed.wrapping_add(1);
    }
    println!("{grants} grants, with no overlap or falling fence");
}

impl Round {
    async fn start(nodes: usize) -> Self {
        let servers: Vec<_> = (0..nodes).map(|_| RedisServer::start()).collect();
        let link = |server: &RedisServer| Proxy::in_mode(server.socket(), Mode::Pass);
        let links: Vec<Vec<_>> = (0..ROUTERS)
            .map(|_| servers.iter().map(link).collect())
            .collect();
        let mut routers = Vec::new();
        for own in &links {
            let builder = Router::builder()
                .failover()
                .init(Init::Now)
                .shared_leases()
                .override_replicas("quorum/", 3)
                .permits("sharded/", 1)
                .permits("quorum/", 1)
                .ttl(TTL)
                .node_timeout(Duration::from_millis(500))
                .configure(|config| (config.router.max_ttl, config.router.view_lease) = (TTL, TTL));
            // A node that is given by URL would fall back to the address in the view, another router's link.
            let builder = own
                .iter()
                .enumerate()
                .fold(builder, |builder, (index, it)| {
                    builder.custom_node(name(index), Arc::new(connect(&it.url())))
                });
            routers.push(builder.connect().await.unwrap());
        }
        let (holds, load) = Holds::start(&routers);
        let round = Self {
            servers,
            links,
            routers,
            holds,
            _load: load,
        };
        round.wait_until_home().await;
        round
    }

    fn set(&mut self, fault: Fault, node: usize, is_on: bool) {
        let mode = |mode| if is_on { mode } else { Mode::Pass };
        match (fault, is_on) {
            (Fault::Death, true) => self.servers[node].kill(),
            (Fault::Death, false) => self.servers[node].spawn(),
            (Fault::Freeze, true) => self.servers[node].freeze(),
            (Fault::Freeze, false) => self.servers[node].thaw(),
            (Fault::BadLink, _) => self.links[ROUTERS - 1][node].set(mode(Mode::Deaf)),
            (Fault::Isolation, _) => {
                for (router, links) in self.links.iter().enumerate() {
                    let cut = links
                        .iter()
                        .enumerate()
                        .filter(|(other, _)| (router == 0) != (*other == node));
                    cut.for_each(|(_, link)| link.set(mode(Mode::Stall)));
                }
            }
        }
    }

    async fn wait_for_view(&self, what: &str, is_due: impl Fn(&View) -> bool) {
        eventually(STEP_TIMEOUT, what, || is_due(&self.routers[1].view())).await;
    }

    async fn wait_until_home(&self) {
        self.wait_for_view("all keys are back", |it| {
            it.out().is_empty() && it.next().is_none()
        })
        .await;
        self.holds.wait_for_every_key(STEP_TIMEOUT).await;
    }

    /// Applies `fault` to the first node, and ends it once the cluster has reacted.
    async fn check_event(&mut self, fault: Fault) {
        let epoch = self.routers[1].view().id().epoch;
        self.set(fault, 0, true);
        if fault == Fault::BadLink {
            self.wait_for_view("two alarms are vetoed", |view| {
                assert!(view.out().is_empty(), "a healthy node went out");
                view.id().epoch >= epoch + 4
            })
            .await;
            return self.set(fault, 0, false);
        }
        self.wait_for_view("the node is out", |it| it.out().contains(&name(0)))
            .await;
        self.holds.wait_for_every_key(STEP_TIMEOUT).await;
        self.set(fault, 0, false);
        let losses = self.holds.losses();
        self.wait_until_home().await;
        assert_eq!(self.holds.losses(), losses, "the return has cost leases");
    }

    /// Has up to two faults at a time, on different nodes.
    async fn inject_random_faults(&mut self, mut random: StdRng) {
        let (mut node, mut active) = (0, Vec::new());
        for _ in 0..RANDOM_FAULTS {
            node = (node + random.random_range(1..self.servers.len())) % self.servers.len();
            let fault = FAULTS[random.random_range(0..FAULTS.len())];
            self.set(fault, node, true);
            if let Some((fault, node)) = active.pop() {
                sleep(TTL.mul_f64(random.random())).await;
                self.set(fault, node, false);
            }
            active.push((fault, node));
            sleep(TTL.mul_f64(random.random_range(0.0..4.0))).await;
        }
        active
            .into_iter()
            .for_each(|(fault, node)| self.set(fault, node, false));
    }

    /// Ends the joint phase after only `max_ttl`, by the false promise that no client reaches the first node.
    async fn cut_the_wait_short(&self) {
        let view = self.routers[1].view();
        let mut transition =
            Transition::new(Goal::Keep, Arc::new(View::clone(&view))).with_fenced([name(0)]);
        transition.set_wanted_out(Some(view.target_out().clone()));
        let nodes: Vec<_> = view
            .indices()
            .zip(self.servers.iter().map(|it| connect(&it.url())))
            .skip(1)
            .collect();
        let early = loop {
            for (index, server) in &nodes {
                transition.on_status(
                    node::now(),
                    &name(index.get()),
                    Some(node::status(server).await),
                );
            }
            match transition.next(node::now(), || "unused".into()).unwrap() {
                Action::Propose(early) => break early,
                _ => sleep(Duration::from_millis(10)).await,
            }
        };
        for (index, server) in &nodes {
            node::ask(server, adopt(&early, *index), STEP_TIMEOUT)
                .await
                .unwrap();
        }
    }
}

fn connect(url: &str) -> RedisNode {
    RedisNode::new(url, RedisOptions::default()).unwrap()
}

async fn isolate_a_holder(is_wait_shortened: bool) -> Verdict {
    let mut round = Round::start(3).await;
    round.set(Fault::Isolation, 0, true);
    round
        .wait_for_view("the failover begins", View::is_automatic_change)
        .await;
    if is_wait_shortened {
        round.cut_the_wait_short().await;
    }
    round
        .wait_for_view("the node is out", |it| !it.out().is_empty())
        .await;
    round.holds.wait_for_every_key(STEP_TIMEOUT).await;
    round.holds.verdict()
}

/// The control of this preset.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine: scripts/check.sh"]
async fn only_a_mutant_with_a_shortened_wait_has_overlaps() {
    isolate_a_holder(false).await.assert_safe();
    let overlaps = isolate_a_holder(true).await.overlaps;
    println!("{} overlaps with the wait shortened", overlaps.len());
    assert!(!overlaps.is_empty());
}
