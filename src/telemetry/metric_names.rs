//! The definitions of all metrics. Registration, descriptions and the table in
//! [`guide::reference`](crate::guide::reference) all follow this list.

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A label and its values; the list is empty for a label whose values the
/// application chooses.
pub(crate) type Label = (&'static str, &'static [&'static str]);

/// One metric.
#[derive(Debug)]
#[cfg_attr(
    not(feature = "metrics"),
    expect(dead_code, reason = "only read to register and describe the metrics")
)]
pub(crate) struct Metric {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) labels: &'static [Label],
    pub(crate) text: &'static str,
}

/// One value per node of the cluster.
pub(crate) const NODE: Label = ("node", &[]);

/// The kinds of [`LockKind`](super::metrics::LockKind), in its order.
pub(crate) const KIND: Label = ("kind", &["lock", "reader", "permit", "election"]);

/// The [`class`](crate::Acquire::class) of a call. A call without one has no such label.
pub(crate) const CLASS: Label = ("class", &[]);

macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal [$($label:expr),*] $text:literal;)*) => {
        $(
            #[cfg_attr(
                not(all(feature = "redis", feature = "metrics")),
                allow(dead_code, reason = "some metrics are recorded only with the features `redis` and `metrics`")
            )]
            pub(crate) const $constant: Metric = Metric {
                name: $name,
                kind: Kind::$kind,
                labels: &[$($label),*],
                text: $text,
            };
        )*

        /// All metrics.
        #[cfg(feature = "metrics")]
        pub(crate) const ALL: &[Metric] = &[$($constant),*];
    };
}

metrics! {
    ACQUIRES = Counter "ringlock_acquires_total"
        [KIND, CLASS, ("outcome", &["granted", "contended", "timed_out", "no_quorum", "refused", "abandoned"])]
        "completed calls: `acquire`, `try_acquire`, `acquire_all`, `try_acquire_some`, and each key of `acquire_many`";
    ACQUIRE_WAIT = Histogram "ringlock_acquire_wait_seconds" [KIND, CLASS]
        "time from an acquire call to its grant, for successful calls";
    ATTEMPTS = Counter "ringlock_attempts_total" [("outcome", &["granted", "contended", "failed"])]
        "acquire attempts sent to the nodes, by outcome";
    WRITE_BACKS = Counter "ringlock_write_backs_total" []
        "grants that needed a second round trip for the fencing token";
    WAITING = Gauge "ringlock_waiting" []
        "calls waiting in the process's local queue or for another holder";
    HELD = Gauge "ringlock_held" [KIND, CLASS]
        "leases currently held";
    OLDEST = Gauge "ringlock_oldest_lease_seconds" [KIND, CLASS]
        "age of the process's oldest lease at its last renewal; 0 from its end until another is renewed";
    HOLD = Histogram "ringlock_hold_seconds" [KIND, CLASS]
        "time from a grant to the end of its lease, for any reason";
    RETAINED = Counter "ringlock_retained_total" [("end", &["reused", "recalled", "released"])]
        "leases retained by the process after release, by outcome: reused by the next caller, recalled by another process, or released after a timeout";
    LOST = Counter "ringlock_lost_total" [("reason", &["expired", "taken_over", "gone", "max_hold"])]
        "leases lost before their holder released them";
    EXTENDS = Counter "ringlock_extends_total" [("outcome", &["extended", "unchanged", "lost"])]
        "lease extensions, manual and automatic";
    RELEASES = Counter "ringlock_releases_total" [("outcome", &["in_time", "too_late"])]
        "releases, by whether the lease was still valid on the holder's clock";
    GONE = Counter "ringlock_gone_total" []
        "releases of valid leases that found too many entries missing, after a manual deletion or a clock step";
    GIVEN_UP = Counter "ringlock_releases_given_up_total" []
        "releases that did not reach their node before the entry's ttl expired";
    EPOCH = Gauge "ringlock_epoch" []
        "epoch of the view that the router uses";
    VIEW_JOINT = Gauge "ringlock_view_joint" []
        "1 while a membership change is in progress";
    NODE_STATE = Gauge "ringlock_node_state"
        [NODE, ("state", &["serving", "behind", "quarantined", "absent", "silent"])]
        "1 for the state that the router last saw the node in, 0 for the others";
    NODE_FAILED_OVER = Gauge "ringlock_node_failed_over" [NODE]
        "1 while an automatic failover has given the node's keys to other nodes";
    NODE_REQUESTS = Counter "ringlock_node_requests_total"
        [NODE, ("request", &["acquire", "extend", "release"])]
        "lock requests submitted to the node";
    NODE_ERRORS = Counter "ringlock_node_errors_total"
        [NODE, ("kind", &["unreachable", "timeout", "overloaded", "denied", "unsuitable",
            "lost_data", "wrong_type", "protocol", "closed", "clock_stepped", "not_ready",
            "evicting"])]
        "lock requests to the node that got no reply";
    ROUND_TRIP = Histogram "ringlock_node_round_trip_seconds" [NODE]
        "time from submitting a request to the node until its reply, including queue time";
    NODE_CONNECTED = Gauge "ringlock_node_connected" [NODE]
        "1 while the server is connected and eligible to hold locks";
    CONNECTIONS_LOST = Counter "ringlock_node_connections_lost_total" [NODE]
        "connections to the server that were lost";
    BATCH_SIZE = Histogram "ringlock_batch_size" [NODE]
        "requests per batch sent to the server";
    QUEUE = Gauge "ringlock_queue" [NODE]
        "requests queued for the server";
    DELAY = Histogram "ringlock_delay_seconds" []
        "scheduling latency of the process: more than a few tens of milliseconds indicates CPU starvation";
}

