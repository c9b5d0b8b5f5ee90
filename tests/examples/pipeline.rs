//! Runs `examples/pipeline.rs` through faults, and compares every device's total with its events.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use redis::Commands;
use ringlock::Config;
use ringlock::blocking::Router;
use ringlock_test_support::{RedisServer, name, wait_until};

use crate::Example;
use crate::gate::{Gate, HeldRequest};

const PARTITIONS: usize = 64;

/// The entries of a stream: each has an ID, and fields with their values.
type Entries = Vec<(String, BTreeMap<String, String>)>;

struct Worker {
    process: Example,
    /// The worker's way to the data server.
    gate: Gate,
}

struct Pipeline {
    /// Declared first, so that the workers end before their servers.
    workers: Vec<Worker>,
    lock_servers: [RedisServer; 3],
    data: RedisServer,
    /// Where the example produces its events. Workers delete them, so the test must see them first.
    source: RedisServer,
    config: PathBuf,
    locks: Router,
    /// The sum of each device's events, by the key of its state.
    expected: BTreeMap<String, u64>,
    started: Instant,
    step_timeout: Duration,
}

/// The write of a paused worker, on its way to the data server.
struct LateWrite {
    request: HeldRequest,
    /// Keys that the write changes, and their totals before it.
    totals: BTreeMap<String, Option<u64>>,
}

fn streams() -> impl Iterator<Item = String> {
    (0..PARTITIONS).map(|number| format!("events:partitions/{number}"))
}

impl Pipeline {
    /// Starts the servers. `settings` are the lines under `[router]`.
    fn new(settings: &str, step_timeout: Duration) -> Self {
        let lock_servers = [(); 3].map(|()| RedisServer::start());
        let mut text = format!("[router]\n{settings}\n");
        for (index, server) in lock_servers.iter().enumerate() {
            let (name, url) = (name(index), server.url());
            text += &format!("[[node]]\nname = \"{name}\"\nurl = \"{url}\"\n");
        }
        let data = RedisServer::start();
        let config = data.directory().join("ringlock.toml");
        std::fs::write(&config, text).unwrap();
        let mut first_start = Config::load(&config).unwrap();
        first_start.router.init = ringlock::Init::Now;
        Self {
            locks: Router::connect(first_start).unwrap(),
            lock_servers,
            data,
            source: RedisServer::start(),
            config,
            workers: Vec::new(),
            expected: BTreeMap::new(),
            started: Instant::now(),
            step_timeout,
        }
    }

    fn report(&self, event: &str) {
        let (time, backlog) = (self.started.elapsed().as_secs_f64(), self.backlog());
        println!("{time:6.1} s, {backlog:6} events waiting: {event}");
    }

    fn start_worker(&mut self) {
        let gate = Gate::before(&self.data);
        let arguments = [&gate.url, "work", self.config.to_str().unwrap()];
        let process = Example::start("pipeline", &arguments);
        self.workers.push(Worker { process, gate });
        self.report("a worker has started");
    }

    /// Produces `count` events, and returns a transaction that gives them to the workers.
    fn produce(&mut self, count: usize) -> redis::Pipeline {
        let arguments = [&self.source.admin_url(), "produce", &count.to_string()];
        Example::start("pipeline", &arguments).succeeds();
        let (mut source, mut events) = (self.source.client(), redis::pipe());
        for stream in streams() {
            let entries: Vec<Entries> = source.xrange_all(&stream).unwrap();
            for (_, fields) in entries.into_iter().flatten() {
                let key = format!("state:{}", fields["device"]);
                let total = self.expected.entry(key).or_default();
                *total += fields["amount"].parse::<u64>().unwrap();
                events.atomic().xadd_map(&stream, "*", fields);
            }
        }
        assert_eq!(events.len(), count);
        self.source.flush();
        events
    }

    fn add_events(&mut self, count: usize) {
        self.produce(count).exec(&mut self.data.client()).unwrap();
    }

    /// Adds events, and holds back the first worker's next request with `command`.
    fn add_events_and_hold(&mut self, count: usize, command: &'static str) -> HeldRequest {
        let events = self.produce(count);
        let add = || events.exec(&mut self.data.client()).unwrap();
        self.workers[0].gate.hold(command, self.step_timeout, add)
    }

    /// Kills a worker that has written a batch but not deleted its events, so that they are read twice.
    fn kill_after_a_write(&mut self, events: usize) {
        let _deletion = self.add_events_and_hold(events, "XDEL");
        self.workers.remove(0).process.child.kill().unwrap();
        self.report("kill -9 between a write and the deletion of its events");
    }

    /// Suspends the first worker when it has sent a write.
    fn pause_in_a_write(&mut self, events: usize) -> LateWrite {
        let request = self.add_events_and_hold(events, "HMSET");
        self.workers[0].process.signal("STOP");
        self.report("SIGSTOP during a write");
        let keys = request.text.lines().filter(|it| it.starts_with("state:"));
        let totals = self.totals(keys.map(str::to_owned));
        LateWrite { request, totals }
    }

    /// Delivers the write once another worker has changed one of its devices, which makes it late.
    fn deliver_late(&self, write: LateWrite) {
        wait_until(self.step_timeout, "a device has changed", || {
            self.totals(write.totals.keys().cloned()) != write.totals
        });
        write.request.deliver();
        self.report("the paused worker's write is delivered");
    }

