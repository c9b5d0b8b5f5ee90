//! Checks of the configuration, of each server, and of the cluster as a whole.

use std::time::{Duration, Instant};

use ringlock::unstable::node::redis::inspect::{Inspector, Server};
use ringlock::{Config, ConfigError, NodeError, NodeErrorKind};
use ringlock_proto::membership::identity::{follows_failovers, names_redis_cluster};
use ringlock_proto::node::lossy::Lossy;

use crate::checklist::Report;

use crate::cluster::{
    ClusterSnapshot, Inspection, SPLIT_ADVICE, ServerReport, format_address, is_split, key_prefix,
};

/// The setting that stops a whole Redis Cluster when any slot is unavailable.
const FULL_COVERAGE: &str = "cluster-require-full-coverage";

/// The remedy for a server that cannot hold locks.
const SUPPORTED_SERVERS: &str =
    "correct that, or use another server: the guide's Deployment page lists the supported ones";

/// The maximum offset of a server's clock. Leases need clocks that run at the same rate, not clocks
/// that agree. But a clock that is far off is likely to be corrected in one step, and a step
/// forward ends leases too early.
const MAX_CLOCK_OFFSET: Duration = Duration::from_millis(100);

/// The number of short sleeps used to measure scheduling latency, and the limit for its mean.
const LATENCY_SAMPLES: u32 = 20;
const LATENCY_SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
const MAX_SCHEDULING_DELAY: Duration = Duration::from_millis(25);

/// Checks the zone and host labels that keep replicas apart.
pub(super) fn labels(config: &Config, report: &mut Report) {
    if !config.layout().has_quorums() {
        return;
    }
    let with_zone = config.nodes.iter().filter(|node| node.zone.is_some());
    if !matches!(with_zone.count(), n if n == 0 || n == config.nodes.len()) {
        let detail = "some nodes have a zone and some have none";
        report.warn("zones", None, detail, "give every node a zone, or none");
    }
    let machines: Vec<Option<String>> = config.nodes.iter().map(|n| machine(config, n)).collect();
    for (index, node) in config.nodes.iter().enumerate() {
        let mut earlier = config.nodes[..index].iter().zip(&machines);
        let twin = earlier.find(|(other, machine)| {
            let is_apart = node.host.is_some() && node.host == other.host;
            machine.is_some() && **machine == machines[index] && !is_apart
        });
        if let Some((other, _)) = twin {
            let detail = format!("on the same machine as node {}", other.name);
            let remedy =
                "move it, or set the same `host` on both, so that no key has replicas on both";
            report.warn("hosts", Some(&node.name), detail, remedy);
        }
    }
}

/// Returns an identifier for the node's machine.
fn machine(config: &Config, node: &ringlock::NodeConfig) -> Option<String> {
    let server = Server::from_config(config, node).ok()??;
    let address = server.address();
    let (scheme, place) = address.split_once("://")?;
    // The hosts in a Sentinel or Redis Cluster URL are only used to locate the node.
    if scheme.contains('+') {
        return None;
    }
    let place = place.split('/').next().unwrap_or_default();
    let host = place.rsplit_once(':').map_or(place, |(host, _)| host);
    Some(match scheme {
        "unix" => String::new(),
        _ => host.to_owned(),
    })
}

/// Checks this machine's scheduling latency. A delayed process can mistake its own delay for a slow
/// server.
pub(crate) async fn check_scheduling_latency(report: &mut Report) {
    let begun = Instant::now();
    for _ in 0..LATENCY_SAMPLES {
        tokio::time::sleep(LATENCY_SAMPLE_INTERVAL).await;
    }
    let delay = begun
        .elapsed()
        .saturating_sub(LATENCY_SAMPLES * LATENCY_SAMPLE_INTERVAL)
        / LATENCY_SAMPLES;
    let detail = format!("scheduling latency {delay:.0?}");
    if delay <= MAX_SCHEDULING_DELAY {
        return report.ok("processor", None, detail);
    }
    let remedy =
        "give this machine or container more CPU: this latency adds to every call and renewal";
    report.warn("processor", None, detail, remedy);
}

