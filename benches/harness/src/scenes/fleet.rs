//! The server's cost per lock, for one busy client, and for many with too few locks in flight to batch them.
//!
//! Each contender has its own server. On a shared server, the background traffic of idle routers
//! would be charged to the other contenders.

use std::sync::Arc;
use std::time::Duration;

use crate::Fault;
use crate::contenders::bare::Bare;
use crate::contenders::routed::Routed;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Contender, Load, Pace};
use crate::peers::{Peer, Site};
use crate::probe::Probe;
use crate::proxy::{self, Proxy};
use crate::report::comparison::Comparison;
use crate::resources::raise_open_file_limit;
use crate::rounds::{Entry, Figure, MeasurementId};
use crate::run::Run;
use crate::servers::Server;
use crate::statistics::{median, ratios};

const ROUTERS: usize = 200;
const ROUND_TRIP_DELAY: Duration = Duration::from_millis(1);
const KEYS: usize = 100_000;

/// Three sockets per client, two of them in the proxy, for four contenders, with a margin.
const MIN_OPEN_FILES: u64 = 4096;

/// ringlock's default namespace. All contenders use it as their key prefix, so that their keys
/// have the same length.
const NAMESPACE: &str = "ringlock";

/// The clients of a scene.
struct Shape {
    scene: &'static str,
    routers: usize,
    /// The name of each load, its tasks per router, and its pace.
    loads: &'static [(&'static str, usize, Pace)],
}

/// The last load gives all contenders the same low rate, at which ringlock's periodic identity check is due
/// for every lock.
const FLEET: Shape = Shape {
    scene: "fleet",
    routers: ROUTERS,
    loads: &[
        ("200 routers, 1 lock in flight each", 1, Pace::Closed),
        ("200 routers, 2 locks in flight each", 2, Pace::Closed),
        (
            "200 routers, 10 locks/s each",
            1,
            Pace::Open(10.0 * ROUTERS as f64),
        ),
    ],
};

const ONE_CLIENT: Shape = Shape {
    scene: "server-cost",
    routers: 1,
    loads: &[
        ("one router, 256 locks in flight", 256, Pace::Closed),
        ("one router, 1 lock in flight", 1, Pace::Closed),
    ],
};

#[derive(Clone, Copy)]
enum Client {
    Ringlock,
    Bare,
    SetAndDel,
    Peer(&'static Peer),
}

impl Client {
    fn name(self) -> &'static str {
        match self {
            Self::Ringlock => "ringlock",
            Self::Bare => "bare commands",
            Self::SetAndDel => "SET and DEL",
            Self::Peer(peer) => peer.name,
        }
    }

    /// Connects this many independent clients to `url`.
    async fn connect(self, url: String, routers: usize) -> Result<Arc<dyn Contender>, Fault> {
        let prefix = match self {
            // A router adds its key prefix itself.
            Self::Ringlock => String::new(),
            Self::Bare | Self::SetAndDel | Self::Peer(_) => format!("{NAMESPACE}:"),
        };
        let site = Site::fleet(
            Deployment::from_urls([url]),
            routers,
            Arc::new(KeySpace::new(&prefix, KEYS, 0.0)),
        );
        match self {
            Self::Ringlock => {
                site.contender(async |deployment, keys| {
                    Routed::connect(&deployment, 1, NAMESPACE, &keys).await
                })
                .await
            }
            Self::Bare => {
                site.contender(async |deployment, keys| Bare::connect(&deployment, keys).await)
                    .await
            }
            Self::SetAndDel => {
                site.contender(async |deployment, keys| {
                    Ok(Bare::connect(&deployment, keys).await?.without_check())
                })
                .await
            }
            Self::Peer(peer) => (peer.make)(site).await,
        }
    }
}

pub(crate) async fn fleet(run: &mut Run<'_>) -> Result<(), Fault> {
    measure(run, &FLEET).await
}

pub(crate) async fn server_cost(run: &mut Run<'_>) -> Result<(), Fault> {
    measure(run, &ONE_CLIENT).await
}

async fn measure(run: &mut Run<'_>, shape: &Shape) -> Result<(), Fault> {
    let (scene, routers) = (shape.scene, shape.routers);
    if !run.stage.owns_servers() {
        run.note(format!(
            "{scene}: skipped, because it runs only on servers that the benchmark starts"
        ));
        return Ok(());
    }
    if let Err(error) = raise_open_file_limit(MIN_OPEN_FILES) {
        run.note(format!(
            "{scene}: skipped, because it needs {MIN_OPEN_FILES} open files: {error}"
        ));
        return Ok(());
    }
    // ringlock sends no renewal for locks as short as these.
    let is_comparable = |peer: &&Peer| !peer.renews;
    let mut clients = vec![Client::Ringlock, Client::Bare, Client::SetAndDel];
    clients.extend(run.peers.iter().filter(is_comparable).map(Client::Peer));
    let servers = Server::start_all(clients.len())?;
    let (mut proxies, mut contenders) = (Vec::new(), Vec::new());
    for (client, server) in clients.into_iter().zip(&servers) {
        run.progress
            .set_message(format!("{scene}: connecting {}", client.name()));
        let proxy = Proxy::tcp(
            &server.address(),
            proxy::Mode::SlowReplies(ROUND_TRIP_DELAY),
        )?;
        let contender = client.connect(proxy.url(), routers).await?;
        // Untimed: some clients connect or load their scripts on first use.
        contender.turn(&run.load(routers)).await?;
        let probes = [Arc::new(Probe::connect(&server.url())?)];
        contenders.push((client.name(), contender, probes));
        proxies.push(proxy);
    }
    let mut entries = Vec::new();
    for &(_, tasks_per_router, pace) in shape.loads {
        let load = Load {
            pace,
            ..run.load(routers * tasks_per_router)
        };
        for (name, contender, probes) in &contenders {
            let about = MeasurementId::new(scene, *name, 1, 1);
            entries.push(Entry::new(about, load, Arc::clone(contender), probes)?);
        }
    }
    run.compete(run.plan, &mut entries).await?;
    for ((load, ..), entries) in shape.loads.iter().zip(entries.chunks(contenders.len())) {
        for other in &entries[1..] {
            compare(run, load, &entries[0], other);
        }
    }
    run.note(format!(
        "{scene}: a proxy adds 1 ms to each round trip. Latency beyond that is mostly time spent \
         waiting for this machine's CPUs. Client CPU time includes the proxy.",
    ));
    Ok(())
}

fn compare(run: &mut Run<'_>, load: &str, own: &Entry, other: &Entry) {
    let figures: [(&str, &str, Figure); 2] = [
        ("server CPU", "µs", |round| {
            round.server_us_per_pair.unwrap_or(f64::NAN)
        }),
        ("bytes", "bytes", |round| {
            round.bytes_per_pair.unwrap_or(f64::NAN)
        }),
    ];
    let name = &other.about.contender;
    if own.measurement().failures + other.measurement().failures > 0 {
        return run.note(format!(
            "{load}: no ratio against {name}, because calls failed"
        ));
    }
    for (what, unit, figure) in figures {
        let (own, other) = (own.series(figure), other.series(figure));
        run.compare(
            Comparison::lower_is_better(
                format!("{load}: {what} per lock, against {name}"),
                ratios(&own, &other),
                format!("{:.1} against {:.1} {unit}", median(&own), median(&other)),
            )
            .between("ringlock", name),
        );
    }
}
