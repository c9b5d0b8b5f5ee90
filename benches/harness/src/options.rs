//! The options of a run.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum as _};
use ringlock::Config;
use ringlock::unstable::parse_duration;

use super::contenders::TTL_MS;
use super::deployment::{Deployment, node_name};
use super::rounds::Plan;
use super::run::Workload;
use super::scenes::Scene;
use super::stage::LOCAL_NODES;
use crate::Fault;

const SERVERS: &str = "Your servers";
const WORKLOAD: &str = "Your workload";

/// The tasks of the scene `overview`: enough to keep the nodes busy.
const DEFAULT_TASKS: usize = 256;

const MAX_TASKS: usize = 1_000_000;
const MAX_ROUTERS: usize = 1000;
/// Key numbers have eight digits.
const MAX_KEYS: usize = 100_000_000;
const MAX_RATE: f64 = 1e8;
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

/// Command-line options.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Use these nodes instead of starting local servers. The benchmark writes only keys of its
    /// own, and deletes them afterwards. Except with `--only rate`, it loads the servers fully.
    #[arg(long, value_name = "URL,URL,…", help_heading = SERVERS)]
    nodes: Vec<String>,

    /// Like --nodes, with the nodes, logins, certificates, TTL and replicas of this ringlock.toml.
    #[arg(long, value_name = "FILE", conflicts_with = "nodes", help_heading = SERVERS)]
    config: Option<PathBuf>,

    /// Compare only sharded and quorum mode, in about six minutes.
    #[arg(long)]
    pub(crate) quick: bool,

    /// The size of the quorum; 1 measures no quorum. [default: as configured if above 1, else 5 or 3]
    #[arg(long, value_name = "N", value_parser = at_least_one, help_heading = WORKLOAD)]
    replicas: Option<usize>,

    /// How many routers share the tasks. Each stands for one process. [default: 1]
    #[arg(long, value_name = "N", value_parser = up_to::<MAX_ROUTERS>, help_heading = WORKLOAD)]
    routers: Option<usize>,

    /// The TTL of the locks. [default: as configured, or 10s]
    #[arg(long, value_parser = duration, help_heading = WORKLOAD)]
    ttl: Option<Duration>,

    /// Draw keys by Zipf's law with this exponent, from 0 (even) to 5. Without it, each task has its own keys.
    #[arg(long, value_name = "EXPONENT", value_parser = exponent, conflicts_with = "hot_share", help_heading = WORKLOAD)]
    zipf: Option<f64>,

    /// Run only these benchmarks.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Scene>,

    /// Numbers of concurrent tasks, the same for all contenders. [default for --quick: 256]
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = up_to::<MAX_TASKS>, help_heading = WORKLOAD)]
    tasks: Vec<usize>,

    /// Locks per second at which latency is measured. [default for --quick: up to 1000]
    #[arg(long, value_delimiter = ',', value_name = "PER_SECOND", value_parser = positive, visible_alias = "rate", help_heading = WORKLOAD)]
    rates: Vec<f64>,

    /// The number of keys. [default for --quick: 100000]
    #[arg(long, value_parser = up_to::<MAX_KEYS>, help_heading = WORKLOAD)]
    pub(crate) keys: Option<usize>,

    /// The share of acquires that are for one hot key, from 0 to 1.
    #[arg(long, default_value = "0", value_parser = share, help_heading = WORKLOAD)]
    pub(crate) hot_share: f64,

    /// How long locks are held.
    #[arg(long, default_value = "0s", value_parser = duration, help_heading = WORKLOAD)]
    pub(crate) hold: Duration,

    /// How long the hot key is held.
    #[arg(long, default_value = "1ms", value_parser = duration)]
    pub(crate) hot_hold: Duration,

    /// ringlock's max_ttl in the benchmarks restarts and limits: at least the 10 s TTL of the
    /// locks. The default is the library's.
    #[arg(long, value_parser = at_least_the_ttl)]
    pub(crate) max_ttl: Option<Duration>,

    /// A delay to add in front of every node, in each direction.
    #[arg(long, default_value = "0s", value_parser = duration)]
    pub(crate) delay: Duration,

    /// Each server's share of one core in the scale benchmark, from 0.01 to 1. [default: 0.03, or 1 if derived]
    #[arg(long, value_name = "SHARE", value_parser = cpu_share)]
    pub(crate) server_cpu: Option<f64>,

    /// Create no cgroups: the scale benchmark derives capacity from server CPU time instead.
    #[arg(long)]
    pub(crate) no_cgroups: bool,

    /// Rounds per benchmark. [default: 5]
    #[arg(long, value_parser = at_least_one)]
    rounds: Option<usize>,

    /// How long a contender's turn is in each round. Long holds and hot keys lengthen it. [default: 2s]
    #[arg(long, value_parser = duration)]
    turn: Option<Duration>,

    /// Worker threads of the runtime; 0 selects a single-threaded runtime.
    #[arg(long, default_value = "2")]
    pub(crate) workers: usize,

    /// The directory for report.html, report.json, report.csv and scale.svg.
    #[arg(long, default_value = "target/ringlock-bench")]
    pub(crate) out: PathBuf,
}

