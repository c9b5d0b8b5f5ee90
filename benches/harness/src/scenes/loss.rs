//! Which keys pause when a node dies under load, and for how long.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::Fault;
use crate::contenders::routed::Routed;
use crate::contenders::rslock::RSLOCK;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load, Turn};
use crate::peers::Site;
use crate::report::Timeline;
use crate::run::Run;
use crate::servers::Server;

const NODES: usize = 5;

/// Each key has one task, which locks it again and again.
const KEYS: usize = 200;
const HOLD: Duration = Duration::from_millis(250);

/// The acquire timeout, which keys of the dead node run into.
const ACQUIRE_TIMEOUT: Duration = Duration::from_millis(200);

/// A key pauses if it has no release for this long.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Shorter than the defaults, with which a failover takes 45 s. The report's title states them.
const MAX_TTL: Duration = Duration::from_secs(10);
const VIEW_LEASE: Duration = Duration::from_secs(3);

const WARM_UP: Duration = Duration::from_secs(1);
const DEATH: Duration = Duration::from_secs(4);
const END: Duration = Duration::from_secs(24);

/// The time between two points of the timeline.
const STEP: Duration = Duration::from_millis(500);

/// All modes run at the same time, on the same servers.
pub(crate) async fn loss(run: &mut Run<'_>) -> Result<(), Fault> {
    run.note_local_servers("loss");
    // A user who names nodes need not have a server program.
    if !Server::is_installed()? {
        return Ok(());
    }
    // Separate servers: those of the stage must stay alive.
    let mut servers = Server::start_all(NODES)?;
    run.progress.inc_length(1);
    run.progress.set_message("node loss");
    let contenders =
        contenders(run, Deployment::from_urls(servers.iter().map(Server::url))).await?;
    // rslock has no timeout of its own.
    let load = Load {
        warm_up: WARM_UP,
        hold: HOLD,
        limit: Some(MIN_PAUSE),
        ..Load::closed(KEYS, END - WARM_UP)
    };
    let turns = contenders
        .iter()
        .cloned()
        .enumerate()
        .map(|(index, (_, it))| async move { (index, it.turn(&load).await) });
    let turns = JoinSet::from_iter(turns);
    // A turn's clock starts once every task has had its first lock.
    tokio::time::sleep(HOLD + DEATH).await;
    servers[0].kill();
    let mut turns = turns.join_all().await;
    turns.sort_by_key(|(index, _)| *index);
    for ((name, contender), (_, turn)) in contenders.iter().zip(turns) {
        let turn = turn?;
        if turn.samples.is_empty() {
            return Err(format!("loss, {name}: no lock was granted").into());
        }
        run.report.faults.add(&contender.faults());
        run.report.timelines.push(timeline(name, &turn));
    }
    run.progress.inc(1);
    Ok(())
}

async fn contenders(
    run: &Run<'_>,
    deployment: Deployment,
) -> Result<Vec<(String, Arc<dyn Contender>)>, Fault> {
    let mut modes = vec![
        ("sharded".to_owned(), 1, false),
        ("sharded with failover".to_owned(), 1, true),
    ];
    let quorum = run
        .workload
        .quorum(NODES)
        .filter(|&replicas| replicas <= NODES);
    modes.extend(quorum.map(|replicas| (format!("quorum of {replicas}"), replicas, false)));
    let (keys, mut all) = (Arc::new(KeySpace::new("lock:", KEYS, 0.0)), Vec::new());
    for (name, replicas, failover) in modes {
        let routed = Routed::configured(
            &deployment,
            &format!("loss-{}", all.len()),
            &keys,
            |config| {
                let router = &mut config.router;
                (router.replicas, router.failover, router.wait) =
                    (replicas, failover, ACQUIRE_TIMEOUT);
                (router.max_ttl, router.view_lease) = (MAX_TTL, VIEW_LEASE);
            },
        )
        .await?;
        all.push((name, Arc::new(Checked::new(routed, Arc::clone(&keys))) as _));
    }
    all.push((
        format!("{} on all five", RSLOCK.name),
        (RSLOCK.make)(Site::together(deployment, keys)).await?,
    ));
    Ok(all)
}

/// Returns the longest time after the death that has none of the `releases`.
fn longest_gap(releases: impl Iterator<Item = Duration>) -> Range<Duration> {
    let mut times: Vec<_> = releases
        .filter(|it| (DEATH..END).contains(it))
        .chain([DEATH, END])
        .collect();
    times.sort_unstable();
    times
        .windows(2)
        .map(|it| it[0]..it[1])
        .max_by_key(|it| it.end - it.start)
        .unwrap_or_default()
}

fn timeline(name: &str, turn: &Turn) -> Timeline {
    let releases = || turn.samples.iter().map(|it| it.done);
    let of_key = |key| {
        releases()
            .zip(&turn.keys)
            .filter(move |it| *it.1 as usize == key)
            .map(|it| it.0)
    };
    let pauses: Vec<_> = (0..KEYS)
        .map(|key| longest_gap(of_key(key)))
        .filter(|it| it.end - it.start >= MIN_PAUSE)
        .collect();
    let seconds = |time: &Range<Duration>| (time.end - time.start).as_secs_f64();
    let rate = |time: Range<Duration>| {
        releases().filter(|it| time.contains(it)).count() as f64 / seconds(&time)
    };
    let share = |keys: usize| keys as f64 / KEYS as f64;
    let steps = || (0..).map(|step| STEP * step).take_while(|&at| at < END);
    Timeline {
        name: name.into(),
        rate: KEYS as f64 / HOLD.as_secs_f64(),
        dies_s: DEATH.as_secs_f64(),
        before_per_s: rate(WARM_UP..DEATH),
        after_per_s: rate(DEATH..END),
        longest_gap_ms: seconds(&longest_gap(releases())) * 1e3,
        paused_share: share(pauses.len()),
        longest_pause_s: pauses.iter().map(seconds).fold(0.0, f64::max),
        has_recovered: pauses.iter().all(|it| it.end < END),
        failures: turn.failures,
        first_failure: turn.first_failure.clone(),
        points: steps()
            .map(|at| ((at + STEP / 2).as_secs_f64(), rate(at..at + STEP)))
            .collect(),
        available: steps()
            .map(|at| {
                (
                    at.as_secs_f64(),
                    1.0 - share(pauses.iter().filter(|it| it.contains(&at)).count()),
                )
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Sample;

    #[test]
    fn a_pause_of_some_keys_shows_although_the_others_go_on() {
        for (resumes, has_recovered) in [(DEATH + 60 * HOLD, true), (END, false)] {
            let mut turn = Turn::default();
            for (key, done) in
                (0..KEYS as u32).flat_map(|key| (0..100).map(move |it| (key, HOLD * it)))
            {
                if key % 5 != 0 || !(DEATH..resumes).contains(&done) {
                    turn.samples.push(Sample {
                        done,
                        acquire: Duration::ZERO,
                    });
                    turn.keys.push(key);
                }
            }
            let found = timeline("", &turn);
            assert_eq!(
                (found.paused_share, found.has_recovered),
                (0.2, has_recovered)
            );
            assert_eq!(found.longest_pause_s, (resumes - DEATH).as_secs_f64());
        }
    }
}
