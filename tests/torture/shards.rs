//! The `shards` preset: automatic failover under deaths, freezes, refusals, crash loops, stepped clocks and
//! one-sided partitions.
//!
//! A run is a series of rounds with new servers. A round begins with one event, whose effect on availability
//! is checked, and goes on with overlapping random faults. No leases may overlap and no fence may fall. In every other
//! series of events, only short jobs use the cluster.

mod events;
mod holds;
mod other_version;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::Router;
use ringlock::rebalancer::View;
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock_proto::membership::failover::{Delay, forget_failures};
use ringlock_proto::membership::transition::{Action, Goal, Transition, adopt};
use ringlock_test_support::failover::{pending_moves, update_timers};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::shim::{self, Shim};
use ringlock_test_support::{RedisServer, eventually, name, node};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::events::EVENTS;
use self::holds::{Holds, Verdict};
use self::other_version::OtherVersion;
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
    Full,
    ReadOnly,
    /// The server restarts empty, and then its clock is stepped ahead.
    SteppedRestart,
}

const FAULTS: [Fault; 7] = [
    Fault::Death,
    Fault::Freeze,
    Fault::Isolation,
    Fault::BadLink,
    Fault::Full,
    Fault::ReadOnly,
    Fault::SteppedRestart,
];

struct Round {
    servers: Vec<RedisServer>,
    clocks: Vec<Shim>,
    /// By router, then by node.
    links: Vec<Vec<Proxy>>,
    holds: Arc<Holds>,
    _load: JoinSet<()>,
    _directory: TempDir,
}

/// Runs rounds with consecutive seeds for the length of the run.
#[tokio::main]
pub(crate) async fn run(settings: &Settings) {
    let (started, mut grants, mut seed) = (Instant::now(), 0, settings.seed);
    while started.elapsed() < settings.length {
        let event = EVENTS[seed as usize % EVENTS.len()];
        let has_jobs = seed as usize / EVENTS.len() % 2 == 1;
        let nodes = [3, 5, 4][seed as usize % 3];
        println!("seed {seed}, {nodes} nodes, short jobs: {has_jobs}, first event: {event:?}");
        let mut round = Round::start(nodes, has_jobs).await;
        round.check_event(event, has_jobs).await;
        round
            .inject_random_faults(StdRng::seed_from_u64(seed))
            .await;
        round.end_rate_limits().await;
        round.wait_until_home().await;
        grants += round.holds.verdict().assert_safe();
        seed = seed.wrapping_add(1);
    }
    println!("{grants} grants, with no overlap or falling fence");
}

/// Connects a router through these links.
async fn connect_router(urls: &[String]) -> ringlock::Result<Router> {
    let builder = Router::builder()
        .failover()
        .shared_leases()
        .override_replicas("quorum/", 3)
        .permits("sharded/", 1)
        .permits("quorum/", 1)
        .ttl(TTL)
        .node_timeout(Duration::from_millis(500))
        .configure(|config| (config.router.max_ttl, config.router.view_lease) = (TTL, TTL));
    // A node that is given by URL would fall back to the address in the view, another router's link.
    let nodes = urls.iter().enumerate();
    let builder = nodes.fold(builder, |builder, (index, url)| {
        builder.custom_node(name(index), Arc::new(connect(url)))
    });
    builder.connect().await
}

impl Round {
    async fn start(nodes: usize, has_jobs: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let library = shim::compile(directory.path()).expect("a C compiler");
        let clock = |node| Shim::new(library.clone(), directory.path().join(name(node)));
        let clocks: Vec<_> = (0..nodes).map(clock).collect();
        let servers = clocks
            .iter()
            .map(|it| RedisServer::start_in(it.environment()));
        let servers: Vec<_> = servers.collect();
        let link = |server: &RedisServer| Proxy::in_mode(server.socket(), Mode::Pass);
        let links: Vec<Vec<_>> = (0..ROUTERS)
            .map(|_| servers.iter().map(link).collect())
            .collect();
        let urls: Vec<Vec<_>> = links
            .iter()
            .map(|it| it.iter().map(Proxy::url).collect())
            .collect();
        let other_version = OtherVersion::create_cluster(&urls[0]).await;
        let mut routers = Vec::new();
        for own in &urls {
            routers.push(connect_router(own).await.unwrap());
        }
        let (holds, mut load) = if has_jobs {
            Holds::start_jobs(&routers[0], urls)
        } else {
            Holds::start(&routers)
        };
        other_version.map(|it| load.spawn(it.run(has_jobs)));
        drop(routers);
        let round = Self {
            servers,
            clocks,
            links,
            holds,
            _load: load,
            _directory: directory,
        };
        round.wait_until_home().await;
        round
    }

