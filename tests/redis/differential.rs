//! Differential test of the Redis node against the reference lock table. Random requests go to
//! both, and every reply and state must match.
//!
//! Two differences are intended, both within batches. If its view was served a moment ago, an
//! ACQUIRE sent as plain commands executes before the view is checked. As a result:
//!
//! 1. The ACQUIRE increments the fence counter even if its view is no longer served. Gaps are
//!    harmless, because later values are higher, never lower. If no view is served, the reference
//!    has no counters; the next view discards those values, and they are not compared.
//! 2. The ACQUIRE creates an entry that is deleted immediately. Until then the entry may block
//!    other acquires, so only extends follow such an acquire in a batch.
//!
//! Follow-up commands also run later than usual: an acquire that finds its own token extends the
//! entry afterward. A released token is therefore not reused within a batch, just as real tokens
//! never are. The remaining TTL of another holder's entry is read afterward too, and is not
//! compared within batches. When an exclusive request finds readers, their TTL is read afterward in
//! every encoding.
//!
//! The single-command encoding adds two differences, also within batches. Keys that could not be
//! set together consume counter values that are never granted. If a release removes no entry, the
//! key's value is read afterward, so the test does not compare whether it is missing or belongs to
//! another program.
//!
//! Readers share a key through a sorted set, which other requests encounter too. The entry that a
//! repeated acquire extends afterward must still exist, so no token is downgraded in the same
//! batch.
//!
//! `RINGLOCK_SEED` reproduces a run.

mod generator;
mod pair;
mod state;

use std::collections::HashSet;
use std::time::Instant;

use rand::RngExt;
use ringlock::unstable::node::redis::{Encoding, RedisNode, RedisOptions};
use ringlock_proto::node::message::{Reply, Request, ViewId};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::node::{ask, submit_together};
use ringlock_test_support::{RedisServer, amount, seed};

use generator::{Generator, KEYS, MANY_KEYS, document};
use pair::{Pair, REQUEST_TIMEOUT};

/// Prints the counts.
fn report(what: &str, pair: &Pair, started: Instant) {
    let Pair {
        encoding,
        requests,
        of_readers,
        replies,
        ..
    } = pair;
    let took = started.elapsed();
    println!(
        "{what}, {encoding:?}: {requests} requests, {of_readers} of readers, 0 differences, \
         {took:.1?} {replies:?}"
    );
}

/// Whether a run must go on, because some kind of reply has hardly been compared.
fn lacks_replies(pair: &Pair) -> bool {
    let Pair {
        requests, replies, ..
    } = pair;
    let kinds = [
        "Granted",
        "Holder",
        "Busy",
        "Permits",
        "Full",
        "Kept",
        "Made",
        "Lost",
        "Released",
        "Missing",
        "Foreign",
        "Stale",
        "Status",
        "Document",
        "PriorState",
        "Done",
        "Refused",
    ];
    // A SWAP succeeds only where the key is not read.
    let rare = ["Swapped", "Promised", "Promised(Some", "Preempted"];
    let often = kinds.map(|kind| (kind, amount(3, 50)));
    let at_times = rare.map(|kind| (kind, amount(1, 12)));
    let is_lacking =
        |(kind, least): &(&str, usize)| replies.get(*kind).is_none_or(|count| count < least);
    let lacking = often.into_iter().chain(at_times).find(is_lacking);
    assert!(
        lacking.is_none() || *requests < amount(30_000, 500_000),
        "fewer than {lacking:?}"
    );
    lacking.is_some()
}

/// How often the server received a command.
fn calls(pair: &mut Pair, command: &str) -> usize {
    let info: redis::InfoDict = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut pair.client)
        .expect("INFO");
    let stats: Option<String> = info.get(&format!("cmdstat_{command}"));
    let stats = stats.unwrap_or_default();
    let calls = stats
        .strip_prefix("calls=")
        .and_then(|stats| stats.split(',').next());
    calls.map_or(0, |calls| calls.parse().expect("a number"))
}

const FORGETFUL: [&str; 4] = ["--save", "", "--appendonly", "no"];

