//! A quorum of five with two slow nodes. An acquire should take one round trip to the third-fastest
//! node.

use std::sync::Arc;
use std::time::Duration;

use crate::Fault;
use crate::contenders::ping::Ping;
use crate::contenders::routed::Routed;
use crate::deployment::Deployment;
use crate::keys::KeySpace;
use crate::load::{Checked, Contender};
use crate::peers::{Kind, Site};
use crate::proxy::{self, Proxy};
use crate::report::comparison::Comparison;
use crate::rounds::{Entry, MeasurementId};
use crate::run::Run;
use crate::statistics::{median, ratios};

const DELAYED: &str = "quorum behind delays";

/// One-way delays, in milliseconds.
const DELAYS: [u64; 5] = [1, 1, 1, 4, 20];

pub(crate) async fn delay(run: &mut Run<'_>) -> Result<(), Fault> {
    let nodes = run.stage.nodes.iter().map(|node| node.address.clone());
    let Some(addresses) = nodes.take(5).collect::<Option<Vec<String>>>() else {
        return Ok(());
    };
    if addresses.len() < 5 {
        return Ok(());
    }
    let mut proxies = Vec::new();
    for (address, delay) in addresses.iter().zip(DELAYS) {
        proxies.push(Proxy::tcp(
            address,
            proxy::Mode::Slow(Duration::from_millis(delay)),
        )?);
    }
    let deployment = Deployment::from_urls(proxies.iter().map(Proxy::url));
    let keys = Arc::new(KeySpace::new("lock:", run.stage.keys, 0.0));
    let namespace = run.stage.namespace("delayed");
    let routed = Routed::connect(&deployment, 5, &namespace, &keys).await?;
    let ping: Arc<dyn Contender> = Arc::new(Ping {
        address: proxies[0].address().parse()?,
    });
    let mut contenders = vec![
        ("PING of a fast node", ping),
        ("ringlock quorum of 5", Arc::new(Checked::new(routed, keys))),
    ];
    let libraries = run.peers.iter().filter(|peer| peer.kind == Kind::Library);
    for peer in libraries {
        let keys = run.stage.key_space(&format!("{}delayed", peer.name));
        let site = Site::together(deployment.clone(), keys);
        contenders.push((peer.name, (peer.make)(site).await?));
    }
    let mut entries = Vec::new();
    for (name, contender) in contenders {
        let about = MeasurementId::new(DELAYED, name, 5, 5);
        entries.push(Entry::new(about, run.load(1), contender, &[])?);
    }
    run.compete(run.plan, &mut entries).await?;
    let latency = |entry: &Entry| entry.series(|round| round.acquire_p50_us);
    let ping = latency(&entries[0]);
    let mut note = String::from("1 ms one way, two of the five 4 and 20 ms");
    for peer in &entries[2..] {
        let its = median(&ratios(&latency(peer), &ping));
        note += &format!("; {}: {its:.2}", peer.about.contender);
    }
    run.compare(Comparison::lower_is_better(
        "quorum acquire with two slow nodes, in round trips of a fast one",
        ratios(&latency(&entries[1]), &ping),
        note,
    ));
    Ok(())
}
