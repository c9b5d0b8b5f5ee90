//! Compares two builds of this program, which differ in their version of ringlock.
//!
//! Each turn has new servers and a new process, which prints its figures or fails its own checks.

#![allow(clippy::print_stdout, reason = "it reports")]
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a failed benchmark stops"
)]

mod blocking;
mod busy_keys;
mod busy_thread;
mod locks;
mod passing;
mod permits;
mod throughput;

use std::process::{Command, Stdio};
use std::time::Duration;

use ringlock::{Init, Router, RouterBuilder};
use ringlock_servers::process::{ServerProcess, free_port};
use ringlock_servers::proxy::{Mode, Proxy};
use tokio::runtime::Runtime;

use crate::busy_keys::Hot;
use crate::throughput::Pattern::{
    self, Contended, Guards, SelectsOnLost, Stream, StreamInMain, Tasks, Yields,
};

const HOST: &str = "127.0.0.1";

/// The variable that makes a turn use `on_current_runtime`.
const ON_CURRENT_RUNTIME: &str = "RINGLOCK_BENCH_CURRENT_RUNTIME";

/// The variable that makes a turn measure its scene's [reference](Load::reference).
const REFERENCE: &str = "RINGLOCK_BENCH_REFERENCE";

#[derive(Clone, Copy)]
enum Load {
    /// This many calls in flight, each on all servers.
    Scope(Pattern, usize),
    /// This many calls in flight, each on one server.
    Sharded(Pattern, usize),
    /// This many routers compete, each on all servers.
    Hot(Hot, usize),
    Waiters,
    SmallStreams,
    BlockingMany,
    BlockingWait,
    Wait,
    Idle,
    Leases,
    Saturation {
        routers: usize,
    },
    Burst {
        routers: usize,
    },
    /// Prints a table instead of a figure.
    Passing,
}

impl Load {
    /// Names the way to do the same work that this load should be as fast as.
    fn reference(self) -> Option<&'static str> {
        match self {
            Self::Scope(Tasks, _) | Self::Sharded(Tasks, _) => None,
            Self::Scope(..) | Self::Sharded(..) | Self::SmallStreams => Some("separate tasks"),
            Self::BlockingMany => Some("async"),
            Self::BlockingWait => Some("its own connection"),
            _ => None,
        }
    }
}

/// The units of the scenes that measure throughput.
const RATE: &str = "locks/s, µs of client CPU per lock";

const COSTS: &str = "grants/s; per grant: µs of client CPU, µs of server CPU, commands";

/// The name, the units, the servers, the rounds and the load of each scene.
const SCENES: [(&str, &str, usize, usize, Load); 35] = [
    ("scope-1", RATE, 1, 7, Load::Scope(Tasks, 1)),
    ("scope-16", RATE, 1, 7, Load::Scope(Tasks, 16)),
    ("scope-256", RATE, 1, 7, Load::Scope(Tasks, 256)),
    ("quorum-32", RATE, 3, 5, Load::Scope(Tasks, 32)),
    ("quorum-256", RATE, 3, 5, Load::Scope(Tasks, 256)),
    ("sharded-256", RATE, 5, 5, Load::Sharded(Tasks, 256)),
    ("sharded-2048", RATE, 10, 5, Load::Sharded(Tasks, 2048)),
    ("stream-256", RATE, 1, 7, Load::Scope(Stream, 256)),
    ("stream-quorum", RATE, 3, 5, Load::Scope(Stream, 256)),
    ("stream-sharded", RATE, 5, 5, Load::Sharded(Stream, 256)),
    ("stream-main", RATE, 1, 7, Load::Scope(StreamInMain, 256)),
    (
        "stream-small",
        "locks/s, p99 in µs",
        1,
        7,
        Load::SmallStreams,
    ),
    ("blocking-many", "keys/s", 1, 7, Load::BlockingMany),
    ("blocking-wait", "µs", 1, 7, Load::BlockingWait),
    ("lost-256", RATE, 1, 7, Load::Scope(SelectsOnLost, 256)),
    ("yield-256", RATE, 1, 7, Load::Scope(Yields, 256)),
    ("guard-256", RATE, 1, 7, Load::Scope(Guards, 256)),
    ("contended-256", RATE, 1, 15, Load::Scope(Contended, 256)),
    ("contended-stream", "bytes per key", 1, 3, Load::Waiters),
    ("hot-4", COSTS, 1, 7, Load::Hot(Hot::Key, 4)),
    ("hot-40", COSTS, 1, 7, Load::Hot(Hot::Key, 40)),
    ("hot-quorum-4", COSTS, 3, 7, Load::Hot(Hot::Key, 4)),
    ("hot-quorum-40", COSTS, 3, 7, Load::Hot(Hot::Key, 40)),
    ("hot-brief", COSTS, 1, 7, Load::Hot(Hot::KeyWithoutHold, 4)),
    ("hot-permits-4", COSTS, 1, 7, Load::Hot(Hot::Permits, 4)),
    ("hot-permits-40", COSTS, 1, 7, Load::Hot(Hot::Permits, 40)),
    ("wait", "µs", 1, 5, Load::Wait),
    ("idle", "wake-ups/s", 1, 1, Load::Idle),
    ("leases", "leases kept", 3, 3, Load::Leases),
    (
        "permits-1",
        "% in use",
        1,
        3,
        Load::Saturation { routers: 1 },
    ),
    (
        "permits-6",
        "% in use",
        1,
        3,
        Load::Saturation { routers: 6 },
    ),
    (
        "permits-quorum",
        "% in use",
        3,
        3,
        Load::Saturation { routers: 6 },
    ),
    ("burst-1", "ms", 1, 3, Load::Burst { routers: 1 }),
    ("burst-6", "ms", 1, 3, Load::Burst { routers: 6 }),
    ("passing", "waits", 1, 1, Load::Passing),
];

fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    match &arguments[..] {
        [_, mode, scene, urls @ ..] if mode == "turn" => {
            let (.., load) = SCENES.into_iter().find(|it| it.0 == scene).unwrap();
            measure(load, urls).iter().for_each(|it| println!("{it}"));
        }
        [latest, mode, earlier, wanted @ ..] if mode == "compare" => {
            compare(earlier, latest, wanted)
        }
        _ => panic!("run this program through scripts/compare.sh"),
    }
}

fn compare(earlier: &str, latest: &str, wanted: &[String]) {
    for prefix in wanted {
        let names = SCENES.map(|it| it.0);
        assert!(
            names.iter().any(|it| it.starts_with(prefix)),
            "{prefix} is none of {names:?}"
        );
    }
    for (scene, unit, servers, rounds, load) in SCENES {
        if !wanted.is_empty() && !wanted.iter().any(|it| scene.starts_with(it)) {
            continue;
        }
        let mut contenders = vec![
            ("earlier commit", earlier, None),
            ("this checkout", latest, None),
        ];
        if matches!(load, Load::Scope(..) | Load::Sharded(..) | Load::Wait) {
            contenders.push(("on_current_runtime", latest, Some(ON_CURRENT_RUNTIME)));
        }
        contenders.extend(load.reference().map(|it| (it, latest, Some(REFERENCE))));
        let mut outputs = vec![Vec::new(); contenders.len()];
        for round in 0..rounds {
            for index in (0..contenders.len()).map(|it| (it + round) % contenders.len()) {
                let (_, program, variable) = contenders[index];
                let mut command = Command::new(program);
                command
                    .args(["turn", scene])
                    .envs(variable.map(|it| (it, "1")));
                outputs[index].push(turn(command, servers, load));
            }
        }
        println!("{scene} ({unit}; rounds: {rounds})");
        for ((name, ..), own) in contenders.iter().zip(&outputs) {
            if matches!(load, Load::Passing) {
                print!("  {name}\n{}", own.concat());
            } else {
                print_row(name, own, &outputs[0]);
            }
        }
        if load.reference().is_some() {
            print_row(
                "this against that",
                &outputs[1],
                &outputs[outputs.len() - 1],
            );
        }
    }
}

