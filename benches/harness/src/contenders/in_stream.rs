//! Runs all calls of a contender in one spawned task, as the guide does for many keys.

use std::sync::Arc;

use crate::Fault;
use crate::checker::Faults;
use crate::load::{Boxed, Contender, Load, Turn};

pub(crate) struct InStream(pub(crate) Arc<dyn Contender>);

impl Contender for InStream {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        self.0.turn_in_stream(load)
    }

    /// The contender takes turns with separate tasks too, and reports all of its faults there.
    fn faults(&self) -> Faults {
        Faults::default()
    }

    fn hottest_share(&self, tasks: usize) -> f64 {
        self.0.hottest_share(tasks)
    }
}
