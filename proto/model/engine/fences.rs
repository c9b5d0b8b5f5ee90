//! Records granted fences, for comparison with later grants.

/// Fences granted, or only the highest of each mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Fences {
    exclusive: Vec<u64>,
    shared: Vec<u64>,
}

impl Fences {
    /// Whether no fence has been granted.
    pub(crate) fn are_none(&self) -> bool {
        self.exclusive.is_empty() && self.shared.is_empty()
    }

    /// Whether `fence` was granted to a lease that conflicts with the given mode.
    pub(crate) fn have(&self, fence: u64, is_shared: bool) -> bool {
        self.rivals(is_shared).any(|other| other == fence)
    }

    /// Returns the highest fence of any lease that conflicts with the given mode, or 0.
    pub(crate) fn highest(&self, is_shared: bool) -> u64 {
        self.rivals(is_shared).max().unwrap_or(0)
    }

    /// Records a fence. With `is_alone`, keeps only the highest one, which stands for all.
    pub(crate) fn record(&mut self, fence: u64, is_shared: bool, is_alone: bool) {
        let fences = if is_shared {
            &mut self.shared
        } else {
            &mut self.exclusive
        };
        fences.push(fence);
        fences.sort_unstable();
        if is_alone {
            fences.drain(..fences.len() - 1);
        }
    }

    fn rivals(&self, is_shared: bool) -> impl Iterator<Item = u64> {
        let readers = self.shared.iter().filter(move |_| !is_shared);
        self.exclusive.iter().chain(readers).copied()
    }
}