/// One request at a time, on slots that keys share.
async fn one_by_one(edition: Edition, encoding: Encoding) {
    let server = RedisServer::start_edition(edition, &FORGETFUL);
    let (started, seed) = (Instant::now(), seed());
    let mut generator = Generator::new(seed, false);
    let mut pair = Pair::new(edition, encoding, server);
    while pair.requests < amount(2_500, 25_000) || lacks_replies(&pair) {
        let step = generator.step(&pair.status());
        pair.take(step).await;
        if pair.requests.is_multiple_of(50) {
            pair.compare_states().await;
        }
    }
    pair.compare_states().await;
    report("one by one", &pair, started);
    if edition == Edition::Valkey && encoding == Encoding::Command {
        // Readers are released by a script.
        assert!(calls(&mut pair, "delifeq") > pair.requests / 20);
    }
}

/// Many concurrent requests, which the node batches freely. It may change the
/// order of requests for different keys: each key has its own slot, so that no
/// key affects another's counts.
async fn in_batches(edition: Edition, encoding: Encoding) {
    let mut generator = Generator::new(seed(), true);
    let mut pair = batches(edition, encoding, &mut generator, |pair| {
        pair.requests < amount(6_000, 60_000)
    })
    .await;
    if edition == Edition::Valkey && encoding == Encoding::Command {
        let together = calls(&mut pair, "msetex");
        println!("keys were set together {together} times");
        assert!(together > amount(6, 60), "{together}");
    }
}

/// The same, mostly by readers and by writers that wait for them.
async fn with_readers(edition: Edition, encoding: Encoding) {
    let mut generator = Generator::new(seed(), true);
    generator.are_readers = true;
    batches(edition, encoding, &mut generator, |pair| {
        pair.of_readers < amount(4_000, 100_000)
    })
    .await;
}

/// Sends batches for as long as `goes_on` says.
async fn batches(
    edition: Edition,
    encoding: Encoding,
    generator: &mut Generator,
    goes_on: impl Fn(&Pair) -> bool,
) -> Pair {
    let server = RedisServer::start_edition(edition, &FORGETFUL);
    let started = Instant::now();
    let mut pair = Pair::new(edition, encoding, server);
    pair.is_batched = true;
    let is_late = pair.sends_commands();
    while goes_on(&pair) || lacks_replies(&pair) {
        let mut requests = Vec::new();
        let mut is_tainted = false;
        let mut repeated = HashSet::new();
        if encoding == Encoding::Command && !generator.are_readers {
            // Where most keys are held, setting them together is soon given up.
            let is_easy = pair.requests < amount(4_500, 30_000);
            generator.keys = if is_easy { MANY_KEYS } else { KEYS };
            generator.ttls = generator.pick(&[1, 5]);
        }
        if generator.keys == MANY_KEYS {
            requests = pair.releases();
            requests.iter().for_each(|request| {
                pair.expect(request.clone());
            });
        }
        let most = if generator.keys == MANY_KEYS { 30 } else { 400 };
        for _ in 0..generator.rng.random_range(1..most) {
            let request = generator.request(&pair.status());
            let taints = is_late && pair.is_stale(&request);
            let is_extend = matches!(request, Request::Extend { .. });
            // Few requests taint the batch; otherwise most would be extends.
            if (is_tainted && !is_extend)
                || (taints && generator.rng.random_range(0..50) > 0)
                || pair.revives(&request, &repeated)
            {
                continue;
            }
            is_tainted |= taints;
            if is_late {
                repeated.extend(pair.repeats(&request));
            }
            pair.expect(request.clone());
            requests.push(request);
        }
        let inbox = submit_together(&pair.node, requests, REQUEST_TIMEOUT);
        let answers = inbox.all(REQUEST_TIMEOUT).await;
        let numbered = answers.iter().enumerate();
        numbered.for_each(|(number, got)| pair.compare(number, got));
        pair.compare_states().await;
    }
    report("in batches", &pair, started);
    pair
}

/// A server that restarts with its data, as another incarnation.
async fn with_restarts(edition: Edition, encoding: Encoding) {
    let durable = ["--appendonly", "yes", "--appendfsync", "always"];
    let server = RedisServer::start_edition(edition, &durable);
    let (started, seed) = (Instant::now(), seed());
    let mut generator = Generator::new(seed, false);
    let mut pair = Pair::new(edition, encoding, server);
    while pair.requests < 1_400 || lacks_replies(&pair) {
        for _ in 0..300 {
            let step = generator.step(&pair.status());
            pair.take(step).await;
        }
        pair.compare_states().await;
        pair.restart().await;
        pair.compare_states().await;
        for _ in 0..50 {
            let step = generator.step(&pair.status());
            pair.take(step).await;
        }
        pair.settle().await;
    }
    report("with restarts", &pair, started);
}

