//! Fork detection. A forked child inherits a copy of all its parent's state, including connections
//! and locked mutexes.

#[cfg(unix)]
use forkguard::atfork::Guard;
// Windows has no fork.
#[cfg(windows)]
use forkguard::noop::Guard;

/// Identifies the process that created an object.
///
/// A fork handler in the C library detects forks, so a check costs one load. Comparing PIDs is not
/// enough, because a child in a new PID namespace can have its parent's PID. A child created by the
/// raw system call, bypassing the C library, is not detected.
#[derive(Clone, Debug)]
pub(crate) struct ProcessOrigin(Mark);

#[derive(Clone, Debug)]
enum Mark {
    Handler(Guard),
    /// The PID, as a fallback if the fork handler cannot be registered.
    Number(u32),
}

impl ProcessOrigin {
    /// Returns the identity of the current process.
    pub(crate) fn current() -> Self {
        Self(match Guard::try_new() {
            Ok(handler) => Mark::Handler(handler),
            Err(_) => Mark::Number(std::process::id()),
        })
    }

    /// Returns true if the current process is a forked child of the one that created the object.
    #[inline]
    pub(crate) fn is_forked_child(&self) -> bool {
        match &self.0 {
            Mark::Handler(handler) => handler.clone().detected_fork(),
            Mark::Number(number) => std::process::id() != *number,
        }
    }
}

impl Default for ProcessOrigin {
    fn default() -> Self {
        Self::current()
    }
}
