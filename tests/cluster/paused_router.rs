//! A router whose background tasks can be paused, so that another process acts first.

use std::sync::mpsc;

use ringlock::{Router, RouterBuilder};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

/// The runtime of one router. The router works only while this exists.
pub(crate) struct RouterRuntime(Option<Runtime>);

/// The runtime resumes when this is dropped.
pub(crate) struct Pause {
    _resume: mpsc::Sender<()>,
}

impl RouterRuntime {
    pub(crate) async fn connect(router: RouterBuilder) -> (Self, Router) {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let connecting = runtime.spawn(router.on_current_runtime().connect());
        let runtime = Self(Some(runtime));
        (runtime, connecting.await.unwrap().unwrap())
    }

    /// Blocks the runtime's only thread.
    pub(crate) async fn pause(&self) -> Pause {
        let (paused, is_paused) = oneshot::channel();
        let (resume, is_resumed) = mpsc::channel();
        self.0.as_ref().unwrap().spawn(async move {
            paused.send(()).unwrap();
            is_resumed.recv()
        });
        is_paused.await.unwrap();
        Pause { _resume: resume }
    }
}

impl Drop for RouterRuntime {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which an async test may not do.
        self.0.take().unwrap().shutdown_background();
    }
}
