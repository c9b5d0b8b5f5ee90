//! The background thread and runtime of a blocking router.

use std::fmt;
use std::sync::{Arc, mpsc};
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::error::Error;
use crate::router::Router;
use crate::runtime::task::Boxed;

/// An async router and the background thread that runs its tasks. The thread stops on drop.
pub(super) struct BackgroundRuntime {
    pub(super) router: Router,
    thread: Thread,
}

struct Thread {
    runtime: Handle,
    /// Dropping this sender stops the thread.
    end: Option<oneshot::Sender<()>>,
}

impl BackgroundRuntime {
    /// Starts the thread, and connects the router there.
    pub(super) fn start(
        connecting: impl Future<Output = Result<Router, Error>> + Send + 'static,
    ) -> Result<Self, Error> {
        let thread = Thread::start().map_err(|error| Error::Thread(Arc::new(error)))?;
        let router = thread.run(connecting)??;
        Ok(Self { router, thread })
    }

    /// Runs `work` on the thread, and waits for its output.
    ///
    /// The calling thread only waits on a channel and runs no part of `work`, so it may belong to
    /// any runtime.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        // A forked child has no copy of the thread.
        self.router.check_origin()?;
        self.thread.run(work)
    }
}

impl Thread {
    fn start() -> std::io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<()>();
        let thread = thread::Builder::new().name("ringlock".into());
        thread.spawn(move || {
            runtime.block_on(async {
                let _ = ended.await;
            });
        })?;
        Ok(Self {
            runtime: handle,
            end: Some(end),
        })
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, mut receiver) = oneshot::channel();
        self.run_boxed(Box::pin(async move {
            let _ = sender.send(work.await);
        }))?;
        receiver.try_recv().map_err(|_| Error::Closed)
    }

    /// Not generic, because a task and a blocking channel take much code for each type.
    fn run_boxed(&self, work: Boxed<()>) -> Result<(), Error> {
        // A call from one of the router's callbacks, such as a password provider, would deadlock
        // waiting for its own thread.
        if Handle::try_current().is_ok_and(|runtime| runtime.id() == self.runtime.id()) {
            return Err(Error::Closed);
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        self.runtime.spawn(async move {
            // The future is dropped before the caller wakes, so that the caller finds the future's
            // references to a guard gone.
            work.await;
            let _ = sender.send(());
        });
        receiver.recv().map_err(|_| Error::Closed)
    }
}

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        if self.router.check_origin().is_err() {
            // The thread exists only in the parent. Waking it could deadlock, because its queue may
            // have been locked at the time of the fork.
            std::mem::forget(self.thread.end.take());
            return;
        }
        let router = self.router.clone();
        let _ = self.run(async move { router.drained().await });
    }
}

impl fmt::Debug for BackgroundRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.router.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_on_the_routers_own_thread_does_not_wait_for_itself() {
        let home = || Arc::new(BackgroundRuntime::start(Router::in_memory(1)).unwrap());
        let (outer, inner) = (home(), home());
        let own = Arc::clone(&outer);
        let nested = outer.run(async move { (own.run(async {}), inner.run(async {})) });
        let (own, others) = nested.unwrap();
        assert!(matches!(own, Err(Error::Closed)), "{own:?}");
        others.unwrap();
    }
}
