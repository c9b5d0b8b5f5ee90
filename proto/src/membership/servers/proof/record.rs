//! What a primary reports about its replicas, and what routers store about them (PROTOCOL Y4 to Y8).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Authority, Doubt, Resolution, Times, confirmation};
use crate::membership::configuration::view::View;
use crate::time::Instant;

/// The highest `lag` of a replica that is not late. Replicas acknowledge once a second, and INFO
/// counts whole seconds.
const MAX_LAG: u64 = 2;

/// By how much a `lag` may be too low.
const ROUNDING: Duration = Duration::from_secs(1);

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

impl Replica {
    /// Returns true if the replica has missed an acknowledgment.
    pub fn is_late(&self) -> bool {
        self.lag > MAX_LAG
    }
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
    /// The seconds since each replica or backup tool connected. Read only if [`Self::needs_details`], and
    /// if the user is allowed to.
    pub link_ages: Option<Vec<u64>>,
    /// The server's `repl-timeout`, after which it drops a silent replica. Read like [`Self::link_ages`].
    pub timeout: Option<Duration>,
    /// The record of this run of the server.
    pub record: Option<Record>,
}

/// What a server's replicas must show (Y4). A primary forgets a silent replica after a minute, which would
/// mislead a new process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The highest `config-epoch` with which sentinels have named the server.
    pub config_epoch: Option<u64>,
    /// How many sentinels there were at their last answer.
    pub sentinels: usize,
    /// How many replicas must acknowledge.
    pub replicas: usize,
    /// [`Replication::syncs`] when the authority last named the server.
    pub syncs: u64,
    /// The server's time at which a replica was found to have left, until the address has had time to follow.
    pub left_at: Option<u64>,
    /// Set from when a replica falls silent until it is back.
    pub silence: Option<Silence>,
    /// A late replica that has not acknowledged this offset was replaced, or given up by an operator.
    pub dismissed_below: u64,
}

