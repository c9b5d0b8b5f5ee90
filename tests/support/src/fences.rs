//! Fencing tokens in relation to views and to the clock.

use std::time::Duration;

use ringlock::Fence;
use ringlock_proto::membership::token_clock;
use ringlock_proto::membership::view::View;

/// Returns true if `fence` was granted under `view`.
pub fn is_fence_of(view: &View, fence: Fence) -> bool {
    view.fences().count_of(fence).is_some()
}

/// Returns the fence that the token clock reaches this many `hours` after `fence`.
pub fn hours_above(fence: Fence, hours: u64) -> Fence {
    let lead = token_clock::advance(Duration::from_secs(3_600 * hours));
    Fence::try_from(fence.get() + lead).expect("a fence")
}
