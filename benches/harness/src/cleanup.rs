//! Removes a run's keys from the user's servers. The name of every such key has the run's tag.

use redis::cmd;

use crate::Fault;
use crate::probe::Probe;

/// How many keys one SCAN looks at: about a millisecond of the server's time.
const SCAN_COUNT: usize = 1000;

/// Returns a name that distinguishes a run's keys from all others.
pub(crate) fn new_tag() -> String {
    format!("bench-{:08x}", rand::random::<u32>())
}

/// Fails unless the user may write and find the run's keys.
pub(crate) fn check_rights(probe: &Probe, tag: &str) -> Result<(), Fault> {
    let mut commands = vec![cmd("SCAN").arg(0).arg("COUNT").arg(1).clone()];
    // In a Redis Cluster, this key may belong to another server.
    if probe.direct_url().is_some() {
        commands.push(cmd("DEL").arg(tag).clone());
    }
    probe.send(&commands).map_err(|fault| {
        let code = fault.downcast_ref().and_then(redis::RedisError::code);
        if code != Some("NOPERM") {
            return fault;
        }
        "the user may not write and scan the benchmark's own keys. To allow that, run on each server: ACL SETUSER USERNAME ~bench-* &bench-* +scan".into()
    })
}

/// Deletes the run's keys. Its routers must have stopped, or they would create their state again.
pub(crate) fn remove_keys(probe: &Probe, tag: &str) -> Result<(), Fault> {
    // In a Redis Cluster, a hash tag comes first.
    let pattern = format!("*{tag}[-:]*");
    let mut cursor = 0_u64;
    loop {
        let mut scan = cmd("SCAN");
        scan.arg(cursor)
            .arg("MATCH")
            .arg(&pattern)
            .arg("COUNT")
            .arg(SCAN_COUNT);
        let (next, keys): (u64, Vec<Vec<u8>>) = probe.query(&scan)?;
        let deletes: Vec<_> = keys.iter().map(|key| cmd("DEL").arg(key).clone()).collect();
        probe.send(&deletes)?;
        if next == 0 {
            return Ok(());
        }
        cursor = next;
    }
}
