//! `serve-status`: the page, its updates, and the requests that it refuses.

mod browser;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::testbed::{TOKEN, Testbed, until};
use ringlock_test_support::{RedisServer, TEST_TIMEOUT};

/// A running `serve-status`.
struct Site {
    child: Child,
    /// Kept open: the program may write to it.
    _stdout: BufReader<ChildStdout>,
    address: String,
}

/// The parts of an answer.
#[derive(Debug)]
struct Answer {
    head: String,
    body: String,
}

impl Site {
    fn open(testbed: &Testbed, options: &[&str]) -> Self {
        let arguments = ["serve-status", "--json", "--every", "500ms", "--listen"];
        let mut command = testbed.command(&[&arguments, options].concat());
        let mut child = command.spawn().unwrap();
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut report = String::new();
        while !report.ends_with("}\n") {
            assert_ne!(stdout.read_line(&mut report).unwrap(), 0, "{report}");
        }
        let report: Value = serde_json::from_str(&report).unwrap();
        let url = report["url"].as_str().unwrap();
        let address = url.trim_start_matches("http://").trim_end_matches('/');
        Self {
            child,
            address: address.into(),
            _stdout: stdout,
        }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(2 * TEST_TIMEOUT)).unwrap();
        stream
    }

    fn ask(&self, method: &str, path: &str, host: &str) -> Answer {
        self.send(&format!("{method} {path} HTTP/1.1\r\nHost: {host}"))
    }

    /// Sends a request with this head.
    fn send(&self, head: &str) -> Answer {
        let mut stream = self.connect();
        write!(stream, "{head}\r\nConnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        Answer {
            head: head.into(),
            body: body.into(),
        }
    }

    fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, &self.address)
    }

    /// Waits until the servers were asked.
    fn status(&self) -> Value {
        let mut status = Value::Null;
        until("there is a status", || {
            status = serde_json::from_str(&self.get("/status.json").body).unwrap();
            !status.is_null()
        });
        status
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_dead_node_is_marked_in_the_ring_and_in_the_table() {
    let mut testbed = Testbed::short(3, 3, 1);
    testbed.servers[2].kill();
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    until("exactly one node is marked", || {
        let page = site.get("/").body;
        let marks = [
            "<tr class=\"out down\">",
            "<path class=\"out\"",
            "1 not serving",
        ];
        marks.iter().all(|mark| page.matches(mark).count() == 1)
    });
}

#[test]
fn an_open_page_agrees_with_status_while_a_server_fills_up_and_recovers() {
    let testbed = Testbed::short(3, 3, 3);
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    site.status();
    for (memory, warnings) in [("1", 1), ("0", 0)] {
        let set = ["CONFIG", "SET", "maxmemory", memory];
        crate::support::servers::run(&testbed.servers[2], &set);
        let summary = &testbed.run(&["status", "--json"]).json()["summary"];
        until("the page agrees", || site.status()["summary"] == *summary);
        assert_eq!(
            site.get("/").body.matches("one more failure").count(),
            warnings
        );
    }
}

#[test]
fn the_page_of_a_user_who_may_not_lock_notices_a_full_server() {
    let rights = [
        "--user",
        "monitor",
        "on",
        "nopass",
        "~ringlock!*",
        "&*",
        "+@all",
    ];
    let (server, port) = RedisServer::start_on_tcp(&rights);
    let testbed = Testbed::from_servers(vec![server], 1);
    testbed.configure(&[format!("redis://127.0.0.1:{port}")], 1, "");
    testbed.init();
    testbed.amend("redis://", "redis://monitor@");
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    assert_eq!(site.status()["nodes"][0]["state"], "serving");
    crate::support::servers::run(&testbed.servers[0], &["CONFIG", "SET", "maxmemory", "1"]);
    until("it notices", || {
        site.status()["nodes"][0]["state"] == "refusing"
    });
}

#[test]
fn the_page_shows_the_cluster_and_no_secret() {
    let (server, port) = RedisServer::start_on_tcp(&["--requirepass", "s3cret"]);
    let mut testbed = Testbed::from_servers(vec![server], 1);
    let url = format!("redis://:s3cret@127.0.0.1:{port}");
    testbed.configure(&[url], 1, "");
    testbed.init();
    let holder = testbed.run(&["exec", "k", "--", "true"]);
    assert_eq!(holder.code, 0, "{holder:?}");
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    let status = site.status();
    assert_eq!(status["nodes"][0]["state"], "serving", "{status:#}");
    let page = site.get("/");
    assert!(page.head.starts_with("HTTP/1.1 200 OK"), "{page:?}");
    for part in [
        "1 of 1 nodes serve view",
        "<path",
        "page.js",
        &format!("127.0.0.1:{port}"),
    ] {
        assert!(page.body.contains(part), "{part}: {page:?}");
    }
    assert!(!page.body.contains("s3cret") && !status.to_string().contains("s3cret"));
    assert!(
        page.head
            .to_lowercase()
            .contains("content-security-policy: default-src 'none'")
    );
    for (path, kind) in [("/page.css", "text/css"), ("/page.js", "text/javascript")] {
        let part = site.get(path);
        assert!(
            part.head.contains(kind) && !part.body.is_empty(),
            "{part:?}"
        );
    }
    testbed.servers.clear();
}

/// The port itself may be taken on this machine.
#[test]
fn only_this_machine_reaches_it_by_default() {
    let help = Testbed::from_servers(Vec::new(), 1).run(&["serve-status", "--help"]);
    for default in ["[default: 127.0.0.1:7464]", "[default: 2s]"] {
        assert!(help.stdout.contains(default), "{default}: {help:?}");
    }
}

#[test]
fn an_update_escapes_names_and_omits_a_known_ring() {
    let testbed = Testbed::new(1, 1);
    testbed.init();
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    site.status();
    let first = site.get("/main").body;
    assert!(first.contains("<path"), "{first}");
    let ring = first
        .split("data-ring=\"")
        .nth(1)
        .unwrap()
        .split('"')
        .next()
        .unwrap();
    testbed.set(0, "<script>alert(1)</script>", TOKEN, 60_000);
    let update = || site.get(&format!("/main?ring={ring}")).body;
    until("the lock is reported", || update().contains("alert(1)"));
    let found = update();
    assert!(
        found.contains("&lt;script&gt;") && !found.contains("<script"),
        "{found}"
    );
    assert!(!found.contains("<path"), "the ring is sent again: {found}");
}

#[test]
fn the_page_has_the_verdict_and_the_advice_of_status_for_the_current_file() {
    let testbed = Testbed::new(3, 1);
    testbed.init();
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    assert_eq!(site.status()["is_degraded"], false);
    testbed.amend("replicas = 1", "replicas = 3");
    until("it has read the file", || {
        site.status()["is_degraded"] == true
    });
    let (page, status) = (site.get("/").body, testbed.run(&["status"]).stdout);
    assert!(
        page.contains("id=\"summary\" class=\"bad\"") && page.contains("less safe than configured"),
        "{page}"
    );
    for line in site.status()["advice"].as_array().unwrap() {
        assert!(status.contains(line.as_str().unwrap()), "{line}: {status}");
    }
}

#[test]
fn the_rows_stay_while_no_lock_changes() {
    for (locks, shown) in [(120, 120), (300, 32)] {
        let testbed = Testbed::new(1, 1);
        testbed.init();
        (0..locks).for_each(|key| testbed.set(0, format!("k{key}"), TOKEN, 60_000));
        let site = Site::open(&testbed, &["127.0.0.1:0"]);
        let rows = || {
            let before = site.status()["time"].clone();
            until("it has polled again", || site.status()["time"] != before);
            let page = site.get("/").body;
            let links = page.split("href=\"?key=").skip(1);
            Vec::from_iter(links.map(|it| it.split('"').next().unwrap().to_owned()))
        };
        let first = rows();
        assert_eq!(first.len(), shown);
        assert_eq!([rows(), rows()], [first.clone(), first]);
    }
}

#[test]
fn the_page_vouches_neither_for_a_restarted_server_nor_for_a_missing_file() {
    let mut testbed = Testbed::new(2, 1);
    testbed.init();
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    let file = std::fs::read(testbed.file()).unwrap();
    site.status();
    std::fs::remove_file(testbed.file()).unwrap();
    until("it notices", || site.status()["is_degraded"] == true);
    std::fs::write(testbed.file(), file).unwrap();
    until("it recovers", || site.status()["is_degraded"] == false);
    let lookup = format!("/?key={}", testbed.key_of("b"));
    testbed.servers[1].restart();
    until("it warns", || {
        site.get(&lookup).body.contains("a holder may still run")
    });
    assert!(!site.get(&lookup).body.contains("Nobody holds it"));
}

#[test]
fn keys_that_cannot_be_read_are_not_called_free() {
    let mut testbed = Testbed::new(1, 1);
    testbed.init();
    testbed.set(0, "k", TOKEN, 60_000);
    crate::support::servers::run(&testbed.servers[0], &["ACL", "SETUSER", "default", "-scan"]);
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    site.status();
    let page = site.get("/?key=k").body;
    assert!(
        page.contains("Keys could not be read") && page.contains("web-1:42"),
        "{page}"
    );
    testbed.servers[0].kill();
    until("it says why", || {
        site.get("/?key=k").body.contains("was skipped")
    });
    let page = site.get("/?key=k").body;
    assert!(
        !page.contains("Nobody holds it") && !page.contains("no lock"),
        "{page}"
    );
}

/// A browser sends the requests of other sites' pages with their `Origin`, and lets them read
/// what the answer allows.
#[test]
fn pages_of_other_sites_may_read_nothing() {
    let testbed = Testbed::new(1, 1);
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    for (request, code) in [
        ("GET /", 200),
        ("GET /status.json", 200),
        ("HEAD /main", 200),
        ("OPTIONS /status.json", 405),
        ("POST /status.json", 405),
    ] {
        let address = &site.address;
        let answer = site.send(&format!(
            "{request} HTTP/1.1\r\nHost: {address}\r\nOrigin: https://other.example"
        ));
        let head = answer.head.to_lowercase();
        assert!(
            head.starts_with(&format!("http/1.1 {code} ")),
            "{request}: {head}"
        );
        assert!(!head.contains("access-control-allow"), "{request}: {head}");
        let policy = "cross-origin-resource-policy: same-origin";
        assert!(head.contains(policy), "{request}: {head}");
    }
}

#[test]
fn only_own_names_and_pages_are_answered() {
    let testbed = Testbed::new(1, 1);
    let site = Site::open(&testbed, &["127.0.0.1:0", "--host", "status.example"]);
    for (method, path, host, code) in [
        ("GET", "/", "localhost:1", 200),
        ("GET", "/", "[::1]", 200),
        ("GET", "/", "Status.example:443", 200),
        ("HEAD", "/", "127.0.0.1", 200),
        ("GET", "/status.json", "rebound.example", 421),
        ("GET", "/", "localhost.rebound.example", 421),
        ("GET", "/", "", 421),
        ("GET", "/ringlock.toml", "localhost", 404),
        ("GET", "/../ringlock.toml", "localhost", 404),
        ("POST", "/", "localhost", 405),
    ] {
        let answer = site.ask(method, path, host);
        let expected = format!("HTTP/1.1 {code} ");
        assert!(
            answer.head.starts_with(&expected),
            "{method} {path} {host}: {answer:?}"
        );
    }
}

#[test]
fn connections_are_limited_and_signals_end_it() {
    let testbed = Testbed::new(1, 1);
    let mut site = Site::open(&testbed, &["127.0.0.1:0"]);
    // Connected in this order, so they are accepted in this order.
    let open: Vec<TcpStream> = (0..64).map(|_| site.connect()).collect();
    let mut one_more = String::new();
    site.connect().read_to_string(&mut one_more).unwrap();
    assert!(one_more.starts_with("HTTP/1.1 503 "), "{one_more}");
    drop(open);
    until("there is room again", || {
        let mut stream = site.connect();
        // It may be refused before it is sent.
        let _ = write!(stream, "HEAD / HTTP/1.0\r\nHost: localhost\r\n\r\n");
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer.contains(" 200 ")
    });
    kill_process(Pid::from_child(&site.child), Signal::TERM).unwrap();
    assert_eq!(site.child.wait().unwrap().code(), Some(143));
}

#[test]
fn listening_elsewhere_is_warned_of_and_a_taken_port_is_named() {
    let testbed = Testbed::new(1, 1);
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    let run = testbed.run(&["serve-status", "--listen", &site.address]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(
        run.stderr.contains(&site.address) && run.stderr.contains("--listen"),
        "{run:?}"
    );

    let mut open = testbed.command(&["serve-status", "--listen", "0.0.0.0:0"]);
    let mut open = open.spawn().unwrap();
    let mut warning = String::new();
    BufReader::new(open.stderr.take().unwrap())
        .read_line(&mut warning)
        .unwrap();
    open.kill().unwrap();
    open.wait().unwrap();
    assert!(warning.contains("no authentication"), "{warning}");
}
