//! The command-line syntax of membership changes.

use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args, Parser, Subcommand};
use ringlock::unstable::parse_duration;
use ringlock::{Change, Config, NodeConfig, OnDataLoss};
use ringlock_proto::membership::view::View;

use super::PlanOptions;
use super::preflight::Hosts;
use crate::config_source::SourceOptions;
use crate::output::FormatOptions;

/// One change after `--and`, with the options that may follow it.
#[derive(Debug, Parser)]
#[command(name = "--and", no_binary_name = true, disable_help_flag = true)]
pub(super) struct ChainedChange {
    #[command(subcommand)]
    pub(super) wanted: ChangeCommand,
    #[command(flatten)]
    pub(super) saving: PlanOptions,
    #[command(flatten)]
    pub(super) source: SourceOptions,
    #[command(flatten)]
    pub(super) format: FormatOptions,
}

/// One change.
#[derive(Debug, Subcommand)]
pub(crate) enum ChangeCommand {
    /// Add a node.
    Add {
        /// The node's name.
        name: String,
        #[command(flatten)]
        place: UrlOptions,
        #[command(flatten)]
        traits: NodeOptions,
    },
    /// Remove a node; it need not be reachable.
    Remove {
        /// The node's name.
        name: String,
    },
    /// Replace a node with a new node of the same weight.
    Replace {
        /// The node to remove; it need not be reachable.
        name: String,
        /// The name of the new node.
        #[arg(long, value_name = "NEW")]
        by: String,
        #[command(flatten)]
        place: UrlOptions,
        #[command(flatten)]
        traits: NodeOptions,
    },
    /// Change a node's weight, and thus its share of the keys.
    Reweight {
        /// The node's name.
        name: String,
        /// The new weight, relative to the other nodes.
        weight: u32,
    },
    /// Change a node's address; it must be the same server with the same data.
    Move {
        /// The node's name.
        name: String,
        #[command(flatten)]
        place: UrlOptions,
    },
    /// Change a node's zone or host; an omitted label is unchanged.
    Relabel(Labels),
    /// Change the number of replicas per key.
    Replicas {
        /// The number of replicas.
        #[arg(required_unless_present = "none")]
        replicas: Option<usize>,
        /// Apply only to keys with this prefix.
        #[arg(long)]
        prefix: Option<String>,
        /// Remove the override for the prefix.
        #[arg(long, requires = "prefix", conflicts_with = "replicas")]
        none: bool,
    },
    /// Set the number of permits for semaphores.
    Permits {
        /// The key prefix of the semaphores.
        prefix: String,
        /// The number of permits per semaphore: 1 to 1024.
        #[arg(required_unless_present = "none")]
        permits: Option<u16>,
        /// Remove the permits for the prefix.
        #[arg(long, conflicts_with = "permits")]
        none: bool,
    },
    /// Change max_ttl, the maximum TTL of a lease.
    MaxTtl {
        #[arg(value_name = "DURATION", value_parser = parse_duration)]
        span: Duration,
    },
    /// Change view_lease, the time for which a router may rely on a confirmed view.
    ViewLease {
        #[arg(value_name = "DURATION", value_parser = parse_duration)]
        span: Duration,
    },
    /// Enable or disable shared (read) leases.
    SharedLeases {
        #[arg(value_name = "on|off", hide_possible_values = true, action = ArgAction::Set, value_parser = BoolishValueParser::new())]
        are_on: bool,
    },
    /// Choose whether the keys of a dead node move to other nodes automatically.
    Failover {
        #[arg(value_name = "on|off", hide_possible_values = true, action = ArgAction::Set, value_parser = BoolishValueParser::new())]
        is_on: bool,
    },
    /// Choose whether the cluster waits for lost locks to expire after a data loss, or continues
    /// immediately. With `continue` a key can have two holders, and routers without that setting
    /// stop working.
    OnDataLoss {
        #[arg(value_name = "wait|continue", value_parser = on_data_loss)]
        setting: OnDataLoss,
    },
}

fn on_data_loss(text: &str) -> Result<OnDataLoss, String> {
    let mut settings = [OnDataLoss::Wait, OnDataLoss::Continue].into_iter();
    let found = settings.find(|setting| setting.to_string() == text);
    found.ok_or_else(|| "expected wait or continue".into())
}

