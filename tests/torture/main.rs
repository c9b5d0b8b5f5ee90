//! Routers in several processes, real servers, and every kind of fault, for any
//! length of time: `scripts/torture.sh`.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on fails"
)]

mod anchors;
mod changer;
mod checker;
mod cpu_waits;
mod decisions;
mod deployment;
mod documents;
mod fault_injector;
mod fault_schedule;
mod fenced_store;
mod heap;
mod history;
mod layout;
mod log;
mod observer;
mod process;
mod processes;
mod recorder;
#[cfg(feature = "cli")]
mod recovery;
mod redis_store;
mod renewals;
mod sentinel;
mod server;
mod service;
mod settings;
mod shards;
mod supervisor;
mod testbed;
mod work;
mod worker;
mod workload;

/// One run, with the settings from the environment.
#[test]
#[ignore = "needs an idle machine: scripts/check.sh"]
fn one_run() {
    let settings = settings::Settings::read();
    match settings.preset {
        settings::Preset::Service => service::run(&settings),
        settings::Preset::Shards => shards::run(&settings),
        settings::Preset::Work => work::run(settings.seed, settings.length),
        settings::Preset::Renewals => renewals::run(settings.seed, settings.length),
        settings::Preset::Ci if !settings.is_again => {
            work::run(settings.seed, std::time::Duration::ZERO);
            renewals::run(settings.seed, std::time::Duration::ZERO);
            supervisor::run(&settings);
        }
        _ => supervisor::run(&settings),
    }
}

/// After any faults, following `ringlock status` makes the cluster healthy.
#[cfg(feature = "cli")]
#[test]
fn recovery() {
    recovery::run();
}

/// Not a test by itself, but every process that [`one_run`] starts.
#[test]
fn the_process() {
    process::live();
}

/// Not a test by itself, but the command that `ringlock exec` runs for [`one_run`].
#[test]
fn the_job() {
    deployment::run_job_command();
}

/// Not a test by itself, but every holder that [`work`] starts.
#[test]
fn the_holder() {
    work::run_holder();
}
