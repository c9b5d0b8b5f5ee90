//! Checks what `status` says about three servers in various conditions, by locking keys.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use ringlock::{Config, Router};
use ringlock_test_support::{RedisServer, wait_until};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::servers::{fill, run};
use crate::support::testbed::{Testbed, until};

const TIMES: &str = "max_ttl = \"6s\"\nview_lease = \"2s\"\nfailover = true";

/// A readmission, for which `status` gives no time before a router has begun it.
const READMISSION: Duration = Duration::from_secs(9);

/// How long a connect and a lock may each take. Nothing heals that soon.
const WAIT: Duration = Duration::from_secs(2);

/// The sample of keys, and by how much its shares may differ from the ring's.
const KEYS: usize = 150;
const SAMPLING_ERROR: f64 = 0.12;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    Healthy,
    Dead,
    Frozen,
    Full,
    CannotSave,
    ReadOnly,
    Restarted,
    WrongPassword,
    Unsuitable,
}

use Condition::*;

const FAULTS: [Condition; 8] = [
    Dead,
    Frozen,
    Full,
    CannotSave,
    ReadOnly,
    Restarted,
    WrongPassword,
    Unsuitable,
];

impl Condition {
    /// `primary` is a port that never answers.
    fn cause(self, server: &mut RedisServer, primary: u16) {
        let set = |server: &RedisServer, name, value| run(server, &["CONFIG", "SET", name, value]);
        match self {
            Healthy => {}
            Dead => server.kill(),
            Frozen => server.freeze(),
            Full => fill(server),
            CannotSave => {
                std::fs::create_dir(server.directory().join("dump.rdb")).unwrap();
                set(server, "save", "3600 1");
                run(server, &["BGSAVE"]);
                until("the save has failed", || {
                    server.info("rdb_last_bgsave_status").as_deref() == Some("err")
                });
            }
            ReadOnly => run(server, &["REPLICAOF", "127.0.0.1", &primary.to_string()]),
            Restarted => server.restart(),
            WrongPassword => set(server, "requirepass", "rotated"),
            Unsuitable => {
                set(server, "maxmemory", "1gb");
                set(server, "maxmemory-policy", "allkeys-lru");
            }
        }
    }
}

/// What `status` has said.
struct Claims {
    text: String,
    json: Value,
}

impl Claims {
    fn read(testbed: &Testbed) -> Self {
        Self {
            text: testbed.run(&["status"]).stdout,
            json: testbed.run(&["status", "--json"]).json(),
        }
    }

    /// Returns the share of the keys that are said to be blocked.
    fn blocked(&self) -> f64 {
        match &self.text {
            text if text.starts_with("all keys can be locked") => 0.0,
            text if text.starts_with("no key can be locked") => 1.0,
            _ => self.json["outages"][0]["blocked"].as_f64().unwrap(),
        }
    }

    fn time_to_heal(&self) -> Option<Duration> {
        let nodes = self.json["nodes"].as_array().unwrap().iter();
        let longest = nodes.filter_map(|it| it["ready_in_ms"].as_u64()).max();
        longest.map(Duration::from_millis)
    }
}

/// A new process, which may have failed to connect.
struct Process {
    router: Option<Router>,
    runtime: Runtime,
}

impl Process {
    fn start(testbed: &Testbed) -> Self {
        let (runtime, config) = (Runtime::new().unwrap(), Config::load(testbed.file()));
        let connect = async { tokio::time::timeout(WAIT, Router::connect(config.unwrap())).await };
        let router = runtime.block_on(connect).ok().and_then(Result::ok);
        Self { router, runtime }
    }

    /// Returns the errors for the keys of the sample that cannot be locked.
    fn errors(&self) -> Vec<String> {
        let Some(router) = &self.router else {
            return vec!["not connected".into(); KEYS];
        };
        let lock = async |key: usize| {
            let guard = router.acquire(key).wait(WAIT).await?;
            _ = guard.release().await;
            Ok::<_, ringlock::Error>(())
        };
        let results = self.runtime.block_on(join_all((0..KEYS).map(lock)));
        let errors = results.into_iter().filter_map(Result::err);
        errors.map(|error| format!("{error:#}")).collect()
    }

