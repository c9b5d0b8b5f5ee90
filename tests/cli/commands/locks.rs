//! `locks` and `release`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use serde_json::Value;

use crate::support::testbed::{Job, OTHER, TOKEN, TTL, Testbed, names, until};
use ringlock_test_support::proxy::Proxy;
use ringlock_test_support::{MARGIN, TEST_TIMEOUT, ms, wait_until};

fn fence_at_most(lock: &Value) -> Option<u64> {
    assert!(lock.get("fence_at_most").is_none(), "{lock}");
    lock["fence_at_most_text"].as_str()?.parse().ok()
}

#[test]
fn locks_are_reported_with_holder_and_fence() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let (human, json) = testbed.both(&["locks"], 0);
    assert!(human.contains("nothing is locked"), "{human}");
    assert_eq!(json["locks"], Value::Array(Vec::new()));

    let job = Job::start(&testbed, &["k"], "echo $RINGLOCK_FENCE; cat");
    let fence: u64 = job.first.parse().expect("a fence");
    testbed.set(0, "stranger", "some uuid", 60_000);
    redis::cmd("SET")
        .arg("ringlock:eternal")
        .arg(TOKEN)
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let (human, json) = testbed.both(&["locks"], 0);
    let locks = json["locks"].as_array().unwrap();
    let keys: Vec<&str> = locks
        .iter()
        .map(|lock| lock["key"].as_str().unwrap())
        .collect();
    assert_eq!(keys, ["eternal", "k", "stranger"]);
    assert_eq!(locks[0]["remaining_ms"], Value::Null);
    assert_eq!(locks[0]["holder"], "web-1:42");
    let k = &locks[1];
    assert_eq!(
        (&k["is_foreign"], &k["is_quorum"]),
        (&false.into(), &true.into())
    );
    // The TTL and the lock delay.
    assert!(k["remaining_ms"].as_u64().unwrap() <= 1_300, "{k}");
    assert_eq!(fence_at_most(k), Some(fence), "nothing else was granted");
    let stranger = &locks[2];
    assert_eq!(
        (&stranger["is_foreign"], &stranger["holder"]),
        (&true.into(), &Value::Null)
    );
    assert_eq!(
        stranger["fence_at_most_text"],
        Value::Null,
        "other programs count no fences"
    );
    assert!(
        human.contains("forever (no expiry)") && human.contains("another program"),
        "{human}"
    );
    assert!(human.contains("release KEY --force"), "{human}");
    for document in [human, json.to_string()] {
        assert!(
            !document.contains(&TOKEN[..32]),
            "a token is a key to the lock: {document}"
        );
    }
    assert_eq!(job.end(true).code, 0);
}

/// Readers are listed one by one, and taken from the key by their labels or together.
#[test]
fn readers_of_a_key() {
    let testbed = Testbed::new(3, 3);
    testbed.configure(&testbed.urls(), 3, "shared_leases = true");
    testbed.init();
    let read = |label: &str| {
        let label = format!("shared_leases = true\nlabel = \"{label}\"");
        testbed.configure(&testbed.urls(), 3, &label);
        Job::start(&testbed, &["k", "--shared", "--ttl", TTL], "echo; cat")
    };
    let plan = testbed.run(&["plan", "shared-leases", "off"]).stderr;
    assert!(plan.contains("shared_leases is turned off"), "{plan}");
    let jobs = ["one", "two", "three"].map(read);
    assert_eq!(testbed.run(&["exec", "k", "-n", "--", "true"]).code, 6);
    let (human, json) = testbed.both(&["locks"], 0);
    let of = |json: &Value| -> Vec<String> {
        let locks = json["locks"].as_array().unwrap();
        assert!(locks.iter().all(|lock| lock["is_shared"] == true), "{json}");
        assert!(locks.iter().all(|lock| lock["on_replicas"] == 3), "{json}");
        let holder = |lock: &Value| lock["holder"].as_str().unwrap().to_owned();
        let mut holders: Vec<String> = locks.iter().map(holder).collect();
        holders.sort();
        holders
    };
    assert_eq!(of(&json), ["one", "three", "two"]);
    assert!(human.contains("two, shared"), "{human}");
    let taken = testbed.run(&["release", "k", "--force", "--holder", "two"]);
    assert_eq!(taken.code, 0, "{taken:?}");
    let (_, json) = testbed.both(&["locks", "--key", "k"], 0);
    assert_eq!(of(&json), ["one", "three"]);
    let (text, json) = testbed.both(&["release", "k", "--force", "--holder", "two"], 0);
    assert!(
        text.contains("nothing was released") && text.contains("three"),
        "{text}"
    );
    assert_eq!(json["other_holders"].as_array().unwrap().len(), 2);
    assert_eq!(testbed.run(&["release", "k", "--force"]).code, 0);
    assert_eq!(testbed.run(&["exec", "k", "-n", "--", "true"]).code, 0);
    for job in jobs {
        job.end(true);
    }
}

