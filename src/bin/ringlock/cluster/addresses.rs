//! Members that the configuration does not reach at their address in the view.

use ringlock_proto::membership::identity::is_listed;
use ringlock_proto::membership::topology::Node as Member;
use ringlock_proto::membership::view::View;

use super::ClusterSnapshot;
use crate::output::printable;

impl ClusterSnapshot<'_> {
    /// Returns the members of the newest stored view whose address has no report.
    pub(super) fn stored_members_elsewhere(&self) -> Vec<Member> {
        let is_inspected = |member: &&Member| {
            let mut reports = self.server_reports.iter();
            reports.any(|it| it.node.server.address() == member.address)
        };
        let view = self.stored_view();
        let members = view.iter().flat_map(View::members);
        members.filter(|it| !is_inspected(it)).cloned().collect()
    }

    /// Returns true if no configured server serves a view, but a member that is not configured does.
    pub(super) fn is_served_only_by_unlisted(&self) -> bool {
        let serves = |member: &Member| self.serves_elsewhere(&member.name);
        self.view.is_none() && self.unlisted_members().iter().any(serves)
    }

    /// Returns true if the node serves at the view's address, and not at the configured one.
    pub(crate) fn serves_elsewhere(&self, name: &str) -> bool {
        let is_shown = |id| self.view.as_ref().is_none_or(|view| view.id() == id);
        self.elsewhere
            .iter()
            .any(|it| *it.name == *name && it.served().is_some_and(is_shown))
    }

    /// Returns true if the node answers at the view's address, which is not the configured one.
    pub(crate) fn answers_elsewhere(&self, name: &str) -> bool {
        self.elsewhere.iter().any(|it| *it.name == *name)
    }

    /// Describes where the cluster runs, if a member is serving but no member's address is
    /// configured. An unavailable configured member needs the usual repair, regardless of the other
    /// members.
    pub(crate) fn served_elsewhere(&self) -> Option<String> {
        let member = self
            .elsewhere
            .iter()
            .find(|it| it.served().is_some() && self.view.is_none())?;
        if self.stored_members_elsewhere().len() < self.stored_view()?.len() {
            return None;
        }
        let [name, address] =
            [&*member.name, &member.address].map(|text| printable(text.as_bytes()));
        Some(format!(
            "no configured server serves a view, but node {name} does at {address}: correct the url"
        ))
    }

    /// Returns the members whose configured address may lead to another server, or to none.
    pub(super) fn misaddressed_members(&self, view: &View) -> Vec<Member> {
        let may_be_copy = |name: &str| {
            self.server_reports.iter().any(|report| {
                let is_out = report.seen.as_ref().is_ok_and(|it| it.serving().is_none());
                report.name == name && is_out && self.other_address(report).is_some()
            })
        };
        let members = view
            .members()
            .filter(|it| self.is_misaddressed(&it.name) || may_be_copy(&it.name));
        members.cloned().collect()
    }

    pub(super) fn is_misaddressed(&self, name: &str) -> bool {
        let mut reports = self.server_reports.iter();
        reports.any(|report| {
            let is_dead_alias = !report.answers() && self.other_address(report).is_some();
            report.name == name && (is_dead_alias || self.address_in_view(report).is_some())
        })
    }
}

/// Returns true if a majority of the served view's members have their data, at either address.
pub(crate) fn has_intact_majority(snapshot: &ClusterSnapshot<'_>) -> bool {
    snapshot.view.as_ref().is_some_and(|view| {
        view.has_majority(|node| {
            let name = &view.member(node).name;
            snapshot.serves_elsewhere(name)
                || snapshot
                    .status(name)
                    .is_some_and(|it| is_listed(view, node, it))
        })
    })
}
