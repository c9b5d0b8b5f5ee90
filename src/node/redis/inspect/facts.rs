//! What a server reports about itself.

use std::time::Duration;

use crate::node::redis::connection::server_info::Identity;
use crate::proto::membership::data_loss::OnDataLoss;
use crate::proto::node::lossy::Lossy;
use crate::proto::node::message::{Incarnation, NodeError};

/// A server's INFO fields, clock offset, round-trip time and key count.
#[derive(Clone, Debug)]
pub struct Facts {
    pub(crate) identity: Identity,
    pub(crate) round_trip: Duration,
    pub(crate) clock_ahead_us: i64,
    pub(crate) dbsize: u64,
    /// The setting that the checks apply.
    pub(crate) on_data_loss: OnDataLoss,
}

impl Facts {
    /// Returns the value of an INFO field.
    pub fn info(&self, name: &str) -> Option<&str> {
        self.identity.fact(name)
    }

    /// Returns `Redis` or `Valkey`.
    pub fn family(&self) -> &'static str {
        match self.info("valkey_version") {
            Some(_) => "Valkey",
            None => "Redis",
        }
    }

    /// Returns the Valkey version of a Valkey server, and the Redis version otherwise.
    pub fn version(&self) -> &str {
        let version = self.info("valkey_version").or(self.info("redis_version"));
        version.unwrap_or("unknown")
    }

    /// Returns the server's mode: `standalone`, `cluster` or `sentinel`.
    pub fn mode(&self) -> Option<&str> {
        self.identity.mode()
    }

    /// Returns the incarnation, which identifies the server's data set and changes on a restart or
    /// failover.
    ///
    /// # Errors
    /// [`Unsuitable`](crate::NodeErrorKind::Unsuitable): the server reports none.
    pub fn incarnation(&self) -> Result<Incarnation, NodeError> {
        self.identity.check_identity(OnDataLoss::Wait)?;
        Ok(self.identity.incarnation().into())
    }

    /// Returns the shortest measured round-trip time.
    pub fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Returns how many microseconds the server's wall clock is ahead of this machine's, accurate
    /// to half of [`round_trip`](Self::round_trip).
    pub fn clock_ahead_us(&self) -> i64 {
        self.clock_ahead_us
    }

    /// Returns the total number of keys in the database.
    pub fn dbsize(&self) -> u64 {
        self.dbsize
    }

    /// Returns true if the server evicts locks when its memory is full.
    pub fn can_evict(&self) -> bool {
        self.identity.can_evict()
    }

    /// Checks that the server is suitable for storing locks, with the configured `on_data_loss`.
    ///
    /// # Errors
    /// [`Unsuitable`](crate::NodeErrorKind::Unsuitable), with what to change.
    pub fn check(&self) -> Result<(), NodeError> {
        self.identity.check(self.on_data_loss)
    }

    /// Makes the checks apply the cluster's `setting` instead of the configured one.
    pub fn set_on_data_loss(&mut self, setting: OnDataLoss) {
        self.on_data_loss = setting;
    }

    /// Returns why the server can lose ringlock's state unnoticed, if it can.
    pub fn lossy(&self) -> Option<Lossy> {
        self.identity.lossy()
    }

    /// Checks that the server shows its identity, or need not. [`checks`](Self::checks) lacks this one.
    pub fn check_identity(&self) -> Result<(), NodeError> {
        self.identity.check_identity(self.on_data_loss)
    }

    /// Returns the name and result of each individual suitability check.
    pub fn checks(&self) -> [(&'static str, Result<(), NodeError>); 4] {
        let identity = &self.identity;
        [
            ("version", identity.check_version()),
            ("mode", identity.check_mode()),
            ("role", identity.check_role()),
            (
                "maxmemory-policy",
                identity.check_eviction(self.on_data_loss),
            ),
        ]
    }

    /// Returns true if the server has had a replica since its start.
    pub fn is_replicated(&self) -> bool {
        self.identity.is_replicated()
    }

    /// Checks that the server's INFO is consistent with `durable = true`, the operator's guarantee
    /// that every write survives a restart.
    ///
    /// # Errors
    /// Returns the reason that the server cannot be durable.
    pub fn check_durable(&self) -> Result<(), &'static str> {
        self.identity.check_durable()
    }
}
