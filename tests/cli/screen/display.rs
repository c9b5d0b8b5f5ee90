//! Output is accurate for keys of any bytes and length, and incomplete lists say what is missing.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use serde_json::Value;

use crate::support::terminal::Terminal;
use crate::support::testbed::{Job, TOKEN, TTL, Testbed};
use ringlock_test_support::RedisServer;
use ringlock_test_support::edition::Edition;

/// Other clients may give a key any bytes. Sorted.
const KEYS: [&[u8]; 7] = [
    b"a\nb",
    b"c\t\x1b[31m\r",
    "d\u{202e}e\u{200b}\u{feff}\u{2028}f".as_bytes(),
    b"g '\"\\n: - #",
    b"h\xff\xfe\n",
    b"i ",
    b"~",
];

/// The bytes of a key in a document.
fn key_of(lock: &Value) -> Vec<u8> {
    let text = lock["key"].as_str().unwrap();
    let Some(hex) = lock.get("key_hex") else {
        return text.into();
    };
    assert!(text.contains('\u{fffd}'), "{lock}");
    let digits = hex.as_str().unwrap().as_bytes().chunks(2);
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.map(byte).collect()
}

#[test]
fn a_key_that_is_printed_is_that_key() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    for key in KEYS {
        testbed.set(0, key, TOKEN, 600_000);
    }
    let (human, json) = testbed.both(&["locks"], 0);
    let yaml = testbed.run(&["locks", "-o", "yaml"]).stdout;
    let yaml: Value = yaml_serde::from_str(&yaml).unwrap();
    for document in [&json, &yaml] {
        let locks = document["locks"].as_array().unwrap();
        let keys: Vec<Vec<u8>> = locks.iter().map(key_of).collect();
        assert_eq!(keys, KEYS);
    }
    assert_eq!(human.lines().count(), 1 + KEYS.len(), "{human}");
    let is_seen = |char: char| char == '\n' || (' '..='~').contains(&char);
    assert!(human.chars().all(is_seen), "{human:?}");
    for shown in [
        r"a\nb ",
        r"\t\u{1b}[31m\r ",
        r"h\xff\xfe\n ",
        r"d\u{202e}e\u{200b}",
    ] {
        assert!(human.contains(shown), "{shown}: {human}");
    }

    let names = |format| {
        let output = testbed.command(&["locks", "-o", format]).output().unwrap();
        (output.stdout, String::from_utf8(output.stderr).unwrap())
    };
    let (lines, note) = names("name");
    assert_eq!(lines, [&KEYS.join(&b'\n')[..], b"\n"].concat());
    assert!(note.contains("-o name0"), "{note}");
    let (names, note) = names("name0");
    assert_eq!(note, "");
    // What is printed can be given back.
    for name in names.split_inclusive(|byte| *byte == 0) {
        let key = OsStr::from_bytes(name.strip_suffix(b"\0").unwrap());
        let release = [
            OsStr::new("release"),
            key,
            OsStr::new("--force"),
            OsStr::new("--json"),
        ];
        let run = testbed.run(&release);
        assert_eq!(key_of(&run.json()), key.as_bytes());
        assert_eq!(run.json()["nodes"][0]["outcome"], "released", "{run:?}");
    }
}

