//! Decides how long an identity check vouches for a server's replies (B13, C17).

use std::time::Duration;

use crate::time::Instant;

/// How old a check's reading may be when a reply is trusted. This bounds how long a change without
/// a push goes unnoticed.
pub const MAX_AGE: Duration = Duration::from_millis(100);

/// How long a server keeps the result of a shared check.
pub const SHARED_TTL: Duration = Duration::from_millis(20);

/// How much older than its request the result of a shared check may be. The margin covers a server
/// clock that is being slewed, and counts in whole milliseconds.
pub const MAX_SHARED_AGE: Duration = Duration::from_millis(24);

/// What one connection knows of its server's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Verification {
    /// A time at or before the newest reading that matched.
    read_at: Instant,
    is_in_doubt: bool,
}

impl Verification {
    /// Starts from a handshake that asked for the identity at `asked_at`.
    pub fn new(asked_at: Instant) -> Self {
        Self {
            read_at: asked_at,
            is_in_doubt: false,
        }
    }

    /// Records a sign that the server may have changed, such as a push.
    pub fn doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Records that the connection's own check, requested at `asked_at`, has matched.
    pub fn own_check_passed(&mut self, asked_at: Instant) {
        self.is_in_doubt = false;
        self.read_at = self.read_at.max(asked_at);
    }

    /// Records that a shared check, requested at `asked_at`, has matched. It removes no doubt,
    /// because its reading may be older than the cause.
    pub fn shared_check_passed(&mut self, asked_at: Instant) {
        self.read_at = self.read_at.max(asked_at - MAX_SHARED_AGE);
    }

    /// Returns true if replies must wait for the connection's own check.
    pub fn is_in_doubt(self) -> bool {
        self.is_in_doubt
    }

    /// Returns true if a reply that is read at `now` counts.
    pub fn vouches_at(self, now: Instant) -> bool {
        !self.is_in_doubt && now <= self.read_at + MAX_AGE
    }
}
