//! Differential test of `queue.lua` against [`WaitQueue`], which the model checker runs. Random
//! joins and removals go to both, and every position and notification must match.
//!
//! `RINGLOCK_SEED` reproduces a run.

use std::collections::HashMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::{Cmd, Commands, Connection, PubSub};
use ringlock_proto::node::wait_queue::{WaitQueue, WaiterId, WaiterProfile};
use ringlock_test_support::edition::Edition;
use ringlock_test_support::{RedisServer, amount, seed};

const SCRIPT: &str = include_str!("../../src/node/redis/tracking/queue.lua");

/// Processes below this number are subscribed. The one with this number has disconnected.
const CONNECTED: u64 = 2;

/// Longer than the test runs.
const TTL_MILLIS: u32 = 3_600_000;

/// A queue on a server, and its reference.
struct Pair<'a> {
    script: &'a str,
    client: Connection,
    subscriber: PubSub<'a>,
    reference: WaitQueue,
    /// The last ticket that each waiter received.
    tickets: HashMap<WaiterId, u64>,
}

impl Pair<'_> {
    fn command(&self, verb: &str, waiter: WaiterId) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg((
            self.script,
            3,
            "queue",
            "hint",
            format!("name:{}", hex(waiter)),
            verb,
            hex(waiter),
        ));
        command
    }

    fn join(&mut self, verb: &str, waiter: WaiterId) -> Result<(), String> {
        let ticket = self.tickets.get(&waiter).copied();
        let mut expected = Vec::new();
        if verb == "join" || !self.reference.is_empty() {
            let position = self.reference.join(waiter, ticket);
            self.tickets.insert(waiter, position.ticket);
            expected = vec![
                position.ticket.to_string(),
                position.ahead.to_string(),
                hex(position.head),
            ];
            // A reader learns the head's name.
            expected.extend(
                WaiterProfile::from_id(waiter)
                    .is_reader
                    .then(|| name(position.head)),
            );
        }
        let ticket = ticket.map_or_else(String::new, |ticket| ticket.to_string());
        let mut command = self.command(verb, waiter);
        command.arg((ticket, TTL_MILLIS, TTL_MILLIS, name(waiter)));
        let position: Vec<Option<String>> = command.query(&mut self.client).unwrap();
        let position = Vec::from_iter(position.into_iter().flatten());
        same(verb, &position, &expected)
    }

    fn remove(&mut self, waiter: WaiterId) -> Result<(), String> {
        let mut expected = Vec::new();
        self.reference.remove(waiter, |next| {
            let process = (next >> 64) as u64;
            if process < CONNECTED {
                expected.push(format!("{} {}key", channel(process), hex(next)));
            }
            process < CONNECTED
        });
        let mut command = self.command("remove", waiter);
        command.arg(("wake:", "key"));
        command.exec(&mut self.client).unwrap();
        let mut names: Vec<String> = self.client.keys("name:*").unwrap();
        let mut queued = Vec::from_iter(
            self.reference
                .waiters()
                .map(|it| format!("name:{}", hex(it))),
        );
        names.sort();
        queued.sort();
        same("the names", &names, &queued)?;
        same("remove", &self.notifications(), &expected)
    }

    /// Returns the messages since the last call. An empty message marks their end.
    fn notifications(&mut self) -> Vec<String> {
        let _: u32 = self.client.publish(channel(0), "").unwrap();
        std::iter::from_fn(|| {
            let message = self.subscriber.get_message().unwrap();
            let payload: String = message.get_payload().unwrap();
            (!payload.is_empty()).then(|| format!("{} {payload}", message.get_channel_name()))
        })
        .collect()
    }
}

fn hex(waiter: WaiterId) -> String {
    format!("{waiter:032x}")
}

fn name(waiter: WaiterId) -> String {
    format!("name of {waiter}")
}

fn channel(process: u64) -> String {
    format!("wake:{process:016x}")
}

fn same(verb: &str, actual: &[String], expected: &[String]) -> Result<(), String> {
    if actual == expected {
        return Ok(());
    }
    Err(format!("{verb} gave {actual:?}, expected {expected:?}"))
}

/// Returns the first difference between `script` and the reference.
fn compare(server: &RedisServer, script: &str, seed: u64) -> Result<(), String> {
    let mut connection = server.client();
    let mut pair = Pair {
        script,
        client: server.client(),
        subscriber: connection.as_pubsub(),
        reference: WaitQueue::default(),
        tickets: HashMap::new(),
    };
    for process in 0..CONNECTED {
        pair.subscriber.subscribe(channel(process)).unwrap();
    }
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..amount(2_000, 100_000) {
        let profile = WaiterProfile {
            is_reader: rng.random(),
            rtt: Duration::ZERO,
            permits: None,
        };
        let waiter = profile.id(rng.random_range(0..=CONNECTED), 0);
        match rng.random_range(0..6) {
            0 => pair.join("join", waiter)?,
            1 => pair.join("follow", waiter)?,
            2 => _ = pair.tickets.remove(&waiter),
            _ => pair.remove(waiter)?,
        }
    }
    Ok(())
}

#[test]
fn the_script_matches_the_reference() {
    let seed = seed();
    for edition in Edition::configured() {
        let server = RedisServer::start_edition(edition, &[]);
        let result = compare(&server, SCRIPT, seed);
        assert_eq!(result, Ok(()), "{edition:?}, seed {seed}");
    }
}

#[test]
fn faulty_scripts_are_detected() {
    let server = RedisServer::start();
    for (correct, faulty) in [
        ("ticket or (head", "(head"),
        (" and not are_readers", ""),
        (") > 0", ") >= 0"),
        ("ARGV[1] == 'follow'", "false"),
    ] {
        server.flush();
        let script = SCRIPT.replace(correct, faulty);
        assert!(compare(&server, &script, 0).is_err(), "{correct}");
    }
}
