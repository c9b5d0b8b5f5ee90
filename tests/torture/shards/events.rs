//! The first event of a round, and how soon each key must be available again.

use std::time::{Duration, Instant};

use ringlock_test_support::name;
use tokio::time::sleep;

use super::{Fault, Round, TTL};

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Fault(Fault),
    /// The server restarts empty, more often than a quarantine could end.
    CrashLoop,
}

pub(super) const EVENTS: [Event; 8] = [
    Event::Fault(Fault::Death),
    Event::Fault(Fault::Full),
    Event::CrashLoop,
    Event::Fault(Fault::SteppedRestart),
    Event::Fault(Fault::BadLink),
    Event::Fault(Fault::ReadOnly),
    Event::Fault(Fault::Freeze),
    Event::Fault(Fault::Isolation),
];

/// The guide's pause is 50 s where `max_ttl + view_lease` is 40 s. The rest is for what does not shrink with
/// those: a node timeout, the lease of a holder that is cut off, and each worker's pause between calls.
const MAX_PAUSE: Duration = Duration::from_millis(2 * TTL.as_millis() as u64 * 50 / 40 + 4_000);

impl Round {
    /// Applies `event` to the first node, and ends it once the cluster has reacted.
    pub(super) async fn check_event(&mut self, event: Event, has_jobs: bool) {
        match event {
            Event::CrashLoop => self.check_crash_loop().await,
            Event::Fault(Fault::BadLink) => self.check_bad_link(has_jobs).await,
            Event::Fault(Fault::SteppedRestart) => self.check_stepped_restart().await,
            Event::Fault(fault) => {
                self.set(fault, 0, true);
                self.check_failover(Instant::now()).await;
                self.set(fault, 0, false);
                let losses = self.holds.losses();
                self.wait_until_home().await;
                assert_eq!(self.holds.losses(), losses, "the return has cost leases");
            }
        }
    }

    async fn check_failover(&self, since: Instant) {
        self.wait_for_view("the node is out", |it| {
            assert!(
                since.elapsed() < MAX_PAUSE,
                "the node has not failed over in time"
            );
            it.out().contains(&name(0))
        })
        .await;
        println!("out after {:.1?}", since.elapsed());
        self.holds.wait_for_every_key(MAX_PAUSE).await;
    }

    async fn check_crash_loop(&mut self) {
        let mut third_crash = None;
        for crash in 1.. {
            self.servers[0].restart();
            third_crash = third_crash.or((crash == 3).then(Instant::now));
            sleep(TTL).await;
            if self.view().out().contains(&name(0)) {
                break;
            }
            let is_in_time = third_crash.is_none_or(|it| it.elapsed() < MAX_PAUSE);
            assert!(is_in_time, "the node has not failed over in time");
        }
        self.holds.wait_for_every_key(MAX_PAUSE).await;
        self.wait_until_home().await;
    }

    async fn check_bad_link(&mut self, has_jobs: bool) {
        let epoch = self.view().id().epoch;
        self.set(Fault::BadLink, 0, true);
        let (since, time) = (Instant::now(), if has_jobs { 10 * TTL } else { 4 * TTL });
        self.wait_for_view("the link has been broken for a while", |view| {
            assert!(view.out().is_empty(), "a healthy node went out");
            // K7: a service vouches for the node after the second rollback. Jobs only wait `view_lease` after each.
            let of_jobs = 1 + since.elapsed().div_duration_f64(TTL) as u32;
            let rollbacks = if has_jobs { of_jobs.min(10) } else { 2 };
            let used = view.id().epoch - epoch;
            assert!(used <= 2 * rollbacks, "too many rollbacks");
            used > 0 && view.next().is_none() && since.elapsed() > time
        })
        .await;
        self.set(Fault::BadLink, 0, false);
    }

    async fn check_stepped_restart(&mut self) {
        let (nonces, restarted) = (self.view().nonces(), Instant::now());
        self.set(Fault::SteppedRestart, 0, true);
        self.wait_for_view("the node is excluded", |it| it.nonces() != nonces)
            .await;
        let excluded = self.view().nonces();
        // A job has stored the start of the wait by then.
        sleep(TTL / 3).await;
        self.set(Fault::SteppedRestart, 0, false);
        self.wait_for_view("the node is readmitted", |it| it.nonces() != excluded)
            .await;
        let waited = restarted.elapsed();
        assert!(
            (2 * TTL..MAX_PAUSE).contains(&waited),
            "a quarantine of {waited:?}"
        );
        self.wait_until_home().await;
    }
}