/// The program cannot know whether a caller holds it, and asks its router to let go of
/// it before it releases it by force.
#[test]
fn a_lock_may_be_idle() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    testbed.set(0, "kept", &format!("{TOKEN}\t000000ab"), 60_000);
    let (human, json) = testbed.both(&["locks"], 0);
    let kept = &json["locks"][0];
    assert_eq!(
        (&kept["holder"], &kept["may_be_idle"]),
        (&"web-1:42".into(), &true.into())
    );
    assert!(human.contains("web-1:42, may be idle"), "{human}");
    let mut router = testbed.servers[0].client();
    let mut router = router.as_pubsub();
    router.subscribe("ringlock!r:000000ab").unwrap();
    assert_eq!(testbed.run(&["release", "kept", "--force"]).code, 0);
    let message = router.get_message().unwrap();
    assert_eq!(message.get_payload_bytes(), b"kept");
}

#[test]
fn the_highest_fence_of_a_key_is_its_own_nodes() {
    let testbed = Testbed::new(2, 1);
    testbed.init();
    let owner = |key: &str| testbed.run(&["route", key, "--json"]).json()["owner"].clone();
    let other = (0..).map(|index| format!("o/{index}"));
    let other = other
        .into_iter()
        .find(|key| owner(key) != owner("k"))
        .unwrap();
    for _ in 0..5 {
        assert_eq!(testbed.run(&["exec", &other, "--", "true"]).code, 0);
    }
    let job = Job::start(&testbed, &["k"], "echo $RINGLOCK_FENCE; cat");
    let (_, json) = testbed.both(&["locks"], 0);
    let reported = fence_at_most(&json["locks"][0]).unwrap().to_string();
    assert_eq!(reported, job.first, "the other node has counted further");
    assert_eq!(job.end(true).code, 0);
}

#[test]
fn locks_are_chosen_by_key_and_prefix_and_cut_short() {
    let testbed = Testbed::new(2, 1);
    testbed.init();
    for index in 0..50 {
        testbed.set(index % 2, format!("x/{index:02}"), TOKEN, 60_000);
    }
    for key in [&b"y*"[..], b"y1", b"y[1]", b"z\xff\n"] {
        testbed.set(usize::from(testbed.owner(key) == "b"), key, TOKEN, 60_000);
    }
    let listed = |arguments: &[&str], code| {
        let (human, json) = testbed.both(&[&["locks"], arguments].concat(), code);
        let locks = json["locks"].as_array().unwrap().clone();
        let keys: Vec<String> = locks
            .iter()
            .map(|lock| lock["key"].as_str().unwrap().to_owned())
            .collect();
        let is_cut = json["is_cut_short"] == true;
        assert_eq!(human.contains("truncated"), is_cut, "{human}");
        (keys, is_cut)
    };
    let reported = |arguments: &[&str]| listed(arguments, 0);
    assert_eq!(reported(&["--prefix", "x/"]).0.len(), 50);
    assert_eq!(
        reported(&["--prefix", "y*"]),
        (vec!["y*".to_owned()], false)
    );
    assert_eq!(
        reported(&["--prefix", "y["]),
        (vec!["y[1]".to_owned()], false)
    );
    assert_eq!(reported(&["--key", "y1"]), (vec!["y1".to_owned()], false));
    assert_eq!(reported(&["--key", "nothing"]), (Vec::new(), false));
    assert_eq!(
        reported(&["--prefix", "z"]),
        (vec!["z\u{fffd}\n".to_owned()], false)
    );
    assert_eq!(reported(&["--limit", "54"]).0.len(), 54);
    let (keys, is_cut) = listed(&["--limit", "10"], 8);
    assert_eq!((keys.len(), is_cut), (10, true));
    let raw = testbed.run(&[
        OsStr::new("locks"),
        OsStr::new("--key"),
        OsStr::from_bytes(b"z\xff\n"),
    ]);
    assert!(raw.stdout.contains("web-1:42"), "{raw:?}");
}

