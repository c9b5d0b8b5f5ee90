//! Where a router's background tasks run.
//!
//! By default they run on ringlock's [threads](super::thread), so renewals, reconnects and view
//! changes do not depend on the application's runtime. All routers share those threads, so nothing
//! may block there: such work goes to a [helper](super::helper).

use std::mem::DropGuard;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::runtime::{Handle, Id};

use crate::clock::timer;
use crate::error::Error;
use crate::runtime::application::ApplicationContext;
use crate::runtime::fork::ProcessOrigin;
use crate::runtime::thread::Thread;
use crate::runtime::{helper, worker};

/// Spawns tasks on one runtime. An executor and its tasks keep their thread running.
#[derive(Clone, Debug)]
pub(crate) struct Executor {
    host: Host,
    #[cfg(feature = "redis")]
    node_threads: Arc<super::thread::NodeThreads>,
    pub(crate) application: ApplicationContext,
}

#[derive(Clone, Debug)]
enum Host {
    /// A shared thread. The router's nodes may use the other shared threads.
    Pool(Arc<Thread>),
    /// One thread for the router and its nodes.
    Thread(Arc<Thread>),
    /// The application's runtime, at its request.
    Application(Handle),
    /// A single-threaded runtime that uses in-memory nodes, and a thread for when it has ended.
    Borrowed(Handle, Arc<Thread>),
}

impl Executor {
    /// Returns the default executor.
    pub(crate) fn on_pool() -> Result<Self, Error> {
        Self::new(Thread::shared().map(Host::Pool))
    }

    /// Returns the executor of a blocking router.
    pub(crate) fn on_one_thread() -> Result<Self, Error> {
        Self::new(Thread::shared().map(Host::Thread))
    }

    pub(crate) fn on_current_runtime() -> Result<Self, Error> {
        let runtime = Handle::try_current().map_err(|_| Error::NoRuntime)?;
        Self::new(Ok(Host::Application(runtime)))
    }

    fn new(host: std::io::Result<Host>) -> Result<Self, Error> {
        let host = host.map_err(|error| Error::Thread(Arc::new(error)))?;
        timer::START_THREAD.get_or_init(|| || Some(Thread::shared().ok()?));
        let application = ApplicationContext::current();
        Ok(Self {
            host,
            #[cfg(feature = "redis")]
            node_threads: Arc::default(),
            application,
        })
    }

    /// Makes the default executor use the application's timers, which a test may pause.
    pub(crate) fn follow_test_clock(&mut self) {
        if let (Host::Pool(thread), Some(runtime)) = (&self.host, &self.application.runtime) {
            self.host = Host::Borrowed(runtime.clone(), Arc::clone(thread));
        }
    }

    /// Makes the shutdown of the caller's runtime wait for the router's last requests. A runtime
    /// cannot wait for tasks that the application runs itself.
    #[inline]
    pub(crate) fn flush_at_exit(&self, is_last_guard: impl FnOnce() -> bool) {
        if matches!(self.host, Host::Pool(_) | Host::Thread(_)) && !helper::must_not_block() {
            self.application
                .exit_work
                .flush_at_shutdown(self.runtime(), is_last_guard);
        }
    }

    /// Returns the executor for the connections of one of `nodes` nodes.
    #[cfg(feature = "redis")]
    pub(crate) fn for_node(&self, nodes: usize) -> Self {
        let host = match &self.host {
            Host::Pool(_) if nodes == 1 => None,
            Host::Pool(_) | Host::Borrowed(..) => self.node_threads.next().map(Host::Pool).ok(),
            Host::Thread(_) | Host::Application(_) => None,
        };
        Self {
            host: host.unwrap_or_else(|| self.host.clone()),
            ..self.clone()
        }
    }

    /// Returns the runtime of the tasks, if the application can block it.
    pub(crate) fn blockable_runtime(&self) -> Option<Id> {
        matches!(self.host, Host::Application(_) | Host::Borrowed(..)).then(|| self.runtime().id())
    }

    pub(crate) fn runtime(&self) -> &Handle {
        self.host.runtime()
    }

    /// Spawns `work`.
    ///
    /// A forked child neither polls nor drops `work`. Both would act on the parent's resources:
    /// polling reads the parent's replies, and dropping a socket shuts it down.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(work));
    }

    /// Spawns `work`, and calls `on_end` after it has finished, panicked or been dropped with its
    /// runtime.
    pub(crate) fn spawn_then(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
        on_end: impl FnOnce() + Send + 'static,
    ) {
        // The fields are dropped in order, so the callback runs when the work is gone.
        let task = (Box::pin(work), DropGuard::new((), |()| on_end()));
        self.spawn(async move {
            let mut task = task;
            task.0.as_mut().await;
        });
    }

    /// Not generic, because a task takes much code for each type.
    fn spawn_boxed(&self, work: BoxFuture<'static, ()>) {
        self.host.spawn(self.application.attach(work));
    }
}

impl Host {
    fn runtime(&self) -> &Handle {
        match self {
            Self::Pool(thread) | Self::Thread(thread) => &thread.runtime,
            Self::Application(runtime) | Self::Borrowed(runtime, _) => runtime,
        }
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.runtime().spawn(Task {
            work: Some(work),
            host: self.clone(),
            origin: ProcessOrigin::current(),
        });
    }
}

struct Task {
    /// `None` after the work has finished or panicked.
    work: Option<BoxFuture<'static, ()>>,
    host: Host,
    origin: ProcessOrigin,
}

impl Future for Task {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.origin.is_forked_child() {
            return Poll::Pending;
        }
        let Some(mut work) = self.work.take() else {
            return Poll::Ready(());
        };
        worker::note_task_waker(context.waker());
        let polled = work.as_mut().poll(context);
        self.work = polled.is_pending().then_some(work);
        polled
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if self.origin.is_forked_child() {
            std::mem::forget(self.work.take());
        } else if let (Host::Borrowed(_, thread), Some(_)) = (&self.host, &self.work) {
            // The router may be in a `static` that other tests use.
            thread.runtime.spawn(Self {
                work: self.work.take(),
                host: Host::Thread(Arc::clone(thread)),
                origin: self.origin.clone(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// The callback runs exactly once, however the task ends.
    #[test]
    fn the_end_of_a_task_is_reported_once() {
        type Work = fn() -> BoxFuture<'static, ()>;
        let ways: [(&str, Work, bool); 4] = [
            ("done", || Box::pin(std::future::ready(())), false),
            (
                "panicked",
                || Box::pin(async { panic!("on purpose") }),
                false,
            ),
            ("aborted", || Box::pin(std::future::pending()), true),
            (
                "dropped with its runtime",
                || Box::pin(std::future::pending()),
                false,
            ),
        ];
        for (way, work, is_aborted) in ways {
            let reported = Arc::new(AtomicUsize::new(0));
            let runtime = tokio::runtime::Builder::new_current_thread()
                .build()
                .unwrap();
            runtime.block_on(async {
                let over = Arc::clone(&reported);
                let (work, task) = futures_util::future::abortable(work());
                Executor::on_current_runtime().unwrap().spawn_then(
                    async { _ = work.await },
                    move || {
                        over.fetch_add(1, Ordering::Relaxed);
                    },
                );
                tokio::task::yield_now().await;
                if is_aborted {
                    task.abort();
                }
            });
            drop(runtime);
            assert_eq!(reported.load(Ordering::Relaxed), 1, "{way}");
        }
    }
}
