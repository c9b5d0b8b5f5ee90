//! Faults that tests inject into a server, and readings of its state.

use ringlock_proto::membership::quarantine_record::QuarantineRecord;
use ringlock_test_support::RedisServer;

use crate::support::testbed::until;

pub(crate) fn run(server: &RedisServer, command: &[&str]) {
    let done = redis::cmd(command[0])
        .arg(&command[1..])
        .exec(&mut server.client());
    done.unwrap_or_else(|error| panic!("{command:?}: {error}"));
}

pub(crate) fn require_replicas(server: &RedisServer, count: &str) {
    run(server, &["CONFIG", "SET", "min-replicas-to-write", count]);
}

/// Restarts the server with `keys` more keys, and returns while it loads them. Each takes 0.2 s.
pub(crate) fn restart_loading(server: &mut RedisServer, keys: usize) {
    run(server, &["CONFIG", "SET", "rdbcompression", "no"]);
    for key in 0..keys {
        run(server, &["SETRANGE", &format!("big{key}"), "2200000", "x"]);
    }
    run(server, &["SAVE"]);
    server.kill();
    server.delay_loading();
    server.spawn_loading();
}

pub(crate) fn save(server: &RedisServer) {
    redis::cmd("SAVE").exec(&mut server.client()).unwrap();
}

/// Makes the server look as if it had restarted with its data, without replacing its snapshot.
pub(crate) fn lose_stamp(server: &RedisServer) {
    redis::Cmd::hset("ringlock!m", "inc", "earlier")
        .exec(&mut server.client())
        .unwrap();
}

pub(crate) fn restart_with_data(server: &mut RedisServer) {
    save(server);
    server.restart();
}

/// Returns the record of the server's latest quarantine.
pub(crate) fn record(server: &RedisServer) -> Option<QuarantineRecord> {
    let nonce: Option<String> = redis::Cmd::hget("ringlock!m", "nonce")
        .query(&mut server.client())
        .unwrap();
    QuarantineRecord::from_nonce(&nonce?)
}

pub(crate) fn fill(server: &RedisServer) {
    run(server, &["CONFIG", "SET", "maxmemory", "1"]);
}

pub(crate) fn until_quarantined(server: &RedisServer) {
    let serves = || redis::Cmd::exists("ringlock!id").query::<bool>(&mut server.client());
    until("the server is quarantined", || !serves().unwrap());
}
