//! Stopping a server that was a member before its address moved, and still runs as a primary (C16).

use crate::membership::change::requests::quarantine;
use crate::membership::recovery::quarantine_record::is_quarantined_with;
use crate::node::message::{NodeStatus, Request};

/// Ends the nonce of a former primary.
const STOPPED: &str = "-stopped";

/// Another ending that such a server may have stored.
const BYPASSED: &str = "-bypassed";

/// Returns the request that quarantines a former primary under a nonce made from `fresh`.
pub fn stop(status: &NodeStatus, fresh: &str) -> Request {
    quarantine(status, format!("{fresh}{STOPPED}").into())
}

/// Returns true if [`stop`] quarantined the server. Another server may have served as its node
/// since, so its time in quarantine proves nothing.
pub fn was_stopped(status: &NodeStatus) -> bool {
    is_quarantined_with(status, STOPPED) || is_quarantined_with(status, BYPASSED)
}