/// The size of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effort {
    /// Just enough to exercise the code.
    Test,
    Quick,
    Full,
}

impl Effort {
    pub(crate) fn keys(self) -> usize {
        match self {
            Self::Test => 1000,
            Self::Quick => 100_000,
            Self::Full => 1_000_000,
        }
    }
}

impl Options {
    pub(crate) fn plan(&self, effort: Effort) -> Plan {
        let (turn, rounds) = match effort {
            Effort::Test => (400, 1),
            Effort::Quick | Effort::Full => (2000, 5),
        };
        let span = self.turn.unwrap_or(Duration::from_millis(turn));
        Plan {
            span,
            // Lets the initial burst pass, in which all tasks start at once.
            warm_up: span / 4,
            rounds: self.rounds.unwrap_or(rounds),
        }
    }

    pub(crate) fn tasks(&self, effort: Effort) -> Vec<usize> {
        let mut tasks = match (self.tasks.is_empty(), effort) {
            (false, _) => self.tasks.clone(),
            (true, Effort::Test) => vec![1, 16],
            (true, Effort::Quick) => vec![1, 256],
            (true, Effort::Full) => vec![1, 16, 64, 256, 4096],
        };
        tasks.sort_unstable();
        tasks.dedup();
        tasks
    }

    pub(crate) fn scenes(&self) -> Vec<Scene> {
        if !self.only.is_empty() {
            return self.only.clone();
        }
        let has_servers = self.config.is_some() || !self.nodes.is_empty();
        let is_chosen = |scene: &&Scene| match scene.name {
            "overview" | "batches" => true,
            // These limit or kill servers.
            "scale" | "loss" if self.quick => !has_servers,
            _ => scene.is_default && !self.quick,
        };
        Scene::value_variants()
            .iter()
            .filter(is_chosen)
            .copied()
            .collect()
    }

    /// Returns the nodes and the settings of every cluster. There are no nodes unless the user names them.
    pub(crate) fn config(&self) -> Result<Config, Fault> {
        let mut given = match &self.config {
            Some(file) => Config::load(file)?,
            None => Config::from_addresses(&self.nodes.join(","), "--nodes")?,
        };
        if !self.nodes.is_empty() {
            given.check()?;
            // Otherwise the report would show the hosts, and the spread of the keys would depend on the ports.
            for (index, node) in given.nodes.iter_mut().enumerate() {
                node.name = node_name(index);
            }
        }
        // Rules for key prefixes are left out, because the benchmark has its own keys.
        let mut config = Config::default();
        // Some of the benchmark's clusters have one node.
        config.router = given.router.failover(false);
        config.ring = given.ring;
        config.tls = given.tls;
        config.nodes = given.nodes;
        config.router.ttl = self.ttl.unwrap_or(config.router.ttl);
        config.router.max_ttl = config.router.max_ttl.max(config.router.ttl);
        config.router.max_hold = config
            .router
            .max_hold
            .max(2 * self.hold)
            .max(config.router.ttl);
        Ok(config)
    }

