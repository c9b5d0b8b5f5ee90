//! What one process has seen in its own polls.

use std::collections::BTreeMap;

use super::{Contact, MEMORY, MemberPoll, failure_timeout};
use crate::membership::configuration::view::View;
use crate::time::Instant;

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) members: BTreeMap<String, Member>,
    pub(super) reaches_majority: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) poll: MemberPoll,
    /// Since when it has either failed in every poll, or in none.
    pub(super) since: Instant,
    /// The last poll in which it failed, or its keys were on their way.
    pub(super) disturbed_at: Option<Instant>,
    /// When this process first polled it.
    pub(super) first_seen_at: Instant,
    /// How often it has recently returned from a failure that outlasted the timeout.
    pub(super) outages: u32,
    /// Until when it remembers that another process has missed the member, while this one reached it (K7).
    pub(super) disagrees_until: Instant,
    is_wanted_out: bool,
}

impl History {
    /// Records a poll that began `at` that time. `polls` are in the order of the members of `view`.
    pub(super) fn record(&mut self, view: &View, at: Instant, polls: &[MemberPoll]) {
        let reaches_majority = view.has_majority(|node| polls[node.get()].contact.votes());
        let had_majority = std::mem::replace(&mut self.reaches_majority, reaches_majority);
        self.members.retain(|name, _| view.index_of(name).is_some());
        for (node, &poll) in view.members().zip(polls) {
            let member = self.members.entry(node.name.clone()).or_insert(Member {
                poll,
                since: at,
                disturbed_at: None,
                first_seen_at: at,
                outages: 0,
                disagrees_until: Instant::default(),
                is_wanted_out: view.out().contains(&node.name),
            });
            // K3: without a majority, this router may be the one that is cut off.
            if !had_majority && member.poll.contact.fails() {
                member.since = at;
            }
            member.record(view, &node.name, at, poll);
        }
    }
}

impl Member {
    fn record(&mut self, view: &View, name: &str, at: Instant, poll: MemberPoll) {
        let had_failed = std::mem::replace(&mut self.poll, poll).contact.fails();
        // A busy router skips its polls, so this cannot wait for one that succeeds.
        if !had_failed && at >= self.since + MEMORY || poll.contact == Contact::Sealed {
            self.outages = 0;
        } else if had_failed && !poll.contact.fails() {
            self.outages += u32::from(at > self.since + failure_timeout(view));
        }
        if had_failed != poll.contact.fails() {
            self.since = at;
        }
        if poll.contact == Contact::Silent {
            self.since = self.since.max(poll.replied_at);
        }
        if had_failed || view.is_moving(name) && poll.contact == Contact::Serving {
            self.disturbed_at = Some(at);
        }
        // K7: another router has missed a member that has served this one.
        let is_wanted_out = view.target_out().contains(name);
        if is_wanted_out && !self.is_wanted_out && !had_failed && poll.contact == Contact::Serving {
            self.disagrees_until = at + MEMORY;
        }
        // After a rollback, the timeout begins again.
        if self.is_wanted_out && !is_wanted_out && !view.out().contains(name) && had_failed {
            self.since = at;
        }
        self.is_wanted_out = is_wanted_out;
    }
}
