//! Calls for permits that poll, instead of taking a place in the lane and the queue (U8).
//!
//! As for a lock, a router's callers take turns at polling, so their number hardly adds to the load.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::acquire::permits::call::AcquirePermitCall;
use crate::clock;
use crate::error::Error;
use crate::lease::guard::Guard;
use crate::proto::lease::Key;
use crate::runtime::shrink::shrink_if_sparse;

/// How often a caller tries out of turn, in case the one whose turn it is is slower, or is not being polled.
const OUT_OF_TURN_INTERVAL: Duration = Duration::from_secs(1);

/// Held by the caller that polls.
type Turn = tokio::sync::Mutex<()>;

/// The polling callers of one router, by semaphore and weight.
#[derive(Default)]
pub(super) struct Pollers(Mutex<HashMap<(Key, u16), Arc<Turn>>>);

impl Pollers {
    /// Repeats attempts until `call` has its permits or is out of time.
    pub(super) async fn poll(
        &self,
        call: &AcquirePermitCall,
        attempts: &mut u32,
    ) -> Result<Vec<Guard>, Error> {
        let id = (call.semaphore.clone(), call.weight);
        let turn = Arc::clone(self.0.lock().entry(id.clone()).or_default());
        let turn = DropGuard::new(turn, |turn| {
            let mut all = self.0.lock();
            drop(turn);
            if all.get(&id).is_some_and(|it| Arc::strong_count(it) == 1) {
                all.remove(&id);
                shrink_if_sparse(&mut all);
            }
        });
        poll_in_turn(call, &turn, attempts).await
    }
}

async fn poll_in_turn(
    call: &AcquirePermitCall,
    turn: &Turn,
    attempts: &mut u32,
) -> Result<Vec<Guard>, Error> {
    let (leases, retry, deadline) = (&call.each.leases, call.each.retry, call.limits.deadline);
    let (mut pacer, mut before) = (retry.pacer(), None);
    let (mut next_turn, mut own_turn) = (pin!(turn.lock()), None);
    loop {
        let mut made = 0;
        let taken = call.take_free(&mut made, &mut call.clone()).await;
        *attempts += made;
        let failed = match taken? {
            Ok(guards) => return Ok(guards),
            Err(refused) => refused.failed,
        };
        let is_first = before.is_none();
        let earlier = before.filter(|_| failed.is_less_specific(&call.limits));
        let error = earlier.unwrap_or(failed.error);
        if !error.is_transient() || call.is_out_of_time() {
            return Err(error);
        }
        let _waiting = leases.counters().waiting.enter();
        if is_first {
            own_turn = turn.try_lock().ok();
        }
        if own_turn.is_none() {
            let until = clock::now()
                + retry
                    .retry_delay
                    .unwrap_or_default()
                    .max(OUT_OF_TURN_INTERVAL);
            let until = deadline.map_or(until, |it| it.min(until));
            own_turn = leases
                .suspended(clock::within(Some(until), &mut next_turn))
                .await?;
        } else {
            let pause = pacer.wait(
                leases.lifecycle(),
                &failed.view_nodes,
                &[],
                &failed.conflict,
                deadline,
            );
            if !leases.suspended(pause).await? {
                return Err(error);
            }
        }
        before = Some(error);
    }
}