/// The node itself records, in its own clock, when its quarantine began: a
/// router that takes over keeps the time, and a node that was let in starts
/// again.
#[tokio::test]
async fn a_takeover_keeps_the_time_in_quarantine() {
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &FORGETFUL);
        let node = RedisNode::new(&server.url(), RedisOptions::default()).expect("a node");
        let mut client = server.client();
        let quarantine = async |from: Option<&str>, serving, to: &str| {
            let request = Request::Quarantine {
                expected_nonce: from.map(Into::into),
                expected_view: serving,
                nonce: to.into(),
            };
            assert_eq!(ask(&node, request, REQUEST_TIMEOUT).await, Ok(Reply::Done));
        };
        let span = async || match ask(&node, Request::PriorState, REQUEST_TIMEOUT).await {
            Ok(Reply::PriorState(past)) => (past.epoch, past.quarantined_for),
            other => panic!("{edition:?}: {other:?}"),
        };
        let mut since = |new: Option<u64>| -> Option<u64> {
            let set = |new| {
                redis::cmd("HSET")
                    .arg("ringlock!m")
                    .arg("since")
                    .arg(new)
                    .take()
            };
            if let Some(new) = new {
                let _: u64 = set(new).query(&mut client).expect("HSET");
            }
            redis::cmd("HGET")
                .arg("ringlock!m")
                .arg("since")
                .query(&mut client)
                .expect("HGET")
        };
        assert_eq!(span().await, (0, None));
        quarantine(None, None, "n1").await;
        assert!(span().await.1.expect("a span") < REQUEST_TIMEOUT);
        since(Some(1_000));
        quarantine(Some("n1"), None, "n2").await;
        assert_eq!(since(None), Some(1_000));
        assert!(span().await.1.expect("a span") > REQUEST_TIMEOUT);
        let view = ViewId {
            epoch: 7,
            digest: 1,
        };
        let adopt = Request::Adopt {
            view,
            document: document(view),
            nonce: "n2".into(),
        };
        assert_eq!(ask(&node, adopt, REQUEST_TIMEOUT).await, Ok(Reply::Done));
        assert_eq!((since(None), span().await), (None, (7, None)));
        // A leftover of a version that does not know the field: it does not
        // count.
        since(Some(1_000));
        assert_eq!(span().await, (7, None));
        quarantine(Some("n2"), Some(view), "n3").await;
        let (epoch, in_quarantine) = span().await;
        assert!(in_quarantine.expect("a span") < REQUEST_TIMEOUT);
        assert_eq!(epoch, 7);
        // Nor does another incarnation's record.
        since(Some(1_000));
        let _: u64 = redis::cmd("HSET")
            .arg("ringlock!m")
            .arg("inc")
            .arg("elsewhere")
            .query(&mut client)
            .expect("HSET");
        assert_eq!(span().await, (7, None));
    }
}

/// Defines a test for each workload and each encoding.
macro_rules! on {
    ($on:ident, $module:ident $(, $attribute:meta)?) => {
        mod $module {
            on!(@workload $on, one_by_one $(, $attribute)?);
            on!(@workload $on, in_batches $(, $attribute)?);
            on!(@workload $on, with_restarts $(, $attribute)?);
        }
    };
    (@workload $on:ident, $workload:ident $(, $attribute:meta)?) => {
        mod $workload {
            use crate::differential::{Edition, Encoding, $workload};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])?
            async fn by_script() {
                $workload(Edition::$on, Encoding::Script).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])?
            async fn by_pipeline() {
                $workload(Edition::$on, Encoding::Pipeline).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])?
            async fn by_command() {
                $workload(Edition::$on, Encoding::Command).await;
            }
        }
    };
}

on!(System, on_system);
on!(Valkey, on_valkey, ignore = "needs Valkey: scripts/check.sh");

