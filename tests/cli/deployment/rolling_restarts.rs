//! Rolling restarts at the default times, under load. Prints a Markdown table:
//!
//! ```text
//! cargo test --all-features --test cli -- --ignored --nocapture rolling_restarts
//! ```
//!
//! `RINGLOCK_ROWS="3 quorum parallel, durable"` selects the rows that have all words of one
//! of the comma-separated parts. `RINGLOCK_CONCURRENT_ROWS` sets how many rows run at once.
//!
//! Use an idle machine. A sharded lease has about 6 s for the seal, the restart and the
//! readmission together, and processes that wait for a CPU can exceed that.

mod node;
mod probe;
mod row;

use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ringlock::Config;
use ringlock_test_support::name;

use crate::support::renewed_leases::RenewedLeases;
use crate::support::testbed::Testbed;
use node::Node;
use probe::{Probes, Wait};
use row::{Order, Protection, Row};

/// Rows mostly wait, so several run at once. Six of the largest need about one core.
const DEFAULT_CONCURRENT_ROWS: usize = 6;

/// Covers four restarts ahead in the queue, each followed by `max_ttl` of settling.
const SEAL_TIMEOUT: &str = "240s";

/// A longer outage is explained above the table. It fails no row, because it depends on the load
/// of the machine.
const OUTAGE_GOAL: Duration = Duration::from_secs(1);

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

const HEADER: &str = "\
| servers | protection | mode | order | storage | leases lost | two holders | longest restart \
| longest outage beyond it | total |
|--:|---|---|---|---|--:|--:|--:|--:|--:|";

struct Outcome {
    leases: usize,
    losses: Vec<String>,
    /// The keys that had two holders at once.
    overlaps: Vec<String>,
    longest_restart: Duration,
    longest_outage: Duration,
    /// The time from the first hook until the last server is back.
    total: Duration,
}

impl Outcome {
    fn cells(&self) -> String {
        format!(
            "{} of {} | {} | {:.1} s | {:.1} s | {:.0} s",
            self.losses.len(),
            self.leases,
            self.overlaps.len(),
            self.longest_restart.as_secs_f64(),
            self.longest_outage.as_secs_f64(),
            self.total.as_secs_f64(),
        )
    }

    fn failure(&self, row: Row) -> Option<String> {
        if !self.overlaps.is_empty() {
            return Some(format!("two holders of {:?}", self.overlaps));
        }
        match (row.protection, self.losses.is_empty()) {
            (Protection::Control, true) => Some("the control lost no lease".into()),
            (Protection::Seal | Protection::Durable, false) => {
                Some(format!("lost {:?}", self.losses))
            }
            _ => None,
        }
    }
}

/// Initializes a cluster on these nodes, with every time at its default.
fn initialize(row: Row, nodes: &[Node]) -> Testbed {
    let testbed = Testbed::from_servers(Vec::new(), row.replicas);
    let durable = row.protection == Protection::Durable;
    let mut config = format!("[router]\nreplicas = {}\n", row.replicas);
    for (index, node) in nodes.iter().enumerate() {
        let (name, url) = (name(index), node.url());
        config += &format!("[[node]]\nname = \"{name}\"\nurl = \"{url}\"\ndurable = {durable}\n");
    }
    std::fs::write(testbed.file(), config).unwrap();
    let init = testbed.run(&["init", "--now"]);
    assert_eq!(init.code, 0, "{init:?}");
    testbed
}

fn wait_until_healthy(testbed: &Testbed) {
    let started = Instant::now();
    loop {
        let status = testbed.run(&["status"]);
        if status.code == 0 {
            return;
        }
        assert!(started.elapsed() < RECOVERY_TIMEOUT, "{status:?}");
        // Each check is a process, and many rows check at once.
        std::thread::sleep(STATUS_INTERVAL);
    }
}

/// Restarts every node, and returns the time of each restart.
fn restart_all(row: Row, testbed: &Testbed, nodes: &mut [Node]) -> Vec<Range<Instant>> {
    let restart = |(index, node): (usize, &mut Node)| {
        if row.protection == Protection::Seal {
            let seal = testbed.run(&["seal", &name(index), "--timeout", SEAL_TIMEOUT]);
            assert_eq!(seal.code, 0, "{seal:?}");
        } else if row.order == Order::Sequential {
            wait_until_healthy(testbed);
        }
        node.restart()
    };
    let nodes = nodes.iter_mut().enumerate();
    match row.order {
        Order::Sequential => nodes.map(restart).collect(),
        Order::Parallel => std::thread::scope(|scope| {
            let hooks: Vec<_> = nodes.map(|node| scope.spawn(|| restart(node))).collect();
            hooks.into_iter().map(|hook| hook.join().unwrap()).collect()
        }),
    }
}

