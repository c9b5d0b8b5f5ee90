//! The answer of those that would replace a primary (PROTOCOL Y6).

use std::collections::BTreeMap;

use crate::escape::shell_quote;

/// What the sentinels, the other primaries of a Redis Cluster, or else the node's address say about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// Enough sentinels name it.
    Sentinels {
        /// Their `config-epoch`.
        config_epoch: u64,
        /// How many sentinels they know.
        sentinels: usize,
        /// How many replicas they know.
        replicas: usize,
    },
    /// Too few sentinels name it.
    TooFewSentinels,
    /// Another primary of its Redis Cluster names it, and has no late replica itself.
    Peer,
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
    /// A replica has reattached after a silence, and no router has polled the members since.
    ReplicaReturned,
    /// See [`Authority::TooFewSentinels`].
    TooFewSentinels,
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
                "its replica {replica} is silent, and may have been promoted: bring a replica back (one that falls back from PSYNC to SYNC stays silent); or, if it will not return and no other server has become the primary, run `ringlock readmit {} --wait`",
                shell_quote(node)
            ),
            Self::ReplicaReturned => "a replica is back after a silence, and may have been the primary meanwhile: any process that uses the cluster takes the next step".into(),
            Self::TooFewSentinels => format!(
                "its replica may have been promoted, because too few sentinels name the server as the primary: make a majority of them reachable; or, if the others will not return and no other server has become the primary, send SENTINEL RESET to the remaining ones and run `ringlock readmit {} --wait`",
                shell_quote(node)
            ),
            Self::NoAnswer => "a replica has left and may have been promoted, and new connections fail: `ringlock doctor` shows why".into(),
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
#[derive(Clone, Debug)]
pub struct SentinelVotes {
    replies: BTreeMap<String, SentinelReply>,
    recorded: usize,
}

impl SentinelVotes {
    /// Begins a count. The `recorded` number of sentinels is a minimum, because one that has restarted
    /// without its state knows no others.
    pub fn new(recorded: usize) -> Self {
        let replies = BTreeMap::new();
        Self { replies, recorded }
    }

    /// Records a reply.
    pub fn add(&mut self, reply: SentinelReply) {
        self.replies.insert(reply.id.clone(), reply);
    }

    /// Returns how many sentinels the service has, as far as the replies show.
    pub fn total(&self) -> usize {
        let known = self.replies.values().map(|it| it.sentinels);
        known.fold(self.replies.len(), usize::max)
    }

    /// Returns what the replies say about the server.
    ///
    /// Half of the sentinels prove a server that `is_serving`. Any other needs a majority, so that its
    /// quarantine begins after the last proof of its predecessor.
    pub fn authority(&self, is_serving: bool) -> Authority {
        let replies = || self.replies.values();
        let is_enough =
            |votes: usize| 2 * votes + usize::from(is_serving) > self.total().max(self.recorded);
        // A sentinel with an older configuration may have missed two promotions.
        let votes = |epoch| replies().filter(move |it| it.names_server && it.config_epoch == epoch);
        match replies().max_by_key(|it| (it.config_epoch, it.names_server)) {
            Some(latest) if !latest.names_server => Authority::Replaced,
            Some(latest) if is_enough(votes(latest.config_epoch).count()) => Authority::Sentinels {
                config_epoch: latest.config_epoch,
                sentinels: self.total(),
                replicas: replies().map(|it| it.replicas).fold(0, usize::max),
            },
            _ => Authority::TooFewSentinels,
        }
    }
}
