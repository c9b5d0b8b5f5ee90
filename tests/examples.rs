//! Runs the examples as their module comments describe. They are built by
//! `cargo test --workspace --all-features --no-run`.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails"
)]

#[path = "examples/gate.rs"]
mod gate;
#[path = "examples/pipeline.rs"]
mod pipeline;

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;

use ringlock::Config;
use ringlock::blocking::Router;
use ringlock_test_support::process::signal;
use ringlock_test_support::{RedisServer, TEST_TIMEOUT, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

/// An example that runs.
struct Example {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Example {
    fn start(name: &str, arguments: &[&str]) -> Self {
        Self::start_in(Path::new("."), name, arguments)
    }

    fn start_in(folder: &Path, name: &str, arguments: &[&str]) -> Self {
        let built = Path::new(env!("CARGO_BIN_EXE_ringlock")).with_file_name("examples");
        let mut child = Command::new(built.join(name))
            .args(arguments)
            .current_dir(folder)
            .env("LISTEN", "127.0.0.1:0")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{name} is not built: {error}"));
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// The rest of the next line that begins with `start`.
    #[track_caller]
    fn says(&mut self, start: &str) -> String {
        let mut lines = self.lines.by_ref().map(Result::unwrap);
        let rest = lines.find_map(|line| line.strip_prefix(start).map(str::to_owned));
        rest.unwrap_or_else(|| panic!("it ended without: {start}"))
    }

    fn signal(&self, name: &str) {
        assert!(signal(&self.child, &format!("-{name}")));
    }

    #[track_caller]
    fn succeeds(mut self) {
        self.lines.by_ref().for_each(drop);
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A server, and a folder with the configuration that names it.
struct Fixture {
    server: RedisServer,
    folder: TempDir,
}

impl Fixture {
    fn new(ttl: &str) -> Self {
        let (server, folder) = (RedisServer::start(), tempfile::tempdir().unwrap());
        let place = Self { server, folder };
        let url = place.server.url();
        let text = format!(
            "[router]\ninit = \"now\"\nttl = \"{ttl}\"\n[[node]]\nname = \"a\"\nurl = \"{url}\"\n"
        );
        std::fs::write(place.file(), text).unwrap();
        place
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("ringlock.toml")
    }

    fn locks(&self) -> Router {
        Router::connect(Config::load(self.file()).unwrap()).unwrap()
    }
}

/// Status line and headers, and the body.
fn ask(address: &str, method: &str, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_lowercase(), body.into())
}

fn invoice(address: &str, order: &str) -> (String, Value) {
    let (head, body) = ask(address, "POST", &format!("/orders/{order}/invoice"));
    (head, serde_json::from_str(&body).unwrap_or_default())
}

#[test]
#[cfg_attr(not(feature = "metrics"), ignore = "its example needs --all-features")]
fn the_service_tells_clients_whether_to_try_again() {
    let mut place = Fixture::new("10s");
    let mut service = Example::start_in(place.folder.path(), "service", &[]);
    let address = service.says("listening on http://");
    let (head, body) = invoice(&address, "42");
    assert!(head.starts_with("http/1.1 200 "), "{head}");
    assert!(
        body["invoice"]
            .as_str()
            .unwrap()
            .starts_with("invoice of order 42,"),
        "{body}"
    );

    // What people write reaches others as they wrote it.
    let (order, note) = ("<b>\"42\"</b>", "<script>alert('stocktaking')</script>");
    let locks = place.locks();
    let guard = locks
        .acquire(format!("orders/{order}"))
        .note(note)
        .lock()
        .unwrap();
    let (head, body) = invoice(&address, "%3Cb%3E%2242%22%3C%2Fb%3E");
    assert!(head.starts_with("http/1.1 409 "), "{head}");
    assert!(head.contains("content-type: application/json"), "{head}");
    assert_eq!(
        body,
        json!({ "error": "the order is busy", "order": order, "with": note })
    );
    drop(guard);

    place.server.kill();
    let (head, _) = invoice(&address, "42");
    assert!(head.starts_with("http/1.1 503 "), "{head}");
    assert!(head.contains("retry-after: 1"), "{head}");
    service.signal("TERM");
    service.succeeds();
}

#[test]
#[cfg_attr(not(feature = "metrics"), ignore = "its example needs --all-features")]
fn the_service_finishes_its_requests_before_it_ends() {
    let place = Fixture::new("10s");
    let locks = place.locks();
    for ending in ["TERM", "INT"] {
        let mut service = Example::start_in(place.folder.path(), "service", &[]);
        let address = service.says("listening on http://");
        let request = thread::spawn(move || invoice(&address, "42"));
        wait_until(TEST_TIMEOUT, "the order is locked", || {
            locks.inspect("orders/42").unwrap().is_some()
        });
        service.signal(ending);
        let (head, _) = request.join().unwrap();
        assert!(head.starts_with("http/1.1 200 "), "{ending}: {head}");
        service.succeeds();
        assert!(locks.inspect("orders/42").unwrap().is_none(), "{ending}");
    }
}

#[test]
fn one_worker_works_and_another_takes_over() {
    let place = Fixture::new("2s");
    let file = place.file();
    let start = || Example::start("worker", &[file.to_str().unwrap()]);
    let mut first = start();
    first.says("working, with fence ");
    let mut second = start();
    let holder = second.says("waiting: ");
    assert!(
        holder.ends_with(&format!(":{} is working", first.child.id())),
        "{holder}"
    );

    // One that is suspended has lost its lease when it resumes, and does no more work.
    first.signal("STOP");
    second.says("working, with fence ");
    first.signal("CONT");
    first.says("stopped: it expired");
    let holder = first.says("waiting: ");
    assert!(
        holder.ends_with(&format!(":{} is working", second.child.id())),
        "{holder}"
    );

    second.signal("TERM");
    second.says("stopped: terminated");
    second.succeeds();
    first.says("working, with fence ");
    first.signal("INT");
    first.succeeds();
    assert!(
        place
            .locks()
            .inspect("workers/newsletter")
            .unwrap()
            .is_none()
    );
}

#[test]
fn the_examples_run_to_completion() {
    let mut tour = Example::start("quickstart", &[]);
    tour.says("   1 of 3: still locked");
    tour.says("   2 of 3: billing/42: no quorum");
    tour.succeeds();

    let servers = [(); 3].map(|()| RedisServer::start());
    let addresses = servers.each_ref().map(RedisServer::url).join(",");
    let mut tour = Example::start("quickstart", &["--nodes", &addresses]);
    tour.says("4. A stale holder");
    tour.succeeds();

    let mut rebalance = Example::start("rebalance", &[]);
    rebalance.says("view ");
    rebalance.succeeds();

    let server = RedisServer::start();
    let mut writers = Example::start("fenced_redis", &[&server.url()]);
    writers.says("sleeper: locked, with fence ");
    assert_eq!(writers.says("successor: wrote version "), "1");
    writers.says("sleeper: refused, ");
    writers.succeeds();
}

#[test]
#[cfg_attr(not(feature = "metrics"), ignore = "its example needs --all-features")]
fn an_object_store_rejects_a_stale_writer() {
    let mut writers = Example::start("fenced_object", &[]);
    writers.says("refused: fence ");
    assert_eq!(writers.says("the report is "), "\"approved\"");
    writers.succeeds();
}

#[test]
#[cfg_attr(not(feature = "metrics"), ignore = "its example needs --all-features")]
fn prometheus_reads_what_the_callers_do() {
    let mut example = Example::start("prometheus", &[]);
    let url = example.says("http://");
    let (address, _) = url.split_once('/').unwrap();
    wait_until(TEST_TIMEOUT, "the metrics show the calls", || {
        let (_, page) = ask(address, "GET", "/metrics");
        let granted = "ringlock_acquires_total{kind=\"lock\",outcome=\"granted\"} ";
        let count = page.lines().find_map(|line| line.strip_prefix(granted));
        count.is_some_and(|count| count != "0")
    });
}

#[test]
#[cfg_attr(not(feature = "metrics"), ignore = "its example needs --all-features")]
fn opentelemetry_exports_the_acquire_span() {
    let mut example = Example::start("opentelemetry", &[]);
    assert!(
        example
            .lines
            .any(|line| line.unwrap() == "exported the span acquire")
    );
}
