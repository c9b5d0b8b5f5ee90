//! The page in Chromium, behind nginx. `scripts/browser.sh` installs both and runs this.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use ringlock_test_support::edition::Edition;
use ringlock_test_support::sentinel::Sentinel;
use ringlock_test_support::{RedisCluster, RedisServer, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::Site;
use crate::support::crowd::{Crowd, LONG_KEYS};
use crate::support::servers::fill;
use crate::support::testbed::{Job, TOKEN, Testbed, WAIT, until};

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A program with a directory of its own.
struct Program {
    child: Child,
    _directory: TempDir,
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        let _ = self.child.wait();
    }
}

/// Starts nginx in front of `site`, below a path. Returns the page's URL.
fn proxy(site: &Site) -> (Program, String) {
    let directory = TempDir::new().unwrap();
    let address = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path .;"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}}
        http {{ access_log off; {paths} server {{ listen {address}; location /locks/ {{ proxy_pass http://{}/; }} }} }}",
        site.address
    );
    std::fs::write(directory.path().join("nginx.conf"), config).unwrap();
    let mut nginx = Command::new("nginx");
    nginx
        .args(["-e", "error.log", "-c", "nginx.conf", "-p"])
        .arg(directory.path());
    let nginx = Program {
        child: nginx.spawn().expect("nginx is installed"),
        _directory: directory,
    };
    until("nginx listens", || TcpStream::connect(address).is_ok());
    (nginx, format!("http://{address}/locks/"))
}

/// Chromium, driven by its DevTools protocol over a pipe.
struct Browser {
    chromium: Program,
    replies: BufReader<ChildStdout>,
    /// The session of the newest tab.
    tab: Value,
    last_id: u64,
}

impl Browser {
    fn start() -> Self {
        const SCRIPT: &str = "exec chromium --headless --no-sandbox --disable-background-networking \
            --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' \
            --remote-debugging-pipe --user-data-dir=\"$0\" 3<&0 4>&1 >&2";
        let directory = TempDir::new().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT]).arg(directory.path());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Self {
            replies: BufReader::new(child.stdout.take().unwrap()),
            chromium: Program {
                child,
                _directory: directory,
            },
            tab: Value::Null,
            last_id: 0,
        }
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut call = json!({"id": self.last_id, "method": method, "params": params});
        if !method.starts_with("Target.") {
            call["sessionId"] = self.tab.clone();
        }
        write!(self.chromium.child.stdin.as_ref().unwrap(), "{call}\0").unwrap();
        loop {
            let mut reply = Vec::new();
            self.replies.read_until(0, &mut reply).unwrap();
            reply.pop().expect("Chromium is installed and running");
            let reply: Value = serde_json::from_slice(&reply).unwrap();
            if reply["id"] == self.last_id {
                return reply["result"].clone();
            }
        }
    }

    fn open_tab(&mut self, url: &str) {
        let target = self.call("Target.createTarget", json!({"url": url}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        self.tab = self.call("Target.attachToTarget", attach)["sessionId"].clone();
        self.expect("document.body.className == 'live' && !!document.querySelector('#keys')");
    }

    fn run(&mut self, script: &str) -> Value {
        let evaluate = json!({"expression": script, "returnByValue": true});
        self.call("Runtime.evaluate", evaluate)["result"]["value"].clone()
    }

    fn expect(&mut self, condition: &str) {
        wait_until(PAGE_TIMEOUT, condition, || self.run(condition) == true);
    }

    /// Waits until the element shows `text`.
    fn shows(&mut self, selector: &str, text: &str) {
        self.expect(&format!(
            "document.querySelector('{selector}').innerText.includes({})",
            json!(text)
        ));
    }

    fn search(&mut self, key: &str) {
        self.run(
            "document.querySelector('input').focus(); document.querySelector('input').select()",
        );
        self.call("Input.insertText", json!({"text": key}));
        self.run("document.querySelector('button').click()");
        self.shows("#found h2", key);
        self.expect("document.body.className == 'live'");
    }
}

#[test]
#[ignore = "needs Chromium and nginx: scripts/browser.sh"]
fn the_page_in_a_browser() {
    let mut browser = Browser::start();
    a_busy_cluster(&mut browser);
    an_outage(&mut browser);
    other_ways_to_a_server(&mut browser);
}

fn a_busy_cluster(browser: &mut Browser) {
    let crowd = Crowd::start();
    let site = Site::open(&crowd.testbed, &["127.0.0.1:0"]);
    let (_nginx, url) = proxy(&site);
    // A browser has six connections to one server.
    for _ in 0..7 {
        browser.open_tab(&url);
    }
    browser.shows("#summary.well", "all keys can be locked");
    browser.shows("#age", "s ago");
    for key in LONG_KEYS {
        browser.shows("#keys", key);
    }
    for (key, texts) in [
        (LONG_KEYS[0], &["slow:1"][..]),
        (
            "rates",
            &["slow:1 (report), shared", "writer:2 has waited", "to write"],
        ),
        ("api/bank", &["2 of 2 in use", "for a permit"]),
        ("leader", &["slow:1 (term)"]),
        ("<b>a & b+c</b> 👩‍💻 किताब", &["Nobody holds it."]),
    ] {
        browser.search(key);
        texts.iter().for_each(|text| browser.shows("#found", text));
    }

    waiters_and_odd_keys(browser, &crowd.testbed);

    for width in [320, 390] {
        let screen = json!({"width": width, "height": 600, "deviceScaleFactor": 1, "mobile": true});
        browser.call("Emulation.setDeviceMetricsOverride", screen);
        browser.expect(&format!("document.documentElement.scrollWidth == {width}"));
        browser.expect("[...document.querySelectorAll('td')].every(it => it.checkVisibility())");
    }

    let warns = "document.title.includes('out of date') && scrollY > 0 \
        && document.elementFromPoint(innerWidth / 2, 5).id == 'stale'";
    let is_live =
        "document.title == 'ringlock' && document.querySelector('#stale').innerText == ''";
    browser.run("window.isSamePage = true; scrollTo(0, 1e6)");
    kill_process(Pid::from_child(&site.child), Signal::STOP).unwrap();
    browser.expect(warns);
    kill_process(Pid::from_child(&site.child), Signal::CONT).unwrap();
    browser.expect(is_live);

    let address = site.address.clone();
    drop(site);
    browser.expect(warns);
    let _site = Site::open(&crowd.testbed, &[&address]);
    browser.expect(&format!("{is_live} && window.isSamePage"));
}

fn waiters_and_odd_keys(browser: &mut Browser, testbed: &Testbed) {
    let row = |key: &str| {
        format!(
            "[...document.querySelectorAll('#keys tr')].find(it => it.innerText.startsWith({}))",
            json!(key)
        )
    };
    browser.expect(&format!("{}.cells[1].innerText == '2'", row("rates")));
    browser.expect(&format!(
        "{}.cells[0].innerText.includes('semaphore')",
        row("api/bank")
    ));

    // A newer view does not restart the waiting time.
    browser.search("api/bank");
    let waited =
        r"Number(document.querySelector('#found').innerText.match(/has waited (\d+)s/)[1])";
    browser.expect(&format!("{waited} >= 3"));
    let before = browser.run(waited).as_u64().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let config = ringlock::Config::load(testbed.file()).unwrap();
    let add = async {
        ringlock::Router::connect(config)
            .await?
            .ensure_permits("other/", 1)
            .await
    };
    runtime.block_on(add).unwrap();
    wait_until(PAGE_TIMEOUT, "the waiter has waited on", || {
        let now = browser.run(waited).as_u64().unwrap_or(before);
        assert!(now >= before, "{now} after {before}");
        now > before + 7
    });

    for (key, spelled) in [
        (&b"a  b "[..], r"a\x20 b\x20"),
        (b"line\nbreak", r"line\nbreak"),
        (b"bin\xff", r"bin\xff"),
    ] {
        (0..3).for_each(|node| testbed.set(node, key, TOKEN, 600_000));
        browser.shows("#keys", spelled);
        browser.search(spelled);
        browser.shows("#found", "web-1:42");
    }
}

/// Node b is dead and fails over, and node c is full.
fn an_outage(browser: &mut Browser) {
    let mut testbed = Testbed::with_times(5, 5, 1, "failover = true");
    let key_of = |node: &str| {
        let is_there = |key: &String| {
            testbed.run(&["locks", "--json", "--key", key]).json()["keys"][0]["nodes"][0] == node
        };
        (0..).map(|it| format!("k{it}")).find(is_there).unwrap()
    };
    let [a, b, c] = ["a", "b", "c"].map(key_of);
    testbed.set(0, &a, TOKEN, 600_000);
    let site = Site::open(&testbed, &["127.0.0.1:0"]);
    browser.open_tab(&format!("http://{}/", site.address));
    let phone = json!({"width": 390, "height": 600, "deviceScaleFactor": 1, "mobile": true});
    browser.call("Emulation.setDeviceMetricsOverride", phone);
    testbed.servers[1].kill();
    browser.search(&b);
    browser.shows("#found", "cannot be locked for about ");
    browser.shows("#countdown", "in about ");
    browser.shows("#advice", "next:");
    browser.expect("document.querySelector('#found .bad').getBoundingClientRect().bottom < 600");
    browser.expect("!document.body.innerText.includes('`')");
    browser.search(&c);
    browser.shows("#found", "It is free");
    browser.expect("!document.querySelector('#found').innerText.includes('skipped')");
    fill(&testbed.servers[2]);
    browser.shows("#found", "node c is refusing");
}

fn other_ways_to_a_server(browser: &mut Browser) {
    let directory = TempDir::new().unwrap();
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
    let [certificate, key] =
        ["server.pem", "server.key"].map(|it| directory.path().join(it).display().to_string());
    std::fs::write(&certificate, identity.cert.pem()).unwrap();
    std::fs::write(&key, identity.signing_key.serialize_pem()).unwrap();
    let files = [
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let (_secure, secure_port) = RedisServer::start_on_tls(&files);
    let (_primary, port) = RedisServer::start_on_tcp(&[]);
    let sentinel = Sentinel::start(port, 1, None, &[]);
    let cluster = RedisCluster::start(Edition::System);
    for (url, more) in [
        (
            format!("rediss://127.0.0.1:{secure_port}"),
            format!("[tls]\nca = \"{certificate}\""),
        ),
        (sentinel.url(), String::new()),
        (cluster.url("a"), String::new()),
    ] {
        let testbed = Testbed::from_servers(Vec::new(), 1);
        testbed.configure(&[url], 1, &format!("label = \"worker:7\"\n{more}"));
        testbed.init();
        let options = ["--ttl", "20s", "job"];
        let _job = Job::start(&testbed, &options, &format!("echo; {WAIT}"));
        let site = Site::open(&testbed, &["127.0.0.1:0"]);
        browser.open_tab(&format!("http://{}/", site.address));
        browser.search("job");
        browser.shows("#found", "worker:7");
    }
}
