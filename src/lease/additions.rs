//! Waits for the permits or shared leases that a router is adding to its cluster (P12).

use crate::clock;
use crate::cluster::nodes::ViewNodes;
use crate::error::Error;
use crate::lease::leases::Leases;
use crate::proto::membership::additions::Pending;
use crate::proto::time::Instant;

impl Leases {
    /// Returns the result of `read` for the first view in which that is not pending.
    ///
    /// # Errors
    /// [`Error::NotReady`] at `deadline`, and the errors that keep the router from following its cluster.
    pub(crate) async fn when_added<T>(
        &self,
        deadline: Instant,
        read: impl Fn(&ViewNodes) -> Result<T, Pending>,
    ) -> Result<T, Error> {
        loop {
            let nodes = self.nodes();
            match read(&nodes) {
                Ok(found) => return Ok(found),
                Err(Pending) if clock::now() >= deadline => return Err(nodes.pending_error()),
                Err(Pending) => {}
            }
            let outcome = nodes.refresh.poll(Some(deadline)).await;
            self.lifecycle().check()?;
            let error = outcome.and_then(|it| it.error);
            error.filter(|it| !it.is_transient()).map_or(Ok(()), Err)?;
        }
    }
}

impl ViewNodes {
    /// Returns the error for a call that needs an addition which this view lacks.
    pub(crate) fn pending_error(&self) -> Error {
        let why = match self.view.next() {
            Some(_) => "a membership change is still in progress",
            None => "no majority of the nodes has voted for them yet",
        };
        Error::not_ready(&format!(
            "the permits or shared leases that it has asked for are missing, because {why}: see `ringlock status`"
        ))
    }
}
