//! Uses a third-party checker to verify that a key's leases are linearizable as one lock with
//! increasing fences.

use todc_utils::{Action, History, Specification, WGLChecker};

use crate::checker::entities::Call;
use crate::history::Time;

/// The number of leases checked together. Memory use is quadratic in this number.
const WINDOW: usize = 64;

/// The grant of a lease with this fence, or the moment its holder stops relying on it.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Grant(u64),
    End(u64),
}

/// The specification: at most one holder at a time, each with a higher fence.
struct Lock;

impl Specification for Lock {
    /// The current holder's fence, and the highest fence so far.
    type State = (Option<u64>, u64);
    type Operation = Operation;

    fn init() -> Self::State {
        (None, 0)
    }

    fn apply(operation: &Operation, &(holder, highest): &Self::State) -> (bool, Self::State) {
        match *operation {
            Operation::Grant(fence) => (
                holder.is_none() && fence > highest,
                (Some(fence), fence.max(highest)),
            ),
            Operation::End(fence) => (holder == Some(fence), (None, highest)),
        }
    }
}

/// Whether a key's leases, given in grant order, are linearizable as a lock.
pub(super) fn is_lock(leases: &[&Call]) -> bool {
    // A lease that was over when it was granted had no holder.
    let leases: Vec<&Call> = leases
        .iter()
        .copied()
        .filter(|lease| lease.done < lease.end())
        .collect();
    // Each window begins with the last lease of the one before: if that one is in order,
    // no earlier lease ends later, or has a higher fence.
    let windows = (0..leases.len()).step_by(WINDOW).map(|first| {
        let end = leases.len().min(first + WINDOW);
        &leases[first.saturating_sub(1)..end]
    });
    let mut histories = windows.map(history);
    histories.all(WGLChecker::<Lock>::is_linearizable)
}

fn history(leases: &[&Call]) -> History<Operation> {
    let mut events: Vec<(Time, usize, Action<Operation>)> = Vec::new();
    for (index, lease) in leases.iter().enumerate() {
        let (grant, end) = (Operation::Grant(lease.fence), Operation::End(lease.fence));
        let over = lease.end();
        // A call and its end are modeled as operations of different processes. The end is
        // instantaneous, and comes first if two events have the same time.
        events.extend([
            (over, 2 * index + 1, Action::Call(end)),
            (over, 2 * index + 1, Action::Response(end)),
            (lease.asked, 2 * index, Action::Call(grant)),
            (lease.done, 2 * index, Action::Response(grant)),
        ]);
    }
    let is_grant = |process: usize| process.is_multiple_of(2);
    events.sort_by_key(|&(at, process, _)| (at, is_grant(process)));
    let actions = events.into_iter();
    History::from_actions(
        actions
            .map(|(_, process, action)| (process, action))
            .collect(),
    )
}