/// Histogram buckets for durations in seconds, ranging from a round trip to a long hold.
#[cfg(feature = "metrics")]
const SECONDS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 60.0, 600.0,
];

/// Histogram buckets for batch sizes.
#[cfg(feature = "metrics")]
const REQUESTS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0];

/// Returns the name and recommended buckets of each histogram that routers report. A Prometheus
/// exporter needs these: see the [guide](crate::guide::operations#monitoring).
#[cfg(feature = "metrics")]
pub fn histogram_buckets() -> impl Iterator<Item = (&'static str, &'static [f64])> {
    let histograms = ALL.iter().filter(|metric| metric.kind == Kind::Histogram);
    histograms.map(|metric| {
        if metric.is_in_seconds() {
            (metric.name, SECONDS)
        } else {
            (metric.name, REQUESTS)
        }
    })
}

impl Metric {
    /// Returns true if the metric's name marks its unit as seconds.
    #[cfg(feature = "metrics")]
    pub(crate) fn is_in_seconds(&self) -> bool {
        self.name.ends_with("_seconds")
    }
}

#[cfg(all(test, feature = "metrics"))]
mod tests {
    use super::*;

    const CHAPTER: &str = include_str!("../../docs/guide/reference.md");

    fn row(metric: &Metric) -> String {
        let kind = format!("{:?}", metric.kind).to_lowercase();
        let labels = metric.labels.iter().map(|(name, values)| {
            let values: Vec<String> = values.iter().map(|value| format!("`{value}`")).collect();
            if values.is_empty() {
                format!("`{name}`")
            } else {
                format!("`{name}`: {}", values.join(", "))
            }
        });
        let labels = labels.collect::<Vec<_>>().join("; ");
        format!(
            "| `{}` | {kind} | {labels} | {} |",
            metric.name, metric.text
        )
    }

    #[test]
    fn the_guide_has_every_metric_and_no_other() {
        let rows: Vec<String> = ALL.iter().map(row).collect();
        let reported: Vec<&str> = CHAPTER
            .lines()
            .filter(|line| line.starts_with("| `ringlock_"))
            .collect();
        assert_eq!(reported, rows, "the rows should be\n{}", rows.join("\n"));
    }

    #[test]
    fn names_are_as_prometheus_wants_them() {
        for metric in ALL {
            assert!(metric.name.starts_with("ringlock_"), "{metric:?}");
            let is_total = metric.name.ends_with("_total");
            assert_eq!(is_total, metric.kind == Kind::Counter, "{metric:?}");
            let same = ALL.iter().filter(|other| other.name == metric.name);
            assert_eq!(same.count(), 1, "{metric:?}");
        }
    }
}
