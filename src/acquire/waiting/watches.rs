//! Combines the watches of single nodes into one for a quorum, and for several keys.

use std::pin::Pin;
use std::task::{Context, Poll};

use crate::node::{Watch, WatchEvent};
use crate::proto::quorum::{Placement, Voter, VoterSet};

/// The watches of one key on several nodes. Resolves when a quorum may be free, or when too few
/// watches remain to detect that.
pub(super) struct QuorumWatch {
    pub(super) placement: Placement,
    pub(super) blocked: VoterSet,
    pub(super) watches: Vec<(Voter, Watch)>,
    pub(super) has_changed: bool,
}

impl Future for QuorumWatch {
    type Output = WatchEvent;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<WatchEvent> {
        let Self {
            placement,
            blocked,
            watches,
            has_changed,
        } = &mut *self;
        watches.retain_mut(|(voter, watch)| match Pin::new(watch).poll(context) {
            Poll::Pending => true,
            Poll::Ready(event) => {
                *has_changed |= event == WatchEvent::Changed;
                if event != WatchEvent::Lost {
                    *blocked = blocked.without(*voter);
                }
                false
            }
        });
        let watched: VoterSet = watches.iter().map(|&(voter, _)| voter).collect();
        if !placement.is_blocked_by(*blocked) {
            let event = if *has_changed {
                WatchEvent::Changed
            } else {
                WatchEvent::Free
            };
            Poll::Ready(event)
        } else if placement.is_blocked_by(blocked.minus(watched)) {
            Poll::Ready(WatchEvent::Lost)
        } else {
            Poll::Pending
        }
    }
}

/// The watches of several keys. Resolves when enough keys may be free, or too many watches are lost.
pub(super) struct KeysWatch {
    pub(super) watches: Vec<QuorumWatch>,
    pub(super) needed: usize,
    pub(super) event: WatchEvent,
}

impl Future for KeysWatch {
    type Output = WatchEvent;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<WatchEvent> {
        let Self {
            watches,
            needed,
            event,
        } = &mut *self;
        watches.retain_mut(|watching| {
            let polled = Pin::new(watching).poll(context);
            if let Poll::Ready(seen @ (WatchEvent::Free | WatchEvent::Changed)) = polled
                && *needed > 0
            {
                *needed -= 1;
                if seen == WatchEvent::Changed {
                    *event = seen;
                }
            }
            polled.is_pending()
        });
        match *needed {
            0 => Poll::Ready(*event),
            needed if watches.len() < needed => Poll::Ready(WatchEvent::Lost),
            _ => Poll::Pending,
        }
    }
}
