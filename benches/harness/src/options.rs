//! The options of a run.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum as _};
use ringlock::parse_duration;

use super::contenders::TTL_MS;
use super::rounds::Plan;
use super::scenes::Scene;

/// Command-line options.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Use these nodes instead of starting local servers. The benchmark writes its own keys and
    /// deletes them afterwards.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub(crate) nodes: Vec<String>,

    /// Run fewer and shorter rounds: one to two minutes in total.
    #[arg(long)]
    pub(crate) quick: bool,

    /// Also measure lock libraries of other languages, each in a process of its own.
    /// scripts/peers.sh installs them.
    #[arg(long)]
    foreign: bool,

    /// Run only these scenes.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Scene>,

    /// Numbers of concurrent tasks, the same for all contenders.
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = at_least_one)]
    tasks: Vec<usize>,

    /// Arrivals per second in the open loop.
    #[arg(long, value_delimiter = ',', value_name = "PER_SECOND", value_parser = positive)]
    rates: Vec<f64>,

    /// The number of keys.
    #[arg(long, value_parser = at_least_one)]
    pub(crate) keys: Option<usize>,

    /// The share of acquires that are for one hot key, from 0 to 1.
    #[arg(long, default_value = "0", value_parser = share)]
    pub(crate) hot_share: f64,

    /// How long locks are held.
    #[arg(long, default_value = "0s", value_parser = parse_duration)]
    pub(crate) hold: Duration,

    /// How long the hot key is held.
    #[arg(long, default_value = "1ms", value_parser = parse_duration)]
    pub(crate) hot_hold: Duration,

    /// ringlock's max_ttl in the scenes restarts and limits: at least the 10 s TTL of the
    /// locks. The default is the library's.
    #[arg(long, value_parser = at_least_the_ttl)]
    pub(crate) max_ttl: Option<Duration>,

    /// A delay to add in front of every node, in each direction.
    #[arg(long, default_value = "0s", value_parser = parse_duration)]
    pub(crate) delay: Duration,

    /// Each server's share of one core in the scale scene, from 0.01 to 1.
    #[arg(long, default_value = "0.03", value_name = "SHARE", value_parser = cpu_share)]
    pub(crate) server_cpu: f64,

    /// Create no cgroups: the scale scene derives capacity from server CPU time instead.
    #[arg(long)]
    pub(crate) no_cgroups: bool,

    /// Rounds per scene.
    #[arg(long, value_parser = at_least_one)]
    rounds: Option<usize>,

    /// How long a contender's turn is in each round.
    #[arg(long, value_parser = parse_duration)]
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
            Effort::Test => (20, 1),
            Effort::Quick => (100, 3),
            Effort::Full => (400, 9),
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

    pub(crate) fn rates(&self, effort: Effort) -> Vec<f64> {
        match (self.rates.is_empty(), effort) {
            (false, _) => self.rates.clone(),
            (true, Effort::Full) => vec![1000.0, 5000.0, 20_000.0],
            (true, _) => vec![2000.0],
        }
    }

    pub(crate) fn scenes(&self) -> Vec<Scene> {
        if !self.only.is_empty() {
            return self.only.clone();
        }
        let is_chosen =
            |scene: &&Scene| scene.is_default || self.foreign && scene.name == "foreign";
        let scenes = Scene::value_variants().iter();
        scenes.filter(is_chosen).copied().collect()
    }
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
        number if number > 0.0 && f64::is_finite(number) => Ok(number),
        _ => Err("must be greater than 0".into()),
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
