//! The faults of real deployments: two live servers for one node, short-lived CLI processes with
//! different configurations, seals, and outages while no long-lived router runs.
//!
//! Three things run side by side, all drawn from the seed: the planned faults, a stream of CLI
//! jobs, and a sequence of *events*. They stay within the assumptions of the protocol:
//!
//! * If a replica closes its link to be promoted, the address follows promptly for every client.
//! * Behind a plain address, a partitioned replica is promoted only after it has been silent for
//!   some seconds, and jobs run on the old side all the time.
//! * A job with a stale file or a URL list never meets only empty servers (`crate::anchors`).
//! * After a total data loss, the first process to act has the real `max_ttl` (`outage`).
//!
//! The modules:
//!
//! * `schedule`: draws the events and the jobs' configurations
//! * `failover`, `outage`, `partition`: carry out the events
//! * `cli`, `job`, `jobs`: command lines, one job, and the stream of jobs
//! * `coverage`: checks that a run exercised its preset

pub(crate) mod cli;
mod coverage;
mod failover;
mod job;
mod jobs;
mod outage;
mod partition;
mod schedule;

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use ringlock::Change;
use tokio::runtime::Handle;

use crate::deployment::cli::Cli;
pub(crate) use crate::deployment::coverage::gaps as coverage_gaps;
pub(crate) use crate::deployment::job::run_command as run_job_command;
use crate::deployment::jobs::{Jobs, LANES};
use crate::deployment::partition::Partitions;
use crate::deployment::schedule::{Event, Schedule};
use crate::fault_injector::FaultInjector;
use crate::fault_schedule::Planned;
use crate::history::Action;
use crate::settings::{FAULTS_STOPPED, Settings};

/// Runs the planned faults, the jobs and the events; returns the failures. A short run is
/// extended until each kind of event has been drawn.
pub(crate) fn run(
    settings: &Settings,
    (history, sockets): (&Path, &Path),
    injector: &Arc<FaultInjector>,
    plan: Vec<Planned>,
) -> Vec<String> {
    let began = Instant::now();
    let cli = Cli::new(settings.layout(), injector.testbed.urls(), sockets);
    let jobs = Jobs::new(&injector.testbed, &cli, history);
    std::thread::scope(|scope| {
        // Also after a panic, because the scope waits for the lanes.
        let _stop = jobs.stop_on_drop();
        for lane in 1..=LANES {
            let (jobs, schedule) = (&jobs, Schedule::new(settings, lane));
            scope.spawn(move || jobs.run_lane(schedule));
        }
        let faults = scope.spawn(|| injector.carry_out(plan, began));
        let mut schedule = Schedule::new(settings, 0);
        let (mut failures, mut partitions) = (Vec::new(), None);
        while !schedule.has_drawn_every_event()
            || began.elapsed() + FAULTS_STOPPED < settings.length
        {
            std::thread::sleep(schedule.pause());
            let event = schedule.event();
            println!("{:>7} ms: {event:?}", began.elapsed().as_millis());
            let result = match &event {
                Event::Failover(event) => failover::fail_over(injector, event),
                Event::Seal(event, then) => failover::seal(injector, &cli, event, *then),
                Event::Outage(event) => outage::run(injector, &jobs, event),
                Event::Partition(event) => partitions
                    .get_or_insert_with(|| Partitions::start(settings.layout(), history, sockets))
                    .run(injector, event),
                Event::Change => reweight(injector),
            };
            if let Err(error) = result {
                failures.push(format!("{event:?}: {error}"));
                break;
            }
        }
        failures.extend(faults.join().expect("the planned faults"));
        failures
    })
}

/// Gives the first node another weight. A bootstrap that remembers nothing undoes that.
fn reweight(injector: &FaultInjector) -> Result<(), String> {
    let _suspended = injector.suspend();
    wait_until_healthy(injector)?;
    let router = injector.testbed.router().ok_or("no router is connected")?;
    let node = router.view().topology().nodes[0].clone();
    let (node, weight) = (node.name, node.weight % 2 + 1);
    let change = Change::Reweight { node, weight };
    let (what, rebalancer) = (format!("{change:?}"), router.rebalancer());
    let applied = Handle::current().block_on(async {
        let plan = rebalancer.plan([change]).await?;
        rebalancer.apply(&plan, |_| {}).await
    });
    applied.map_err(|error| error.to_string())?;
    injector.log.write(Action::Changed { what, error: None });
    Ok(())
}

/// Waits until every member serves the newest view.
fn wait_until_healthy(injector: &FaultInjector) -> Result<(), String> {
    match injector.testbed.heal() {
        impaired if impaired.is_empty() => Ok(()),
        impaired => Err(format!("members do not recover: {impaired:?}")),
    }
}