    /// Returns the workload, or why it cannot run on the nodes of `config`.
    pub(crate) fn workload(&self, config: &Config, effort: Effort) -> Result<Workload, Fault> {
        let workload = Workload {
            tasks: if self.tasks.is_empty() {
                vec![DEFAULT_TASKS.max(self.routers.unwrap_or(1))]
            } else {
                self.tasks(effort)
            },
            rates: self.rates.clone(),
            replicas: self
                .replicas
                .or(Some(config.router.replicas).filter(|&replicas| replicas > 1)),
            routers: self.routers.unwrap_or(1),
            zipf: self.zipf,
        };
        let nodes = if config.nodes.is_empty() {
            LOCAL_NODES
        } else {
            config.nodes.len()
        };
        let replicas = workload.replicas.unwrap_or(1);
        if replicas > nodes {
            return Err(format!(
                "a quorum of {replicas} needs as many nodes, but there are {nodes}"
            )
            .into());
        }
        if workload.routers > workload.tasks[0] {
            return Err("each router needs a task: raise --tasks or lower --routers".into());
        }
        let is_set = self.replicas.is_some() || self.routers.is_some() || self.zipf.is_some();
        if is_set
            && self
                .scenes()
                .iter()
                .all(|scene| !matches!(scene.name, "overview" | "rate"))
        {
            return Err(
                "--replicas, --routers and --zipf apply only to overview and rate: add one of them to --only".into(),
            );
        }
        if self.turn == Some(Duration::ZERO) {
            return Err("--turn must be longer than 0s".into());
        }
        // The library knows which TTLs and quorum sizes are valid.
        let mut trial = Deployment::from_urls(vec!["memory://".to_owned(); nodes]).config;
        trial.router = config.router.clone();
        trial.router.replicas = replicas;
        trial.check()?;
        Ok(workload)
    }
}

fn up_to<const MAX: usize>(text: &str) -> Result<usize, String> {
    let number = at_least_one(text)?;
    if number > MAX {
        return Err(format!("must be at most {MAX}"));
    }
    Ok(number)
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if duration > MAX_DURATION {
        return Err("must be at most 24h".into());
    }
    Ok(duration)
}

fn exponent(text: &str) -> Result<f64, String> {
    let exponent = text
        .parse()
        .ok()
        .filter(|exponent| (0.0..=5.0).contains(exponent));
    exponent.ok_or_else(|| "must be from 0 to 5".into())
}

fn at_least_one(text: &str) -> Result<usize, String> {
    let number = text.parse().map_err(|_| "not a whole number".to_owned())?;
    match number {
        0 => Err("must be at least 1".into()),
        number => Ok(number),
    }
}

fn at_least_the_ttl(text: &str) -> Result<Duration, String> {
    let max_ttl = parse_duration(text)?;
    let ttl = Duration::from_millis(TTL_MS);
    if max_ttl < ttl {
        return Err(format!("must be at least {ttl:?}, the TTL of the locks"));
    }
    Ok(max_ttl)
}

fn positive(text: &str) -> Result<f64, String> {
    let number = text.parse().map_err(|_| "not a number".to_owned())?;
    match number {
        number if (0.001..=MAX_RATE).contains(&number) => Ok(number),
        _ => Err(format!("must be from 0.001 to {MAX_RATE}")),
    }
}

fn cpu_share(text: &str) -> Result<f64, String> {
    let share = text
        .parse()
        .ok()
        .filter(|share| (0.01..=1.0).contains(share));
    share.ok_or_else(|| "must be from 0.01 to 1".into())
}

fn share(text: &str) -> Result<f64, String> {
    let number = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.0..=1.0).contains(&number) {
        Ok(number)
    } else {
        Err("must be from 0 to 1".into())
    }
}
