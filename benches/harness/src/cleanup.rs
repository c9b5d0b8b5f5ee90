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

/// Fails unless the user may write the run's keys.
pub(crate) fn check_rights(probe: &Probe, tag: &str) -> Result<(), Fault> {
    // In a Redis Cluster, this key may belong to another server.
    if probe.direct_url().is_none() {
        return Ok(());
    }
    match probe.send(&[cmd("DEL").arg(tag).clone()]) {
        Err(fault) if is_denied(&fault) => Err("the user may not write the benchmark's own keys. To allow that, run on each server: ACL SETUSER USERNAME ~bench-* &bench-* +scan".into()),
        result => result,
    }
}

fn is_denied(fault: &Fault) -> bool {
    fault.downcast_ref().and_then(redis::RedisError::code) == Some("NOPERM")
}

/// Deletes the run's keys. Its routers must have stopped, or they would create their state again.
///
/// If the user may not scan, deletes the state of the clusters in `namespaces`. Locks expire.
pub(crate) fn remove_keys(probe: &Probe, tag: &str, namespaces: &[String]) -> Result<(), Fault> {
    match scan_and_remove(probe, tag) {
        Err(fault) if is_denied(&fault) && probe.direct_url().is_some() => {
            let delete_state = |namespace| {
                let keys = ["id", "m", "c"].map(|key| format!("{namespace}!{key}"));
                cmd("DEL").arg(&keys).clone()
            };
            probe.send(&Vec::from_iter(namespaces.iter().map(delete_state)))
        }
        result => result,
    }
}

fn scan_and_remove(probe: &Probe, tag: &str) -> Result<(), Fault> {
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
