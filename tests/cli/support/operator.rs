//! The steps of an operator that many tests share.

use redis::Commands;
use ringlock_proto::membership::view::View;
use ringlock_test_support::RedisServer;

use crate::support::testbed::{SHORT, Testbed};

pub(crate) const FORCE: &str = "ringlock force --i-promise-they-never-return";

#[track_caller]
pub(crate) fn succeed(testbed: &Testbed, line: &str) {
    let run = testbed.shell(line);
    assert_eq!(run.code, 0, "{line}: {run:?}");
}

#[track_caller]
pub(crate) fn change(testbed: &Testbed, change: &str) {
    succeed(testbed, &format!("ringlock plan {change} --out plan.json"));
    succeed(testbed, "ringlock apply plan.json");
}

/// Bootstraps the cluster with a file that names only node b.
pub(crate) fn bootstrap_b(testbed: &Testbed) {
    let node = format!("[[node]]\nname = \"b\"\nurl = \"{}\"", testbed.urls()[1]);
    let text = format!("[router]\nttl = \"1s\"\n{SHORT}\n{node}\n");
    std::fs::write(testbed.file().with_file_name("b.toml"), text).unwrap();
    succeed(testbed, "ringlock --config b.toml readmit --wait");
}

/// Moves the cluster to an epoch that a bootstrap reaches only in a day, as many forces would.
pub(crate) fn raise_epoch(testbed: &Testbed) {
    for mut client in testbed.servers.iter().map(RedisServer::client) {
        let Some(id): Option<String> = client.get("ringlock!id").unwrap() else {
            continue;
        };
        let document: String = client.hget("ringlock!m", "doc").unwrap();
        let view = View::read(id.parse().unwrap(), &document).unwrap();
        let view = view.raised(view.id().epoch + 86_400, 0).unwrap();
        redis::pipe()
            .set("ringlock!id", view.id().to_string())
            .hset("ringlock!m", "epoch", view.id().epoch)
            .hset("ringlock!m", "doc", &**view.document())
            .exec(&mut client)
            .unwrap();
    }
}

/// Empties the servers `nodes`, keeping their snapshots, and starts a new cluster on them.
pub(crate) fn recreate(testbed: &Testbed, nodes: &[usize], times: &str) {
    let servers = nodes.iter().map(|&node| &testbed.servers[node]);
    for server in servers.clone() {
        redis::cmd("FLUSHDB").exec(&mut server.client()).unwrap();
    }
    testbed.configure(&servers.map(RedisServer::url).collect::<Vec<_>>(), 1, times);
    succeed(testbed, "ringlock init --now");
}

/// Asserts that `apply` fails with `reason`, and leaves the cluster as it is.
#[track_caller]
pub(crate) fn assert_refused(testbed: &Testbed, reason: &str) {
    let epoch = testbed.epoch();
    let run = testbed.shell("ringlock apply plan.json --patience 200ms");
    assert!(run.code == 3 && run.stderr.contains(reason), "{run:?}");
    assert_eq!(testbed.epoch(), epoch);
}
