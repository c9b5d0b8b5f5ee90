//! What a primary reports about its replicas, and what routers store about them (PROTOCOL Y4 to Y8).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Authority, Cluster, Doubt};
use crate::time::Instant;

/// The highest `lag` of a replica that is not silent. Replicas acknowledge once a second, and INFO
/// counts whole seconds.
const MAX_LAG: u64 = 2;

/// A replica that a primary lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The host and port that it announces.
    pub address: String,
    /// The offset that it has acknowledged.
    pub offset: u64,
    /// The seconds since the primary last heard from it.
    pub lag: u64,
}

/// One check of a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    /// When the check began.
    pub asked_at: Instant,
    /// The server's time, in milliseconds.
    pub server_time: u64,
    /// Whether the server serves a view.
    pub is_serving: bool,
    /// The end of its replication stream.
    pub offset: u64,
    /// How often a replica has attached since it started.
    pub syncs: u64,
    /// The replicas that are attached.
    pub replicas: Vec<Replica>,
    /// The record of this run of the server.
    pub record: Option<Record>,
}

/// What a server's replicas must show (Y4). A primary forgets a silent replica after a minute, which would
/// mislead a new process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The `config-epoch` with which sentinels last named the server.
    pub config_epoch: Option<u64>,
    /// How many replicas must acknowledge.
    pub replicas: usize,
    /// [`Replication::syncs`] when the authority last named the server.
    pub syncs: u64,
    /// The server's time since which it has had fewer replicas.
    pub fewer_since: Option<u64>,
    /// Set from when a replica falls silent until it is back.
    pub silence: Option<Silence>,
    /// A silent replica that has not acknowledged this offset was replaced, or given up by an operator.
    pub dismissed_below: u64,
}

/// A replica that has fallen silent behind a plain address, and may have been promoted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// That replica's address.
    pub replica: String,
    /// The server's time when it last heard from that replica.
    pub since: u64,
    /// The server's offset when the silence was found.
    pub offset: u64,
    /// How many replicas must acknowledge more than that.
    pub replicas: usize,
}

/// A change of the record. It must be stored only over the record that it was derived from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The new record.
    pub record: Record,
    /// Whether another server may have served in between. The node then becomes Absent in the same step.
    pub is_data_loss: bool,
}

impl Replication {
    /// Returns true if the server has every replica that could be promoted, and none has reattached since
    /// the authority's last answer. One that has may have been the primary meanwhile (Y5).
    pub(super) fn has_expected_replicas(&self) -> bool {
        let is_expected = |it: &Record| {
            (it.replicas, it.syncs) == (self.replicas.len(), self.syncs) && it.silence.is_none()
        };
        // A replica can come and be promoted between two checks, so an empty list proves nothing.
        !self.replicas.is_empty() && self.record.as_ref().is_some_and(is_expected)
    }

    /// Returns true if the replicas will prove the server within a second.
    pub fn is_healthy(&self) -> bool {
        self.has_expected_replicas() && self.replicas.iter().all(|it| it.lag <= MAX_LAG)
    }

    /// Returns why the answer of the `authority` is no proof, if it is none.
    pub fn doubt(&self, authority: Authority) -> Option<Doubt> {
        let silence = || Some(Doubt::SilentReplica(self.silence()?.replica));
        match authority {
            Authority::Quorum { .. } => None,
            Authority::NoQuorum => Some(Doubt::NoQuorum),
            Authority::Address => silence(),
            Authority::NoAnswer => silence().or(Some(Doubt::NoAnswer)),
            Authority::Replaced => Some(Doubt::Replaced),
        }
    }

    /// Returns the update by which an operator gives up the silent replicas, if there are any.
    pub fn dismiss(&self) -> Option<Update> {
        self.silence()?;
        let record = Record {
            silence: None,
            dismissed_below: self.offset.saturating_add(1),
            ..self.record_or_new()
        };
        self.update(record, false)
    }

