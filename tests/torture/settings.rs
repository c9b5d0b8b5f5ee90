//! The settings of a run, and its constants.

use std::path::PathBuf;
use std::time::Duration;

use ringlock::Key;
use ringlock_proto::lease::Permit;

use crate::layout::Layout;

/// Members of a new cluster.
pub(crate) const MEMBERS: usize = 5;

/// Servers, including those that may join.
pub(crate) const SERVERS: usize = 7;

/// How many of the first servers write everything to disk before they reply.
pub(crate) const DURABLE: usize = 2;

pub(crate) const MAX_TTL: Duration = Duration::from_secs(3);
pub(crate) const VIEW_LEASE: Duration = Duration::from_secs(1);

/// Concurrent worker processes.
pub(crate) const WORKERS: usize = 3;

/// How long retaining workers keep an idle lease.
pub(crate) const RETAIN: Duration = Duration::from_secs(1);

/// Whether a worker process retains its leases: every other one does.
pub(crate) fn retains(worker: u32) -> bool {
    worker > 0 && worker.is_multiple_of(2)
}

/// Tasks per worker. Without optimization, 32 would saturate two slow cores. The workers would then
/// stall so often that the checker could judge few of their calls.
pub(crate) const TASKS: usize = if cfg!(debug_assertions) { 10 } else { 32 };

/// The maximum requests per second per worker. Ten minutes at this rate produce fewer than three
/// million records.
pub(crate) const RATE: u32 = 200;

/// Keys, of which the first few get as many requests as all others.
pub(crate) const KEYS: usize = 40;
pub(crate) const HOT_KEYS: usize = 4;

/// The semaphore that all workers share, and its highest permit limit.
pub(crate) const SEMAPHORE: &str = "s";
pub(crate) const PERMITS: u16 = 3;

/// Keys that are read and written.
pub(crate) const DOCUMENTS: usize = 3;

/// The final part of a run, without faults, for recovery.
pub(crate) const FAULTS_STOPPED: Duration = Duration::from_secs(20);

/// The slew rates assigned to the servers in turn, in parts per million: nearly chrony's default
/// rate, and the kernel's rate.
pub(crate) const SLEWS: [i64; 2] = [80_000, 500];

/// Which faults there are, and how often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preset {
    /// All kinds, at a low rate, after one round each of [`Self::Work`] and [`Self::Renewals`].
    Ci,
    Kills,
    Network,
    Clocks,
    Memory,
    Changes,
    All,
    /// All kinds, with one replica.
    Single,
    /// A majority of the members is repeatedly unavailable for a while.
    Majority,
    /// All members are restarted without their data, one after the other and faster than any is
    /// readmitted; then there is a quiet time.
    Rolling,
    /// Replicas are promoted while the old primaries keep their connections; partitions; seals.
    Failover,
    /// `SENTINEL FAILOVER` in clusters of one to three nodes; partitions; seals.
    Sentinel,
    /// CLI jobs with outdated config files; total data loss while routers run.
    Stale,
    /// CLI jobs that name only some nodes; restarts from snapshots while no router runs.
    Partial,
    /// Total data loss, with and without snapshots, mostly while no router runs.
    Blackout,
    /// Imperfect applications on a healthy cluster; see [`crate::service`].
    Service,
    /// Automatic failover; see [`crate::shards`].
    Shards,
    /// Work that outlasts its lease; see [`crate::work`].
    Work,
    /// Leases on slow servers; see [`crate::renewals`].
    Renewals,
}

const PRESETS: [(&str, Preset); 19] = [
    ("ci", Preset::Ci),
    ("kills", Preset::Kills),
    ("network", Preset::Network),
    ("clocks", Preset::Clocks),
    ("memory", Preset::Memory),
    ("changes", Preset::Changes),
    ("all", Preset::All),
    ("single", Preset::Single),
    ("majority", Preset::Majority),
    ("rolling", Preset::Rolling),
    ("failover", Preset::Failover),
    ("sentinel", Preset::Sentinel),
    ("stale", Preset::Stale),
    ("partial", Preset::Partial),
    ("blackout", Preset::Blackout),
    ("service", Preset::Service),
    ("shards", Preset::Shards),
    ("work", Preset::Work),
    ("renewals", Preset::Renewals),
];

impl Preset {
    /// Replicas of a key.
    pub(crate) fn replicas(self, seed: u64) -> usize {
        match self {
            Self::Single => 1,
            // Both modes.
            Self::Rolling if seed.is_multiple_of(2) => 1,
            // Three is the usual number.
            _ if seed.is_multiple_of(4) => 5,
            _ => 3,
        }
    }

    /// Whether the preset has CLI jobs and the events of [`crate::deployment`].
    pub(crate) fn is_deployment(self) -> bool {
        matches!(
            self,
            Self::Failover | Self::Sentinel | Self::Stale | Self::Partial | Self::Blackout
        )
    }

    /// Whether the membership changes continuously.
    pub(crate) fn has_changes(self) -> bool {
        matches!(self, Self::Ci | Self::Changes | Self::All | Self::Single)
    }
}

/// The settings of this run, from the environment.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) seed: u64,
    pub(crate) preset: Preset,
    /// The length of the whole run.
    pub(crate) length: Duration,
    /// Whether the server clocks are slewed continuously.
    pub(crate) is_slewed: bool,
    /// The directory in which the history is kept, whatever the result.
    pub(crate) out: Option<PathBuf>,
    /// Whether an existing history is checked again, without a run.
    pub(crate) is_again: bool,
}

impl Settings {
    pub(crate) fn read() -> Self {
        let reported = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let minutes = reported("TORTURE_MINUTES").map_or(1.0, |text| {
            text.parse().expect("TORTURE_MINUTES is a number")
        });
        let preset = reported("TORTURE_PRESET").unwrap_or_else(|| "ci".into());
        let named = PRESETS.iter().find(|(name, _)| *name == preset);
        let names = PRESETS.map(|(name, _)| name).join(", ");
        let settings = Self {
            seed: reported("TORTURE_SEED").map_or_else(ringlock_test_support::seed, |text| {
                text.parse().expect("TORTURE_SEED is a number")
            }),
            preset: named
                .unwrap_or_else(|| panic!("TORTURE_PRESET is one of {names}"))
                .1,
            length: Duration::from_secs_f64(60.0 * minutes),
            is_slewed: reported("TORTURE_SLEWED").is_some(),
            out: reported("TORTURE_OUT").map(Into::into),
            is_again: reported("TORTURE_AGAIN").is_some(),
        };
        assert!(
            minutes >= 1.0 || !settings.preset.is_deployment(),
            "this preset needs at least one minute, to mix planned faults with its events"
        );
        let slewed = if settings.is_slewed { " --slewed" } else { "" };
        let dev = if cfg!(debug_assertions) { " --dev" } else { "" };
        println!(
            "to repeat it: scripts/torture.sh --seed {} --minutes {minutes} --preset {preset}{slewed}{dev}",
            settings.seed
        );
        settings
    }

    pub(crate) fn layout(&self) -> Layout {
        Layout::new(self.preset, self.seed)
    }
}

/// The name of key `index`.
pub(crate) fn key(index: usize) -> String {
    format!("k{index}")
}

/// The name of a permit. Its leases are checked like those of any key.
pub(crate) fn permit(number: u16) -> String {
    let semaphore = Key::new(SEMAPHORE).expect("a key");
    semaphore.permit(Permit::Number(number)).to_string()
}

/// The number of the permit that has this name.
pub(crate) fn number_of(name: &str) -> Option<u16> {
    (0..PERMITS).find(|&number| permit(number) == name)
}
