//! What a process does about every combination of three servers' states, as a recorded table.
//!
//! After an intended change, run the test with `RINGLOCK_RECORD=1` and review the table's diff.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use ringlock::rebalancer::RebalanceError;
use ringlock::unstable::node::{Node, ReplyTo};
use ringlock::{
    Config, ConfigError, Error, Init, NodeConfig, NodeError, NodeErrorKind, RouterBuilder,
};
use ringlock_proto::membership::cluster_name::origin;
use ringlock_proto::membership::quarantine_record::{QuarantineRecord, Requirements};
use ringlock_proto::membership::transition::adopt;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_proto::time::Instant;
use ringlock_test_support::ms;

const TABLE: &str = "tests/cluster/decisions.txt";
const HEADING: &str =
    "a b c: file urls never file-ab file-abd file-abcd running running-never force-c";

/// A state that is named after a view serves it. With `*` the server has restarted since.
const STATES: [&str; 13] = [
    "current",
    "current*",
    "older",
    "later",
    "later*",
    "foreign",
    "foreign*",
    "recreated",
    "quarantined",
    "forced",
    "empty",
    "denied",
    "down",
];

fn config(max_ttl: u64) -> Config {
    let mut config = Config::default();
    config.ring.vnodes = 1;
    config.router = config
        .router
        .ttl(ms(1000))
        .max_ttl(ms(max_ttl))
        .view_lease(ms(1000))
        .connect_timeout(ms(200));
    config
}

fn view(state: &str) -> View {
    let (cluster, epoch, members, max_ttl) = match state.trim_end_matches('*') {
        "older" => ("own", 19, "abc", 1000),
        "later" => ("own", 21, "abc", 2000),
        "foreign" => ("foreign", 30, "abcd", 3000),
        "recreated" => ("recreated", 10, "abc", 1000),
        _ => ("own", 20, "abc", 1000),
    };
    let nodes = members.chars().map(|name| NodeConfig::new(name, ""));
    let mut topology = nodes
        .fold(config(max_ttl), Config::node)
        .layout()
        .named(cluster);
    let mut nonces = BTreeMap::new();
    for node in &mut topology.nodes {
        node.address = format!("memory://{}", node.name);
        nonces.insert(node.name.clone(), format!("{cluster}-{}", node.name).into());
    }
    View::stable(epoch, topology, &nonces).unwrap()
}

fn table(name: &str, state: &str) -> Result<LockTable, NodeErrorKind> {
    let mut table = LockTable::new(format!("{name}-1"));
    match state {
        "empty" => return Ok(table),
        "denied" => return Err(NodeErrorKind::Denied),
        "down" => return Err(NodeErrorKind::Unreachable),
        _ => {}
    }
    let view = view(state);
    let (node, required) = (view.index_of(name).unwrap(), Requirements::from_view(&view));
    let record = match state {
        "quarantined" => Some(required),
        "forced" => Some(Requirements {
            is_forced: true,
            members: 2,
            ..required
        }),
        _ => None,
    };
    let nonce = record.map(|it| QuarantineRecord::new(name, it).to_nonce("fresh"));
    let quarantine = Request::QuarantineWithView {
        expected_nonce: None,
        expected_view: None,
        nonce: nonce.unwrap_or_else(|| view.nonce(node).clone()),
        epoch: view.id().epoch,
        document: view.document().clone(),
    };
    for request in [quarantine]
        .into_iter()
        .chain(record.is_none().then(|| adopt(&view, node)))
    {
        assert_eq!(table.apply(Instant::default(), &request), Reply::Done);
    }
    if state.ends_with('*') {
        table.restart(format!("{name}-2"));
    }
    Ok(table)
}

#[derive(Debug)]
struct Server {
    name: &'static str,
    table: Mutex<Result<LockTable, NodeErrorKind>>,
    started: tokio::time::Instant,
}

impl Node for Server {
    fn submit(&self, request: Request, _: Instant, reply: ReplyTo) {
        let answer = match &mut *self.table.lock() {
            Ok(table) => Ok(table.apply(Instant::default() + self.started.elapsed(), &request)),
            Err(kind) => Err(NodeError::new(*kind, "scripted")),
        };
        reply.send(answer);
    }

    fn address(&self) -> String {
        format!("memory://{}", self.name)
    }

    fn close(&self) {}
}