/// Checks each server individually. `has_readers` says whether shared leases are enabled.
pub(crate) async fn servers(
    snapshot: &mut ClusterSnapshot<'_>,
    has_readers: bool,
    report: &mut Report,
) {
    let prefix = snapshot
        .view
        .as_ref()
        .and_then(|it| it.topology().key_prefix());
    let has_key_prefix = prefix.is_some_and(|prefix| !prefix.is_empty());
    for index in 0..snapshot.server_reports.len() {
        let is_member = snapshot.is_member(&snapshot.server_reports[index].name);
        let server_report = &mut snapshot.server_reports[index];
        if !is_reached(server_report, is_member, report) {
            continue;
        }
        let name = &*server_report.name;
        let Ok(seen) = &mut server_report.seen else {
            continue;
        };
        identity(name, seen, report);
        clock(name, seen, report);
        let address = server_report.node.server.address();
        if server_report.node.durable {
            durable(name, &address, seen, report).await;
        }
        // A service may take a hash tag without being a Redis Cluster.
        if names_redis_cluster(&address) && seen.facts.lossy() != Some(Lossy::Opaque) {
            coverage(name, seen, report).await;
            slot_migration(name, seen, report);
        }
        scripts(name, seen, report).await;
        if seen.facts.lossy() == Some(Lossy::Opaque) {
            opaque_server(name, seen, report).await;
        }
        match seen.inspector.try_writes().await {
            // The role check reports a replica.
            Err(error) if error.kind() == NodeErrorKind::Unsuitable => {
                if !error.to_string().contains(NodeError::REPLICA_MESSAGE) {
                    report.fail(
                        "writes",
                        Some(name),
                        error.to_string(),
                        "correct the node's url",
                    );
                }
            }
            // Without a prefix, the user's patterns name the application's keys.
            Ok(()) => match seen.lock_denial.as_ref().filter(|_| has_key_prefix) {
                None => report.ok("writes", Some(name), "the server accepts ringlock's writes"),
                Some(denial) => {
                    let remedy = "allow the user the commands and key patterns under \"ACL permissions\" in the guide's Reference page";
                    report.fail("writes", Some(name), denial.to_string(), remedy);
                }
            },
            Err(error)
                if error.kind() == NodeErrorKind::NotReady && names_redis_cluster(&address) =>
            {
                let remedy = "wait until the Redis Cluster serves the slot; before you cancel or repair a migration, see \"Redis Cluster\" in the guide's Deployment page";
                report.fail("writes", Some(name), error.to_string(), remedy);
            }
            Err(error) => {
                let remedy = "let the server accept writes, and allow the user the commands under \"ACL permissions\" in the guide's Reference page";
                report.fail("writes", Some(name), error.to_string(), remedy);
            }
        }
        if has_readers {
            readers(name, seen, report).await;
        }
        waiting(name, &server_report.node.server, report).await;
    }
}

async fn scripts(name: &str, seen: &mut Inspection<'_>, report: &mut Report) {
    match seen.inspector.load_scripts().await {
        Ok(()) => report.ok("scripts", Some(name), "scripts can be loaded"),
        Err(error) => {
            let remedy = "let the user run EVALSHA and SCRIPT LOAD";
            report.fail("scripts", Some(name), error.to_string(), remedy);
        }
    }
}

/// Checks that the user may run the commands of read locks.
async fn readers(name: &str, seen: &mut Inspection<'_>, report: &mut Report) {
    match seen.inspector.reader_denial().await {
        Ok(None) => report.ok("read locks", Some(name), "the user may take read locks"),
        Ok(Some(error)) | Err(error) => {
            let remedy = "allow the user the row `shared_leases` under \"ACL permissions\" in the guide's Reference page";
            report.fail("read locks", Some(name), error.to_string(), remedy);
        }
    }
}

