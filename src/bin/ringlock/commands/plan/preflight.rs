//! Preflight checks for a plan: whether the joining nodes are suitable, whether the members serve,
//! and how many held locks move.

use std::collections::{BTreeMap, BTreeSet};

use ringlock::unstable::node::redis::inspect::{EVICTION_CHOICES, Facts, Server};
use ringlock::{Config, Key, NodeConfig, NodeError, NodeErrorKind, OnDataLoss, Plan};
use ringlock_proto::membership::identity::names_redis_cluster;
use ringlock_proto::membership::topology::{Topology, TopologyError};
use ringlock_proto::membership::view::View;

use crate::checklist::Report;
use crate::cluster::{Cluster, ClusterSnapshot, ServerReport, State};
use crate::commands::doctor::{checks, data_loss};
use crate::output::Failure;

/// How many lock keys are inspected on each node, at most.
const MAX_KEYS: usize = 10_000;

/// The inferred host labels of joining nodes, by node name.
pub(super) type Hosts = BTreeMap<String, String>;

/// Checks every server that the plan introduces, and finds out which hosts they share.
pub(super) async fn check_joining_nodes(
    newcomers: &Cluster,
    members: &ClusterSnapshot<'_>,
    view: &View,
) -> Result<(Report, Hosts), Failure> {
    let mut report = Report::default();
    let mut snapshot = newcomers.snapshot_without_view().await;
    snapshot.set_on_data_loss(view.on_data_loss());
    let hosts = shared_hosts(&snapshot, members, view);
    checks::servers(&mut snapshot, view.target().shared_leases, &mut report).await;
    for (index, server_report) in snapshot.server_reports.iter().enumerate() {
        let (name, Ok(seen)) = (&*server_report.name, &server_report.seen) else {
            continue;
        };
        if let Some(twin) = snapshot
            .earlier_duplicate(index)
            .or(members.same_server(server_report))
        {
            let detail = format!("it is the same server as node {}", twin.name);
            let remedy = "give each node its own server: one server would vote twice";
            report.fail("own server", Some(name), detail, remedy);
        }
        family(name, &checks::family(seen), members, &mut report);
        if view.index_of(name).is_none() && view.on_data_loss() == OnDataLoss::Wait {
            check_evictions(name, &seen.facts, &mut report);
        }
        // An existing member is expected to hold the cluster's keys, and a hash tag to share its server.
        if view.index_of(name).is_none()
            && !names_redis_cluster(&server_report.node.server.address())
        {
            let was_member = seen.status.nonce.is_some();
            match seen.facts.dbsize() {
                0 => report.ok("empty", Some(name), "the database is empty"),
                keys if was_member => {
                    let detail =
                        format!("the server has been used by ringlock, and holds {keys} keys");
                    report.ok("empty", Some(name), detail);
                }
                keys => report.warn(
                    "empty",
                    Some(name),
                    format!("the database holds {keys} unrelated keys"),
                    "use another server or database, unless you intend to share this one",
                ),
            }
        }
    }
    Ok((report, hosts))
}

/// Fails for a server that has evicted keys and is still nearly full. It accepts writes, but every
/// further eviction counts as a data loss.
fn check_evictions(name: &str, facts: &Facts, report: &mut Report) {
    let number = |field| {
        facts
            .info(field)
            .and_then(|it| it.parse::<u64>().ok())
            .unwrap_or(0)
    };
    let (used, limit) = (number("used_memory"), number("maxmemory"));
    if facts.can_evict() && number("evicted_keys") > 0 && limit > 0 && used >= limit - limit / 10 {
        let detail = "the server has evicted keys and uses 90 % or more of its maxmemory, so leases that move to it can be lost";
        report.fail("evictions", Some(name), detail, EVICTION_CHOICES);
    } else {
        data_loss::check_evictions(name, facts, report);
    }
}

/// Warns of each member that cannot take part in the change at the moment.
pub(super) fn check_members(members: &ClusterSnapshot<'_>, plan: &Plan, report: &mut Report) {
    for (ServerReport { name, .. }, (state, _)) in
        members.server_reports.iter().zip(members.states())
    {
        let is_leaving = plan.leavers().any(|it| it == name);
        let is_out = members
            .view
            .as_ref()
            .is_some_and(|it| it.target_out().contains(name));
        let consequence = match state {
            _ if !members.is_member(name) => continue,
            State::Serving | State::Settling | State::Behind => continue,
            _ if is_out && !is_leaving && !plan.to.failover() => {
                "it would get its keys back, so the change is blocked until it serves, unless the plan removes it"
            }
            _ if is_out && !is_leaving => {
                "it stays out, and the shares above apply once it has returned"
            }
            State::Refusing | State::Sealed if is_leaving => {
                "the change can end the leases that it still has"
            }
            _ if is_leaving => continue,
            _ => "it can delay or block the change, and leases that move to it can be lost",
        };
        let detail = format!("the node is {}: {consequence}", state.as_str());
        let remedy = "if possible, first correct what `ringlock status` reports for it, then make a new plan";
        report.warn("member", Some(name), detail, remedy);
    }
}