/// It has no `SET … NX GET`: every encoding falls back to scripts there.
mod on_redis_62 {
    use crate::differential::{Edition, Encoding};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis 6.2: scripts/check.sh"]
    async fn one_by_one() {
        crate::differential::one_by_one(Edition::Redis62, Encoding::Command).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis 6.2: scripts/check.sh"]
    async fn in_batches() {
        crate::differential::in_batches(Edition::Redis62, Encoding::Command).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis 6.2: scripts/check.sh"]
    async fn with_restarts() {
        crate::differential::with_restarts(Edition::Redis62, Encoding::Command).await;
    }
}

/// Every encoding has the same form for readers: one for each server is enough.
mod of_readers {
    use crate::differential::{Edition, Encoding};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn on_system() {
        crate::differential::with_readers(Edition::System, Encoding::Pipeline).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Valkey: scripts/check.sh"]
    async fn on_valkey() {
        crate::differential::with_readers(Edition::Valkey, Encoding::Command).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis 6.2: scripts/check.sh"]
    async fn on_redis_62() {
        crate::differential::with_readers(Edition::Redis62, Encoding::Script).await;
    }
}

#[tokio::test]
async fn timers_run_as_specified() {
    const STEP: std::time::Duration = std::time::Duration::from_secs(10 * 3600);
    let view = ringlock::rebalancer::ViewId {
        epoch: 1,
        digest: 1,
    };
    let timers = |view, start: &str, stop: &str| Request::Timers {
        view,
        update: Box::new(ringlock_proto::node::timer_table::TimerUpdate {
            start: start.split_whitespace().map(Into::into).collect(),
            stop: stop.split_whitespace().map(Into::into).collect(),
        }),
    };
    let quarantine = Request::Quarantine {
        expected_nonce: None,
        expected_view: None,
        nonce: "n".into(),
    };
    let adopt = Request::Adopt {
        view,
        document: "\"n\"".into(),
        nonce: "n".into(),
    };
    let many: Vec<_> = (1_000..2_030).map(|it| it.to_string()).collect();
    let kept: Vec<_> = many[6..].iter().map(|it| format!("{it}=0")).collect();
    let kept = kept.join(" ");
    // Ten hours pass after each request.
    let steps = [
        (quarantine, None),
        (timers(view, "early", ""), None),
        (adopt, None),
        (timers(view, "a:1 a:2 b", ""), Some("a:1=0 a:2=0 b=0")),
        (
            timers(ringlock::rebalancer::ViewId { epoch: 2, ..view }, "c", "a"),
            None,
        ),
        (timers(view, "a:2 d", "a:"), Some("a:2=0 b=20 d=0")),
        (timers(view, "", ""), Some("a:2=10 b=30 d=10")),
        (timers(view, "b", "a"), Some("b=40 d=20")),
        (timers(view, "d", ""), Some("d=30")),
        (timers(view, &many.join(" "), ""), Some(&*kept)),
    ];
    let hours = |reply| {
        let Reply::Timers(report) = reply else {
            return None;
        };
        assert!(report.accepts_writes);
        let ages = report.ages?.into_iter();
        let ages: Vec<_> = ages
            .map(|(name, age)| format!("{name}={}", age.as_secs() / 3600))
            .collect();
        Some(ages.join(" "))
    };
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &FORGETFUL);
        let node = RedisNode::new(&server.url(), RedisOptions::default()).expect("a node");
        let mut table = ringlock_proto::node::lock_table::LockTable::new("run");
        for ((request, expected), step) in steps.iter().zip(0..) {
            let specified = table.apply(ringlock::Instant::default() + STEP * step, request);
            let found = ask(&node, request.clone(), REQUEST_TIMEOUT).await;
            for reply in [specified, found.expect("a reply")] {
                assert_eq!(
                    hours(reply).as_deref(),
                    *expected,
                    "{edition:?}, step {step}"
                );
            }
            server.age_timers(STEP);
        }
        assert_refusals_are_reported(edition, &server, &node, |name| timers(view, name, "")).await;
    }
}

async fn assert_refusals_are_reported(
    edition: Edition,
    server: &RedisServer,
    node: &RedisNode,
    start: impl Fn(&str) -> Request,
) {
    // Redis 6.2 does not apply the second setting to scripts.
    let count = if edition == Edition::Redis62 { 1 } else { 2 };
    for &setting in &["maxmemory", "min-replicas-to-write"][..count] {
        let set = |value| {
            redis::cmd("CONFIG")
                .arg(("SET", setting, value))
                .exec(&mut server.client())
        };
        set(1).expect("CONFIG");
        let found = ask(node, start(setting), REQUEST_TIMEOUT).await;
        let Ok(Reply::Timers(report)) = found else {
            panic!("{edition:?}: {found:?}")
        };
        assert!(!report.accepts_writes, "{edition:?}, {setting}");
        assert_eq!(
            report.ages.expect("timers").contains_key(setting),
            setting == "maxmemory"
        );
        set(0).expect("CONFIG");
    }
}
