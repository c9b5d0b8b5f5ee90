//! The faults that make every server of a trial slow, without taking one away.

use std::ops::Range;
use std::thread;
use std::time::Instant;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringlock::Router;
use ringlock_test_support::{RedisServer, ms};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

use crate::renewals::TTL;

/// The calls of one burst that are in flight for each server: several times what a connection sends
/// at once.
const BURST_WIDTH: usize = 1_000;

/// The length of a burst, in milliseconds. It outlasts the time that a renewal has.
const BURST_MILLIS: Range<u64> = 7_000..12_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Slowdown {
    /// Two other clients keep running commands of 0.3 to 0.6 s. A reply waits for at most two
    /// commands of each, so every loop is in time.
    SlowCommands,
    /// The same with up to 1.2 s, which takes the loops to their limit and beyond.
    LongCommands,
    /// The server runs for some milliseconds, and is then stopped for up to 2.4 s.
    CpuQuota,
    /// Bursts of `inspect` from both routers, beside another client's commands of 0.3 s.
    Inspections,
    /// The same with `acquire` and `try_acquire`.
    LockCalls,
}

/// What a slowdown acts on, and until when.
pub(super) struct Target<'a> {
    pub(super) runtime: &'a Handle,
    pub(super) routers: &'a [Router],
    pub(super) servers: &'a [RedisServer],
    pub(super) replicas: usize,
    pub(super) end: Instant,
}

impl Slowdown {
    pub(crate) const ALL: [Self; 5] = [
        Self::SlowCommands,
        Self::LongCommands,
        Self::CpuQuota,
        Self::Inspections,
        Self::LockCalls,
    ];

    pub(crate) fn has_bursts(self) -> bool {
        matches!(self, Self::Inspections | Self::LockCalls)
    }

    /// Blocks until the slowdown is over. Returns how many calls of its bursts have succeeded.
    pub(super) fn apply(self, target: &Target<'_>, mut random: StdRng) -> u64 {
        let end = target.end;
        let mut fork = || StdRng::from_rng(&mut random);
        let (clients, millis) = match self {
            Self::SlowCommands => (2, 300..601),
            Self::LongCommands => (2, 300..1_201),
            Self::CpuQuota => (0, 0..0),
            Self::Inspections | Self::LockCalls => (1, 300..301),
        };
        thread::scope(|scope| {
            for server in target.servers {
                for _ in 0..clients {
                    let (millis, random) = (millis.clone(), fork());
                    scope.spawn(move || run_slow_commands(server, millis, end, random));
                }
                if self == Self::CpuQuota {
                    let random = fork();
                    scope.spawn(move || throttle(server, end, random));
                }
            }
            let width = BURST_WIDTH * target.servers.len() / target.replicas;
            let routers = target.routers.iter().filter(|_| self.has_bursts());
            let bursts = routers.map(|router| self.run_bursts(router, width, end, fork()));
            target.runtime.block_on(join_all(bursts)).iter().sum()
        })
    }

    async fn run_bursts(
        self,
        router: &Router,
        width: usize,
        end: Instant,
        mut random: StdRng,
    ) -> u64 {
        let mut answered = 0;
        while Instant::now() < end {
            let until = end.min(Instant::now() + ms(random.random_range(BURST_MILLIS)));
            let caller = |_| self.keep_calling(router.clone(), random.random(), until);
            let callers: JoinSet<_> = (0..width).map(caller).collect();
            answered += callers.join_all().await.iter().sum::<u64>();
            let pause = sleep(ms(random.random_range(500..3_000)));
            let _ = timeout_at(end.into(), pause).await;
        }
        answered
    }

    /// Makes one call after the other, each for a new key, and drops the last one at `until`.
    async fn keep_calling(self, router: Router, caller: u64, until: Instant) -> u64 {
        let mut answered = 0;
        let calls = async {
            for number in 0..u64::MAX {
                let key = format!("burst/{caller:x}/{number}");
                let result = match self {
                    Self::Inspections => router.inspect(key).await.map(drop),
                    _ if caller.is_multiple_of(2) => router.try_acquire(key).await.map(drop),
                    _ => router.acquire(key).wait(TTL).await.map(drop),
                };
                match result {
                    Ok(()) => answered += 1,
                    // A router refuses at once when it sheds load, and the callers must not spin.
                    Err(_) => sleep(ms(500)).await,
                }
            }
        };
        let _ = timeout_at(until.into(), calls).await;
        answered
    }
}

/// `DEBUG SLEEP` blocks the server as `KEYS` would on a large database, but needs no CPU.
fn run_slow_commands(server: &RedisServer, millis: Range<u64>, end: Instant, mut random: StdRng) {
    let mut client = server.client();
    while Instant::now() < end {
        let seconds = ms(random.random_range(millis.clone())).as_secs_f64();
        let mut command = redis::cmd("DEBUG");
        command.arg(("SLEEP", seconds)).exec(&mut client).unwrap();
    }
}

/// Imitates the CPU quota of a cgroup, which only a privileged user could set.
fn throttle(server: &RedisServer, end: Instant, mut random: StdRng) {
    while Instant::now() < end {
        server.freeze();
        thread::sleep(ms(random.random_range(600..2_400)));
        server.thaw();
        thread::sleep(ms(random.random_range(5..50)));
    }
}
