//! The judgement of a checker that others wrote: whether the leases of a key are
//! linearizable as those of one lock whose fences rise.

use todc_utils::{Action, History, Specification, WGLChecker};

use crate::checker::entities::Call;
use crate::checker::eras::RankedFence;
use crate::history::Time;

/// Leases that are judged together: the memory that takes grows with their square.
const WINDOW: usize = 64;

/// The grant of a lease with this fence, or the end of its holder's belief in it.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Grant(RankedFence),
    End(RankedFence),
}

/// A lock that has one holder at most, and a higher fence for each.
struct Lock;

impl Specification for Lock {
    /// The fence of the holder, and the highest of all.
    type State = (Option<RankedFence>, RankedFence);
    type Operation = Operation;

    fn init() -> Self::State {
        (None, RankedFence::default())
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

/// Whether leases of one key, in the order of their grants, are those of a lock.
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
        // A call and its end are operations of different processes. The end is a moment;
        // of two events of one moment, it is the first.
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
