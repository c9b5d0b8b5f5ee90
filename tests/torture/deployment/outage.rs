//! Several servers restart together, with or without long-lived routers to notice it.

use std::time::Duration;

use ringlock_test_support::wait_until;
use tokio::runtime::Handle;

use crate::deployment::jobs::Jobs;
use crate::deployment::schedule::Outage;
use crate::deployment::wait_until_healthy;
use crate::fault_injector::FaultInjector;
use crate::history::{Action, Fault, Restart};
use crate::server::has_state;
use crate::settings::MAX_TTL;
use crate::testbed::Testbed;

/// How long running routers may take to quarantine the empty servers.
const QUARANTINE_TIMEOUT: Duration = Duration::from_secs(30);

/// Executes an outage. Until the cluster has recovered, only network faults are mixed in: killing
/// the last process or server that remembers the cluster would change what is promised.
pub(super) fn run(
    injector: &FaultInjector,
    jobs: &Jobs<'_>,
    outage: &Outage,
) -> Result<(), String> {
    let testbed = &*injector.testbed;
    let _suspended = injector.suspend();
    wait_until_healthy(injector)?;
    jobs.close();
    let id = injector.injected(Fault::Outage {
        nodes: outage.nodes.clone(),
        restart: outage.restart,
        has_routers: outage.has_routers,
    });
    if outage.restart == Restart::Snapshot {
        for node in &outage.nodes {
            testbed.places[node].server.lock().save();
        }
        std::thread::sleep(outage.lag);
    }
    let result = if outage.has_routers {
        with_routers(injector, jobs, outage);
        Ok(())
    } else {
        without_routers(injector, jobs, outage)
    };
    injector.log.write(Action::FaultEnded { id });
    result.and_then(|()| wait_until_healthy(injector))
}

fn with_routers(injector: &FaultInjector, jobs: &Jobs<'_>, outage: &Outage) {
    let testbed = &*injector.testbed;
    restart_servers(testbed, outage);
    // From then on, a job with a shorter `max_ttl` must not shorten the wait.
    wait_until(
        QUARANTINE_TIMEOUT,
        "routers have quarantined every server",
        || {
            testbed
                .places
                .values()
                .all(|place| has_state(&place.target.get(), "nonce"))
        },
    );
    injector.with_network_faults(|| jobs.run_first(&outage.first, false));
    jobs.open();
}

fn without_routers(
    injector: &FaultInjector,
    jobs: &Jobs<'_>,
    outage: &Outage,
) -> Result<(), String> {
    let (testbed, runtime) = (&*injector.testbed, Handle::current());
    testbed.disconnect();
    let record = |fault| {
        let id = injector.injected(fault);
        injector.log.write(Action::FaultEnded { id });
    };
    injector.processes.suspend_all(record, || {
        // Such a cluster does not wait for the leases that it has lost.
        if testbed.layout.continues {
            std::thread::sleep(MAX_TTL);
        }
        restart_servers(testbed, outage);
        injector.with_network_faults(|| {
            jobs.run_first(&outage.first, true);
            jobs.open();
            std::thread::sleep(outage.jobs_only);
        });
    });
    let reconnected = runtime.block_on(testbed.reconnect());
    reconnected.map_err(|error| format!("a new router cannot connect: {error}"))
}

/// Kills all servers of the outage before it restarts any.
fn restart_servers(testbed: &Testbed, outage: &Outage) {
    let places = || outage.nodes.iter().map(|node| &testbed.places[node]);
    places().for_each(|place| place.server.lock().kill());
    for place in places() {
        place.server.lock().restart(outage.restart);
        place.observation.forget();
    }
}
