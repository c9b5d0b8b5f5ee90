//! Stops a scope's work when its lease is lost (R6).
//!
//! Every scope runs through this module, and most have quick work. So a watch starts only when the
//! work first waits, and it has no timer until a lease is lost: the scheduler ends an expired lease.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::clock;
use crate::error::Loss;
use crate::lease::guard::Guard;
use crate::lease::state::Phase;
use crate::proto::lease::Key;
use crate::proto::lease_record::state::LeaseState;
use crate::proto::time::Instant;
use crate::runtime::fork::SameProcess;

/// The most leases that are checked one by one at every poll of their work.
const MAX_CHECKED_LEASES: usize = 8;

/// What happens to running work when its lease is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OnLoss {
    /// The work runs to its end.
    Finish,
    /// The work is dropped before the lease's entries expire.
    Stop,
    /// The work is dropped at once.
    Cancel,
}

/// Polls `work` until it finishes, or until it must stop because the lease of one of `guards` has
/// ended. The leases must have keep-alive.
pub(crate) fn unless_lost<F: Future>(
    guards: &[Guard],
    on_loss: OnLoss,
    mut work: Pin<&mut F>,
) -> impl Future<Output = Result<F::Output, (Key, Loss)>> {
    let mut watch = Watch::Unstarted;
    poll_fn(move |context| {
        // Before the work, which may be the first to wake up after a pause of the process.
        if let Poll::Ready(lost) = watch.poll(guards, on_loss, clock::now, context) {
            return Poll::Ready(Err(lost));
        }
        let polled = work.as_mut().poll(context);
        if polled.is_pending() && on_loss != OnLoss::Finish && matches!(watch, Watch::Unstarted) {
            watch = Watch::new(guards);
            // This poll only registers the waker. The next one reads the clock.
            return (watch.poll(guards, on_loss, Instant::default, context)).map(Err);
        }
        polled.map(Ok)
    })
}

/// How a scope learns that its work must stop.
enum Watch<'a> {
    Unstarted,
    /// Each lease stores the scope's waker, which needs no allocation.
    Direct,
    /// For leases that have several holders, or are too many to check at every poll.
    Signaled(Box<Signals<'a>>),
    /// A lease is lost.
    Stopping(Box<Countdown>),
}

impl<'a> Watch<'a> {
    fn new(guards: &'a [Guard]) -> Self {
        if guards.len() <= MAX_CHECKED_LEASES && !guards.iter().any(Guard::is_shared) {
            Self::Direct
        } else {
            Self::Signaled(Box::new(Signals::new(guards)))
        }
    }

    /// Returns the key and the reason once the work must stop.
    #[inline]
    fn poll(
        &mut self,
        guards: &[Guard],
        on_loss: OnLoss,
        now: impl FnOnce() -> Instant,
        context: &mut Context<'_>,
    ) -> Poll<(Key, Loss)> {
        let has_ended = match self {
            Self::Unstarted => false,
            Self::Direct => any_has_ended(guards, now(), context),
            Self::Signaled(signals) => signals.any_has_ended(guards, now(), context),
            Self::Stopping(countdown) => return countdown.poll(guards, context),
        };
        match has_ended.then(|| Countdown::new(guards, on_loss)).flatten() {
            Some(mut countdown) => {
                let polled = countdown.poll(guards, context);
                *self = Self::Stopping(countdown);
                polled
            }
            None => Poll::Pending,
        }
    }
}

/// Returns true if a lease has ended or expired. Otherwise the task is woken when one ends.
fn any_has_ended(guards: &[Guard], now: Instant, context: &Context<'_>) -> bool {
    let has_ended = |guard: &Guard| {
        if guard.is_forked_child() {
            return true;
        }
        let state = &mut *guard.lease().state.lock();
        match &mut state.phase {
            Phase::Held(holding) if state.lease_state.is_held() => {
                match &mut holding.scope {
                    Some(waker) => waker.clone_from(context.waker()),
                    none => *none = Some(context.waker().clone()),
                }
                now >= state.lease_state.valid_until()
            }
            _ => true,
        }
    };
    // Not `any`, because every lease needs the waker.
    guards.iter().filter(|guard| has_ended(guard)).count() > 0
}

/// The signals of a scope's leases.
struct Signals<'a> {
    any_ends: SameProcess<BoxFuture<'a, ()>>,
    /// No lease expires before this time.
    valid_until: Instant,
}

impl<'a> Signals<'a> {
    fn new(guards: &'a [Guard]) -> Self {
        let any_ends = Box::pin(async move {
            if let [guard] = guards {
                return guard.lease().end_signaled().await;
            }
            let ends = guards.iter().map(|it| it.lease().end_signaled());
            ends.collect::<FuturesUnordered<_>>().next().await;
        });
        let origin = &guards[0].lease().context.lifecycle.origin;
        Self {
            any_ends: SameProcess::new(origin, any_ends as _, || ()),
            valid_until: earliest_expiry(guards),
        }
    }

    /// Like [`any_has_ended`].
    fn any_has_ended(&mut self, guards: &[Guard], now: Instant, context: &mut Context<'_>) -> bool {
        if now >= self.valid_until {
            if guards.iter().any(|it| it.loss().is_some()) {
                return true;
            }
            self.valid_until = earliest_expiry(guards);
        }
        Pin::new(&mut self.any_ends).poll(context).is_ready()
    }
}

fn earliest_expiry(guards: &[Guard]) -> Instant {
    let expiries = guards.iter().map(Guard::valid_until);
    expiries.min().unwrap_or_default()
}

/// The time that work has left after a loss.
struct Countdown {
    lost: (Key, Loss),
    stop_by: Instant,
    timer: BoxFuture<'static, ()>,
}

impl Countdown {
    /// Returns `None` if all leases are valid.
    #[cold]
    fn new(guards: &[Guard], on_loss: OnLoss) -> Option<Box<Self>> {
        let (guard, loss) = guards.iter().find_map(|it| Some((it, it.loss()?)))?;
        let mut stop_by = Instant::default();
        if loss != Loss::Forked && on_loss == OnLoss::Stop {
            // Of all leases, because another one may expire in the meantime.
            let times = guards.iter().map(|it| it.lease().read(LeaseState::stop_by));
            stop_by = times.min()?;
        }
        Some(Box::new(Self {
            lost: (guard.key().clone(), loss),
            stop_by,
            timer: Box::pin(clock::sleep_until(stop_by)),
        }))
    }

    fn poll(&mut self, guards: &[Guard], context: &mut Context<'_>) -> Poll<(Key, Loss)> {
        // The clock decides, because after a pause the timer may not have fired yet.
        let is_over = clock::now() >= self.stop_by || guards[0].is_forked_child();
        if is_over || self.timer.as_mut().poll(context).is_ready() {
            Poll::Ready(self.lost.clone())
        } else {
            Poll::Pending
        }
    }
}
