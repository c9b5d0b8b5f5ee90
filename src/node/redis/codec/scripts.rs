//! The Lua scripts and their SHA-1 names.

use std::sync::LazyLock;

use sha1_smol::Sha1;

use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::lease::Permit;
use crate::proto::node::message::Request;

/// The scripts of this build.
pub(crate) static BUNDLE: LazyLock<Bundle> = LazyLock::new(Bundle::new);

/// The names of all scripts, and a probe for whether a server has them.
#[derive(Debug)]
pub(crate) struct Bundle {
    pub(crate) scripts: Scripts,
    /// The script that reports which optional commands the user may run. Its text includes a
    /// digest of all other scripts, and it is loaded after them. So a server that has the probe
    /// has the others too, in this version. If a flush came in between, E4 reloads them.
    pub(crate) probe: String,
    pub(crate) probe_sha: String,
}

impl Bundle {
    fn new() -> Self {
        let sha = |text: &[u8]| Sha1::from(text).digest().to_string();
        let mut scripts = Scripts::default();
        for script in Script::ALL {
            scripts.loaded(script, sha(script.source().as_bytes()).as_bytes());
        }
        let digest = sha(&scripts.0.concat());
        let probe = format!("{}-- {digest}\n", include_str!("lua/allowed.lua"));
        Self {
            scripts,
            probe_sha: sha(probe.as_bytes()),
            probe,
        }
    }
}

/// A script that carries out requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Script {
    Acquire,
    Extend,
    Release,
    /// KEYS: id, member. ARGV: mark. For a server that can lose single keys, the counters are a third
    /// key, and the mark follows their base and the first epoch in which every version sets it. Replies `{mark, {view served, nonce, incarnation stamped}}`, each
    /// empty where it is not there.
    ///
    /// A fence counter below its base was lost, so the script deletes the id, and the node stops
    /// granting (A6). In an earlier epoch the script sets a missing base once, and records that in
    /// `based`. An epoch without its view shows that some keys were lost, which voids the
    /// stamp (O8).
    Status,
    Quarantine,
    Prepare,
    Accept,
    Adopt,
    Restamp,
    PriorState,
    AcquireAny,
    ReleaseAny,
    Ask,
    AcquireShared,
    ReleaseShared,
    Identity,
    Timers,
    Proof,
    Expire,
}

impl Script {
    pub(crate) const ALL: [Self; 19] = [
        Self::Acquire,
        Self::Extend,
        Self::Release,
        Self::Status,
        Self::Quarantine,
        Self::Prepare,
        Self::Accept,
        Self::Adopt,
        Self::Restamp,
        Self::PriorState,
        Self::AcquireAny,
        Self::ReleaseAny,
        Self::Ask,
        Self::AcquireShared,
        Self::ReleaseShared,
        Self::Identity,
        Self::Timers,
        Self::Proof,
        Self::Expire,
    ];

    /// Returns the script for `request`, or `None` if it is a plain command.
    pub(crate) fn from_request(request: &Request) -> Option<Self> {
        Some(match request {
            Request::Acquire { .. } => Self::Acquire,
            Request::AcquireAny(_) => Self::AcquireAny,
            Request::Swap(_) | Request::Inspect { .. } => Self::Ask,
            Request::Extend { .. } => Self::Extend,
            Request::Release { key, .. } if key.as_permit() == Some(Permit::Any) => {
                Self::ReleaseAny
            }
            Request::Release { .. } => Self::Release,
            Request::Expire { .. } => Self::Expire,
            Request::Status => Self::Status,
            Request::PriorState => Self::PriorState,
            Request::Timers { .. } => Self::Timers,
            Request::Quarantine { .. }
            | Request::QuarantineWithView { .. }
            | Request::Seal { .. } => Self::Quarantine,
            Request::Prepare { .. } => Self::Prepare,
            Request::Accept { .. } => Self::Accept,
            Request::Adopt { .. } => Self::Adopt,
            Request::Restamp { .. } => Self::Restamp,
            Request::Document => return None,
        })
    }

    pub(crate) fn source(self) -> &'static str {
        match self {
            Self::Acquire => include_str!("lua/acquire.lua"),
            Self::AcquireAny => include_str!("lua/acquire_any.lua"),
            Self::Extend => include_str!("lua/extend.lua"),
            Self::Release => include_str!("lua/release.lua"),
            Self::ReleaseAny => include_str!("lua/release_any.lua"),
            Self::Expire => concat!(
                include_str!("lua/readers.lua"),
                include_str!("lua/expire.lua")
            ),
            Self::Status => include_str!("lua/status.lua"),
            Self::PriorState => include_str!("lua/past.lua"),
            Self::Ask => concat!(include_str!("lua/readers.lua"), include_str!("lua/ask.lua")),
            Self::AcquireShared => concat!(
                include_str!("lua/readers.lua"),
                include_str!("lua/acquire_shared.lua")
            ),
            Self::ReleaseShared => concat!(
                include_str!("lua/readers.lua"),
                include_str!("lua/release_shared.lua")
            ),
            Self::Quarantine => include_str!("lua/quarantine.lua"),
            Self::Prepare => include_str!("lua/prepare.lua"),
            Self::Accept => include_str!("lua/accept.lua"),
            Self::Adopt => include_str!("lua/adopt.lua"),
            Self::Restamp => include_str!("lua/restamp.lua"),
            Self::Timers => include_str!("lua/timers.lua"),
            Self::Proof => include_str!("lua/proof.lua"),
            Self::Identity => include_str!("lua/identity.lua"),
        }
    }

    /// Appends SCRIPT LOAD for this script.
    pub(crate) fn load(self, out: &mut Vec<u8>) {
        command(out, &[b"SCRIPT", b"LOAD", self.source().as_bytes()]);
    }
}

/// The SHA-1 of each script, in hexadecimal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scripts([Vec<u8>; Script::ALL.len()]);

impl Scripts {
    /// Records the SHA-1 of `script`.
    pub(crate) fn loaded(&mut self, script: Script, sha: &[u8]) {
        self.0[script as usize] = sha.to_vec();
    }

    pub(crate) fn sha(&self, script: Script) -> &[u8] {
        &self.0[script as usize]
    }
}

/// The number of replies to a script with its text: MULTI, two QUEUED, EXEC.
const REPLIES: usize = 4;

/// Appends the loading of `script` and what `call` appends, as one transaction.
pub(crate) fn call_with_source(
    script: Script,
    call: impl FnOnce(&mut Vec<u8>),
    out: &mut Vec<u8>,
) -> usize {
    command(out, &[b"MULTI"]);
    script.load(out);
    call(out);
    command(out, &[b"EXEC"]);
    REPLIES
}

/// Extracts the script's reply from the replies to [`call_with_source`]. Returns `None` for other replies.
pub(crate) fn unpacked(replies: &[u8]) -> Option<&[u8]> {
    let mut values = Replies::new(replies);
    for _ in 1..REPLIES {
        let Value::Status(_) = values.next()? else {
            return None;
        };
    }
    values.list(2)?;
    values.bulk()?;
    Some(values.rest())
}
