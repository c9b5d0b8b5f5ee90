//! What a server supports, what its user may use, and how requests to it are
//! encoded.

use crate::node::redis::codec::scripts::Scripts;
use crate::proto::node::lossy::Lossy;

/// The optional commands that a connection may use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capabilities {
    /// `SET … NX GET`.
    pub(crate) set_nx_get: bool,
    /// `MSETEX`.
    pub(crate) has_msetex: bool,
    pub(crate) delete_if: Option<DeleteIf>,
}

impl Capabilities {
    /// Disables the commands that need optional ACL rights.
    pub(crate) fn forget_commands(&mut self) {
        self.has_msetex = false;
        self.delete_if = None;
    }
}

/// The command that deletes a key if it has a certain value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeleteIf {
    /// `DELIFEQ key value`: Valkey's.
    Delifeq,
    /// `DELEX key IFEQ value`: Redis's.
    Delex,
}

/// How requests to one server are encoded.
#[derive(Clone, Debug)]
pub(crate) struct Dialect {
    pub(crate) key_prefix: Vec<u8>,
    /// The prefix of a permit's name.
    pub(crate) permits: Vec<u8>,
    pub(crate) id: Vec<u8>,
    pub(crate) member: Vec<u8>,
    pub(crate) counters: Vec<u8>,
    /// The key of the shared identity check.
    pub(crate) shared_identity: Vec<u8>,
    pub(crate) scripts: Scripts,
    pub(crate) capabilities: Capabilities,
    pub(crate) incarnation: Vec<u8>,
    /// See `RedisOptions::literal`.
    pub(crate) literal: bool,
    /// Why the server can lose ringlock's state unnoticed, if it can (A4).
    pub(crate) lossy: Option<Lossy>,
    /// Whether the node is a Redis Cluster slot, whose canceled migration loses single keys (A6).
    pub(crate) is_slot: bool,
    /// Whether the server has had a replica.
    pub(crate) is_replicated: bool,
    /// What the server had done as a replica when the connection began, if anything. A stamp stores it (C13).
    pub(crate) history: String,
}

impl Dialect {
    /// Returns true if a fence counter below its base shows a loss of data (A6).
    pub(crate) fn checks_counter(&self) -> bool {
        self.lossy.is_some() || self.is_slot
    }

    /// Returns false for an opaque server: it shows no identity, and its clock may be a proxy's (A5).
    pub(crate) fn is_monitored(&self) -> bool {
        self.lossy != Some(Lossy::Opaque)
    }
}