/// A replica that has fallen silent while no authority names the server, and may have been promoted.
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
        self.record.as_ref().is_some_and(|it| {
            (it.replicas, it.syncs) == (self.replicas.len(), self.syncs)
                && (it.left_at, &it.silence) == (None, &None)
        })
    }

    /// Returns true if the replicas will prove the server within a second.
    pub fn is_healthy(&self) -> bool {
        self.has_expected_replicas() && !self.replicas.iter().any(Replica::is_late)
    }

    /// Returns true if a replica that has not been given up is late.
    pub fn has_late_replica(&self) -> bool {
        self.most_lagging().is_some()
    }

    /// Returns true if a replica is late, and no silence is stored yet.
    pub fn may_fall_silent(&self) -> bool {
        self.has_late_replica() && self.stored_silence().is_none()
    }

    /// Returns true if a decision depends on [`Self::link_ages`] and [`Self::timeout`].
    pub fn needs_details(&self) -> bool {
        match self.stored_silence() {
            Some(silence) => self.has_ended(silence),
            None => self.has_late_replica(),
        }
    }

    /// Returns why the answer of the `authority` is no proof, if it is none.
    pub fn doubt(&self, authority: Authority, times: Times) -> Option<Doubt> {
        let silence = match authority {
            Authority::Sentinels { .. } => return None,
            Authority::TooFewSentinels => return Some(Doubt::TooFewSentinels),
            Authority::Replaced => return Some(Doubt::Replaced),
            Authority::Peer => self.stored_silence().cloned(),
            Authority::Address | Authority::NoAnswer => self.silence(times),
        };
        match silence {
            Some(silence) if self.has_ended(&silence) => Some(Doubt::ReplicaReturned),
            Some(silence) => Some(Doubt::SilentReplica(silence.replica)),
            None => (authority == Authority::NoAnswer).then_some(Doubt::NoAnswer),
        }
    }

    /// Returns true if the last reply of a silent replica still confirms the `view` of a single node (Y2).
    pub fn is_heard_in_time(&self, view: &View) -> bool {
        let confirmed_at = confirmation(view, self.proved_by(Authority::Address));
        view.len() == 1 && self.asked_at < confirmed_at + view.view_lease()
    }

    /// Returns the time that a positive answer of the `authority` proves. An address knows nothing of a
    /// partition, so it proves only the time at which a late replica was last heard.
    pub(super) fn proved_by(&self, authority: Authority) -> Instant {
        let lag = self.most_lagging().map(|it| Duration::from_secs(it.lag));
        let unheard = lag.max(self.stored_silence().map(|it| self.age_of(it.since)));
        match unheard.filter(|_| authority == Authority::Address) {
            Some(time) => self.asked_at - time - ROUNDING,
            None => self.asked_at,
        }
    }

    /// Returns the update that the answer of the `authority` calls for.
    pub(super) fn revise(&self, authority: Authority, times: Times) -> Option<Update> {
        let (mut record, mut is_data_loss) = (self.stored(), false);
        // The list of a primary lacks the replicas that are cut off, so it never lowers the number.
        let at_least = |known: usize| known.max(self.replicas.len()).max(1);
        match authority {
            Authority::Sentinels {
                config_epoch,
                sentinels,
                replicas,
            } => {
                // Y7: the sentinels have named another server since, and then this one again.
                is_data_loss = record.config_epoch.is_some_and(|it| config_epoch > it);
                record.config_epoch = record.config_epoch.max(Some(config_epoch));
                (record.sentinels, record.replicas) = (sentinels, at_least(replicas));
                (record.syncs, record.left_at, record.silence) = (self.syncs, None, None);
            }
            Authority::Peer if record.silence.is_none() => {
                record.replicas = at_least(record.replicas);
                (record.syncs, record.left_at) = (self.syncs, None);
            }
            Authority::Address if record.silence.is_none() && !self.has_late_replica() => {
                self.expect_by_address(&mut record, times);
            }
            Authority::Peer => return None,
            _ => record.silence = Some(self.silence(times)?),
        }
        self.update(record, is_data_loss)
    }

    /// Y5: a replica that has left may have been promoted, so the others prove nothing until the address
    /// has had time to follow. That includes one that came and left unseen, although it was probably a backup.
    fn expect_by_address(&self, record: &mut Record, times: Times) {
        let wanted = self.counted().count().max(record.replicas.min(1));
        let has_unseen = wanted == 0 && (record.syncs != self.syncs || record.left_at.is_some());
        let left_at = record.left_at.unwrap_or(self.server_time);
        let has_followed = times.max_ttl.is_some_and(|it| self.age_of(left_at) > it);
        if (wanted < record.replicas || has_unseen) && !has_followed {
            record.left_at = Some(left_at);
        } else {
            (record.replicas, record.left_at) = (wanted, None);
        }
        record.syncs = self.syncs;
    }

    /// Y8: returns the update that ends a silence.
    pub fn resolve(&self, resolution: Resolution) -> Option<Update> {
        let mut record = self.stored();
        let silence = record.silence.take();
        if let Resolution::Dismissed {
            has_doubt,
            is_located,
        } = resolution
        {
            if has_doubt {
                (record.dismissed_below, record.sentinels) = (self.offset.saturating_add(1), 0);
            }
            if !is_located && self.replicas.iter().all(|it| has_doubt && it.is_late()) {
                (record.replicas, record.syncs, record.left_at) = (0, self.syncs, None);
            } else if !has_doubt {
                return None;
            }
            return self.update(record, false);
        }
        let silence = silence.filter(|it| self.has_ended(it))?;
        record.dismissed_below = silence.offset.saturating_add(1);
        let is_data_loss = match resolution {
            // A promotion would have ended the link.
            _ if record.syncs == self.syncs => false,
            // A successor's quarantine is not over, and the address has time left to follow.
            Resolution::Checked(Times {
                max_ttl: Some(max_ttl),
                ..
            })
            | Resolution::Polled { max_ttl, .. }
                if self.length_of(&silence) < max_ttl * 3 / 4 =>
            {
                false
            }
            Resolution::Polled { is_confirmed, .. } => !is_confirmed,
            // A bootstrap only repeats its wait. A server that serves is left to the next poll.
            _ => (!self.is_serving).then_some(true)?,
        };
        self.update(record, is_data_loss)
    }

    /// Y8: returns the update for an operator who has removed sentinels, if the remaining ones say so too.
    pub fn recount(&self, authority: Authority) -> Option<Update> {
        let (Authority::Sentinels { sentinels, .. }, mut record) = (authority, self.stored())
        else {
            return None;
        };
        record.sentinels = record.sentinels.min(sentinels);
        self.update(record, false)
    }

    /// Returns how long a `silence` that has ended can have lasted: until the newest link was made.
    fn length_of(&self, silence: &Silence) -> Duration {
        let newest = self.link_ages.iter().flatten().min();
        let newest = Duration::from_secs(newest.copied().unwrap_or(0));
        (self.age_of(silence.since)).saturating_sub(newest.saturating_sub(ROUNDING))
    }

    /// Returns true if as many replicas have acknowledged again as before `silence`.
    ///
    /// A closed link does not end a silence. A replica that was promoted in a partition closes its link when the
    /// partition ends, exactly as one does that exits after a long snapshot.
    fn has_ended(&self, silence: &Silence) -> bool {
        let is_back = |it: &&Replica| it.offset > silence.offset;
        self.replicas.iter().filter(is_back).count() >= silence.replicas
    }

    fn stored_silence(&self) -> Option<&Silence> {
        self.record.as_ref()?.silence.as_ref()
    }

    /// Returns the silence that is stored, or else the one that begins now.
    fn silence(&self, times: Times) -> Option<Silence> {
        let delay = (self.timeout).map_or(times.silence(), |it| times.silence().min(it / 2));
        let is_silent = |it: &&Replica| Duration::from_secs(it.lag) >= delay;
        // A replica that has attached since is the silent one's replacement.
        let older = |silent: &Replica| match &self.link_ages {
            Some(ages) => ages.iter().filter(|age| **age >= silent.lag).count(),
            None => usize::MAX,
        };
        let found = self.most_lagging().filter(is_silent).map(|it| Silence {
            replica: it.address.clone(),
            since: self.server_time.saturating_sub(it.lag.saturating_mul(1000)),
            offset: self.offset,
            replicas: self.counted().count().min(older(it)).max(1),
        });
        self.stored_silence().cloned().or(found)
    }

    /// Returns the replicas that have not been given up.
    fn counted(&self) -> impl Iterator<Item = &Replica> {
        let below = self.record.as_ref().map_or(0, |it| it.dismissed_below);
        (self.replicas.iter()).filter(move |it| !it.is_late() || it.offset >= below)
    }

    /// Returns the late replica with the highest `lag`.
    fn most_lagging(&self) -> Option<&Replica> {
        let late = self.counted().filter(|it| it.is_late());
        late.max_by_key(|it| it.lag)
    }

    fn stored(&self) -> Record {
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