/// The longest note that is allowed, wherever a lock has one.
#[test]
fn a_lock_with_a_long_note_is_a_lock() {
    let testbed = Testbed::short(1, 1, 1);
    let file = testbed.plan(&["permits", "api/", "1"]);
    assert_eq!(testbed.run(&["apply", &file]).code, 0);
    let note = "n".repeat(512);
    let noted = ["--note", &note];
    let jobs = [
        &["exec", "deploy"][..],
        &["exec", "--permits", "api/x"],
        &["elect", "leader"],
    ];
    let jobs = jobs.map(|job| {
        let script = ["--", "sh", "-c", "echo held; cat"];
        Job::from_command(&testbed, testbed.command(&[job, &noted, &script].concat()))
    });
    assert!(jobs.iter().all(|job| job.first == "held"));
    let (human, json) = testbed.both(&["locks"], 0);
    assert!(!human.contains("another program"), "{human}");
    let locks = json["locks"].as_array().unwrap();
    let keys: Vec<Vec<u8>> = locks.iter().map(key_of).collect();
    assert!(
        keys.len() == 3 && keys.contains(&b"leader".to_vec()),
        "{json}"
    );
    assert!(
        locks
            .iter()
            .all(|lock| lock["note"] == *note && lock["is_foreign"] == false)
    );
    for release in [&["deploy"][..], &["api/x", "--slot", "0"], &["leader"]] {
        let run = testbed.run(&[&["release"], release, &["--force", "--json"]].concat());
        assert_eq!(
            (run.code, &run.json()["nodes"][0]["outcome"]),
            (0, &"released".into()),
            "{run:?}"
        );
    }
    drop(jobs);
}

/// In every form; scripts see the exit code.
#[test]
fn a_list_that_lacks_something_says_so() {
    let testbed = Testbed::new(2, 1);
    testbed.init();
    // More keys of another program than are looked at in one round trip.
    let others = ringlock_test_support::amount(20_000, 1_100_000);
    let fill = "for i = 1, tonumber(ARGV[1]) do redis.call('SET', 'session:' .. i, '') end";
    let fill = redis::cmd("EVAL")
        .arg(fill)
        .arg(0)
        .arg(others)
        .exec(&mut testbed.servers[0].client());
    fill.unwrap();
    for key in ["a", "b", "c"] {
        testbed.set(0, key, TOKEN, 600_000);
    }
    // A search is given up only behind its first million names.
    let given_up = (&["--for", "0s"][..], 8, "longer with --for");
    let cases = [
        (&[][..], 0, ""),
        (&["--limit", "3"], 0, ""),
        (&["--limit", "2"], 8, "raise --limit"),
    ];
    for (options, code, said) in cases
        .into_iter()
        .chain((others > 1_000_000).then_some(given_up))
    {
        let (human, json) = testbed.both(&[&["locks"], options].concat(), code);
        assert!(human.contains(said), "{options:?}: {human}");
        assert_eq!(json["is_cut_short"], code == 8, "{json}");
        let why = json["incomplete"].as_str().unwrap_or_default();
        assert!(why.contains(said), "{json}");
        let names = testbed.run(&[&["locks", "-o", "name"], options].concat());
        assert_eq!(names.code, code, "{names:?}");
        assert_eq!(names.stderr.contains("incomplete"), code == 8, "{names:?}");
        if code == 0 {
            assert_eq!(names.stdout, "a\nb\nc\n", "{names:?}");
        }
    }
}