/// Checks a server that hides its identity, and so may not be Redis.
async fn opaque_server(name: &str, seen: &mut Inspection<'_>, report: &mut Report) {
    match seen.facts.check_identity() {
        Ok(()) => {
            let detail = "hidden, so a failover goes unnoticed, and fencing tokens can fall";
            report.ok("identity", Some(name), detail);
        }
        Err(error) => report.fail("identity", Some(name), error.to_string(), SUPPORTED_SERVERS),
    }
    match seen.inspector.check_behavior().await {
        Ok(()) => report.ok("commands", Some(name), "TIME and SET NX work as in Redis"),
        Err(error) => report.fail("commands", Some(name), error.to_string(), SUPPORTED_SERVERS),
    }
}

/// Checks that waiting callers are notified, and served in order.
async fn waiting(name: &str, server: &Server, report: &mut Report) {
    if let Err(error) = server.check_tracking().await {
        let detail = format!("waiting callers poll: {error}");
        let remedy = match error.kind() {
            NodeErrorKind::Protocol => "nothing, if the service does not offer CLIENT TRACKING",
            _ => "let the user run HELLO and CLIENT TRACKING",
        };
        return report.warn("tracking", Some(name), detail, remedy);
    }
    report.ok(
        "tracking",
        Some(name),
        "the server reports when keys change",
    );
    match server.check_wait_queues().await {
        Ok(()) => report.ok(
            "queues",
            Some(name),
            "waiting processes are served in order",
        ),
        Err(error) => {
            let detail =
                format!("processes cannot queue for a busy key, so some may starve: {error}");
            let remedy = format!("run this on the server: {}", server.wait_queue_acl());
            report.warn("queues", Some(name), detail, remedy);
        }
    }
}

fn is_reached(server_report: &ServerReport<'_>, is_member: bool, report: &mut Report) -> bool {
    let name = Some(&*server_report.name);
    let address = server_report.node.server.address();
    let Err(error) = &server_report.seen else {
        let detail = format_address(&address, server_report.resolved_address().as_deref());
        report.ok("reachable", name, detail);
        report.ok("credentials", name, "accepted");
        return true;
    };
    match error.kind() {
        NodeErrorKind::Denied => {
            report.ok("reachable", name, address);
            let remedy = "correct the node's credentials, or the ACL of the user";
            report.fail("credentials", name, error.to_string(), remedy);
        }
        NodeErrorKind::Unsuitable => {
            report.fail("reachable", name, error.to_string(), SUPPORTED_SERVERS);
        }
        NodeErrorKind::NotReady | NodeErrorKind::Overloaded => {
            let remedy = "do what the server's error asks for, or wait until the condition ends";
            report.fail("reachable", name, error.to_string(), remedy);
        }
        _ => {
            let remedy = if is_member {
                "correct the url if it is mistyped; otherwise `ringlock status` shows how to bring the node back"
            } else {
                "if the node has left the cluster, remove it from the configuration, and keep it stopped while it has ringlock's state; otherwise make it reachable"
            };
            report.fail("reachable", name, error.to_string(), remedy);
        }
    }
    false
}

/// Checks that the server is suitable for holding locks.
fn identity(name: &str, seen: &Inspection<'_>, report: &mut Report) {
    let facts = &seen.facts;
    for (check, outcome) in facts.checks() {
        let found = match check {
            "version" => format!("{} {}", facts.family(), facts.version()),
            "mode" => facts.mode().unwrap_or("unknown").into(),
            "role" => facts.info("role").map_or("unknown", |_| "primary").into(),
            _ => facts.info("maxmemory_policy").unwrap_or("unknown").into(),
        };
        let remedy = match check {
            "version" => "use a current version of Redis or Valkey",
            "mode" => "correct the node's url, or use another server",
            "role" => {
                "if the url has a DNS name or virtual IP, keep it and move that to the primary; otherwise use the primary's url, and for a member follow \"Changed addresses\" in the guide's Operations page"
            }
            _ => {
                "CONFIG SET maxmemory-policy noeviction (or volatile-lru), and the same in the server's configuration"
            }
        };
        match outcome {
            Ok(()) => report.ok(check, Some(name), found),
            Err(error) => report.fail(check, Some(name), error.to_string(), remedy),
        }
    }
}