    fn check(&self, claims: &Claims, case: &str) {
        let (errors, said) = (self.errors(), claims.blocked());
        let found = errors.len() as f64 / KEYS as f64;
        let tolerance = if said.fract() == 0.0 {
            0.0
        } else {
            SAMPLING_ERROR
        };
        let (text, first) = (&claims.text, errors.first());
        assert!(
            (found - said).abs() <= tolerance,
            "{case}: {found} are blocked: {first:?}\n{text}"
        );
        let is_promised = ["take its keys", "keys fail over"]
            .iter()
            .any(|it| text.contains(it));
        assert!(
            self.router.is_some() || !is_promised,
            "{case}: no process connects\n{text}"
        );
        let promise = errors.iter().find(|it| it.contains("its keys"));
        assert!(
            promise.is_none() || text.contains("its keys"),
            "{case}: {promise:?}\n{text}"
        );
    }
}

/// The `seed` decides which server has which condition, and which one fails last.
fn status_is_true(mut conditions: [Condition; 3], replicas: usize, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    conditions.shuffle(&mut random);
    let case = format!("{conditions:?}, {replicas} replicas, seed {seed}");
    let mut testbed = Testbed::with_times(3, 3, replicas, TIMES);
    testbed.remove_init_now();
    let primary = TcpListener::bind("127.0.0.1:0").unwrap();
    for (condition, server) in conditions.iter().zip(&mut testbed.servers) {
        condition.cause(server, primary.local_addr().unwrap().port());
    }

    let claims = Claims::read(&testbed);
    let (began, process) = (Instant::now(), Process::start(&testbed));
    process.check(&claims, &case);
    if claims.text.contains("need no action") {
        // A call may be waiting when the time is up, and so may the one before it.
        let stated = claims.time_to_heal().unwrap_or(READMISSION) + 2 * WAIT;
        while !process.errors().is_empty() {
            assert!(
                began.elapsed() < stated,
                "{case}: not healed\n{}",
                claims.text
            );
        }
        wait_until(4 * READMISSION, "the cluster is at rest", || {
            Claims::read(&testbed).time_to_heal().is_none()
        });
        Process::start(&testbed).check(&Claims::read(&testbed), &case);
    }
    drop(process);

    let claims = Claims::read(&testbed);
    if claims.blocked() < 1.0 && !claims.text.contains("one more failure") {
        let mut healthy: Vec<_> = (0..3).filter(|&it| conditions[it] == Healthy).collect();
        healthy.shuffle(&mut random);
        testbed.servers[healthy[0]].kill();
        let blocked = Process::start(&testbed).errors().len();
        assert!(
            blocked < KEYS,
            "{case}: one more failure has stopped every key\n{}",
            claims.text
        );
    }
}

/// Checks the `cases` for sharded keys and for quorums, a few at a time.
fn check_all(cases: &[[Condition; 3]]) {
    for cases in cases.chunks(2) {
        std::thread::scope(|scope| {
            for (&case, replicas) in cases.iter().flat_map(|it| [(it, 1), (it, 3)]) {
                let seed = case
                    .iter()
                    .fold(replicas as u64, |seed, &it| 9 * seed + it as u64);
                scope.spawn(move || status_is_true(case, replicas, seed));
            }
        });
    }
}

#[test]
fn if_a_server_does_not_answer() {
    check_all(&[Dead, Frozen].map(|it| [it, Healthy, Healthy]));
}

#[test]
fn if_a_server_refuses_writes() {
    check_all(&[Full, CannotSave].map(|it| [it, Healthy, Healthy]));
}

#[test]
fn if_a_server_has_restarted_or_is_a_replica() {
    check_all(&[Restarted, ReadOnly].map(|it| [it, Healthy, Healthy]));
}

#[test]
fn if_a_server_is_refused_or_all_are_healthy() {
    check_all(&[WrongPassword, Unsuitable, Healthy].map(|it| [it, Healthy, Healthy]));
}

#[test]
#[ignore = "takes minutes"]
fn for_every_pair_of_conditions() {
    let pairs = (0..FAULTS.len()).flat_map(|first| {
        (FAULTS[first..].iter()).map(move |&second| [FAULTS[first], second, Healthy])
    });
    check_all(&pairs.collect::<Vec<_>>());
}