#[test]
fn a_key_is_read_on_every_node_if_its_place_is_in_doubt() {
    let mut testbed = Testbed::new(3, 1);
    testbed.init();
    let (key, mut urls) = (testbed.key_of("a"), testbed.urls());
    let lookup = ["locks", "--key", &key];
    testbed.set(0, &key, TOKEN, 60_000);
    urls.swap(0, 1);
    testbed.configure(&urls, 1, "");
    let (human, json) = testbed.both(&lookup, 0);
    assert!(human.contains("web-1:42"), "{human}");
    let obstacle = json["keys"][0]["obstacle"].as_str().unwrap();
    assert!(obstacle.contains("cannot connect: "), "{json}");
    testbed.configure(&testbed.urls(), 1, "");
    testbed.servers[1].kill();
    assert_eq!(testbed.run(&lookup).code, 0, "b cannot have the key");
    // The two may have gone on without a.
    testbed.servers[2].kill();
    assert_eq!(testbed.run(&lookup).code, 4);
}

#[test]
fn a_key_is_lockable_once_a_connect_would_end_its_quarantine() {
    for nodes in [1, 3] {
        let mut testbed = Testbed::with_times(nodes, nodes, 1, "");
        let key = testbed.key_of("a");
        testbed.servers[0].restart();
        let exec = ["exec", "-n", &key, "--", "true"];
        // Returns true if the other nodes time the wait too.
        let age = |time| {
            testbed.servers[0].age_quarantine(time);
            (testbed.servers[1..].iter()).all(|it| it.age_timers(time) > 0)
        };
        // This starts the quarantine. Without a majority, a connect would wait for its end.
        match nodes {
            1 => _ = testbed.interrupt(&["init"], "have expired"),
            _ => until("the wait has begun", || {
                assert_ne!(testbed.run(&exec).code, 0);
                age(ms(0))
            }),
        }
        let lookup = ["locks", "--key", &key, "--json"];
        let is_lockable = || testbed.run(&lookup).json()["keys"][0]["is_lockable"] == true;
        assert!(!is_lockable());
        wait_until(6 * TEST_TIMEOUT, "the quarantine is over", || {
            age(ms(1_000)) && is_lockable()
        });
        // The timers have started later than the quarantine, and the estimate does not read them.
        for server in &testbed.servers[1..] {
            server.age_timers(MARGIN);
        }
        let run = testbed.run(&exec);
        assert_eq!(run.code, 0, "{nodes} nodes: {run:?}");
    }
}