fn clock(name: &str, seen: &Inspection<'_>, report: &mut Report) {
    let ahead = seen.facts.clock_ahead_us();
    let margin = seen.facts.round_trip() / 2;
    let detail = format!("{:.1} ms ahead of this machine", ahead as f64 / 1e3);
    if Duration::from_micros(ahead.unsigned_abs()) > MAX_CLOCK_OFFSET + margin {
        let remedy = "synchronize the clocks of all machines with NTP, slewing instead of stepping: a step stops all locks on the server for max_ttl (chrony: makestep at startup only, and maxslewrate at its default or up to 100000)";
        report.warn("clock", Some(name), detail, remedy);
    } else {
        report.ok("clock", Some(name), detail);
    }
}

/// Checks that the server's persistence settings justify `durable = true`.
async fn durable(name: &str, address: &str, seen: &mut Inspection<'_>, report: &mut Report) {
    if follows_failovers(address) {
        let detail = "routers ignore durable = true for a Sentinel or Redis Cluster URL, which can lead to a promoted replica: a restart counts as a data loss";
        let remedy = "remove the durable setting, or use a standalone server at its own address";
        return report.fail("durable", Some(name), detail, remedy);
    }
    let remedy = "set appendonly yes, appendfsync always and maxmemory-policy noeviction, and run the server without replicas; or remove the durable setting";
    if let Err(reason) = seen.facts.check_durable() {
        report.fail("durable", Some(name), reason, remedy);
        return;
    }
    let skips_fsync = seen.inspector.setting("no-appendfsync-on-rewrite").await;
    if skips_fsync.is_ok_and(|value| value.as_deref() == Some("yes")) {
        let detail = "no-appendfsync-on-rewrite is yes: a crash during a rewrite loses writes";
        report.fail(
            "durable",
            Some(name),
            detail,
            "set it to no, or remove the durable setting",
        );
        return;
    }
    match seen.inspector.setting("appendfsync").await {
        Ok(Some(value)) if value == "always" => {
            report.ok("durable", Some(name), "appendfsync is always");
        }
        Ok(value) => {
            let value = value.unwrap_or_else(|| "unknown".into());
            let detail = format!("appendfsync is {value}: a crash loses writes");
            report.fail("durable", Some(name), detail, remedy);
        }
        Err(error) => {
            let detail = format!("appendfsync cannot be read: {error}");
            let remedy = "check on the server that appendfsync is always";
            report.warn("durable", Some(name), detail, remedy);
        }
    }
}

/// Warns of a primary whose replication ID changes with an atomic migration of any slot.
fn slot_migration(name: &str, seen: &Inspection<'_>, report: &mut Report) {
    let version: Vec<u32> = seen
        .facts
        .version()
        .split('.')
        .flat_map(str::parse)
        .collect();
    if seen.facts.family() == "Redis"
        && version >= vec![8, 4]
        && seen.facts.info("repl_backlog_active") == Some("0")
    {
        let detail = "the primary has no replica, so an atomic migration of any of its slots counts as a data loss";
        report.warn(
            "migration",
            Some(name),
            detail,
            "give it a replica before you reshard, and wait until `ringlock status` passes again",
        );
    }
}

/// Checks whether the primary serves its slots when others are lost.
async fn coverage(name: &str, seen: &mut Inspection<'_>, report: &mut Report) {
    match partial_coverage(&mut seen.inspector).await {
        Ok(()) => report.ok(
            "coverage",
            Some(name),
            "the primary keeps serving its slots when other primaries are down",
        ),
        Err((detail, remedy)) => report.warn("coverage", Some(name), detail, remedy),
    }
}

