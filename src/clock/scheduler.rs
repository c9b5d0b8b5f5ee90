//! Tells a caller that runs its runtime from one that only uses its handle.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

thread_local! {
    static PROBE: (Arc<WasWoken>, Waker) = {
        let was_woken = Arc::<WasWoken>::default();
        (Arc::clone(&was_woken), was_woken.into())
    };
}

#[derive(Default)]
struct WasWoken(AtomicBool);

impl Wake for WasWoken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns true if a scheduler polls the current future, and so runs tasks and timers while it waits. That is
/// not so in `Handle::block_on`.
///
/// tokio has no call for this. But a scheduler wakes a future that has yielded only later, and without one
/// the future is woken at once.
pub(crate) fn is_running() -> bool {
    let is_deferred = PROBE.try_with(|(was_woken, waker)| {
        was_woken.0.store(false, Ordering::Relaxed);
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(waker));
        !was_woken.0.load(Ordering::Relaxed)
    });
    is_deferred.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

    use super::*;

    #[test]
    fn only_the_thread_that_runs_a_runtime_has_its_scheduler() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let ask = async || is_running();
        assert!(runtime.block_on(ask()));
        assert!(runtime.block_on(runtime.spawn(ask())).unwrap());
        assert!(!runtime.handle().block_on(ask()));
        assert!(
            !runtime
                .block_on(runtime.spawn_blocking(is_running))
                .unwrap()
        );
        assert!(!is_running());
    }
}
