//! The Kubernetes example: its objects fit together, and its hook protects leases when the
//! test plays the kubelet on local servers.

mod manifest;
mod pod;

use std::ops::Range;
use std::time::{Duration, Instant};

use ringlock::Config;
use ringlock::unstable::parse_duration;
use ringlock_test_support::wait_until;

use crate::support::renewed_leases::RenewedLeases;
use manifest::{Manifest, named};
use pod::Pod;

/// The seconds that the guide allows for a pod's restart, and for a server's shutdown.
const RESTART_SECONDS: u64 = 90;
const SHUTDOWN_SECONDS: u64 = 30;

/// How long a pod of the test is gone: long enough for a hook that does not wait to be noticed.
const RECREATION_DELAY: Duration = Duration::from_millis(300);

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn the_objects_refer_to_each_other() {
    let manifest = Manifest::read();
    let (service, budget) = (&manifest.service, &manifest.disruption_budget);
    let set = &manifest.stateful_set["spec"];
    let labels = &set["template"]["metadata"]["labels"];
    assert!(labels.is_object());
    assert_eq!(&set["selector"]["matchLabels"], labels);
    assert_eq!(&service["spec"]["selector"], labels);
    assert_eq!(&budget["spec"]["selector"]["matchLabels"], labels);
    let namespace = &service["metadata"]["namespace"];
    for object in [&manifest.config_map, &manifest.stateful_set, budget] {
        assert_eq!(&object["metadata"]["namespace"], namespace);
    }
    assert_eq!(set["serviceName"], service["metadata"]["name"]);
    assert_eq!(set["volumeClaimTemplates"][0]["metadata"]["name"], "data");
    assert_eq!(
        named(&manifest.pod_spec()["volumes"], "config")["configMap"]["name"],
        manifest.config_map["metadata"]["name"]
    );

    assert_eq!(service["spec"]["clusterIP"], "None");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
    assert_eq!(set["podManagementPolicy"], "Parallel");
    assert_eq!(budget["spec"]["maxUnavailable"], 1);
}

#[test]
fn the_grace_period_covers_every_queued_seal() {
    let manifest = Manifest::read();
    let config: Config = manifest.file("ringlock.toml").parse().unwrap();
    let max_ttl = config.router.max_ttl.as_secs();
    let pods = manifest.pod_names().len() as u64;
    let timeout = parse_duration(manifest.variable("SEAL_TIMEOUT"));
    let timeout = timeout.unwrap().as_secs();
    let grace = manifest.pod_spec()["terminationGracePeriodSeconds"].as_u64();
    let grace = grace.unwrap();
    assert!(timeout >= pods * (RESTART_SECONDS + max_ttl));
    assert!(grace >= timeout + SHUTDOWN_SECONDS);

    let guide = include_str!("../../../examples/kubernetes/README.md");
    for calculation in [
        format!("{pods} × ({RESTART_SECONDS} s + {max_ttl} s) = {timeout} s"),
        format!("{timeout} s + {SHUTDOWN_SECONDS} s = {grace} s"),
    ] {
        assert!(guide.contains(&calculation), "{calculation}");
    }
}

/// Deletes a pod and recreates it. Returns the time from the hook's end to the server's return.
fn recreate(pod: &mut Pod<'_>) -> Range<Instant> {
    let code = pod.pre_stop("60s");
    let sealed_at = Instant::now();
    assert_eq!(code, 0, "{}", pod.hook_log());
    let states = pod.node_states();
    for (node, state) in &states {
        let expected = if *node == pod.name {
            "sealed"
        } else {
            "serving"
        };
        assert_eq!(state, expected, "after {}'s hook: {states:?}", pod.name);
    }
    pod.server.terminate();
    assert!(!pod.is_ready());
    std::thread::sleep(RECREATION_DELAY);
    pod.server.spawn();
    let back_at = Instant::now();
    assert!(pod.is_ready());
    sealed_at..back_at
}

#[test]
fn pods_that_are_deleted_together_restart_in_turn_and_lose_no_lease() {
    let manifest = Manifest::read();
    let mut pods = Pod::start_all(&manifest);
    let leases = RenewedLeases::acquire(&pods[0].config(), &manifest.pod_names());

    let mut absences: Vec<Range<Instant>> = std::thread::scope(|scope| {
        let kubelets = pods.iter_mut().map(|pod| scope.spawn(|| recreate(pod)));
        let kubelets: Vec<_> = kubelets.collect();
        let results = kubelets.into_iter().map(|kubelet| kubelet.join().unwrap());
        results.collect()
    });
    absences.sort_by_key(|absence| absence.start);
    for pair in absences.windows(2) {
        assert!(pair[0].end < pair[1].start, "two at once: {absences:?}");
    }

    wait_until(RECOVERY_TIMEOUT, "the last node is readmitted", || {
        let mut states = pods[0].node_states().into_iter();
        states.all(|(_, state)| state == "serving" || state == "settling")
    });
    assert_eq!(leases.losses(), [""; 0]);
}

#[test]
fn the_hook_waits_for_a_missing_pod_and_logs_its_timeout() {
    let manifest = Manifest::read();
    let mut pods = Pod::start_all(&manifest);
    pods[1].server.terminate();

    let started = Instant::now();
    let code = pods[0].pre_stop("2s");
    let log = pods[0].hook_log();
    assert_eq!(code, 3, "{log}");
    assert!(started.elapsed() >= Duration::from_secs(2), "{log}");
    assert!(log.contains("exit code 3"), "{log}");
    assert!(log.contains(&pods[1].name), "{log}");
}