/// Checks whether running routers can log in to the new nodes. Routers know the other nodes'
/// credentials, and those in their current configuration files. Returns the nodes that need
/// different credentials.
pub(super) async fn logins(
    config: &Config,
    newcomers: &[NodeConfig],
    view: &View,
    report: &mut Report,
) -> Result<Vec<String>, Failure> {
    let mut other_logins = Vec::new();
    for node in newcomers {
        let name = &*node.name;
        let Some(server) = Server::from_config(config, node)? else {
            continue;
        };
        let others = config.without_entry_for(node);
        let is_configured = others.nodes.len() < config.nodes.len();
        let as_others = Server::from_config(&others, &others.reach_at(name, &server.address()))?;
        let (false, Some(as_others)) = (view.index_of(name).is_some(), as_others) else {
            continue;
        };
        let is_enough = match may_lock_any_key(&as_others).await {
            // The users may be limited to the application's keys.
            Ok(may_lock) => may_lock || !matches!(may_lock_any_key(&server).await, Ok(true)),
            Err(error) => error.kind() != NodeErrorKind::Denied,
        };
        if is_enough {
            report.ok("login", Some(name), "same credentials as the other nodes");
            continue;
        }
        other_logins.push(name.to_owned());
        let detail =
            "the server rejects the credentials of the other nodes, or does not let that user lock";
        if is_configured {
            let remedy = "before `ringlock apply`, add the node to the configuration file of every router; routers reload the file automatically, and those without a file need a restart with the new url in their list";
            report.warn("login", Some(name), detail, remedy);
        } else {
            let remedy = "first add the node with its credentials to the configuration file of every router, which reloads it automatically; add the url to every list of urls, and restart those processes";
            report.fail("login", Some(name), detail, remedy);
        }
    }
    Ok(other_logins)
}

/// Logs in, tries the writes to ringlock's own state, and returns whether any lock key is allowed.
async fn may_lock_any_key(server: &Server) -> Result<bool, NodeError> {
    let mut inspector = server.open().await?;
    inspector.facts().await?;
    inspector.try_writes().await?;
    Ok(inspector.lock_denial().await?.is_none())
}

/// Gives each Redis Cluster hash tag the host label of the members on the same primary. A
/// configured label may be outdated, because slots can move.
fn shared_hosts(
    joining: &ClusterSnapshot<'_>,
    members: &ClusterSnapshot<'_>,
    view: &View,
) -> Hosts {
    let is_tag = |report: &&ServerReport<'_>| names_redis_cluster(&report.node.server.address());
    let known: Vec<(String, &str)> = members
        .server_reports
        .iter()
        .filter(is_tag)
        .filter_map(|report| {
            let member = view.member(view.index_of(&report.name)?);
            Some((report.resolved_address()?, member.host.as_deref()?))
        })
        .collect();
    let host = |report: &ServerReport<'_>| {
        let place = report.resolved_address()?;
        let host = known.iter().find(|(other, _)| *other == place);
        let host = host.map_or_else(|| place.clone(), |(_, host)| (*host).to_owned());
        Some((report.name.clone(), host))
    };
    if known.is_empty() {
        Hosts::new()
    } else {
        joining
            .server_reports
            .iter()
            .filter(is_tag)
            .filter_map(host)
            .collect()
    }
}

fn family(name: &str, own: &str, members: &ClusterSnapshot<'_>, report: &mut Report) {
    let seen = members
        .server_reports
        .iter()
        .filter_map(|s| s.seen.as_ref().ok());
    let families: BTreeSet<String> = seen.map(checks::family).collect();
    if families.contains(own) {
        report.ok("family", Some(name), own);
    } else if !families.is_empty() {
        let others: Vec<String> = families.into_iter().collect();
        let detail = format!("{own}, the cluster has {}", others.join(", "));
        let remedy =
            "run the same version on all servers: the oldest one limits which features are used";
        report.warn("family", Some(name), detail, remedy);
    }
}

/// Counts the currently held locks whose replicas change.
pub(super) async fn count_moving_locks(
    snapshot: &mut ClusterSnapshot<'_>,
    plan: &Plan,
) -> Result<String, Failure> {
    let scans = snapshot.query_all(async |server_report| {
        let seen = server_report.seen.as_mut().ok()?;
        Some(seen.inspector.scan(b"", MAX_KEYS).await)
    });
    let scans = scans.await;
    let denied = scans.iter().flatten().find_map(|scan| {
        let error = scan.as_ref().err()?;
        (error.kind() == NodeErrorKind::Denied).then(|| error.to_string())
    });
    if let Some(error) = denied {
        return Ok(format!("held locks  unknown: {error}"));
    }
    let scans: Vec<_> = scans.into_iter().map(|scan| scan?.ok()).collect();
    let is_cut = scans.iter().flatten().any(|scan| scan.is_cut);
    let silent = scans.iter().filter(|scan| scan.is_none()).count();
    let keys: BTreeSet<Key> = scans.into_iter().flatten().flat_map(|s| s.keys).collect();
    let (from, to) = (read(&plan.from)?, read(&plan.to)?);
    let moves = keys
        .iter()
        .filter(|key| names(&from, key) != names(&to, key));
    let mut text = format!(
        "held locks  {} would move, out of {} scanned",
        moves.count(),
        keys.len()
    );
    if is_cut {
        text += "; more locks exist than were scanned";
    }
    if silent > 0 {
        text += &format!("; {silent} of the nodes could not be scanned");
    }
    Ok(text)
}

/// Builds a view from the topology, for routing keys.
fn read(topology: &Topology) -> Result<View, Failure> {
    let nonces = topology.nodes.iter();
    let nonces = nonces
        .map(|node| (node.name.clone(), "plan".into()))
        .collect();
    let view = View::stable(1, topology.clone(), &nonces);
    view.map_err(|error: TopologyError| ringlock::ConfigError::from(error).into())
}

fn names<'v>(view: &'v View, key: &Key) -> Vec<&'v str> {
    let placement = view.place(key);
    let names = placement.nodes().iter();
    names.map(|&node| &*view.member(node).name).collect()
}
