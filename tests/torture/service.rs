//! The `service` preset: imperfect applications on a healthy cluster must be served.
//!
//! A run is a series of rounds. Each has new servers and routers, and at most one event. The other
//! presets check that leases never overlap. This one also checks that leases survive, free keys are
//! granted, no waiter starves, and nothing leaks.

mod application;
mod bursts;
mod ledger;
mod leftovers;
pub(crate) mod locks;
mod strain;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::{Change, Init, NodeConfig, Router, RouterBuilder};
use ringlock_test_support::{RedisServer, name};
use tokio::runtime::{Builder, Runtime};

use self::application::{Application, HOT_PERMITS, LOAD_TIME, TTL};
use self::ledger::{Ledger, Totals};
use self::strain::{Strain, StrainedApplication};
use crate::heap::heap_bytes;
use crate::settings::Settings;

const MEMBERS: usize = 4;
const APPLICATIONS: usize = 4;

/// The one thing that happens to the cluster in a round.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    /// A server is killed. The applications avoid its sharded keys.
    Death,
    /// A node is removed, and its server is stopped as soon as the change is complete.
    Removal,
    Addition,
    None,
}

const EVENTS: [Event; 4] = [Event::Death, Event::Removal, Event::Addition, Event::None];

/// Runs rounds with consecutive seeds for the length of the run.
pub(crate) fn run(settings: &Settings) {
    let (started, mut totals) = (Instant::now(), Totals::default());
    let mut seed = settings.seed;
    while started.elapsed() < settings.length {
        let event = EVENTS[seed as usize % EVENTS.len()];
        println!("seed {seed}, event: {event:?}");
        round(seed, event).add_to(&mut totals);
        seed = seed.wrapping_add(1);
    }
    totals.assert_served();
}

fn round(seed: u64, event: Event) -> Arc<Ledger> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut servers: Vec<_> = (0..=MEMBERS).map(|_| RedisServer::start()).collect();
    let routers: Vec<_> = (0..APPLICATIONS).map(|_| connect(&servers)).collect();
    let (victim, ledger) = (random.random_range(0..MEMBERS), Arc::new(Ledger::default()));
    let (heap, dying_node) = (heap_bytes(), (event == Event::Death).then(|| name(victim)));
    let strained = Strain::ALL.map(|strain| {
        let application = StrainedApplication {
            strain,
            workers: (seed % 3 + 1 + strain as u64) as usize % 3,
            dying_node: dying_node.clone(),
            ledger: Arc::clone(&ledger),
        };
        application.start(builder(&servers))
    });
    let started = Instant::now();
    let mut running = Vec::new();
    for (index, (runtime, router)) in routers.iter().enumerate() {
        let application = Application {
            index,
            router: router.clone(),
            ledger: Arc::clone(&ledger),
            started,
            dying_node: dying_node.clone(),
        };
        running.push(runtime.spawn(application.run(random.random())));
    }

    std::thread::sleep(LOAD_TIME.mul_f64(random.random_range(0.1..0.3)));
    let (runtime, operator) = &routers[APPLICATIONS - 1];
    let apply = async |change| {
        let rebalancer = operator.rebalancer();
        let plan = rebalancer.plan([change]).await.unwrap();
        rebalancer.apply(&plan, |_| {}).await.unwrap();
    };
    match event {
        Event::Death => ledger.record_death(|| servers.remove(victim).kill()),
        Event::Removal => {
            runtime.block_on(apply(Change::Remove { node: name(victim) }));
            servers.remove(victim);
        }
        Event::Addition => {
            let node = NodeConfig::new(name(MEMBERS), servers[MEMBERS].url());
            runtime.block_on(apply(Change::Add(node)));
        }
        Event::None => {}
    }

    for application in running {
        runtime.block_on(application).unwrap();
    }
    for application in strained {
        application.join().unwrap();
    }
    ledger.check();
    leftovers::check(&servers, heap, APPLICATIONS, &ledger);
    bursts::run(seed, &ledger);
    ledger.check();
    ledger
}

/// Connects a router on a runtime of its own, as a separate process would.
fn connect(servers: &[RedisServer]) -> (Runtime, Router) {
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(3).enable_all().build().unwrap();
    let router = runtime.block_on(builder(servers).connect()).unwrap();
    (runtime, router)
}

fn builder(servers: &[RedisServer]) -> RouterBuilder {
    let mut builder = Router::builder()
        .init(Init::Now)
        .shared_leases()
        .override_replicas("quorum/", 3)
        .ttl(TTL)
        // As with the default TTL.
        .node_timeout(Duration::from_millis(500))
        .configure(|config| {
            config.router.max_ttl = TTL;
            config.router.view_lease = TTL;
        });
    for mode in ["sharded", "quorum"] {
        builder = builder
            .permits(mode, 1)
            .permits(format!("{mode}/hot"), HOT_PERMITS);
    }
    for (index, server) in servers[..MEMBERS].iter().enumerate() {
        builder = builder.node(name(index), server.url());
    }
    builder
}