/// Checks that a Redis Cluster primary keeps serving its slots when other primaries are down. The
/// error holds the problem and its fix.
pub(crate) async fn partial_coverage(
    inspector: &mut Inspector<'_>,
) -> Result<(), (String, String)> {
    match inspector.setting(FULL_COVERAGE).await {
        Ok(Some(value)) if value == "yes" => Err((
            format!("{FULL_COVERAGE} is yes: the loss of one primary stops every key"),
            format!("CONFIG SET {FULL_COVERAGE} no, and the same in the server's configuration"),
        )),
        Ok(_) => Ok(()),
        Err(error) => Err((
            format!("{FULL_COVERAGE} cannot be read: {error}"),
            format!("check on the server that {FULL_COVERAGE} is no"),
        )),
    }
}

/// Runs the cluster-wide checks.
pub(super) fn check_cluster(config: &Config, snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    let mut is_double = false;
    for (index, server_report) in snapshot.server_reports.iter().enumerate() {
        if let Some(twin) = snapshot.earlier_duplicate(index) {
            is_double = true;
            let detail = format!("it is the same server as node {}", twin.name);
            let remedy = "give each node its own server: one server would vote twice";
            report.fail("own server", Some(&server_report.name), detail, remedy);
        }
    }
    if !is_double {
        report.ok("own server", None, "no standalone server is listed twice");
    }
    slots(config, snapshot, report);
    families(snapshot, report);
    super::views::check(config, snapshot, report);
    let Some(view) = &snapshot.view else { return };
    let fences = snapshot.epoch_ahead_until().map_or_else(
        || "fencing tokens would keep increasing after a total data loss".into(),
        |until| format!("fencing tokens are ahead of the clock: after a total data loss before {until}, run `ringlock raise-fences`"),
    );
    report.ok("fences", None, fences);
    let config = snapshot.expected_config(config);
    let topologies = [Some(view.topology()), view.next()];
    let differences = topologies.into_iter().flatten();
    let mut differences: Vec<_> = differences.map(|one| config.differences(one)).collect();
    differences.sort_by_key(Vec::len);
    let differences = &differences[0];
    let is_split = is_split(snapshot);
    let conflict = key_prefix::check(&config, view.topology());
    for difference in differences {
        let remedy = if is_split {
            SPLIT_ADVICE
        } else if let Err(ConfigError::Conflict { remedy, .. }) = &conflict {
            remedy
        } else {
            "give all routers the same configuration, or change the cluster with `ringlock plan` and `ringlock apply`"
        };
        report.fail("topology", None, difference, remedy);
    }
    if differences.is_empty() {
        report.ok("topology", None, "the configuration matches the cluster");
    }
}

/// Checks that a key's replicas are not hash slots on the same server, where they would fail
/// together.
fn slots(config: &Config, snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    if !config.layout().has_quorums() {
        return;
    }
    let host = |name: &str| {
        let node = config.nodes.iter().find(|node| node.name == name);
        node.and_then(|node| node.host.as_deref())
    };
    for (index, server_report) in snapshot.server_reports.iter().enumerate() {
        let (name, place) = (&*server_report.name, server_report.resolved_address());
        let twin = snapshot.server_reports[..index].iter().find(|other| {
            let is_apart = host(name).is_some() && host(name) == host(&other.name);
            place.is_some() && place == other.resolved_address() && !is_apart
        });
        if let Some(twin) = twin {
            let detail = format!("on the same server as node {}", twin.name);
            let remedy = "move its slot to another primary, or set the same `host` on both, so that no key has replicas on both";
            report.warn("hosts", Some(name), detail, remedy);
        }
    }
}

/// Returns the server family and major version.
pub(crate) fn family(seen: &Inspection<'_>) -> String {
    let major = seen.facts.version().split('.').next().unwrap_or_default();
    format!("{} {major}", seen.facts.family())
}

fn families(snapshot: &ClusterSnapshot<'_>, report: &mut Report) {
    let seen = snapshot
        .server_reports
        .iter()
        .filter_map(|s| s.seen.as_ref().ok());
    let mut families: Vec<String> = seen.map(family).collect();
    families.sort_unstable();
    families.dedup();
    let detail = families.join(", ");
    match families.len() {
        0 => {}
        1 => report.ok("family", None, detail),
        _ => report.warn(
            "family",
            None,
            detail,
            "run the same version on all servers: the oldest one limits which features are used",
        ),
    }
}
