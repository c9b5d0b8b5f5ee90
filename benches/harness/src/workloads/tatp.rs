//! TATP, the benchmark of a telephone network's register: many short transactions on
//! single subscribers, most of which only read. From the "TATP Benchmark Description",
//! <https://tatpbenchmark.sourceforge.net/TATP_Description.pdf>.

use rand::{Rng, RngExt};

use super::{Kind, Rows, Workload, drawn, uneven};

const SUBSCRIBERS: u32 = 100_000;

/// The specification's NURand mask for up to a million subscribers.
const MASK: u32 = 65_535;

/// Types of access record and of special facility per subscriber.
const TYPES: u32 = 4;

/// Start times of a call forwarding: hours 0, 8 and 16.
const STARTS: u32 = 3;

const ACCESS_INFO: u32 = SUBSCRIBERS;
const SPECIAL_FACILITY: u32 = ACCESS_INFO + SUBSCRIBERS * TYPES;
const CALL_FORWARDING: u32 = SPECIAL_FACILITY + SUBSCRIBERS * TYPES;
const ROWS: u32 = CALL_FORWARDING + SUBSCRIBERS * TYPES * STARTS;

pub(super) const WORKLOAD: Workload = Workload {
    name: "TATP",
    rows: ROWS,
    draw: |random| drawn(&KINDS, random),
};

const KINDS: [Kind; 7] = [
    (35, get_subscriber_data),
    (10, get_new_destination),
    (35, get_access_data),
    (2, update_subscriber_data),
    (14, update_location),
    (2, insert_call_forwarding),
    (2, delete_call_forwarding),
];

fn subscriber(random: &mut dyn Rng) -> u32 {
    uneven(random, MASK, SUBSCRIBERS)
}

fn facility(subscriber: u32, kind: u32) -> u32 {
    SPECIAL_FACILITY + subscriber * TYPES + kind
}

fn forwarding(subscriber: u32, kind: u32, start: u32) -> u32 {
    CALL_FORWARDING + (subscriber * TYPES + kind) * STARTS + start
}

fn get_subscriber_data(random: &mut dyn Rng) -> Rows {
    Rows::new([subscriber(random)], [])
}

/// Reads the facility, and each forwarding that has begun.
fn get_new_destination(random: &mut dyn Rng) -> Rows {
    let (subscriber, kind) = (subscriber(random), random.random_range(0..TYPES));
    let begun = 0..=random.random_range(0..STARTS);
    let forwardings = begun.map(|start| forwarding(subscriber, kind, start));
    Rows::new(forwardings.chain([facility(subscriber, kind)]), [])
}

fn get_access_data(random: &mut dyn Rng) -> Rows {
    let record = subscriber(random) * TYPES + random.random_range(0..TYPES);
    Rows::new([ACCESS_INFO + record], [])
}

fn update_subscriber_data(random: &mut dyn Rng) -> Rows {
    let subscriber = subscriber(random);
    let facility = facility(subscriber, random.random_range(0..TYPES));
    Rows::new([], [subscriber, facility])
}

fn update_location(random: &mut dyn Rng) -> Rows {
    Rows::new([], [subscriber(random)])
}

/// Reads the subscriber and all of its facilities first.
fn insert_call_forwarding(random: &mut dyn Rng) -> Rows {
    let subscriber = subscriber(random);
    let facilities = (0..TYPES).map(|kind| facility(subscriber, kind));
    Rows::new(
        facilities.chain([subscriber]),
        [any_forwarding(subscriber, random)],
    )
}

fn delete_call_forwarding(random: &mut dyn Rng) -> Rows {
    let subscriber = subscriber(random);
    Rows::new([subscriber], [any_forwarding(subscriber, random)])
}

fn any_forwarding(subscriber: u32, random: &mut dyn Rng) -> u32 {
    let kind = random.random_range(0..TYPES);
    forwarding(subscriber, kind, random.random_range(0..STARTS))
}

#[cfg(test)]
mod tests {
    use super::super::tests::check_mix;
    use super::*;

    #[test]
    fn the_mix_is_that_of_the_description() {
        let expected = [
            ("GET_SUBSCRIBER_DATA", 0.35),
            ("GET_NEW_DESTINATION", 0.10),
            ("GET_ACCESS_DATA", 0.35),
            ("UPDATE_SUBSCRIBER_DATA", 0.02),
            ("UPDATE_LOCATION", 0.14),
            ("INSERT_CALL_FORWARDING", 0.02),
            ("DELETE_CALL_FORWARDING", 0.02),
        ];
        check_mix(&WORKLOAD, expected, |rows| {
            match (&rows.read[..], &rows.written[..]) {
                ([row], []) if *row < ACCESS_INFO => "GET_SUBSCRIBER_DATA",
                ([_], []) => "GET_ACCESS_DATA",
                ([_, _, ..], []) => "GET_NEW_DESTINATION",
                ([], [_]) => "UPDATE_LOCATION",
                ([], [_, _]) => "UPDATE_SUBSCRIBER_DATA",
                ([_], [_]) => "DELETE_CALL_FORWARDING",
                ([_, _, _, _, _], [_]) => "INSERT_CALL_FORWARDING",
                _ => "none",
            }
        });
    }
}
