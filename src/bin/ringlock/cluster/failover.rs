//! What automatic failover will do about the nodes, according to the routers' own round.

use std::time::Duration;

use ringlock::NodeErrorKind::{Denied, Unsuitable};
use ringlock_proto::escape::shell_quote;
use ringlock_proto::membership::failover::{Delay, MemberPoll, Move, Round};
use ringlock_proto::membership::view::View;
use ringlock_proto::node::timer_table::TimerReport;
use ringlock_proto::time::Instant;

use crate::cluster::{ClusterSnapshot, ServerReport};
use crate::output::span;

/// The time of the snapshot. It is later than any timer is old.
const NOW: Instant = Instant::from_nanos(1 << 60);

/// Empty without automatic failover.
#[derive(Default)]
pub(crate) struct FailoverOutlook<'a> {
    view: Option<&'a View>,
    moves: Vec<Move>,
    /// Whether a member cannot grant, and routers make its keys available by themselves.
    pub(super) will_heal: bool,
}

impl ClusterSnapshot<'_> {
    /// Runs the first round of a new router on this snapshot, without its requests.
    pub(crate) fn failover_outlook(&self) -> FailoverOutlook<'_> {
        let Some(view) = self.view.as_ref().filter(|it| it.topology().failover()) else {
            return FailoverOutlook::default();
        };
        let (mut polls, mut reports) = (Vec::new(), Vec::new());
        for (node, member) in view.indices().zip(view.members()) {
            let Some(report) = self.server_reports.iter().find(|it| it.name == member.name) else {
                return FailoverOutlook::default();
            };
            // Other processes reach a member at its recorded address, even if this file does not.
            let recorded = self.elsewhere.iter().find(|it| *it.name == member.name);
            let status = recorded
                .cloned()
                .unwrap_or_else(|| report.observation())
                .status;
            polls.push(MemberPoll {
                has_moved: recorded.is_none() && self.other_address(report).is_some(),
                ..MemberPoll::new(status.as_ref(), view.nonce(node))
            });
            if let (Ok(seen), None) = (&report.seen, recorded) {
                let accepts_writes = seen.refusal.is_none();
                let ages = (seen.serving() == Some(view.id())).then(|| seen.timers.clone());
                reports.push((
                    node,
                    TimerReport {
                        accepts_writes,
                        ages,
                    },
                ));
            }
        }
        // No new router connects beside such a member, and a running one may have other credentials.
        let is_refused = |it: &ServerReport<'_>| {
            it.observation().status.is_err_and(|error| {
                matches!(error.kind(), Denied | Unsuitable) && !error.is_replica()
            })
        };
        if self
            .server_reports
            .iter()
            .any(|it| self.is_member(&it.name) && is_refused(it))
        {
            return FailoverOutlook {
                view: Some(view),
                ..FailoverOutlook::default()
            };
        }
        let mut round = Round::new(view.clone().into());
        round.begin(NOW, NOW, polls);
        let outcome = round.finish(NOW, &reports);
        FailoverOutlook {
            view: Some(view),
            moves: outcome.moves,
            will_heal: outcome.will_heal,
        }
    }
}

impl FailoverOutlook<'_> {
    /// Returns the time until the keys of the member `name` have moved, if they will.
    pub(crate) fn time_left(&self, name: &str) -> Option<Duration> {
        let own = self.moves.iter().find(|it| it.name == name)?;
        Some(own.ends_at.saturating_since(NOW))
    }

    /// Says where the keys of the member `name` are, unless they are at home and will stay there.
    pub(crate) fn note(&self, name: &str) -> Option<String> {
        let view = self.view?;
        let delay = self
            .moves
            .iter()
            .find(|it| it.name == name)
            .and_then(|it| it.delay);
        let when = self.time_left(name).map(|left| match left.as_secs() {
            0 => "as soon as a process uses the cluster".into(),
            seconds => format!("in about {}", span(Duration::from_secs(seconds + 1))),
        });
        let readmit = format!("`ringlock readmit {} --wait`", shell_quote(name));
        Some(match (view.out().contains(name), when) {
            (true, Some(when)) => match delay {
                Some(Delay::CrashLoop) => format!(
                    "it is out after a crash loop, and has its keys back {when}, or sooner with {readmit}"
                ),
                Some(Delay::RateLimit) => format!(
                    "it is out after repeated failovers, and has its keys back {when}, or sooner with {readmit}"
                ),
                _ => format!("it is out, and has its keys back {when}"),
            },
            (true, None) => "it is out: other nodes have its keys until it has recovered".into(),
            (false, Some(when)) => match delay {
                Some(Delay::Disputed) => format!(
                    "its last failovers were rolled back: if other processes reach it, repair this machine's link to it; otherwise its keys move {when}"
                ),
                Some(Delay::FewWriters) => {
                    format!("if the nodes that refuse writes can still vote, its keys move {when}")
                }
                _ if view.is_moving(name) => format!("its keys fail over to other nodes {when}"),
                _ => format!("unless it recovers, other nodes take its keys {when}"),
            },
            (false, None) if view.is_moving(name) => "a failover of its keys has begun".into(),
            (false, None) => return None,
        })
    }
}
