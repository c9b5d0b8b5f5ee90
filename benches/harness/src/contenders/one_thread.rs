//! Runs a contender on a single-threaded runtime, to match the ceiling measurement. With few cores,
//! additional client threads take CPU time from the server.

use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::Fault;
use crate::checker::Faults;
use crate::load::{Boxed, Contender, Load, Turn};

pub(crate) struct OneThread {
    contender: Arc<dyn Contender>,
    runtime: Handle,
    /// Ends the runtime when it is dropped.
    _end: oneshot::Sender<()>,
}

impl OneThread {
    /// Runs `make` on the new runtime, so the contender's background tasks run there too.
    pub(crate) async fn start(
        make: impl Future<Output = Result<Arc<dyn Contender>, Fault>> + Send + 'static,
    ) -> Result<Self, Fault> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(ended));
        Ok(Self {
            contender: handle.spawn(make).await??,
            runtime: handle,
            _end: end,
        })
    }
}

impl Contender for OneThread {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        let (contender, load) = (Arc::clone(&self.contender), *load);
        let turn = async move { contender.turn(&load).await };
        let turn = self.runtime.spawn(turn);
        Box::pin(async move { turn.await? })
    }

    fn faults(&self) -> Faults {
        self.contender.faults()
    }

    fn grants(&self, owners: &[u8]) -> Vec<u64> {
        self.contender.grants(owners)
    }
}
