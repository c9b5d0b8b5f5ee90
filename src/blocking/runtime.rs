//! Runs the calls of a blocking router on the thread of its background tasks.

use std::fmt;
use std::sync::mpsc;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::router::connector::Connector;
use crate::router::{Router, RouterBuilder};
use crate::runtime::executor::Executor;
use crate::runtime::helper;
use crate::telemetry::handles;

/// An async router and the executor of its calls.
pub(super) struct BackgroundRuntime {
    pub(super) router: Router,
    executor: Executor,
}

impl BackgroundRuntime {
    /// Creates a router that has connected.
    pub(super) fn connect(builder: RouterBuilder) -> Result<Self, Error> {
        let (connector, router, executor) = create(builder)?;
        run_on(&executor, connector.connect_in_task())??;
        Ok(Self { router, executor })
    }

    /// Creates a router that connects in the background.
    pub(super) fn connect_lazy(builder: RouterBuilder) -> Result<Self, Error> {
        let (connector, router, executor) = create(builder)?;
        connector.spawn()?;
        Ok(Self { router, executor })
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
        run_on(&self.executor, work)
    }
}

fn create(builder: RouterBuilder) -> Result<(Connector, Router, Executor), Error> {
    // With the calls and the connections on one thread, a reply wakes only the caller.
    let executor = Executor::on_one_thread()?;
    let (connector, router) = builder.for_executor(executor.clone())?;
    Ok((connector, router, executor))
}

fn run_on<T: Send + 'static>(
    executor: &Executor,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    let (sender, mut receiver) = oneshot::channel();
    run_boxed(
        executor,
        Box::pin(async move {
            let _ = sender.send(work.await);
        }),
    )?;
    receiver.try_recv().map_err(|_| Error::Closed)
}

/// Not generic, because a blocking channel takes much code for each type.
#[expect(clippy::disallowed_methods, reason = "runs on its caller")]
fn run_boxed(executor: &Executor, mut work: BoxFuture<'static, ()>) -> Result<(), Error> {
    // A call from a custom node would wait for its own thread.
    if Handle::try_current().is_ok_and(|runtime| runtime.id() == executor.runtime().id()) {
        return Err(Error::Closed);
    }
    let (sender, receiver) = mpsc::sync_channel(1);
    executor.spawn(async move {
        work.as_mut().await;
        // The future is dropped before the caller wakes, so that the caller finds the future's
        // references to a guard gone.
        drop(work);
        let _ = sender.send(());
    });
    let ended = receiver.recv();
    handles::report_after_call();
    ended.map_err(|_| Error::Closed)
}

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        let router = self.router.clone();
        let _ = self.run(async move {
            router.finish_first_steps().await;
            router.drained().await
        });
        // Without a runtime, this is the last step before the exit.
        if self.router.check_origin().is_ok() && !helper::must_not_block() {
            self.executor.application.exit_work.flush_log();
        }
    }
}

impl fmt::Debug for BackgroundRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.router.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_call_on_the_routers_own_thread_does_not_wait_for_itself() {
        let builder = RouterBuilder::in_memory(1).unwrap();
        let home = Arc::new(BackgroundRuntime::connect(builder).unwrap());
        let (own, other) = (Arc::clone(&home), Executor::on_current_runtime().unwrap());
        let nested = home.run(async move { (own.run(async {}), run_on(&other, async {})) });
        let (own, others) = nested.unwrap();
        assert!(matches!(own, Err(Error::Closed)), "{own:?}");
        others.unwrap();
    }
}
