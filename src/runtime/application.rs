//! The application's context, carried over to the threads on which ringlock works for it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tracing::instrument::WithSubscriber;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, dispatcher};

use crate::runtime::exit::ExitWork;
use crate::runtime::signals;

tokio::task_local! {
    static CURRENT: ApplicationContext;
}

/// The runtime, the `tracing` subscriber and the signal mask of the code that created a router.
#[derive(Clone, Debug)]
pub(crate) struct ApplicationContext {
    pub(crate) runtime: Option<Handle>,
    /// `None` selects the global subscriber, which may be installed later.
    subscriber: Option<Dispatch>,
    signals: Arc<signals::Mask>,
    pub(crate) exit_work: ExitWork,
}

impl ApplicationContext {
    /// Returns the context of the current background task, or else of the current thread.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_else(|_| Self {
            runtime: Handle::try_current().ok(),
            subscriber: subscriber_of_thread(),
            signals: Arc::new(signals::Mask::current()),
            exit_work: ExitWork::default(),
        })
    }

    /// Returns a future that runs `work` in this context.
    pub(crate) fn attach<T>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let work = CURRENT.scope(self.clone(), work);
        match self.subscriber.clone() {
            Some(subscriber) => Box::pin(work.with_subscriber(subscriber)),
            None => Box::pin(work),
        }
    }

    /// Returns a function that runs `job` with the current runtime and subscriber. Unlike
    /// [`current`](Self::current), this allocates nothing on the application's threads.
    pub(super) fn bind(job: impl FnOnce()) -> impl FnOnce() {
        let (runtime, subscriber) = CURRENT
            .try_with(|it| (it.runtime.clone(), it.subscriber.clone()))
            .unwrap_or_else(|_| (Handle::try_current().ok(), subscriber_of_thread()));
        move || {
            let _entered = runtime.as_ref().map(Handle::enter);
            match &subscriber {
                Some(subscriber) => dispatcher::with_default(subscriber, job),
                None => job(),
            }
        }
    }

    /// Runs a subscriber, recorder or callback with the application's signal mask. The threads and programs
    /// that it starts inherit the mask, and must not ignore TERM.
    pub(crate) fn with_signals<T>(&self, code: impl FnOnce() -> T) -> T {
        self.signals.apply_during(code)
    }
}

fn subscriber_of_thread() -> Option<Dispatch> {
    dispatcher::get_default(|it| (!it.is::<NoSubscriber>()).then(|| it.clone()))
}
