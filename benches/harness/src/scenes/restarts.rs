//! Servers come back without their data while locks are held, as after a crash without
//! persistence or a failover to an empty replica: which libraries then let two callers
//! have one key, and how long each grants nothing.
//!
//! ringlock's tasks are spread over several routers. Its control run comes first, on the same
//! routers and servers: in place of the restart, only the lock entries are deleted. ringlock
//! cannot notice that, so the control must find overlaps.

use std::sync::Arc;
use std::time::Duration;

use ringlock::Config;
use tokio::task::JoinHandle;

use crate::Fault;
use crate::checker::Faults;
use crate::contenders::fleet::{Fleet, ROUTERS};
use crate::contenders::foreign::{Foreign, PROGRAMS};
use crate::contenders::routed::Guarded;
use crate::control::Control;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender, Load, Pace, Turn};
use crate::peers::Site;
use crate::report::Restart;
use crate::run::{Run, mode_name};
use crate::servers::Server;

/// Tasks draw their keys at random. With twice as many tasks as keys, at least half wait.
pub(super) const TASKS: usize = 16;
const KEYS: usize = TASKS / 2;

const LOCK: &str = "exclusive";

/// Longer than a server restart plus a library's retry interval.
const HOLD: Duration = Duration::from_secs(2);

/// The time of the first restart. It falls within a hold and leaves external drivers time to start.
const FIRST_RESTART_DELAY: Duration = Duration::from_secs(3);

/// How long grants are still recorded after ringlock's pause should have ended.
const RECOVERY_MARGIN: Duration = Duration::from_secs(10);

/// The minimum pair timeout, which exceeds any normal wait for the lock.
const MIN_PAIR_TIMEOUT: Duration = Duration::from_secs(20);

/// The time between the starts of two trials: servers that restart together take longer.
const STAGGER_DELAY: Duration = Duration::from_millis(100);

pub(crate) async fn restarts(run: &mut Run<'_>) -> Result<(), Fault> {
    if run.stage.is_in_memory() {
        return Ok(());
    }
    let keys = || Arc::new(KeySpace::new("lock:", KEYS, 0.0));
    let mut trials = Vec::new();
    for nodes in [1, 5] {
        let (servers, deployment) = start(nodes)?;
        let keys_of_own = keys();
        let fleet = Fleet::connect(
            &deployment,
            &["restarts"; ROUTERS],
            &keys_of_own,
            |config| {
                configure(run, nodes, config);
            },
        );
        let contender = Arc::new(Checked::new(fleet.await?.map(Guarded), keys_of_own));
        let trial = Trial::new(LOCK, mode_name(nodes), contender, servers);
        trials.push(trial.own(nodes));
        for peer in run.peers.iter().filter(|it| nodes == 1 || it.has_quorum) {
            let (servers, deployment) = start(nodes)?;
            let contender = (peer.make)(Site::together(deployment, keys())).await?;
            trials.push(Trial::new(LOCK, peer.name.into(), contender, servers));
        }
    }
    for program in PROGRAMS.into_iter().filter(|it| it.is_installed()) {
        let (servers, deployment) = start(1)?;
        let contender = Arc::new(Foreign::new(program, &deployment, keys()));
        trials.push(Trial::new(LOCK, program.name.into(), contender, servers));
    }
    play(run, "restarts", trials).await
}

/// Applies the settings that all of ringlock's trials share.
pub(super) fn configure(run: &Run<'_>, replicas: usize, config: &mut Config) {
    config.router.replicas = replicas;
    config.router.max_ttl = run.max_ttl.unwrap_or(config.router.max_ttl);
}

/// Returns how long ringlock pauses the keys of a node that lost its data.
fn pause(run: &Run<'_>) -> Duration {
    let mut config = Config::default();
    configure(run, 1, &mut config);
    config.router.max_ttl + config.router.view_lease
}

