//! Builds the lease that an attempt requests: its token, its TTL and its lock mode.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use crate::acquire::Acquire;
use crate::acquire::call::AcquireCall;
use crate::cluster::nodes::ViewNodes;
use crate::lease::reuse::readers::JOIN_WINDOW_DIVISOR;
use crate::lease::state::Lease;
use crate::proto::lease::{Mode, RecallId, Token, Ttl, with_kind_of_call, with_note};
use crate::proto::lease_record::state::{KeepAlive, Terms};
use crate::proto::time::Instant;
use crate::telemetry::metrics::{LockKind, Series};
use crate::telemetry::stats::CallMetrics;

/// The maximum lifetime of a waiting writer's intent, which keeps new readers out (W2).
const MAX_INTENT_TTL: Duration = Duration::from_secs(1);

impl Acquire {
    pub(super) fn holder_label(&self) -> &Option<Arc<str>> {
        let own = self.rare().label.as_ref();
        own.unwrap_or(&self.leases.defaults.label)
    }

    /// Returns the kind of a call for a lock.
    pub(super) fn kind(&self) -> LockKind {
        if self.rare().is_election {
            LockKind::Election
        } else if self.is_shared() {
            LockKind::Reader
        } else {
            LockKind::Lock
        }
    }

    fn series(&self, kind: LockKind) -> Series {
        let class = self.rare().class;
        Series { kind, class }
    }

    pub(super) fn begin_metrics(&self, kind: LockKind) -> CallMetrics {
        CallMetrics::begin(self.leases.counters(), self.series(kind))
    }

    /// Returns the holder's label, followed by its note if it has one.
    pub(super) fn holder_text(&self) -> Cow<'_, Option<Arc<str>>> {
        let label = self.holder_label();
        match &self.rare().note {
            Some(note) => Cow::Owned(with_note(label.as_deref(), note)),
            None => Cow::Borrowed(label),
        }
    }

    /// Creates an attempt's token from `random`.
    fn token(&self, random: u128, recall: Option<RecallId>) -> Token {
        let rare = self.rare();
        let has_own_text = rare.label.is_some() || rare.note.is_some();
        if recall.is_some() || has_own_text {
            Token::recallable(random, self.holder_text().into_owned(), recall)
        } else {
            Token::labelled(random, Arc::clone(self.leases.token_label.local()))
        }
    }
}

impl AcquireCall<'_> {
    /// Creates the lease that an attempt requests.
    pub(super) fn candidate(
        &self,
        view_nodes: Arc<ViewNodes>,
        waits_for_readers: bool,
        now: Instant,
    ) -> Arc<Lease> {
        let (call, key) = (self.call, self.key);
        let (ttl, rare, leases) = (self.limits.ttl, call.rare(), &call.leases);
        let mode = self.mode(waits_for_readers, now);
        let reserve = rare.has_reserve();
        // W8: a shared lease is never retained. Further readers join it instead.
        let retain = if mode.is_shared() || reserve {
            Duration::ZERO
        } else {
            (rare.retain).unwrap_or_else(|| leases.defaults.retain.time(key))
        };
        let idle = (!retain.is_zero()).then_some(&leases.idle);
        let retained = idle.and_then(|idle| idle.plan(key, (ttl, retain), &view_nodes, now));
        let recall = retained.as_ref().map(|retained| retained.id());
        let context = &leases.context;
        let bits = with_kind_of_call(context.token_bits.next(now), self.limits.is_of_set);
        let token = call.token(bits, recall);
        let token = match mode {
            Mode::Exclusive => token,
            _ => token.in_mode(mode),
        };
        context.counters.attempts.increment();
        let reserve = reserve.then(|| Box::new(rare.reserve()));
        let ttl = match self.time_to_join() {
            Duration::ZERO => ttl,
            extra => Ttl::new(ttl.get() + extra, Duration::MAX).unwrap_or(ttl),
        };
        let terms = Terms {
            // The view may have changed since the call started.
            ttl: ttl.at_most(view_nodes.view.max_ttl()),
            keep_alive: self.keep_alive_from(now),
            reserve,
        };
        let kind = (key.as_permit()).map_or_else(|| call.kind(), |_| LockKind::Permit);
        Lease::new(
            Arc::clone(context),
            view_nodes,
            (key, call.series(kind)),
            token,
            terms,
            retained,
            now,
        )
    }

    /// Returns the lock mode of an attempt that begins at `now`.
    fn mode(&self, waits_for_readers: bool, now: Instant) -> Mode {
        if self.call.is_shared() {
            return Mode::Shared;
        }
        if !waits_for_readers {
            return Mode::Exclusive;
        }
        let rest = self.limits.deadline.map(|end| end.saturating_since(now));
        let life = rest.map_or(MAX_INTENT_TTL, |rest| rest.min(MAX_INTENT_TTL));
        Ttl::new(life, MAX_INTENT_TTL).map_or(Mode::Exclusive, Mode::Intent)
    }

    /// Returns the extra TTL of a shared lease, during which other readers can join it.
    fn time_to_join(&self) -> Duration {
        if self.call.is_shared() {
            self.limits.ttl.get() / JOIN_WINDOW_DIVISOR
        } else {
            Duration::ZERO
        }
    }

    /// Returns the keep-alive settings of a lease that begins at `now`.
    pub(super) fn keep_alive_from(&self, now: Instant) -> Option<KeepAlive> {
        let ttl = self.limits.ttl.get();
        self.call.renewal().map(|interval| {
            let interval = interval.filter(|&own| own < ttl / 2).unwrap_or(ttl / 3);
            let defaults = &self.call.leases.defaults;
            let max_hold = self.call.rare().max_hold.unwrap_or(defaults.max_hold);
            KeepAlive::new(interval, now + max_hold)
        })
    }
}
