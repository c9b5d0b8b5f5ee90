//! The `work` preset: no work runs beside the next holder of its key. The `ci` preset has one round of it.
//!
//! A round has one trial for each [`Ending`], side by side, each with new servers and the default
//! times. Holders take their keys with the plainest calls, and work without looking at their leases.
//! A successor waits for each key. The other presets rarely reach this case, because they keep a
//! quorum healthy.

mod holder;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use ringlock::unstable::node::redis::{RedisNode, RedisOptions};
use ringlock::{Config, Init, Router};
use ringlock_test_support::proxy::{Mode, Proxy};
use ringlock_test_support::{RedisServer, name, until_ok};
use tokio::time::{sleep, timeout};

pub(crate) use self::holder::run as run_holder;
use self::holder::{Holder, keys};
use crate::checker::WorkReport;
use crate::history::{Action, Ending, Form, Record, Time};
use crate::log::{Log, now, read_all};

/// The default TTL. No setting or call of a trial names one.
const TTL: Duration = Duration::from_secs(10);

const NODES: usize = 3;
const PARTITIONS: [Mode; 4] = [Mode::Stall, Mode::HalfOpen, Mode::Cut, Mode::Deaf];

/// How long the holders may take to begin, and their successors to follow once the fault is over.
const GRANT_TIMEOUT: Duration = Duration::from_secs(40);

/// How long the holders go on after the fault and the last successor, so that surviving work shows.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Runs rounds with consecutive seeds for `length`, and at least one.
#[tokio::main(worker_threads = 2)]
pub(crate) async fn run(seed: u64, length: Duration) {
    let (started, mut report) = (Instant::now(), WorkReport::default());
    for seed in (0..).map(|round| seed.wrapping_add(round)) {
        let mut random = StdRng::seed_from_u64(seed);
        let trials = Ending::ALL.map(|ending| trial(ending, StdRng::from_rng(&mut random)));
        for records in join_all(trials).await {
            report.check(&records, TTL.as_nanos() as Time);
        }
        println!("seed {seed}: round over after {:.1?}", started.elapsed());
        if started.elapsed() >= length {
            break;
        }
    }
    report.check_coverage();
    println!("{report}");
    let broken = BTreeSet::from_iter(report.violations().iter().map(|it| it.claim));
    assert!(broken.is_empty(), "broken claims: {broken:?}; seed {seed}");
}

/// Returns the history of one trial.
async fn trial(ending: Ending, mut random: StdRng) -> Vec<Record> {
    let directory = tempfile::tempdir().unwrap();
    let (directory, log) = (directory.path(), Log::create(directory.path(), 0));
    let servers = [(); NODES].map(|()| RedisServer::start());
    let link = |server: &RedisServer| Proxy::in_mode(server.socket(), Mode::Pass);
    let links = servers.each_ref().map(link);
    let router = create_cluster(directory, &servers, &links).await;
    let mut holders = Holder::start_all(directory, ending);
    until_ok(GRANT_TIMEOUT, async || check_begun(directory, ending)).await;

    // A fault begins anywhere between two renewals. It outlasts every lease, and a shared one has
    // 125 % of the TTL.
    let delay = TTL.mul_f64(random.random_range(0.0..0.35));
    let span = TTL.mul_f64(random.random_range(1.3..1.7));
    let partition = *PARTITIONS.choose(&mut random).unwrap();
    let fault = async {
        if ending == Ending::Release {
            sleep(TTL * 3 / 2).await;
            log.write(Action::Deposing { ending });
            return holders.iter_mut().for_each(Holder::ask_to_stop);
        }
        sleep(delay).await;
        log.write(Action::Deposing { ending });
        match ending {
            Ending::Kill => return holders.iter().for_each(Holder::kill_by_name),
            Ending::Pause => holders.iter().for_each(Holder::pause),
            Ending::Freeze => servers.iter().for_each(RedisServer::freeze),
            _ => links.iter().for_each(|link| link.set(partition)),
        }
        sleep(span).await;
        match ending {
            Ending::Pause => holders.iter().for_each(Holder::resume),
            Ending::Freeze => servers.iter().for_each(RedisServer::thaw),
            _ => links.iter().for_each(|link| link.set(Mode::Pass)),
        }
    };
    let successors = keys(ending).map(|(form, key)| succeed(&router, &log, ending, form, key));
    tokio::join!(fault, join_all(successors));
    sleep(AFTERMATH).await;
    drop(holders);
    read_all(directory)
}

/// Writes the holders' config file, with the addresses of `links`. Returns a router that bypasses
/// the links.
async fn create_cluster(directory: &Path, servers: &[RedisServer], links: &[Proxy]) -> Router {
    let node = |(index, link): (usize, &Proxy)| {
        format!(
            "[[node]]\nname = '{}'\nurl = '{}'\n",
            name(index),
            link.url()
        )
    };
    let nodes: String = links.iter().enumerate().map(node).collect();
    let text = format!(
        "[router]\nshared_leases = true\n\
         [[override]]\nprefix = 'quorum/'\nreplicas = {NODES}\n\
         [[permits]]\nprefix = 'sharded/Permit'\npermits = 1\n\
         [[permits]]\nprefix = 'quorum/Permit'\npermits = 1\n{nodes}"
    );
    std::fs::write(directory.join(holder::CONFIG_FILE), &text).unwrap();
    let mut config: Config = text.parse().unwrap();
    assert_eq!(config.router.ttl, TTL);
    // A client falls back to the addresses in the view, so those must be the links too.
    config.router.init = Init::Now;
    Router::connect(config.clone()).await.unwrap();
    config.nodes.clear();
    let mut builder = Router::builder().configure(|it| *it = config);
    for (index, server) in servers.iter().enumerate() {
        let node = RedisNode::new(&server.url(), RedisOptions::default()).unwrap();
        builder = builder.custom_node(name(index), Arc::new(node));
    }
    builder.connect().await.unwrap()
}

/// Fails until the work under every key has taken a step.
fn check_begun(directory: &Path, ending: Ending) -> Result<(), String> {
    let mut idle: BTreeSet<String> = keys(ending).map(|(_, key)| key).collect();
    for record in read_all(directory) {
        if let Action::Worked { key, .. } = record.action {
            idle.remove(&key);
        }
    }
    if idle.is_empty() {
        return Ok(());
    }
    let errors = std::fs::read_to_string(directory.join(holder::ERROR_FILE)).unwrap();
    Err(format!("no work under {idle:?}\n{errors}"))
}

/// Waits for a key, and takes one step as its next holder.
async fn succeed(router: &Router, log: &Log, ending: Ending, form: Form, key: String) {
    let step = |form| {
        let (key, polled_at) = (key.clone(), now());
        log.write(Action::Worked {
            key,
            form,
            polled_at,
        });
        Ok::<_, ringlock::Error>(())
    };
    let attempt = async || match form {
        Form::Permit => router.permits(&key).scope(async |_| step(form)).await,
        _ => router.scope(&key, async |_| step(Form::Scope)).await,
    };
    let granted = timeout(2 * TTL + GRANT_TIMEOUT, until_ok(Duration::MAX, attempt)).await;
    if granted.is_err() {
        let holder = router.inspect(&key).await;
        panic!("{key} has no next holder after {ending:?}: {holder:?}");
    }
}