#[derive(Args, Debug)]
pub(crate) struct UrlOptions {
    /// The node's URL. If the URL has no user, the node's configured user applies or, if the node
    /// is not configured, the first configured user.
    #[arg(long)]
    url: String,
}

#[derive(Args, Debug)]
pub(crate) struct NodeOptions {
    /// The node's relative share of the keys; 1 by default.
    #[arg(long, value_name = "N")]
    weight: Option<u32>,
    /// The node's failure domain.
    #[arg(long)]
    zone: Option<String>,
    /// The node's machine. For a Redis Cluster hash tag, the default is the host of the other nodes
    /// on the same primary.
    #[arg(long)]
    host: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Labels {
    /// The node's name.
    name: String,
    /// The node's failure domain.
    #[arg(long, required_unless_present_any = ["no_zone", "host", "no_host"])]
    zone: Option<String>,
    /// Remove the node's zone label.
    #[arg(long, conflicts_with = "zone")]
    no_zone: bool,
    /// Its machine.
    #[arg(long)]
    host: Option<String>,
    /// Remove the node's host label.
    #[arg(long, conflicts_with = "host")]
    no_host: bool,
}

impl ChangeCommand {
    /// The node that this change requires to be reachable.
    pub(super) fn introduces(&self, config: &Config) -> Option<NodeConfig> {
        match self {
            Self::Add { name, place, .. } | Self::Move { name, place } => {
                Some(place.to_node_config(name, config))
            }
            Self::Replace { by, place, .. } => Some(place.to_node_config(by, config)),
            _ => None,
        }
    }

    pub(super) fn change(&self, config: &Config, view: &View, hosts: &Hosts) -> Change {
        match self {
            Self::Add {
                name,
                place,
                traits,
            } => Change::Add(traits.apply_to(place.to_node_config(name, config), hosts)),
            Self::Remove { name } => Change::Remove { node: name.clone() },
            Self::Replace {
                name,
                by,
                place,
                traits,
            } => Change::Replace {
                node: name.clone(),
                by: traits.apply_to(place.to_node_config(by, config), hosts),
            },
            Self::Reweight { name, weight } => Change::Reweight {
                node: name.clone(),
                weight: *weight,
            },
            Self::Move { name, place } => Change::Move {
                node: name.clone(),
                url: place.to_node_config(name, config).url,
            },
            Self::Relabel(labels) => labels.change(view),
            Self::Replicas {
                replicas, prefix, ..
            } => Change::Replicas {
                prefix: prefix.clone(),
                replicas: *replicas,
            },
            Self::Permits {
                prefix, permits, ..
            } => Change::Permits {
                prefix: prefix.clone(),
                permits: *permits,
            },
            Self::MaxTtl { span } => Change::MaxTtl(*span),
            Self::ViewLease { span } => Change::ViewLease(*span),
            Self::Failover { is_on } => Change::Failover(*is_on),
            Self::SharedLeases { are_on } => Change::SharedLeases(*are_on),
            Self::OnDataLoss { setting } => Change::OnDataLoss(*setting),
        }
    }
}

impl UrlOptions {
    fn to_node_config(&self, name: &str, config: &Config) -> NodeConfig {
        config.reach_at(name, &self.url)
    }
}

impl NodeOptions {
    fn apply_to(&self, mut node: NodeConfig, hosts: &Hosts) -> NodeConfig {
        node.weight = self.weight.unwrap_or(node.weight);
        node.zone.clone_from(&self.zone);
        node.host = self.host.as_ref().or(hosts.get(&node.name)).cloned();
        node
    }
}

impl Labels {
    fn change(&self, view: &View) -> Change {
        let now = view.members().find(|node| node.name == self.name);
        let label = |given: &Option<String>, is_none: bool, now: Option<String>| match given {
            Some(label) => Some(label.clone()),
            None => now.filter(|_| !is_none),
        };
        let zone = now.and_then(|node| node.zone.clone());
        let host = now.and_then(|node| node.host.clone());
        Change::Relabel {
            node: self.name.clone(),
            zone: label(&self.zone, self.no_zone, zone),
            host: label(&self.host, self.no_host, host),
        }
    }
}