/// Returns the part of a wait that the restart of the key's only server does not explain.
/// A quorum key needs no particular server, so all of its wait counts.
fn outage(row: Row, wait: &Wait, restarts: &[Range<Instant>]) -> Duration {
    let length = wait.time.end - wait.time.start;
    if row.replicas > 1 {
        return length;
    }
    let restart = &restarts[wait.owner];
    let (start, end) = (wait.time.start, wait.time.end);
    length - (end.min(restart.end)).saturating_duration_since(start.max(restart.start))
}

/// Shows whether an outage came before or after a restart.
fn print_timeline(row: Row, started: Instant, wait: &Wait, restarts: &[Range<Instant>]) {
    let seconds = |at: Instant| at.saturating_duration_since(started).as_secs_f64();
    let span =
        |time: &Range<Instant>| format!("{:.1}-{:.1} s", seconds(time.start), seconds(time.end));
    let restarts = restarts.iter().enumerate();
    let restarts = restarts.map(|(node, time)| format!("{} {}", name(node), span(time)));
    println!(
        "{}: a key of {} was unavailable at {}; restarts: {}",
        row.cells().join(" "),
        name(wait.owner),
        span(&wait.time),
        restarts.collect::<Vec<_>>().join(", "),
    );
}

fn run(row: Row) -> Outcome {
    let names: Vec<String> = (0..row.servers).map(name).collect();
    let mut nodes: Vec<Node> = names.iter().map(|_| Node::start(row.storage)).collect();
    let testbed = initialize(row, &nodes);
    let leases = RenewedLeases::acquire(&Config::load(testbed.file()).unwrap(), &names);
    let probes = Probes::start(&leases, &names);

    let started = Instant::now();
    let restarts = restart_all(row, &testbed, &mut nodes);
    let total = started.elapsed();

    // A replica that reconnects, or an old primary that is demoted, may still disturb a node.
    nodes.iter().for_each(Node::wait_for_replica);
    wait_until_healthy(&testbed);
    let losses = leases.losses();
    let (waits, overlaps) = probes.finish(&leases);
    let outage = |wait: &Wait| outage(row, wait, &restarts);
    let worst = waits.iter().max_by_key(|wait| outage(wait)).unwrap();
    if outage(worst) > OUTAGE_GOAL {
        print_timeline(row, started, worst, &restarts);
    }
    let restart_times = restarts.iter().map(|restart| restart.end - restart.start);
    Outcome {
        leases: leases.all().count(),
        losses,
        overlaps,
        longest_restart: restart_times.max().unwrap(),
        longest_outage: outage(worst),
        total,
    }
}

/// Runs the rows, and returns their outcomes in order: `None` for a row that panicked.
fn run_all(rows: &[Row]) -> Vec<Option<Outcome>> {
    let mut outcomes: Vec<Option<Outcome>> = rows.iter().map(|_| None).collect();
    let mut queue: Vec<_> = rows.iter().zip(&mut outcomes).collect();
    // The slowest rows are at the end, and start first.
    queue.sort_by_key(|(row, _)| (row.protection == Protection::Control, row.replicas));
    let queue = Mutex::new(queue);
    let next = || queue.lock().unwrap().pop();
    let concurrent_rows = std::env::var("RINGLOCK_CONCURRENT_ROWS")
        .map_or(DEFAULT_CONCURRENT_ROWS, |count| count.parse().unwrap());
    std::thread::scope(|scope| {
        for _ in 0..concurrent_rows {
            scope.spawn(|| {
                while let Some((&row, outcome)) = next() {
                    // A panic message names the thread, and so the row.
                    let thread = std::thread::Builder::new().name(row.cells().join(" "));
                    *outcome = thread.spawn(move || run(row)).unwrap().join().ok();
                }
            });
        }
    });
    outcomes
}

#[test]
#[ignore = "takes several minutes at the default times"]
fn no_renewed_lease_is_lost() {
    let filter = std::env::var("RINGLOCK_ROWS").unwrap_or_default();
    let mut rows = Row::all();
    rows.retain(|row| row.matches(&filter));
    assert!(!rows.is_empty(), "no row matches `{filter}`");

    let outcomes = run_all(&rows);
    let mut failures = Vec::new();
    println!("\n{HEADER}");
    for (&row, outcome) in rows.iter().zip(outcomes) {
        let (cells, failure) = match outcome {
            Some(outcome) => (outcome.cells(), outcome.failure(row)),
            None => ("failed | | | |".into(), Some("see its panic above".into())),
        };
        println!("| {} | {cells} |", row.cells().join(" | "));
        failures.extend(failure.map(|failure| format!("{}: {failure}", row.cells().join(" "))));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
