//! Signal masks. The kernel delivers a process's signal to any thread that does not block it.

#[cfg(unix)]
use nix::sys::signal::{SigSet, SigmaskHow, Signal::*};

/// The signals that a thread blocks. Windows has none.
#[derive(Debug)]
pub(super) struct Mask(#[cfg(unix)] SigSet);

impl Mask {
    pub(super) fn current() -> Self {
        #[cfg(unix)]
        return Self(SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty()));
        #[cfg(not(unix))]
        Self()
    }

    /// Blocks all signals except those about the thread itself: its faults, and a profiler's samples.
    pub(super) fn all() -> Self {
        #[cfg(unix)]
        let mut set = SigSet::all();
        #[cfg(unix)]
        for own in [SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGSYS, SIGPROF] {
            set.remove(own);
        }
        Self(
            #[cfg(unix)]
            set,
        )
    }

    pub(super) fn apply_during<T>(&self, work: impl FnOnce() -> T) -> T {
        #[cfg(unix)]
        let _restore = (self.0.thread_swap_mask(SigmaskHow::SIG_SETMASK))
            .map(|before| std::mem::DropGuard::new(before, |it| _ = it.thread_set_mask()));
        work()
    }
}