#[test]
fn locks_of_a_quorum_are_counted_by_token() {
    let mut testbed = Testbed::new(3, 3);
    testbed.init();
    let job = Job::start(&testbed, &["k"], "echo $RINGLOCK_FENCE; cat");
    let fence: u64 = job.first.parse().expect("a fence");
    for (node, token) in [(0, TOKEN), (1, OTHER), (2, TOKEN)] {
        testbed.set(node, "split", token, 60_000);
    }
    let (human, json) = testbed.both(&["locks"], 0);
    let locks = json["locks"].as_array().unwrap();
    assert_eq!(locks.len(), 3, "{json}");
    assert!(fence_at_most(&locks[0]).unwrap() >= fence, "{json}");
    assert_eq!(locks[0]["on_replicas"], 3);
    let votes = |lock: &Value| (lock["on_replicas"].as_u64(), lock["is_quorum"].as_bool());
    let of = |holder: &str| locks.iter().find(|lock| lock["holder"] == holder).unwrap();
    assert_eq!(votes(of("web-1:42")), (Some(2), Some(true)));
    assert_eq!(names(&of("web-1:42")["on"]), ["a", "c"]);
    assert_eq!(votes(of("web-2:43")), (Some(1), Some(false)));
    assert!(human.contains("1 of 3: NO quorum"), "{human}");
    assert_eq!(job.end(true).code, 0);

    // One node is not enough to determine fences.
    testbed.servers[0].kill();
    let (human, json) = testbed.both(&["locks", "--key", "split"], 4);
    assert_eq!(json["unasked"][0]["node"], "a");
    assert!(human.contains("node a was skipped"), "{human}");
    assert!(
        json["locks"][0]["fence_at_most_text"].is_string(),
        "two of three know: {json}"
    );
    testbed.servers[1].kill();
    let (_, json) = testbed.both(&["locks", "--key", "split"], 4);
    assert_eq!(
        json["locks"][0]["fence_at_most_text"],
        Value::Null,
        "{json}"
    );
    testbed.servers[2].kill();
    let run = testbed.run(&["locks"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("doctor"), "{run:?}");
}

#[test]
fn release_requires_force() {
    let testbed = Testbed::new(3, 3);
    testbed.init();
    for node in 0..3 {
        testbed.set(node, "k", if node == 1 { OTHER } else { TOKEN }, 60_000);
    }
    let run = testbed.run(&["release", "k"]);
    assert_eq!(run.code, 2, "{run:?}");
    for part in ["web-1:42", "web-2:43", "fencing token", "--force"] {
        assert!(run.stderr.contains(part), "{part}: {run:?}");
    }
    assert!(testbed.get(0, "k").is_some());

    let run = testbed.run(&["release", "k", "--force", "--json"]);
    assert_eq!(run.code, 0, "{run:?}");
    let json = run.json();
    assert_eq!(json["is_released"], true);
    for node in json["nodes"].as_array().unwrap() {
        assert_eq!(node["outcome"], "released", "{json}");
    }
    assert_eq!((0..3).find_map(|node| testbed.get(node, "k")), None);
    let (human, json) = testbed.both(&["release", "k", "--force"], 0);
    assert!(human.contains("was not held"), "{human}");
    assert_eq!(json["nodes"][0]["outcome"], "free");
}

#[test]
fn release_leaves_a_newer_lease_alone() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    testbed.set(0, "k", TOKEN, 60_000);
    let proxy = Proxy::start(testbed.servers[0].socket(), ms(150));
    testbed.configure(&[proxy.url()], 1, "");
    let mut client = testbed.servers[0].client();
    redis::cmd("CONFIG")
        .arg("RESETSTAT")
        .exec(&mut client)
        .unwrap();
    let mut command = testbed.command(&["release", "k", "--force", "--json"]);
    let running = command.spawn().unwrap();
    // The reply to its read is still in flight.
    until("the entry was read", || {
        let info: String = redis::cmd("INFO")
            .arg("commandstats")
            .query(&mut client)
            .unwrap();
        info.contains("cmdstat_getrange:")
    });
    testbed.set(0, "k", OTHER, 60_000);
    let output = running.wait_with_output().unwrap();
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(json["held"][0]["holder"], "web-1:42", "{json}");
    assert_eq!(json["nodes"][0]["outcome"], "newer", "{json}");
    assert_eq!(testbed.get(0, "k").as_deref(), Some(OTHER));
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn release_reports_when_too_few_nodes_were_reached() {
    let mut testbed = Testbed::new(3, 3);
    testbed.init();
    for node in 0..3 {
        testbed.set(node, "k", TOKEN, 60_000);
    }
    testbed.servers[0].kill();
    let run = testbed.run(&["release", "k", "--force", "--json"]);
    assert_eq!(run.code, 0, "two of three are a quorum: {run:?}");
    assert_eq!(run.json()["nodes"][0]["outcome"], "failed");
    testbed.servers[1].kill();
    let run = testbed.run(&["release", "k", "--force", "--json"]);
    assert_eq!(
        (run.code, &run.error()["exit_code"]),
        (3, &3.into()),
        "{run:?}"
    );
    assert_eq!(run.json()["is_released"], false);
}

#[test]
fn release_spares_the_clusters_own_state() {
    let testbed = Testbed::new(1, 1);
    testbed.configure(&testbed.urls(), 1, "key_prefix = \"\"");
    testbed.init();
    let run = testbed.run(&["release", "ringlock!id", "--force"]);
    let mut get = redis::cmd("GET");
    let id: Option<String> = get
        .arg("ringlock!id")
        .query(&mut testbed.servers[0].client())
        .unwrap();
    assert!(id.is_some(), "{run:?}");
    let (_, json) = testbed.both(&["locks"], 0);
    assert_eq!(
        json["locks"],
        Value::Array(Vec::new()),
        "no state is told as a lock"
    );
}

#[test]
fn foreign_data_is_reported_and_left_untouched() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    redis::cmd("RPUSH")
        .arg("ringlock:k")
        .arg("x")
        .exec(&mut testbed.servers[0].client())
        .unwrap();
    let (human, json) = testbed.both(&["locks", "--key", "k"], 0);
    assert!(human.contains("k on a is not a lock"), "{human}");
    assert_eq!(json["no_locks"][0]["on"], "a", "{json}");
    let run = testbed.run(&["release", "k", "--force"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stdout.contains("no lock"), "{run:?}");
    assert!(run.stderr.contains("leaves it alone"), "{run:?}");
    let kind: String = redis::cmd("TYPE")
        .arg("ringlock:k")
        .query(&mut testbed.servers[0].client())
        .unwrap();
    assert_eq!(kind, "list");
}

#[test]
fn an_entry_without_expiry_can_be_released() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    for value in [TOKEN, "a stranger's"] {
        redis::cmd("SET")
            .arg("ringlock:k")
            .arg(value)
            .exec(&mut testbed.servers[0].client())
            .unwrap();
        let run = testbed.run(&["release", "k"]);
        assert_eq!(run.code, 2, "{run:?}");
        assert!(run.stderr.contains("forever (no expiry)"), "{run:?}");
        let run = testbed.run(&["release", "k", "--force"]);
        assert_eq!(run.code, 0, "{run:?}");
        assert_eq!(testbed.get(0, "k"), None);
    }
}

/// The holder's lease is kept alive continuously, and must not return.
#[test]
fn a_force_released_key_stays_free() {
    let testbed = Testbed::new(3, 3);
    testbed.init();
    let job = Job::start(&testbed, &["k"], "echo held; cat");
    let run = testbed.run(&["release", "k", "--force"]);
    assert_eq!(run.code, 0, "{run:?}");
    let begun = std::time::Instant::now();
    // Another holder takes the key and releases it.
    assert_eq!(testbed.run(&["exec", "k", "--", "true"]).code, 0);
    let run = job.end(false);
    println!("the holder has ended after {:?}", begun.elapsed());
    assert_eq!(run.code, 7, "{run:?}");
    assert!(run.stderr.contains("lost"), "{run:?}");
    assert_eq!((0..3).find_map(|node| testbed.get(node, "k")), None);
}