/// Returns servers `a` to `d` in `states`, and a builder that lists those in `listed`.
fn cluster(config: Config, listed: &str, states: [&str; 4]) -> (RouterBuilder, Vec<Arc<Server>>) {
    let (mut builder, mut servers) = (RouterBuilder::from(config), Vec::new());
    for (name, state) in ["a", "b", "c", "d"].into_iter().zip(states) {
        let server = Arc::new(Server {
            name,
            table: Mutex::new(table(name, state)),
            started: tokio::time::Instant::now(),
        });
        let add = if listed.contains(name) {
            RouterBuilder::custom_node
        } else {
            RouterBuilder::spare_node
        };
        builder = add(builder, name, server.clone());
        servers.push(server);
    }
    (builder, servers)
}

/// Describes a view by its origin, members and `max_ttl`, and each quarantine's wait in seconds.
fn describe(view: &View) -> String {
    let known = ["own", "foreign", "recreated"]
        .into_iter()
        .find(|it| *it == origin(view.cluster()));
    let mut text = format!("{}/{}/", known.unwrap_or("new"), view.max_ttl().as_secs());
    for (name, nonce) in view.nonces() {
        text += &name;
        text.extend(
            QuarantineRecord::from_nonce(&nonce)
                .map(|it| it.requirements.wait.as_secs().to_string()),
        );
    }
    text
}

fn describe_error(error: &Error) -> String {
    match error {
        Error::Unreachable { answered, .. } => format!("only-{answered}"),
        Error::Uninitialised { .. } => "uninitialized".into(),
        Error::TwoClusters { first, second } => format!("split-{first}{second}"),
        Error::ConflictingViews { .. } => "conflict".into(),
        Error::Config(ConfigError::Conflict { .. }) => "unsafe".into(),
        Error::Node(cause) => format!("unusable-{}", cause.node),
        other => panic!("{other}"),
    }
}

async fn row([a, b, c]: [&str; 3]) -> String {
    let (file, mut never) = (config(1000), config(1000));
    never.router.init = Init::Never;
    let urls = file.clone().as_served();
    let mut cells = vec![format!("{a} {b} {c}:")];
    for (config, listed, d) in [
        (&file, "abc", "empty"),
        (&urls, "abc", "empty"),
        (&never, "abc", "empty"),
        (&file, "ab", "empty"),
        (&file, "abd", "empty"),
        (&file, "abcd", "down"),
    ] {
        let connect = cluster(config.clone(), listed, [a, b, c, d]).0.connect();
        cells.push(match tokio::time::timeout(ms(12_000), connect).await {
            Ok(Ok(router)) => describe(&router.view()),
            Ok(Err(error)) => describe_error(&error),
            Err(_) => "waiting".into(),
        });
    }
    let running = async |config: &Config| {
        let (builder, servers) = cluster(
            config.clone(),
            "abc",
            ["current", "current", "current", "empty"],
        );
        let router = builder.connect().await.unwrap();
        for (server, state) in servers.iter().zip([a, b, c]) {
            *server.table.lock() = table(server.name, state);
        }
        router
    };
    for config in [&file, &never] {
        let router = running(config).await;
        tokio::time::sleep(ms(12_000)).await;
        cells.push(describe(&router.view()));
    }
    let rebalancer = running(&never)
        .await
        .rebalancer()
        .force_although_abandoned_nodes_answer();
    cells.push(match rebalancer.force_outlook(["c".into()], []).await {
        Ok(outlook) => format!("{}{}", outlook.stopped.concat(), outlook.wait.as_secs()),
        Err(RebalanceError::VotePossible { .. }) => "vote".into(),
        Err(RebalanceError::Blocked { .. }) => "blocked".into(),
        Err(RebalanceError::Cluster(error)) => describe_error(&error),
        Err(other) => panic!("{other}"),
    });
    cells.join(" ")
}

#[tokio::test(start_paused = true)]
async fn every_caller_decides_as_recorded() {
    // Routers follow the paused clock once the process has had an in-memory node.
    drop(ringlock::MemoryNode::new("unused"));
    let _no_notices = tracing::subscriber::set_default(tracing_subscriber::registry());
    let mut rows = vec![HEADING.to_owned()];
    for (i, a) in STATES.iter().enumerate() {
        for (j, b) in STATES.iter().enumerate().skip(i) {
            for c in &STATES[j..] {
                rows.push(row([a, b, c]).await);
            }
        }
    }
    if std::env::var_os("RINGLOCK_RECORD").is_some() {
        std::fs::write(TABLE, rows.join("\n") + "\n").unwrap();
    }
    let recorded = std::fs::read_to_string(TABLE).unwrap();
    let changed: Vec<_> = recorded
        .lines()
        .zip(&rows)
        .filter(|(old, new)| old != new)
        .collect();
    assert!(
        changed.is_empty() && recorded.lines().count() == rows.len(),
        "{changed:#?}"
    );
}