/// More readers of a key than are read at once.
#[test]
fn a_crowd_of_readers_is_listed_and_taken_in_parts() {
    let testbed = Testbed::new(1, 1);
    testbed.configure(&testbed.urls(), 1, "shared_leases = true");
    testbed.init();
    let mut readers = redis::cmd("ZADD");
    readers.arg("ringlock:k");
    for reader in 0..1500 {
        // Some ended long ago, others end in the far future.
        let end = if reader < 300 {
            1
        } else {
            4_000_000_000_000_u64
        };
        readers.arg(end).arg(format!("{reader:032x} web:{reader}"));
    }
    readers.exec(&mut testbed.servers[0].client()).unwrap();
    let (human, json) = testbed.both(&["locks", "--key", "k"], 8);
    assert_eq!(json["locks"].as_array().unwrap().len(), 1000);
    assert!(human.contains("1000 readers of k"), "{human}");
    let run = testbed.run(&["release", "k", "--force"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(run.stderr.contains("repeat the command"), "{run:?}");
    let run = testbed.run(&["release", "k", "--force"]);
    assert_eq!(run.code, 0, "{run:?}");
    let (_, json) = testbed.both(&["locks", "--key", "k"], 0);
    assert_eq!(json["locks"], Value::Array(Vec::new()));
}

/// One lock is one line, at whose ends long keys can be told apart.
#[test]
fn long_keys_are_shortened_at_a_terminal() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let long = format!("tenants/{}/orders/", "x".repeat(480));
    for number in 0..3 {
        testbed.set(0, format!("{long}{number}"), TOKEN, 600_000);
    }
    let mut terminal = Terminal::open(&testbed);
    for columns in [60, 80, 140] {
        terminal.run(&format!("stty rows 40 cols {columns}"));
        let shown = terminal.run("NO_COLOR=1 \"$R\" locks");
        let rows: Vec<&str> = shown
            .lines()
            .filter(|line| line.starts_with("tenants/"))
            .collect();
        assert_eq!(rows.len(), 3, "{columns}: {shown}");
        for (number, row) in rows.into_iter().enumerate() {
            assert!(
                row.contains('…') && row.contains(&format!("rs/{number} ")),
                "{shown}"
            );
            assert!(row.contains("web-1:42"), "{shown}");
        }
    }
    let piped = testbed.run(&["locks"]);
    assert!(
        piped.stdout.contains(&format!("{long}2 ")),
        "a pipe gets all: {piped:?}"
    );
}

/// The first line is what it means for locks; the same is in the documents.
#[test]
fn status_begins_with_what_it_means_for_locks() {
    let mut testbed = Testbed::new(5, 5);
    let says = |testbed: &Testbed, code, expected: &str| {
        let (human, json) = testbed.both(&["status"], code);
        let summary = json["summary"].as_str().unwrap();
        assert!(summary.starts_with(expected), "{json}");
        assert_eq!(human.lines().next(), Some(summary), "{human}");
    };
    says(&testbed, 4, "no key can be locked yet");
    testbed.init();
    says(&testbed, 0, "all keys can be locked");
    testbed.servers[4].kill();
    says(
        &testbed,
        4,
        "all keys can be locked; 1 of 5 nodes is unavailable",
    );
    testbed.servers[3].kill();
    testbed.servers[2].kill();
    says(
        &testbed,
        4,
        "no key can be locked: 3 of 5 nodes are unavailable",
    );
}

/// Valkey calls the mode by another name than Redis, and its clusters may have databases.
#[test]
#[ignore = "needs Valkey: scripts/check.sh"]
fn a_valkey_cluster_has_databases() {
    let arguments = ["--cluster-databases", "4"];
    let (server, port, _) = RedisServer::start_in_cluster_mode(Edition::Valkey, &arguments);
    let slots = ["ADDSLOTSRANGE", "0", "16383"];
    redis::cmd("CLUSTER")
        .arg(&slots)
        .exec(&mut server.client())
        .unwrap();
    let testbed = Testbed::from_servers(vec![server], 1);
    let url = |database| format!("valkey+cluster://127.0.0.1:{port}/{database}?tag=a");
    testbed.configure(&[url(3)], 1, "");
    crate::support::testbed::until("the cluster serves its slots", || {
        testbed.run(&["init", "--now"]).code == 0
    });
    let (doctor, _) = testbed.both(&["doctor"], 0);
    // This check names no server's mode.
    let doctor = doctor.replace("no standalone server is listed twice", "");
    assert!(
        doctor.contains("cluster") && !doctor.contains("standalone"),
        "{doctor}"
    );
    let job = Job::start(&testbed, &["k", "--ttl", TTL], "echo held; cat");
    assert_eq!(job.first, "held");
    let (_, json) = testbed.both(&["locks"], 0);
    assert_eq!(json["locks"][0]["key"], "k", "{json}");
    let keyspace: String = redis::cmd("INFO")
        .arg("keyspace")
        .query(&mut testbed.servers[0].client())
        .unwrap();
    assert!(
        keyspace.contains("db3:") && !keyspace.contains("db0:"),
        "{keyspace}"
    );
    assert_eq!(job.end(true).code, 0);
    testbed.configure(&[url(4)], 1, "");
    let run = testbed.run(&["init", "--now"]);
    assert!(run.code != 0 && run.stderr.contains("DB index"), "{run:?}");
}
