//! How long a bootstrap and a readmission wait after a data loss.
//!
//! With [`OnDataLoss::Continue`] the waits are zero, and every other step of those procedures
//! stays (PROTOCOL A1).

use std::time::Duration;

use crate::membership::configuration::data_loss::OnDataLoss;
use crate::membership::configuration::topology::Topology;
use crate::membership::configuration::view::View;

/// Returns true if any topology of `view` has `on_data_loss = "wait"`. The waits still apply while
/// the setting is being changed, because an abort may restore the old value.
pub fn waits_after_loss(view: &View) -> bool {
    let mut topologies = std::iter::once(view.topology()).chain(view.next());
    topologies.any(|topology| topology.on_data_loss() == OnDataLoss::Wait)
}

/// Returns how long a node of `view` stays excluded after a data loss (M2). Clients of its
/// previous server rely on the earlier view for `view_lease`, and their last lease lasts `max_ttl`.
pub fn exclusion_wait(view: &View) -> Duration {
    wait_if_enabled(view, view.longest_ttl() + view.longest_view_lease())
}

/// Returns the maximum lifetime of a lock that a server of `view` may have lost, or zero if the
/// cluster does not wait after a data loss.
pub fn expiry_wait(view: &View) -> Duration {
    wait_if_enabled(view, view.longest_ttl())
}

/// Returns how long a bootstrap of the cluster of `view` waits for earlier leases to expire (T3).
/// Leases may also have been granted under different settings: `other` is the wait that those
/// require, and the longer wait applies.
pub fn restart_wait(view: &View, other: Duration) -> Duration {
    let own = view.longest_ttl() + view_lease_among(view.len(), view.longest_view_lease());
    wait_if_enabled(view, own.max(other))
}

/// Returns the part of a bootstrap's wait that covers a replaced server (T3). Its clients rely on
/// the other members' confirmations for `view_lease`, and a single node has no other members.
pub(crate) fn view_lease_among(members: usize, view_lease: Duration) -> Duration {
    if members > 1 {
        view_lease
    } else {
        Duration::ZERO
    }
}

fn wait_if_enabled(view: &View, wait: Duration) -> Duration {
    if waits_after_loss(view) {
        wait
    } else {
        Duration::ZERO
    }
}

#[doc(hidden)]
impl View {
    /// Returns `Continue` if the current topology, or the next one during a membership change, has
    /// `on_data_loss = "continue"`. Evictions are ignored under such a view.
    pub fn on_data_loss(&self) -> OnDataLoss {
        let next = self.next().map(Topology::on_data_loss);
        let next = next.filter(|&next| next == OnDataLoss::Continue);
        next.unwrap_or_else(|| self.topology().on_data_loss())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::configuration::view::Nonces;

    fn topology(setting: OnDataLoss) -> Topology {
        let topology = Topology::sample(&["a", "b", "c"], 1).with_on_data_loss(setting);
        topology.unnamed().with_key_prefix("app:").named("c0ffee")
    }

    fn nonces() -> Nonces {
        ["a", "b", "c"].map(|it| (it.into(), it.into())).into()
    }

    fn stable(setting: OnDataLoss) -> View {
        View::stable(1, topology(setting), &nonces()).unwrap()
    }

    #[test]
    fn only_a_cluster_that_continues_has_format_3() {
        let (waits, continues) = (stable(OnDataLoss::Wait), stable(OnDataLoss::Continue));
        assert!(waits.document().starts_with(r#"{"ringlock":1,"#));
        assert!(continues.document().starts_with(r#"{"ringlock":3,"#));
        assert!((continues.document()).contains(r#""cluster":"continue!c0ffee/app:""#));
        let read = View::read(continues.id(), continues.document()).unwrap();
        assert_eq!(read.on_data_loss(), OnDataLoss::Continue);
        assert_eq!(read.cluster(), waits.cluster());
        assert!(!read.topology().agrees_with(waits.topology()));
    }

    #[test]
    fn a_change_of_the_setting_keeps_the_waits_and_refuses_the_default() {
        let (wait, proceed) = (OnDataLoss::Wait, OnDataLoss::Continue);
        let long = Duration::from_hours(1);
        for (from, to) in [(wait, proceed), (proceed, wait)] {
            let joint = View::joint(2, topology(from), topology(to), 2, &nonces()).unwrap();
            assert_eq!(exclusion_wait(&joint), exclusion_wait(&stable(wait)));
            assert_eq!(restart_wait(&joint, long), long);
            assert!(!wait.accepts(joint.on_data_loss()));
        }
        let continues = stable(proceed);
        assert!(exclusion_wait(&continues).is_zero() && restart_wait(&continues, long).is_zero());
        assert!(!wait.accepts(continues.on_data_loss()) && proceed.accepts(wait));
    }
}
