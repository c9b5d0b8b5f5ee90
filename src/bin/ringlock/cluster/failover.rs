//! What automatic failover will do about the nodes, according to the routers' own rules.

use std::sync::Arc;
use std::time::Duration;

use ringlock::proto::escape::shell_quote;
use ringlock::proto::membership::failover::{Contact, Detector, MemberPoll, Move};
use ringlock::proto::membership::timers::Timers;
use ringlock::proto::membership::topology::Node;
use ringlock::proto::membership::view::View;
use ringlock::proto::time::Instant;

use crate::cluster::ClusterSnapshot;
use crate::output::span;

/// The time of the snapshot. It is later than any timer is old.
const NOW: Instant = Instant::from_nanos(1 << 60);

/// Empty without automatic failover.
#[derive(Default)]
pub(crate) struct FailoverOutlook {
    view: Option<Arc<View>>,
    polls: Vec<MemberPoll>,
    moves: Vec<Move>,
}

impl ClusterSnapshot<'_> {
    pub(crate) fn failover_outlook(&self) -> FailoverOutlook {
        let Some(view) = self.view.clone().filter(|it| it.topology().failover()) else {
            return FailoverOutlook::default();
        };
        let view = Arc::new(view);
        let (mut polls, mut timers) = (Vec::new(), Vec::new());
        for node in view.indices() {
            let name = &view.member(node).name;
            let report = self.server_reports.iter().find(|it| it.name == *name);
            let Some(seen) = report.and_then(|it| it.seen.as_ref().ok()) else {
                polls.push(MemberPoll::SILENT);
                continue;
            };
            let mut poll = MemberPoll::new(Ok(&seen.status), view.nonce(node));
            let is_elsewhere = report.and_then(|it| self.other_address(it)).is_some();
            if seen.refusal.is_some() || is_elsewhere && view.out().contains(name) {
                poll.refuse_writes();
            }
            polls.push(poll);
            timers.extend(seen.serving().map(|_| (node, &seen.timers)));
        }
        let mut detector = Detector::new(Arc::clone(&view));
        detector.on_timers(NOW, Timers::agreed(&view, timers).unwrap_or_default());
        detector.on_poll(&view, NOW, &polls);
        FailoverOutlook {
            moves: detector.outlook(NOW),
            view: Some(view),
            polls,
        }
    }
}

impl FailoverOutlook {
    /// Returns true if a member cannot grant or is out, and routers take care of each such member.
    pub(crate) fn needs_no_action(&self) -> bool {
        let Some(view) = &self.view else { return false };
        let is_unwell = |(_, poll): &(&Node, &MemberPoll)| poll.contact != Contact::Serving;
        let mut unwell = view.members().zip(&self.polls).filter(is_unwell).peekable();
        let is_handled = |(node, poll): (&Node, &MemberPoll)| {
            let will_move = self.time_left(&node.name).is_some() && !self.is_disputed(&node.name);
            will_move || !poll.contact.fails() || view.out().contains(&node.name)
        };
        let is_moving = view.is_automatic_change() || !self.moves.is_empty();
        (unwell.peek().is_some() || is_moving) && unwell.all(is_handled)
    }

    /// Returns true if the failover of the member `name` is put off, because earlier ones were rolled back.
    fn is_disputed(&self, name: &str) -> bool {
        let own = self.moves.iter().find(|it| it.name == name);
        let own = own.zip(self.view.as_ref());
        own.is_some_and(|(it, view)| !view.out().contains(name) && !it.is_near_failover(view, NOW))
    }

    /// Returns the time until the keys of the member `name` have moved, if they will.
    pub(crate) fn time_left(&self, name: &str) -> Option<Duration> {
        let own = self.moves.iter().find(|it| it.name == name)?;
        Some(own.ends_at.saturating_since(NOW))
    }

    /// Says where the keys of the member `name` are, unless they are at home and will stay there.
    pub(crate) fn note(&self, name: &str) -> Option<String> {
        let view = self.view.as_ref()?;
        let when = self.time_left(name).map(|left| match left.as_secs() {
            0 => "as soon as a process uses the cluster".into(),
            seconds => format!("in about {}", span(Duration::from_secs(seconds + 1))),
        });
        Some(match (view.out().contains(name), when) {
            (true, Some(when)) if self.time_left(name) > Some(3 * view.max_ttl()) => format!(
                "it is out after a crash loop, and has its keys back {when}, or sooner with `ringlock readmit {} --wait`",
                shell_quote(name)
            ),
            (true, Some(when)) => format!("it is out, and has its keys back {when}"),
            (true, None) => "it is out: other nodes have its keys until it has recovered".into(),
            (false, _) if self.is_disputed(name) => {
                "its keys stay, because another process has rolled back its last failovers".into()
            }
            (false, Some(when)) if view.is_moving(name) => {
                format!("its keys fail over to other nodes {when}")
            }
            (false, Some(when)) => format!("unless it recovers, other nodes take its keys {when}"),
            (false, None) if view.is_moving(name) => "a failover of its keys has begun".into(),
            (false, None) => return None,
        })
    }

    /// Warns if too few members are left for another one to fail.
    pub(crate) fn warning(&self) -> Option<String> {
        let view = self.view.as_ref()?;
        let serves = |it: &&MemberPoll| matches!(it.contact, Contact::Serving | Contact::Refusing);
        let (serving, all) = (self.polls.iter().filter(serves).count(), view.len());
        (serving == view.confirming()).then(|| {
            format!("warning: only {serving} of {all} nodes are up, so one more failure or restart would stop every key")
        })
    }
}
