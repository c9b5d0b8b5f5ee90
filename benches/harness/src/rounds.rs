//! Interleaves contenders in rounds. A shared machine's speed varies from second to second,
//! so only adjacent measurements are comparable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use serde::Serialize;

use super::checker::Faults;
use super::load::{Contender, Load, Pace, Turn};
use super::probe::{Probe, Work};
use super::resources::{cpu_time, machine_time, nanos};
use super::statistics::median;
use crate::{Fault, steady};

/// How long one contender's turn is, and how many turns it gets.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Plan {
    pub(crate) span: Duration,
    pub(crate) warm_up: Duration,
    pub(crate) rounds: usize,
}

/// One contender under one load, and the results of its rounds.
pub(crate) struct Entry {
    pub(crate) about: MeasurementId,
    pub(crate) load: Load,
    pub(crate) contender: Arc<dyn Contender>,
    /// The servers that the contender uses.
    pub(crate) probes: Vec<Arc<Probe>>,
    /// Further servers that work during its turns, and do not count as other programs.
    pub(crate) bystanders: Vec<Arc<Probe>>,
    rounds: Vec<Round>,
    acquire: Histogram<u64>,
    first_failure: Option<String>,
}

/// Identifies a measurement.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct MeasurementId {
    pub(crate) scene: &'static str,
    pub(crate) contender: String,
    pub(crate) nodes: usize,
    /// Zero where replicas do not apply.
    pub(crate) replicas: usize,
}

impl MeasurementId {
    pub(crate) fn new(
        scene: &'static str,
        contender: impl Into<String>,
        nodes: usize,
        replicas: usize,
    ) -> Self {
        Self {
            scene,
            contender: contender.into(),
            nodes,
            replicas,
        }
    }
}

/// The statistics of one turn.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Round {
    pub(crate) pairs_per_s: f64,
    pub(crate) acquire_p50_us: f64,
    pub(crate) acquire_p95_us: f64,
    pub(crate) acquire_p99_us: f64,
    pub(crate) commands_per_pair: Option<f64>,
    pub(crate) bytes_per_pair: Option<f64>,
    pub(crate) client_us_per_pair: f64,
    pub(crate) server_us_per_pair: Option<f64>,
    failures: u64,
    /// The share of the machine's CPUs that other programs took.
    pub(crate) others: Option<f64>,
}

/// Extracts one statistic from a round.
pub(crate) type Figure = fn(&Round) -> f64;

/// The medians of an entry's rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    #[serde(flatten)]
    pub(crate) about: MeasurementId,
    pub(crate) tasks: usize,
    pub(crate) load: String,
    /// Arrivals per second, in an open loop.
    pub(crate) rate: Option<f64>,
    /// The measured time of each turn.
    pub(crate) turn_s: f64,
    /// Why the throughput cannot be a steady rate.
    pub(crate) doubt: Option<String>,
    pub(crate) pairs_per_s: f64,
    pub(crate) acquire_p50_us: f64,
    pub(crate) acquire_p99_us: f64,
    pub(crate) acquire_p999_us: f64,
    pub(crate) commands_per_pair: Option<f64>,
    pub(crate) bytes_per_pair: Option<f64>,
    pub(crate) client_us_per_pair: f64,
    pub(crate) server_us_per_pair: Option<f64>,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
    /// The latency distribution, as (microseconds, cumulative share).
    pub(crate) cdf: Vec<(f64, f64)>,
    pub(crate) rounds: Vec<Round>,
}

impl Measurement {
    /// Returns the pairs per second of each round.
    pub(crate) fn throughput(&self) -> Vec<f64> {
        self.rounds.iter().map(|round| round.pairs_per_s).collect()
    }
}

impl Entry {
    pub(crate) fn new(
        about: MeasurementId,
        load: Load,
        contender: Arc<dyn Contender>,
        probes: &[Arc<Probe>],
    ) -> Result<Self, Fault> {
        Ok(Self {
            about,
            load,
            contender,
            probes: probes.to_vec(),
            bystanders: Vec::new(),
            rounds: Vec::new(),
            acquire: Histogram::new(3)?,
            first_failure: None,
        })
    }

    fn work(probes: &[Arc<Probe>]) -> Result<Work, Fault> {
        let mut all = Work::default();
        for probe in probes {
            all.add(&probe.work()?);
        }
        Ok(all)
    }

    async fn turn(&mut self) -> Result<(), Fault> {
        let before = Self::work(&self.probes)?;
        let bystanders = Self::work(&self.bystanders)?;
        let cpu = cpu_time();
        let (began, machine) = (Instant::now(), machine_time());
        let mut turn = self.contender.turn(&self.load).await?;
        let process_cpu = cpu_time().saturating_sub(cpu);
        let cpu = turn.cpu_time.unwrap_or(process_cpu);
        let machine = machine.and_then(|before| Some(machine_time()?.saturating_sub(before)));
        let work = Self::work(&self.probes)?.since(&before);
        let bystanders = Self::work(&self.bystanders)?.since(&bystanders);
        let cores = std::thread::available_parallelism()?.get() as f64;
        let others = machine.map(|all| {
            let others = all.saturating_sub(cpu.max(process_cpu) + work.cpu + bystanders.cpu);
            others.as_secs_f64() / began.elapsed().as_secs_f64() / cores
        });
        for (index, probe) in self.probes.iter().enumerate().filter(|_| turn.failures > 0) {
            probe
                .check_writable()
                .map_err(|fault| format!("node {}: {fault}", index + 1))?;
        }
        let is_served = !self.probes.is_empty();
        self.first_failure = self.first_failure.take().or(turn.first_failure.take());
        if turn.pairs_per_second() == 0.0 {
            let advice = self.first_failure.as_ref().map_or_else(
                || "use a longer --turn".to_owned(),
                |error| format!("first error: {error}"),
            );
            return Err(format!(
                "no lock was acquired and released in a turn of {:?}; {advice}",
                self.load.span
            )
            .into());
        }
        self.rounds
            .push(Round::new(&turn, cpu, is_served.then_some(work), others)?);
        for latency in turn.latencies() {
            self.acquire.record(nanos(latency))?;
        }
        Ok(())
    }

