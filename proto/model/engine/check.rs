//! Explores a scenario, and asserts its claims.

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use crate::engine::scenario::Scenario;
use crate::engine::world::Explored;

fn limits(scenario: &Scenario) -> String {
    let Scenario {
        nodes,
        replicas,
        attempts: [a, b],
        extends: [x, y],
        ttl,
        horizon,
        repeats,
        drops,
        late,
        slow,
        losses,
        coordinators,
        ..
    } = scenario;
    let coordinators = coordinators.len();
    format!(
        "{replicas} of {nodes} nodes, attempts {a}+{b}, extends {x}+{y}, ttl {ttl}, ticks {horizon}, \
         lost {drops}, late {late}, slow {slow}, repeated {repeats}, losses {losses}, coordinators {coordinators}"
    )
}

/// Explores everything within the bounds, and prints a row of the table.
pub(crate) fn holds(scenario: Scenario) {
    let begun = Instant::now();
    let row = format!("{:38} {}", scenario.name, limits(&scenario));
    let checker = Explored::new(scenario)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        // The frontier of a breadth-first search does not fit in memory for the largest scenarios.
        .spawn_dfs()
        .join();
    checker.assert_properties();
    println!(
        "{row:166} {:>8} states {:>5.1} s",
        checker.unique_state_count(),
        begun.elapsed().as_secs_f64()
    );
}

macro_rules! each_holds {
    ($($(#[$attribute:meta])* $test:ident: $scenario:ident,)*) => {
        $(#[test]
        $(#[$attribute])*
        fn $test() {
            crate::engine::check::holds($scenario);
        })*
    };
}
pub(crate) use each_holds;