/// Starts the servers of one trial.
pub(super) fn start(nodes: usize) -> Result<(Vec<Server>, Deployment), Fault> {
    let servers = Server::start_all(nodes)?;
    let deployment = Deployment::from_urls(servers.iter().map(Server::url));
    Ok((servers, deployment))
}

/// A contender and the servers that restart under it.
pub(super) struct Trial {
    /// The kind of lock.
    pub(super) lock: &'static str,
    name: String,
    contender: Arc<dyn Contender>,
    servers: Vec<Server>,
    /// The index of the first server to restart. The others follow in order.
    first: usize,
    restarted: usize,
    /// Replicas per key if the contender is ringlock, whose faults are those of the run.
    own_replicas: Option<usize>,
}

impl Trial {
    /// Creates a trial in which a majority of the servers restarts.
    pub(super) fn new(
        lock: &'static str,
        name: String,
        contender: Arc<dyn Contender>,
        servers: Vec<Server>,
    ) -> Self {
        Self {
            lock,
            name,
            contender,
            first: 0,
            restarted: servers.len() / 2 + 1,
            servers,
            own_replicas: None,
        }
    }

    /// Sets the first server to restart and the number of restarts.
    pub(super) fn restarting(self, first: usize, restarted: usize) -> Self {
        Self {
            first,
            restarted,
            ..self
        }
    }

    /// Marks the contender as ringlock with this many replicas per key.
    pub(super) fn own(self, replicas: usize) -> Self {
        Self {
            own_replicas: Some(replicas),
            ..self
        }
    }

    fn label(&self) -> String {
        let (name, lock, nodes) = (&self.name, self.lock, self.servers.len());
        format!("{name}, {lock}, {} of {nodes} nodes", self.restarted)
    }

    /// Lets the contender lock for `rest` after [`FIRST_RESTART_DELAY`]. At that time `fault` hits `count`
    /// servers, one after another.
    async fn turn(
        &mut self,
        rest: Duration,
        count: usize,
        fault: fn(&mut Server) -> Result<(), Fault>,
    ) -> Result<(Turn, Load), Fault> {
        let load = Load {
            tasks: TASKS,
            hold: HOLD,
            warm_up: Duration::ZERO,
            span: FIRST_RESTART_DELAY + rest,
            pace: Pace::Closed,
            limit: Some(rest.max(MIN_PAIR_TIMEOUT)),
        };
        let (mut servers, first) = (std::mem::take(&mut self.servers), self.first);
        let inject = async {
            tokio::time::sleep(FIRST_RESTART_DELAY).await;
            // A restart blocks its thread for some milliseconds.
            let inject = tokio::task::spawn_blocking(move || {
                let nodes = servers.len();
                for index in first..first + count {
                    fault(&mut servers[index % nodes])?;
                }
                Ok::<_, Fault>(servers)
            });
            inject.await?
        };
        let (turn, servers) = tokio::try_join!(self.contender.turn(&load), inject)?;
        self.servers = servers;
        Ok((turn, load))
    }

    /// Runs the control if the contender is ringlock.
    async fn control(&mut self, scene: &'static str) -> Result<Option<Control>, Fault> {
        let Some(replicas) = self.own_replicas else {
            return Ok(None);
        };
        // A quorum survives the loss of a minority of its entries, so all must go then.
        let is_majority = 2 * self.restarted > replicas;
        let count = if is_majority {
            self.restarted
        } else {
            self.servers.len()
        };
        let (turn, _) = self.turn(Duration::ZERO, count, delete_locks).await?;
        Ok(Some(Control {
            scene,
            contender: self.label(),
            pairs: turn.pairs(),
            overlaps: self.contender.faults().overlaps,
        }))
    }