    /// Sends SIGTERM to the first worker. Returns how many of its writes were rejected.
    fn terminate_worker(&mut self) -> usize {
        let Worker { mut process, .. } = self.workers.remove(0);
        process.signal("TERM");
        let lines = process.lines.by_ref().map(Result::unwrap);
        let rejected = lines
            .filter(|it| it.starts_with("rejected a late write "))
            .count();
        let pid = process.child.id();
        process.succeeds();
        assert_eq!(self.shares(&[pid]), [0], "partitions were left to expire");
        self.report(&format!("a worker has left, after {rejected} late writes"));
        rejected
    }

    /// Returns how many partitions each process holds, according to the lock servers.
    fn shares(&self, pids: &[u32]) -> Vec<usize> {
        let holder = |number| self.locks.inspect(format!("partitions/{number}")).ok()?;
        let holders = (0..PARTITIONS).filter_map(holder);
        let holders = Vec::from_iter(holders.map(|held| held.holder.to_string()));
        let share = |pid| {
            let label = format!(":{pid}");
            holders.iter().filter(|it| it.ends_with(&label)).count()
        };
        pids.iter().map(share).collect()
    }

    /// Waits until the workers hold these numbers of partitions, in ascending order.
    fn await_shares(&self, expected: &[usize]) {
        let pids = Vec::from_iter(self.workers.iter().map(|it| it.process.child.id()));
        let what = format!("the shares are {expected:?}");
        wait_until(self.step_timeout, &what, || {
            let mut shares = self.shares(&pids);
            shares.sort_unstable();
            shares == expected
        });
        self.report(&what);
    }

    fn backlog(&self) -> usize {
        let mut lengths = redis::pipe();
        for stream in streams() {
            lengths.xlen(stream);
        }
        let lengths: Vec<usize> = lengths.query(&mut self.data.client()).unwrap();
        lengths.iter().sum()
    }

    fn await_empty_streams(&self) {
        wait_until(self.step_timeout, "no event is left", || {
            self.backlog() == 0
        });
        self.report("the streams are empty");
    }

    fn totals(&self, keys: impl Iterator<Item = String>) -> BTreeMap<String, Option<u64>> {
        let (keys, mut reads) = (Vec::from_iter(keys), redis::pipe());
        for key in &keys {
            reads.hget(key, "total");
        }
        let totals: Vec<Option<u64>> = reads.query(&mut self.data.client()).unwrap();
        keys.into_iter().zip(totals).collect()
    }

    /// Every amount is positive, so a lost or repeated event changes its device's total.
    fn assert_applied_exactly_once(&self) {
        let totals = self.totals(self.expected.keys().cloned());
        for (key, &expected) in &self.expected {
            assert_eq!(totals[key], Some(expected), "the total of {key}");
        }
        let devices = self.expected.len();
        self.report(&format!("the totals of all {devices} devices are exact"));
    }
}

#[test]
fn events_are_applied_once_while_workers_come_and_go() {
    const EVENTS: usize = 2_000;
    let mut pipeline = Pipeline::new("ttl = \"2s\"", Duration::from_mins(1));
    pipeline.start_worker();
    pipeline.await_shares(&[64]);
    pipeline.add_events(EVENTS);
    pipeline.start_worker();
    pipeline.start_worker();
    pipeline.await_shares(&[21, 21, 22]);

    pipeline.kill_after_a_write(EVENTS);
    pipeline.await_shares(&[32, 32]);
    pipeline.await_empty_streams();

    let write = pipeline.pause_in_a_write(EVENTS);
    pipeline.await_empty_streams();
    // Now the stale write would undo events, if it were accepted.
    pipeline.add_events(EVENTS);
    pipeline.await_empty_streams();
    pipeline.workers[0].process.signal("CONT");
    pipeline.deliver_late(write);
    pipeline.await_shares(&[32, 32]);

    pipeline.add_events(EVENTS);
    assert!(pipeline.terminate_worker() > 0, "no write was rejected");
    pipeline.await_shares(&[64]);
    pipeline.await_empty_streams();
    pipeline.assert_applied_exactly_once();
}

#[test]
#[ignore = "takes minutes, with the default lock settings: scripts/nightly.sh runs it"]
fn a_million_events_are_applied_once_through_faults() {
    const EVENTS: usize = 1_000_000 / 4;
    // An unoptimized build on a busy machine takes minutes for that many.
    let mut pipeline = Pipeline::new("", Duration::from_mins(10));
    (0..3).for_each(|_| pipeline.start_worker());
    pipeline.await_shares(&[21, 21, 22]);
    pipeline.add_events(EVENTS);
    pipeline.start_worker();
    pipeline.await_shares(&[16; 4]);
    pipeline.await_empty_streams();

    pipeline.kill_after_a_write(EVENTS);
    pipeline.await_shares(&[21, 21, 22]);
    pipeline.start_worker();
    pipeline.await_shares(&[16; 4]);
    pipeline.await_empty_streams();

    let write = pipeline.pause_in_a_write(EVENTS);
    thread::sleep(Duration::from_secs(14));
    pipeline.workers[0].process.signal("CONT");
    pipeline.report("SIGCONT");
    pipeline.deliver_late(write);
    pipeline.await_shares(&[16; 4]);
    pipeline.await_empty_streams();

    pipeline.add_events(EVENTS);
    pipeline.lock_servers[0].restart();
    pipeline.report("a lock server has restarted without its data");
    pipeline.await_empty_streams();
    pipeline.await_shares(&[16; 4]);

    assert!(pipeline.terminate_worker() > 0, "no write was rejected");
    pipeline.await_shares(&[21, 21, 22]);
    pipeline.assert_applied_exactly_once();
}