    /// Returns the newest view of the servers after the first, without taking part in the cluster.
    fn view(&self) -> View {
        let read = |server: &RedisServer| {
            let mut read = redis::pipe();
            read.atomic().get("ringlock!id").hget("ringlock!m", "doc");
            let (id, document): (String, String) = read.query(&mut server.client()).ok()?;
            View::read(id.parse().ok()?, &document).ok()
        };
        let views = self.servers[1..].iter().filter_map(read);
        views.max_by_key(View::id).expect("a served view")
    }

    fn order(&self, node: usize, command: &[&str]) {
        let mut client = self.servers[node].client();
        redis::cmd(command[0])
            .arg(&command[1..])
            .exec(&mut client)
            .unwrap();
    }

    fn set(&mut self, fault: Fault, node: usize, is_on: bool) {
        let mode = |mode| if is_on { mode } else { Mode::Pass };
        match (fault, is_on) {
            (Fault::Death, true) => self.servers[node].kill(),
            (Fault::Death, false) => self.servers[node].spawn(),
            (Fault::Freeze, true) => self.servers[node].freeze(),
            (Fault::Freeze, false) => self.servers[node].thaw(),
            (Fault::Full, true) => self.order(node, &["CONFIG", "SET", "maxmemory", "1"]),
            (Fault::Full, false) => self.order(node, &["CONFIG", "SET", "maxmemory", "0"]),
            // Nothing listens on port 0.
            (Fault::ReadOnly, true) => self.order(node, &["REPLICAOF", "127.0.0.1", "0"]),
            (Fault::ReadOnly, false) => self.order(node, &["REPLICAOF", "NO", "ONE"]),
            (Fault::SteppedRestart, true) => self.servers[node].restart(),
            (Fault::SteppedRestart, false) => self.clocks[node].step(60_000),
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
        eventually(STEP_TIMEOUT, what, || is_due(&self.view())).await;
    }

    async fn wait_until_home(&self) {
        self.holds.wait_for_every_key(STEP_TIMEOUT).await;
        self.wait_for_view("all keys are back", |it| {
            it.out().is_empty() && it.next().is_none()
        })
        .await;
        self.holds.wait_for_every_key(STEP_TIMEOUT).await;
    }

    /// Waits until no node is out. One with many failures would stay out for twenty minutes (K7), so this does for it
    /// what `ringlock readmit NODE` does first. Every other node must return by itself.
    async fn end_rate_limits(&self) {
        self.holds.wait_for_every_key(STEP_TIMEOUT).await;
        let started = Instant::now();
        loop {
            let view = self.view();
            if view.out().is_empty() && view.next().is_none() {
                return;
            }
            assert!(started.elapsed() < STEP_TIMEOUT, "keys have not returned");
            let moves = pending_moves(&view, &self.servers).await;
            for limited in moves.iter().filter(|it| it.delay == Some(Delay::RateLimit)) {
                println!("ending the rate limit of {}", limited.name);
                for server in &self.servers {
                    update_timers(&view, server, forget_failures([&limited.name])).await;
                }
            }
            sleep(TTL / 10).await;
        }
    }

    /// Has up to two faults at a time, on different nodes. Steps no clock, which is unsafe while a server grants.
    async fn inject_random_faults(&mut self, mut random: StdRng) {
        let (mut node, mut active) = (0, Vec::new());
        for _ in 0..RANDOM_FAULTS {
            node = (node + random.random_range(1..self.servers.len())) % self.servers.len();
            let fault = FAULTS[random.random_range(0..FAULTS.len() - 1)];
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
        let view = self.view();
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
    let mut round = Round::start(3, false).await;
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
