//! Runs the calls of a blocking router on their callers' threads.
//!
//! The timers of a call use the router's thread, so the caller may belong to any runtime, or to none.

use std::fmt;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop;

use crate::error::Error;
use crate::router::connector::Connector;
use crate::router::{Router, RouterBuilder};
use crate::runtime::ending::on_new_thread;
use crate::runtime::executor::Executor;
use crate::runtime::helper;
use crate::telemetry::handles;

/// An async router and the executor of its background tasks.
pub(super) struct BackgroundRuntime {
    pub(super) router: Router,
    executor: Executor,
}

impl BackgroundRuntime {
    /// Creates a router that has connected.
    pub(super) fn connect(builder: RouterBuilder) -> Result<Self, Error> {
        let (connector, router, executor) = create(builder)?;
        let (sender, connected) = oneshot::channel();
        let connect = async {
            executor.spawn(async { _ = sender.send(connector.connect_in_task().await) });
            connected.await.unwrap_or(Err(Error::Closed))
        };
        block_on(&executor, connect)?.inspect_err(|_| flush_log(&executor))?;
        Ok(Self { router, executor })
    }

    /// Creates a router that connects in the background.
    pub(super) fn connect_lazy(builder: RouterBuilder) -> Result<Self, Error> {
        let (connector, router, executor) = create(builder)?;
        connector.spawn()?;
        Ok(Self { router, executor })
    }

    /// Runs `work` to completion.
    pub(super) fn run<T: Send>(&self, work: impl Future<Output = T> + Send) -> Result<T, Error> {
        // A forked child has no copy of the router's thread.
        self.router.check_origin()?;
        block_on(&self.executor, work)
    }

    /// Like [`run`](Self::run), for the router's last work.
    pub(super) fn finish<T: Send>(&self, work: impl Future<Output = T> + Send) -> Result<T, Error> {
        self.run(work).inspect(|_| flush_log(&self.executor))
    }
}

/// Without a runtime, nothing else waits for the log before the exit.
fn flush_log(executor: &Executor) {
    if !helper::must_not_block() {
        executor.application.exit_work.flush_log();
    }
}

fn create(builder: RouterBuilder) -> Result<(Connector, Router, Executor), Error> {
    let executor = Executor::on_one_thread()?;
    let (connector, router) = builder.for_executor(executor.clone())?;
    Ok((connector, router, executor))
}

fn block_on<T: Send>(
    executor: &Executor,
    work: impl Future<Output = T> + Send,
) -> Result<T, Error> {
    let run = || {
        let _entered = executor.runtime().enter();
        // The task of an async caller cannot yield here, so its budget must not apply.
        pollster::block_on(coop::unconstrained(work))
    };
    let output = match Handle::try_current() {
        // A call from a custom node would wait for its own thread.
        Ok(runtime) if runtime.id() == executor.runtime().id() => return Err(Error::Closed),
        // A thread that is ending can no longer enter a runtime.
        Err(error) if error.is_thread_local_destroyed() => on_new_thread(run)?,
        _ => run(),
    };
    handles::report_after_call();
    Ok(output)
}

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        let _ = self.finish(async {
            self.router.finish_first_steps().await;
            self.router.drained().await
        });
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

    #[tokio::test]
    async fn a_call_on_the_routers_own_thread_does_not_wait_for_itself() {
        let builder = RouterBuilder::in_memory(1).unwrap();
        let home = Arc::new(BackgroundRuntime::connect(builder).unwrap());
        let (own, (sender, nested)) = (Arc::clone(&home), oneshot::channel());
        (home.executor).spawn(async move { _ = sender.send(own.run(async {})) });
        let nested = nested.await.unwrap();
        assert!(matches!(nested, Err(Error::Closed)), "{nested:?}");
    }
}