/// Prints the median of each figure in the turns `own`, and of its ratio to `baseline` in the same round.
fn print_row(name: &str, own: &[String], baseline: &[String]) {
    print!("  {name:20}");
    for line in 0..own[0].lines().count() {
        let figure = |turn: &String| turn.lines().nth(line).unwrap().parse::<f64>().unwrap();
        let mut own: Vec<_> = own.iter().map(figure).collect();
        let pairs = own.iter().zip(baseline);
        let mut ratios: Vec<_> = pairs.map(|(a, b)| a / figure(b)).collect();
        let (figure, ratio) = (median(&mut own), median(&mut ratios));
        let (low, high) = (ratios[0], ratios[ratios.len() - 1]);
        print!(" {figure:9.1}   ratio {ratio:.2} ({low:.2} to {high:.2})");
    }
    println!();
}

/// Runs `command` on new servers, and returns what it prints.
fn turn(mut command: Command, servers: usize, load: Load) -> String {
    let is_distant = matches!(load, Load::Saturation { .. } | Load::Burst { .. });
    let start = |_| {
        let (folder, port) = (tempfile::tempdir().unwrap(), free_port(HOST).to_string());
        let program = std::env::var("RINGLOCK_REDIS_SERVER").unwrap_or("redis-server".into());
        let mut server = ServerProcess::new(program, folder.path());
        let is_ready = || ringlock_servers::connect(&folder.path().join("redis.sock")).map(drop);
        let options = ["--bind", HOST, "--port", &port, "--save", ""];
        server
            .start(&options, Duration::from_secs(30), is_ready)
            .unwrap();
        let address = format!("{HOST}:{port}");
        let proxy =
            is_distant.then(|| Proxy::tcp(&address, Mode::Slow(permits::ROUND_TRIP / 2)).unwrap());
        command.arg(
            proxy
                .as_ref()
                .map_or(format!("redis://{address}"), Proxy::url),
        );
        (proxy, server, folder)
    };
    let _servers: Vec<_> = (0..servers).map(start).collect();
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{command:?} failed");
    String::from_utf8(output.stdout).unwrap()
}

fn measure(load: Load, urls: &[String]) -> Vec<f64> {
    let is_reference = std::env::var_os(REFERENCE).is_some();
    let pattern = |own| if is_reference { Tasks } else { own };
    let connect = async |replicas| builder(urls).replicas(replicas).connect().await.unwrap();
    let throughput = |own, calls, replicas| {
        runtime().block_on(async {
            throughput::measure(connect(replicas).await, pattern(own), calls).await
        })
    };
    vec![match load {
        Load::Scope(own, calls) => return throughput(own, calls, urls.len()),
        Load::Sharded(own, calls) => return throughput(own, calls, 1),
        Load::Hot(hot, routers) => {
            return runtime().block_on(busy_keys::contend(urls, hot, routers));
        }
        Load::Waiters => {
            return runtime()
                .block_on(async { busy_keys::memory_of_waiters(connect(1).await).await });
        }
        Load::SmallStreams => {
            return busy_thread::measure(builder(urls), if is_reference { 1 } else { 4 });
        }
        Load::BlockingMany if is_reference => blocking::many_async(builder(urls)),
        Load::BlockingMany => blocking::many(builder(urls)),
        Load::BlockingWait if is_reference => blocking::wait_on_own_connection(&urls[0]),
        Load::BlockingWait => blocking::wait(builder(urls)),
        Load::Wait => runtime().block_on(async {
            tokio::spawn(locks::median_wait(connect(1).await))
                .await
                .unwrap()
        }),
        Load::Idle => runtime().block_on(async { locks::idle_wake_ups(connect(1).await).await }),
        Load::Leases => runtime().block_on(async { locks::leases_kept(connect(1).await).await }),
        Load::Saturation { routers } => runtime().block_on(permits::share_in_use(urls, routers)),
        Load::Burst { routers } => runtime().block_on(permits::recovery_time(urls, routers)),
        Load::Passing => {
            runtime().block_on(passing::report(urls));
            return Vec::new();
        }
    }]
}

fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

fn builder(urls: &[String]) -> RouterBuilder {
    let nodes = urls.iter().zip('a'..);
    let builder = nodes.fold(Router::builder().init(Init::Now), |builder, (url, name)| {
        builder.node(name, url)
    });
    #[cfg(feature = "latest")]
    if std::env::var_os(ON_CURRENT_RUNTIME).is_some() {
        return builder.on_current_runtime();
    }
    builder
}

/// Sorts `values`, and returns the middle one.
fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
