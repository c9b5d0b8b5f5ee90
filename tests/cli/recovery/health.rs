//! Checks what `status` says about three servers in various conditions, by locking keys.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use ringlock::{Config, IntoConfig, Router};
use ringlock_test_support::{RedisServer, amount, seed, wait_until};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::servers::{fill, run};
use crate::support::testbed::{TOKEN, Testbed, until};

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

/// Returns the options for a random configuration, which may be one that a connect refuses.
fn random_source(testbed: &Testbed, random: &mut StdRng) -> [String; 2] {
    if random.random_bool(0.3) {
        let edits = [
            "replicas = 3",
            "on_data_loss = \"continue\"",
            "max_ttl = \"40s\"",
            "max_ttl = \"40s\"\non_mismatch = \"refuse\"",
        ];
        let edit = *edits.choose(random).unwrap();
        let setting = edit.split(' ').next().unwrap();
        let text = std::fs::read_to_string(testbed.file()).unwrap();
        let rest = Vec::from_iter(text.lines().filter(|it| !it.starts_with(setting))).join("\n");
        let file = testbed.file().with_file_name("edited.toml");
        std::fs::write(
            &file,
            rest.replace("[router]", &format!("[router]\n{edit}")),
        )
        .unwrap();
        return ["--config".into(), file.display().to_string()];
    }
    let mut urls = testbed.urls();
    urls.shuffle(random);
    urls.truncate(random.random_range(1..=3));
    let setting = ["", "", "init=never", "replicas=3", "on_data_loss=continue"]
        .choose(random)
        .unwrap();
    let separator = if urls[0].contains('?') { "&" } else { "?" };
    urls[0] += &format!("{separator}connect_timeout=1s&{setting}");
    ["--nodes".into(), urls.join(",")]
}

/// Compares `status` with a connect, and `locks --key` with `exec -n`. Returns how often each has succeeded.
fn compare_with_a_process(seed: u64) -> [usize; 2] {
    let mut random = StdRng::seed_from_u64(seed);
    // Nothing that a connect does can heal these conditions in time.
    let faults = [Dead, Full, CannotSave, WrongPassword, Unsuitable];
    let conditions = [(); 3].map(|()| {
        if random.random_bool(0.25) {
            *faults.choose(&mut random).unwrap()
        } else {
            Healthy
        }
    });
    let replicas = [1, 3][random.random_range(0..2)];
    let servers = (0..3).map(|_| RedisServer::start_on_tcp(&[]).0).collect();
    let mut testbed = Testbed::from_servers(servers, replicas);
    testbed.init();
    testbed.remove_init_now();
    for node in (0..3).filter(|_| random.random()) {
        testbed.set(node, "0", TOKEN, 600_000);
    }
    for (condition, server) in conditions.iter().zip(&mut testbed.servers) {
        condition.cause(server, 0);
    }
    let mut successes = [0; 2];
    for _ in 0..3 {
        let [option, value] = random_source(&testbed, &mut random);
        let case = format!("seed {seed}: {conditions:?}, {replicas} replicas, {option} {value}");
        let run = |words: &[&str]| testbed.run(&[&[&*option, &*value], words].concat());
        let status = run(&["status", "--json"]);
        let connect = async {
            let config = if option == "--config" {
                Config::load(&value)?
            } else {
                value.as_str().into_config()?
            };
            Router::connect(config).await.map(drop)
        };
        let connected = Runtime::new().unwrap().block_on(connect);
        let is_usable = status.code == 0
            || status.code == 4 && status.json().get("connect_error") == Some(&Value::Null);
        assert_eq!(
            is_usable,
            connected.is_ok(),
            "{case}: {connected:?} {status:?}"
        );
        successes[0] += usize::from(is_usable);
        for key in ["0", "1", "2"] {
            let found = run(&["locks", "--json", "--key", key]);
            let is_lockable =
                !found.stdout.is_empty() && found.json()["keys"][0]["is_lockable"] == true;
            let job = run(&["exec", "-n", key, "--", "true"]);
            assert_eq!(
                is_lockable,
                job.code == 0,
                "{case}, key {key}: {job:?} {found:?}"
            );
            successes[1] += usize::from(is_lockable);
        }
    }
    successes
}

#[test]
fn the_verdicts_are_those_of_a_process() {
    let (first, rounds) = (seed() * 1_000, amount(3, 30) as u64);
    let mut successes = [0; 2];
    for round in 0..rounds {
        std::thread::scope(|scope| {
            let cases = [0, 1, 2, 3]
                .map(|it| scope.spawn(move || compare_with_a_process(first + 4 * round + it)));
            for case in cases {
                let own = case.join().unwrap();
                successes = [0, 1].map(|it| successes[it] + own[it]);
            }
        });
    }
    let configurations = 12 * rounds as usize;
    assert!((1..configurations).contains(&successes[0]), "{successes:?}");
    assert!(
        (1..3 * successes[0]).contains(&successes[1]),
        "{successes:?}"
    );
}

#[test]
fn a_range_of_tokens_that_cannot_be_renewed_is_named() {
    let mut testbed = Testbed::new(2, 1);
    testbed.init();
    run(
        &testbed.servers[0],
        &["HSET", "ringlock!c", "1/0/0", &i64::MAX.to_string()],
    );
    let is_named = |testbed: &Testbed| {
        testbed
            .run(&["status"])
            .stdout
            .contains("cannot be renewed")
    };
    assert!(!is_named(&testbed));
    testbed.servers[1].kill();
    assert!(is_named(&testbed));
}

#[test]
fn a_state_that_needs_an_action_has_a_command_that_runs_as_printed() {
    let testbed = Testbed::new(3, 1);
    testbed.init();
    fill(&testbed.servers[1]);
    let nodes = testbed.urls().join(",");
    let status = testbed.run(&["--nodes", &nodes, "status", "--json"]).json();
    let command = status["next"][0].as_str().unwrap();
    assert!(status["steps"].to_string().contains(command), "{status}");
    std::fs::remove_file(testbed.file()).unwrap();
    let diagnosis = testbed.shell(command);
    assert!(diagnosis.stdout.contains("maxmemory"), "{diagnosis:?}");
}