    /// Restarts the servers under load. Returns the result, and the faults that count against
    /// the run.
    async fn measure(mut self, pause: Duration) -> Result<(Restart, Faults), Fault> {
        let in_control = self.contender.faults();
        let rest = pause + RECOVERY_MARGIN;
        let (turn, load) = self.turn(rest, self.restarted, Server::restart).await?;
        let faults = Faults {
            // Late releases are expected when servers lose the lock.
            late_releases: 0,
            first: Some(self.label()),
            ..self.contender.faults().since(&in_control)
        };
        let is_own = self.own_replicas.is_some();
        // A cluster that never grants again would have no overlaps either.
        if is_own
            && !turn
                .samples
                .iter()
                .any(|sample| sample.done > FIRST_RESTART_DELAY + pause)
        {
            let label = self.label();
            return Err(
                format!("{label}: no lock was granted after the pause of {pause:?}").into(),
            );
        }
        let restart = Restart {
            contender: self.name,
            lock: self.lock,
            nodes: self.servers.len(),
            restarted: self.restarted,
            pairs: turn.pairs(),
            overlaps: faults.overlaps,
            control_overlaps: is_own.then_some(in_control.overlaps),
            reversals: faults.reversals,
            longest_gap_s: longest_gap(&turn, &load).as_secs_f64(),
            failures: turn.failures,
            first_failure: turn.first_failure,
        };
        let counts = is_own && !faults.is_clean();
        Ok((restart, if counts { faults } else { Faults::default() }))
    }
}

/// Deletes the entries of the scene's locks, and leaves ringlock's own state in place.
fn delete_locks(server: &mut Server) -> Result<(), Fault> {
    let mut client = server.client()?;
    let entries: Vec<Vec<u8>> = redis::cmd("KEYS").arg("*lock:*").query(&mut client)?;
    if !entries.is_empty() {
        redis::cmd("DEL").arg(entries).exec(&mut client)?;
    }
    Ok(())
}

/// Runs all controls at the same time, then all trials: their tasks mostly wait.
pub(super) async fn play(
    run: &mut Run<'_>,
    scene: &'static str,
    trials: Vec<Trial>,
) -> Result<(), Fault> {
    run.note_local_servers(scene);
    run.progress.inc_length(trials.len() as u64);
    run.progress.set_message(format!("{scene}: controls"));
    let controls = spawn_staggered(trials, |mut trial| async move {
        let control = trial.control(scene).await?;
        Ok((trial, control))
    });
    let mut trials = Vec::new();
    for control in controls {
        let (trial, control) = control.await??;
        run.report.controls.extend(control);
        trials.push(trial);
    }

    let pause = pause(run);
    let length = (FIRST_RESTART_DELAY + pause + RECOVERY_MARGIN).as_secs();
    run.progress
        .set_message(format!("{scene}, all at once, for {length} s"));
    for trial in spawn_staggered(trials, |trial| trial.measure(pause)) {
        let (restart, faults) = trial.await??;
        run.progress.inc(1);
        run.report.restarts.push(restart);
        run.report.faults.add(&faults);
    }
    run.note(format!(
        "{scene}: ringlock has {ROUTERS} routers, and max_ttl + view_lease is {pause:?}"
    ));
    Ok(())
}

/// Spawns `work` for each trial, [`STAGGER_DELAY`] apart.
fn spawn_staggered<T, F>(
    trials: Vec<Trial>,
    work: impl Fn(Trial) -> F,
) -> Vec<JoinHandle<F::Output>>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Fault>> + Send + 'static,
{
    let spawn = |(index, trial)| {
        let work = work(trial);
        tokio::spawn(async move {
            tokio::time::sleep(STAGGER_DELAY * index).await;
            work.await
        })
    };
    (0..).zip(trials).map(spawn).collect()
}

/// The longest time in which no lock was released, and so none granted to a waiter.
fn longest_gap(turn: &Turn, load: &Load) -> Duration {
    let samples = turn.samples.iter().map(|sample| sample.done);
    let mut moments: Vec<Duration> = samples.chain([Duration::ZERO, load.span]).collect();
    moments.sort_unstable();
    let gaps = moments.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}
