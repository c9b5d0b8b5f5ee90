//! The names by which an application divides the metrics of its calls.

use std::sync::OnceLock;

use crate::telemetry::handles::METRICS_ENABLED;

/// The number of classes of a process, including [`Class::NONE`] and [`Class::OTHER`]. Each adds about 50 time
/// series for every kind of lock that it is used with.
pub(super) const MAX_CLASSES: usize = 32;

/// The names of the classes between those two, in the order of their first use.
static NAMES: [OnceLock<Box<str>>; MAX_CLASSES - 2] = [const { OnceLock::new() }; _];

/// A value of the label `class`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Class(u8);

impl Class {
    /// The class of calls that name none. Their metrics have no such label.
    pub(crate) const NONE: Self = Self(0);

    /// Stands for every name beyond the limit.
    pub(crate) const OTHER: Self = Self(MAX_CLASSES as u8 - 1);

    /// Returns the class with this name, or `None` if there is no room for another class.
    pub(crate) fn named(name: &str) -> Option<Self> {
        if !METRICS_ENABLED || name.is_empty() {
            return Some(Self::NONE);
        }
        if Some(name) == Self::OTHER.name() {
            return Some(Self::OTHER);
        }
        let is_own = |slot: &OnceLock<Box<str>>| **slot.get_or_init(|| name.into()) == *name;
        Some(Self(NAMES.iter().position(is_own)? as u8 + 1))
    }

    pub(super) fn index(self) -> usize {
        self.0.into()
    }

    pub(super) fn name(self) -> Option<&'static str> {
        match self {
            Self::NONE => None,
            Self::OTHER => Some("other"),
            _ => NAMES[self.index() - 1].get().map(|name| &**name),
        }
    }
}
