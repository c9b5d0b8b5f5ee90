//! Events at one node: failovers that leave the old primary running, and seals.

use std::time::Duration;

use crate::deployment::cli::Cli;
use crate::deployment::schedule::NodeEvent;
use crate::deployment::wait_until_healthy;
use crate::fault_injector::FaultInjector;
use crate::history::{Action, AfterSeal, Fault, Restart, Setup};
use crate::sentinel::MonitoredReplica;
use crate::server::Standby;
use crate::testbed::ServerSite;

/// How a node's replica is promoted.
enum Promotion<'a> {
    Sentinel(&'a MonitoredReplica),
    /// As with DNS or a virtual IP: only new connections reach this replica.
    Address(Box<Standby>),
}

/// Promotes a replica of a node.
pub(super) fn fail_over(injector: &FaultInjector, event: &NodeEvent) -> Result<(), String> {
    injector.with_node(&event.node, |place| {
        let promotion = prepare(place)?;
        // Only a server that grants locks can compete with its successor.
        let recovered = {
            let _suspended = injector.suspend();
            wait_until_healthy(injector)
        };
        promote(injector, place, promotion, event)?;
        recovered
    })
}

/// Seals a node with the CLI, and then restarts its server or promotes its replica.
pub(super) fn seal(
    injector: &FaultInjector,
    cli: &Cli,
    event: &NodeEvent,
    then: AfterSeal,
) -> Result<(), String> {
    injector.with_node(&event.node, |place| {
        let promotion = (then == AfterSeal::Failover)
            .then(|| prepare(place))
            .transpose()?;
        {
            // A seal needs every member.
            let _suspended = injector.suspend();
            wait_until_healthy(injector)?;
            let mut command = cli.command(&Setup::Current);
            let output = command
                .args(["seal", &event.node])
                .output()
                .expect("the CLI");
            if !output.status.success() {
                return Err(String::from_utf8_lossy(&output.stderr).into_owned());
            }
        }
        let node = event.node.clone();
        let id = injector.injected(Fault::Sealed { node, then });
        if let Some(promotion) = promotion {
            promote(injector, place, promotion, event)?;
        }
        if let AfterSeal::Restart(with) = then {
            let anchors = &injector.testbed.anchors;
            let _withdrawn = (with == Restart::Empty).then(|| anchors.withdraw(&event.node));
            restart(place, with, event.lag);
        }
        injector.log.write(Action::FaultEnded { id });
        Ok(())
    })
}

/// Waits until the node has a replica in sync.
fn prepare(place: &ServerSite) -> Result<Promotion<'_>, String> {
    if let Some(sentinel) = &place.sentinel {
        sentinel.wait_for_replica();
        return Ok(Promotion::Sentinel(sentinel));
    }
    let replica = place.server.lock().start_replica();
    // A server's first replica changes its replication id, which routers take for a data loss.
    place.observation.forget();
    Ok(Promotion::Address(Box::new(
        replica.map_err(|error| error.to_string())?,
    )))
}

/// Promotes the replica, and returns once the old primary is killed or demoted.
fn promote(
    injector: &FaultInjector,
    place: &ServerSite,
    promotion: Promotion<'_>,
    event: &NodeEvent,
) -> Result<(), String> {
    let node = event.node.clone();
    let redeploy = || {
        if let Some(worker) = event.redeployed {
            injector.replace_worker(worker);
        }
    };
    let id = match promotion {
        Promotion::Sentinel(sentinel) => {
            let id = injector.injected(Fault::SentinelFailover { node });
            sentinel.fail_over(&mut place.server.lock());
            redeploy();
            sentinel.wait_for_replica();
            id
        }
        Promotion::Address(replica) => {
            let id = injector.injected(Fault::Superseded { node });
            let old_primary = place.server.lock().switch_to(*replica, event.lag);
            let old_primary = old_primary.map_err(|error| error.to_string())?;
            redeploy();
            std::thread::sleep(event.overlap);
            drop(old_primary);
            id
        }
    };
    injector.log.write(Action::FaultEnded { id });
    Ok(())
}

fn restart(place: &ServerSite, with: Restart, downtime: Duration) {
    let mut server = place.server.lock();
    server.save();
    server.kill();
    std::thread::sleep(downtime);
    server.restart(with);
}