    pub(crate) fn series(&self, of: impl Fn(&Round) -> f64) -> Vec<f64> {
        self.rounds.iter().map(of).collect()
    }

    pub(crate) fn throughput(&self) -> Vec<f64> {
        self.series(|round| round.pairs_per_s)
    }

    pub(crate) fn measurement(&self) -> Measurement {
        let of = |of: fn(&Round) -> f64| median(&self.series(of));
        let maybe = |of: fn(&Round) -> Option<f64>| {
            let known: Vec<f64> = self.rounds.iter().filter_map(of).collect();
            (!known.is_empty()).then(|| median(&known))
        };
        let quantile = |q| self.acquire.value_at_quantile(q) as f64 / 1e3;
        let cdf = self.acquire.iter_quantiles(4).map(|step| {
            let micros = step.value_iterated_to() as f64 / 1e3;
            (micros, step.quantile_iterated_to())
        });
        Measurement {
            about: self.about.clone(),
            tasks: self.load.tasks,
            load: self.load.to_string(),
            rate: match self.load.pace {
                Pace::Open(rate) => Some(rate),
                Pace::Closed => None,
            },
            turn_s: self.load.span.as_secs_f64(),
            doubt: match self.first_failure {
                Some(_) => Some("had failed calls, which distort its figures and ratios".into()),
                None => steady::doubt(
                    of(|round| round.pairs_per_s),
                    self.rounds.len(),
                    &self.load,
                    self.contender.hottest_share(self.load.tasks),
                ),
            },
            pairs_per_s: of(|round| round.pairs_per_s),
            acquire_p50_us: quantile(0.5),
            acquire_p99_us: quantile(0.99),
            acquire_p999_us: quantile(0.999),
            commands_per_pair: maybe(|round| round.commands_per_pair),
            bytes_per_pair: maybe(|round| round.bytes_per_pair),
            client_us_per_pair: of(|round| round.client_us_per_pair),
            server_us_per_pair: maybe(|round| round.server_us_per_pair),
            failures: self.rounds.iter().map(|round| round.failures).sum(),
            first_failure: self.first_failure.clone(),
            cdf: cdf.take_while(|(_, share)| *share < 0.9999).collect(),
            rounds: self.rounds.clone(),
        }
    }
}

impl Round {
    fn new(
        turn: &Turn,
        cpu: Duration,
        work: Option<Work>,
        others: Option<f64>,
    ) -> Result<Self, Fault> {
        let mut acquire = Histogram::<u64>::new(3)?;
        for latency in turn.latencies() {
            acquire.record(nanos(latency))?;
        }
        let all = (turn.pairs() as f64).max(1.0);
        let per_pair = |time: Duration| time.as_secs_f64() * 1e6 / all;
        Ok(Self {
            pairs_per_s: turn.pairs_per_second(),
            acquire_p50_us: acquire.value_at_quantile(0.5) as f64 / 1e3,
            acquire_p95_us: acquire.value_at_quantile(0.95) as f64 / 1e3,
            acquire_p99_us: acquire.value_at_quantile(0.99) as f64 / 1e3,
            commands_per_pair: work.as_ref().map(|work| work.commands as f64 / all),
            bytes_per_pair: work.as_ref().map(|work| work.bytes as f64 / all),
            client_us_per_pair: per_pair(cpu),
            // Some hosted servers report no CPU time.
            server_us_per_pair: work
                .map(|work| per_pair(work.cpu))
                .filter(|&micros| micros > 0.0),
            failures: turn.failures,
            others,
        })
    }
}

/// Lets all entries take their turns, in reverse order every other round, and
/// adds up their faults.
pub(crate) async fn compete(
    plan: Plan,
    entries: &mut [Entry],
    progress: &ProgressBar,
) -> Result<Faults, Fault> {
    let length =
        |entry: &Entry| (entry.load.warm_up + entry.load.span + entry.load.hold).as_secs_f64();
    let mut seconds_left = entries.iter().map(length).sum::<f64>() * plan.rounds as f64;
    for round in 0..plan.rounds {
        let mut order: Vec<&mut Entry> = entries.iter_mut().collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for entry in order {
            let MeasurementId {
                scene, contender, ..
            } = &entry.about;
            let tasks = entry.load.tasks;
            progress.set_message(format!(
                "{scene}: {contender}, {}; {seconds_left:.0} s or more left in this step",
                tasks_of(tasks)
            ));
            seconds_left -= length(entry);
            let name = format!("{scene}, {contender}");
            entry
                .turn()
                .await
                .map_err(|fault| format!("{name}: {fault}"))?;
            progress.inc(1);
        }
    }
    let mut faults = Faults::default();
    let mut seen: Vec<&Arc<dyn Contender>> = Vec::new();
    for contender in entries.iter().map(|entry| &entry.contender) {
        if !seen.iter().any(|known| Arc::ptr_eq(known, contender)) {
            faults.add(&contender.faults());
            seen.push(contender);
        }
    }
    Ok(faults)
}

pub(crate) fn tasks_of(tasks: usize) -> String {
    match tasks {
        1 => "1 task".into(),
        tasks => format!("{tasks} tasks"),
    }
}
