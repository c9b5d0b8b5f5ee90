//! How a call for permits waits (U8).

use futures_util::future::BoxFuture;

use crate::acquire::call::{AcquireCall, Turn};
use crate::acquire::permits::call::AcquirePermitCall;
use crate::acquire::permits::dispatcher;
use crate::acquire::retry::Limits;
use crate::acquire::waiting::in_order::{self, Attempted, Attempts};
use crate::acquire::waiting::lane::{Demand, Lane, Served};
use crate::acquire::waiting::{Arrival, Tries};
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::lease::local_queue::QueueId;

impl AcquirePermitCall {
    /// Takes free permits directly, unless others wait for them. Otherwise waits in the lane.
    pub(super) async fn win(&self, tries: &mut Tries) -> Result<Vec<Guard>, Error> {
        loop {
            self.limit(&self.each.leases.nodes())?;
            let mut refusal = None;
            // A direct attempt would keep the permits of a slow consumer idle.
            if tries.misses == 0 {
                match self.attempt_unless_queued(&mut tries.attempts).await? {
                    Ok(guards) => return Ok(guards),
                    Err(Some(it)) if self.is_out_of_time() || !it.error.is_transient() => {
                        return Err(it.error);
                    }
                    Err(failed) => refusal = failed,
                }
            }
            let caller = Arrival::with_turn(None, refusal).join(self.clone(), *tries);
            match caller.wait(tries).await? {
                Some(Served::Grant((guards, _turn))) => return Ok(guards),
                // The call was not polled in its turn.
                _ if self.is_out_of_time() => {
                    let taken = self.without_deadline().take(&mut tries.attempts).await?;
                    return taken.map_err(|failed| failed.error);
                }
                _ => {}
            }
        }
    }
}

impl Demand for AcquirePermitCall {
    /// A caller that polls also gets the lane's turn, so the next one attempts when it has run.
    type Grant = (Vec<Guard>, Turn);

    fn call(&self) -> AcquireCall<'_> {
        self.call_for(&self.semaphore)
    }

    /// Calls that poll pass all others (U8). Those of one weight and a similar delay share a lane, so their
    /// number hardly adds to the load.
    fn queue_id(&self) -> QueueId {
        let queue_id = self.each.leases.queues.queue_id(&self.queue());
        if self.is_batched() {
            queue_id
        } else {
            queue_id.variant(self.each.retry.delay_class() << 16 | u64::from(self.weight))
        }
    }

    fn is_batched(&self) -> bool {
        self.each.retry.retry_delay.is_none()
    }

    fn serve<'a>(&'a self, lane: &'a Lane<Self>) -> BoxFuture<'a, ()> {
        if self.is_batched() {
            Box::pin(dispatcher::serve_all(self, lane))
        } else {
            Box::pin(in_order::serve(lane))
        }
    }
}

impl Attempts for AcquirePermitCall {
    async fn attempt(&self, _: Limits, _: bool) -> Attempted<Self::Grant> {
        Ok(self.take(&mut 0).await?.map(|guards| (guards, None)))
    }

    fn hand_over(&self, (guards, _): Self::Grant, turn: Turn) -> Result<Self::Grant, Error> {
        Ok((guards, turn))
    }
}
