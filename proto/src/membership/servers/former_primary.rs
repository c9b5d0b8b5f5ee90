//! Stopping a server that was a member before a failover, and still runs as a primary (T9).
//!
//! The process that stops such a server restarts the wait on the members afterward, and may die in
//! between. So the server's nonce says that it was serving, and every bootstrap that finds that
//! mark waits from the start of the server's quarantine. Demotion erases the mark, so a bootstrap
//! also asks the sentinels about any period that its own checks have not covered.

use crate::membership::change::requests::quarantine;
use crate::membership::recovery::quarantine_record::is_quarantined_with;
use crate::node::message::{NodeStatus, Request};

/// Ends the nonce of a former primary that served a view until its quarantine.
const STOPPED: &str = "-stopped";

/// Ends the nonce of any other primary that was quarantined while its node's address led elsewhere.
/// It may be a replica whose promotion has not been announced yet.
const BYPASSED: &str = "-bypassed";

/// Returns true if a former primary may be granting locks. `status` is `None` if STATUS has failed,
/// which proves nothing about the connections that other clients have open.
pub fn may_serve(status: Option<&NodeStatus>) -> bool {
    status.is_none_or(|it| it.served().is_some())
}

/// Returns the request that quarantines a former primary under a nonce made from `fresh`. `None`
/// if the server has no state.
pub fn stop(status: &NodeStatus, fresh: &str) -> Option<Request> {
    status.nonce.as_ref()?;
    let has_served = status.served().is_some() || was_stopped(status);
    let mark = if has_served { STOPPED } else { BYPASSED };
    Some(quarantine(status, format!("{fresh}{mark}").into()))
}

/// Returns true if the server served a view until [`stop`] quarantined it.
pub fn was_stopped(status: &NodeStatus) -> bool {
    is_quarantined_with(status, STOPPED)
}

/// Returns true if [`stop`] quarantined the server. Another server may have served as its node
/// since, so its time in quarantine proves nothing.
pub fn was_bypassed(status: &NodeStatus) -> bool {
    was_stopped(status) || is_quarantined_with(status, BYPASSED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::message::ViewId;

    #[test]
    fn only_a_server_that_was_serving_gets_and_keeps_the_mark() {
        let stopped = |status: &NodeStatus| {
            let Request::Quarantine { nonce, .. } = stop(status, "fresh")? else {
                return None;
            };
            Some(NodeStatus {
                nonce: Some(nonce),
                serving: None,
                stamped: Some(status.incarnation.clone()),
                ..status.clone()
            })
        };
        let mut status = NodeStatus {
            nonce: Some("old".into()),
            serving: Some(ViewId {
                epoch: 1,
                digest: 2,
            }),
            stamped: Some("run-1".into()),
            incarnation: "run-1".into(),
        };
        assert!(!was_stopped(&status));
        let once = stopped(&status).unwrap();
        assert!(was_stopped(&once) && was_stopped(&stopped(&once).unwrap()));
        // A server that restarted from a snapshot has served nothing since the failover.
        status.incarnation = "run-2".into();
        assert!(!was_stopped(&stopped(&status).unwrap()));
        status.nonce = None;
        assert_eq!(stopped(&status), None);
    }
}
