//! The answer of those that would replace a primary (PROTOCOL Y6).

use std::collections::BTreeMap;

use crate::escape::shell_quote;

/// What the sentinels, the other primaries of a Redis Cluster, or else the node's address say about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// Enough sentinels name it, or another primary of its Redis Cluster does.
    Quorum {
        /// The sentinels' `config-epoch`.
        config_epoch: Option<u64>,
        /// How many replicas the sentinels know.
        replicas: Option<usize>,
    },
    /// Too few sentinels name it.
    NoQuorum,
    /// A new connection to the address leads there, and there is nobody else to ask.
    Address,
    /// A new connection fails, and there is nobody else to ask.
    NoAnswer,
    /// Another server is named.
    Replaced,
}

/// Why a server has no recent proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The replica at this address is silent.
    SilentReplica(String),
    /// See [`Authority::NoQuorum`].
    NoQuorum,
    /// See [`Authority::NoAnswer`].
    NoAnswer,
    /// See [`Authority::Replaced`].
    Replaced,
}

impl Doubt {
    /// Says what is wrong with the server of `node`, and the next step.
    pub fn describe(&self, node: &str) -> String {
        match self {
            Self::SilentReplica(replica) => format!(
                "its replica {replica} is silent, and may have been promoted: bring a replica back; or, if it will not return and no other server has become the primary, run `ringlock readmit {} --wait`",
                shell_quote(node)
            ),
            Self::NoQuorum => "its replica may have been promoted, because too few sentinels name the server as the primary: make a majority of all sentinels reachable".into(),
            Self::NoAnswer => "a replica has left and may have been promoted, and new connections fail: repair the name lookup or the network".into(),
            Self::Replaced => "another server has become the primary: wait until that one is admitted".into(),
        }
    }
}

/// What one sentinel says about a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelReply {
    /// Tells sentinels apart, because two addresses can lead to the same one.
    pub id: String,
    /// Whether it names the server as the primary.
    pub names_server: bool,
    /// The version of its configuration, which every promotion raises.
    pub config_epoch: u64,
    /// How many sentinels it knows, including itself.
    pub sentinels: usize,
    /// How many replicas it knows.
    pub replicas: usize,
}

/// The replies of a service's sentinels.
#[derive(Clone, Debug, Default)]
pub struct SentinelVotes(BTreeMap<String, SentinelReply>);

impl SentinelVotes {
    /// Records a reply.
    pub fn add(&mut self, reply: SentinelReply) {
        self.0.insert(reply.id.clone(), reply);
    }

    /// Returns how many sentinels the service has, as far as the replies show.
    pub fn total(&self) -> usize {
        let known = self.0.values().map(|it| it.sentinels);
        known.fold(self.0.len(), usize::max)
    }

    /// Returns what the replies say about the server.
    ///
    /// Half of the sentinels prove a server that `is_serving`. Any other needs a majority, so that its
    /// quarantine begins after the last proof of its predecessor.
    pub fn authority(&self, is_serving: bool) -> Authority {
        let replies = || self.0.values();
        let is_enough = |votes: usize| 2 * votes + usize::from(is_serving) > self.total();
        // A sentinel with an older configuration may have missed two promotions.
        let votes = |epoch| replies().filter(move |it| it.names_server && it.config_epoch == epoch);
        match replies().max_by_key(|it| (it.config_epoch, it.names_server)) {
            Some(latest) if !latest.names_server => Authority::Replaced,
            Some(latest) if is_enough(votes(latest.config_epoch).count()) => Authority::Quorum {
                config_epoch: Some(latest.config_epoch),
                replicas: replies().map(|it| it.replicas).max(),
            },
            _ => Authority::NoQuorum,
        }
    }
}