    /// Returns the update that the answer of the `authority` calls for.
    pub(super) fn revise(
        &self,
        authority: Authority,
        cluster: Option<Cluster<'_>>,
    ) -> Option<Update> {
        let (mut record, mut is_data_loss) = (self.record_or_new(), false);
        match (authority, self.silence()) {
            (
                Authority::Quorum {
                    config_epoch,
                    replicas,
                },
                _,
            ) => {
                // Y7: the sentinels have named another server since, and then this one again.
                is_data_loss = record
                    .config_epoch
                    .is_some_and(|it| config_epoch > Some(it));
                // The list of a primary lacks the replicas that are cut off, so it never lowers the number.
                let known = replicas.unwrap_or(record.replicas);
                record.replicas = known.max(self.replicas.len());
                (record.config_epoch, record.syncs) = (config_epoch, self.syncs);
                (record.fewer_since, record.silence) = (None, None);
            }
            (Authority::Address, None) => self.expect_by_address(&mut record, cluster),
            (Authority::Address | Authority::NoAnswer | Authority::Replaced, Some(silence)) => {
                record.silence = Some(silence);
            }
            _ => return None,
        }
        self.update(record, is_data_loss)
    }

    /// Y5: a replica that has left may have been promoted, so the others prove nothing until the address
    /// has had time to follow.
    fn expect_by_address(&self, record: &mut Record, cluster: Option<Cluster<'_>>) {
        let attached = self.replicas.len();
        let since = record.fewer_since.unwrap_or(self.server_time);
        let has_followed = cluster.is_some_and(|it| self.age_of(since) > it.view.longest_ttl());
        if attached >= record.replicas || has_followed {
            (record.replicas, record.fewer_since) = (attached, None);
        } else {
            record.fewer_since = Some(since);
        }
        record.syncs = self.syncs;
    }

    /// Y8: returns the update that ends a stored silence, once as many replicas acknowledge again.
    pub(super) fn end_silence(&self, cluster: Option<Cluster<'_>>) -> Option<Update> {
        let mut record = self.record.clone()?;
        let silence = record.silence.take()?;
        let is_back = |it: &&Replica| it.lag <= MAX_LAG && it.offset > silence.offset;
        if self.replicas.iter().filter(is_back).count() < silence.replicas {
            return None;
        }
        record.dismissed_below = silence.offset.saturating_add(1);
        let is_data_loss = match cluster {
            // A promotion would have ended the link.
            _ if record.syncs == self.syncs => false,
            Some(cluster) => self.may_have_been_replaced(&silence, cluster)?,
            // A router has a view a moment later. A bootstrap has none, and only repeats its wait.
            None => (!self.is_serving).then_some(true)?,
        };
        self.update(record, is_data_loss)
    }

    /// Returns true if a successor may have granted locks during `silence`, or `None` until the other members
    /// have had time to show that it has not.
    fn may_have_been_replaced(&self, silence: &Silence, cluster: Cluster<'_>) -> Option<bool> {
        let is_recent = |at: Instant| self.asked_at < at + cluster.view.view_lease();
        if self.age_of(silence.since) < cluster.view.max_ttl() / 2 {
            Some(false)
        } else if cluster.view.len() == 1 {
            Some(true)
        } else if is_recent(cluster.confirmed_at) {
            Some(false)
        } else {
            (!is_recent(cluster.known_since)).then_some(true)
        }
    }

    /// Returns the silence that is stored, or else the one that begins now.
    fn silence(&self) -> Option<Silence> {
        let record = self.record_or_new();
        let is_silent = |it: &&Replica| it.lag > MAX_LAG;
        let is_dismissed = |it: &&Replica| is_silent(it) && it.offset < record.dismissed_below;
        let mut counted = self.replicas.iter().filter(|it| !is_dismissed(it));
        // The list may already have the silent replica's replacement.
        let replicas = counted.clone().count().min(record.replicas.max(1));
        let found = counted.find(is_silent).map(|it| Silence {
            replica: it.address.clone(),
            since: self.server_time.saturating_sub(it.lag.saturating_mul(1000)),
            offset: self.offset,
            replicas,
        });
        record.silence.or(found)
    }

    fn record_or_new(&self) -> Record {
        self.record.clone().unwrap_or_else(|| Record {
            replicas: self.replicas.len(),
            ..Record::default()
        })
    }

    fn update(&self, record: Record, is_data_loss: bool) -> Option<Update> {
        (self.record.as_ref() != Some(&record)).then_some(Update {
            record,
            is_data_loss,
        })
    }

    /// Returns the time since a stored `time`. A clock that was set back does not make it recent.
    fn age_of(&self, time: u64) -> Duration {
        Duration::from_millis(self.server_time.abs_diff(time))
    }
}
