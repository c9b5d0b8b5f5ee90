//! The reported metrics match the guide.
//!
//! Each test runs on one thread, with thread-local recorders: the
//! current exporter, and the last one that supports `metrics` 0.24.

use std::collections::{BTreeMap, BTreeSet};

use metrics::{Key, KeyName, Metadata, SharedString, Unit};
use metrics_exporter_prometheus::PrometheusHandle;
use ringlock::{Error, Init, Loss, MemoryNode, Router, RouterBuilder};

use ringlock_test_support::{
    BRIEF_TTL, KEY, RENEWED_TTL, RedisServer, TEST_TIMEOUT, eventually, is_waiting, ms, name,
    wait_until,
};

/// What the recorders have recorded so far.
struct Record {
    newest: PrometheusHandle,
    previous: metrics_exporter_prometheus_0_18::PrometheusHandle,
}

impl Record {
    /// Every series and its value, which are the same on both exporters' pages.
    #[track_caller]
    fn series(&self) -> BTreeMap<String, f64> {
        let mut newest = BTreeMap::new();
        // A background task may report between the two readings.
        wait_until(TEST_TIMEOUT, "both exporters agree", || {
            newest = series(&self.newest.render());
            let previous = series(&self.previous.render());
            // Each exporter adds a histogram's values up in an order of its own.
            newest.keys().eq(previous.keys())
                && newest
                    .iter()
                    .all(|(series, value)| (value - previous[series]).abs() < 1e-9)
        });
        newest
    }

    #[track_caller]
    fn value(&self, series: &str) -> f64 {
        let all = self.series();
        *all.get(series)
            .unwrap_or_else(|| panic!("no {series} in {all:#?}"))
    }

    /// The names and kinds of the registered metrics.
    fn kinds(&self) -> BTreeMap<String, String> {
        let newest = kinds(&self.newest.render());
        assert_eq!(newest, kinds(&self.previous.render()));
        newest
    }
}

fn series(page: &str) -> BTreeMap<String, f64> {
    let lines = page
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty());
    let series = lines.map(|line| {
        let (series, value) = line.rsplit_once(' ').unwrap();
        (series.into(), value.parse().unwrap())
    });
    series.collect()
}

fn kinds(page: &str) -> BTreeMap<String, String> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let types = types.map(|line| line.split_once(' ').unwrap());
    types
        .map(|(name, kind)| (name.into(), kind.into()))
        .collect()
}

/// The recorder of an exporter, with the buckets that ringlock has for its histograms.
macro_rules! recorder {
    ($exporter:ident) => {{
        let builder = $exporter::PrometheusBuilder::new();
        let buckets = ringlock::histogram_buckets();
        let builder = { buckets }.fold(builder, |builder, (metric, buckets)| {
            let metric = $exporter::Matcher::Full(metric.into());
            builder.set_buckets_for_metric(metric, buckets).unwrap()
        });
        builder.build_recorder()
    }};
}

/// Runs `scene` with the recorders of both exporters.
fn recorded(scene: impl AsyncFnOnce(Record)) {
    let newest = recorder!(metrics_exporter_prometheus);
    let previous = recorder!(metrics_exporter_prometheus_0_18);
    let record = Record {
        newest: newest.handle(),
        previous: previous.handle(),
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    metrics::with_local_recorder(&newest, || {
        metrics_0_24::with_local_recorder(&previous, || runtime.block_on(scene(record)));
    });
}

/// The rows of the guide's table: name, kind, labels.
fn documented() -> Vec<(String, String, String)> {
    let chapter = include_str!("../../../docs/guide/reference.md");
    let rows = chapter
        .lines()
        .filter(|line| line.starts_with("| `ringlock_"));
    let rows = rows.map(|row| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        (
            cells[1].trim_matches('`').into(),
            cells[2].into(),
            cells[3].into(),
        )
    });
    rows.collect()
}

fn in_memory(nodes: &[MemoryNode], replicas: usize) -> RouterBuilder {
    let builder = Router::builder().replicas(replicas).ttl(ms(500));
    nodes
        .iter()
        .cloned()
        .fold(builder, RouterBuilder::memory_node)
}

fn nodes(count: usize) -> Vec<MemoryNode> {
    (0..count)
        .map(|index| MemoryNode::new(name(index)))
        .collect()
}

#[test]
fn registered_metrics_match_the_guide() {
    recorded(async |record| {
        let server = RedisServer::start();
        let router = Router::builder().node("a", server.url()).init(Init::Now);
        let router = router.connect().await.unwrap();
        router.acquire(KEY).await.unwrap().release().await.unwrap();
        // The keys of labels, by metric.
        let mut labels: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for series in record.series().into_keys() {
            let (name, rest) = series.split_once('{').unwrap_or((&series, ""));
            let is_part = |suffix: &str| name.strip_suffix(suffix);
            let name = is_part("_bucket")
                .or(is_part("_sum"))
                .or(is_part("_count"))
                .unwrap_or(name);
            let pairs = rest
                .trim_end_matches('}')
                .split(',')
                .filter(|pair| !pair.is_empty());
            let own = labels.entry(name.into()).or_default();
            own.extend(
                pairs
                    .filter(|pair| !pair.starts_with("le="))
                    .map(Into::into),
            );
        }
        let kinds = record.kinds();
        let documented = documented();
        assert!(documented.len() > 20, "{documented:?}");
        let names: BTreeSet<&String> = documented.iter().map(|(name, ..)| name).collect();
        assert_eq!(kinds.keys().collect::<BTreeSet<_>>(), names);
        for (name, kind, cell) in &documented {
            assert_eq!(&kinds[name], kind, "{name}");
            let mut expected = BTreeSet::new();
            for label in cell
                .split(';')
                .map(str::trim)
                .filter(|label| !label.is_empty())
            {
                let mut words = label.split('`').skip(1).step_by(2);
                let label = words.next().unwrap();
                match label {
                    "node" => drop(expected.insert("node=\"a\"".to_owned())),
                    _ => expected.extend(words.map(|value| format!("{label}=\"{value}\""))),
                }
            }
            assert_eq!(labels[name], expected, "{name}");
        }
    });
}

#[test]
fn calls_count_by_how_they_end() {
    recorded(async |record| {
        let nodes = nodes(3);
        let router = in_memory(&nodes, 3).connect().await.unwrap();
        let ended = |outcome| {
            record.value(&format!(
                "ringlock_acquires_total{{kind=\"lock\",outcome=\"{outcome}\"}}"
            ))
        };
        let of_locks = |name| record.value(&format!("{name}{{kind=\"lock\"}}"));
        let guard = router.acquire(KEY).ttl(ms(30_000)).await.unwrap();
        assert_eq!(ended("granted"), 1.0);
        assert_eq!(of_locks("ringlock_acquire_wait_seconds_count"), 1.0);
        assert_eq!((router.stats().held, of_locks("ringlock_held")), (1, 1.0));

        assert!(matches!(
            router.try_acquire(KEY).await,
            Err(Error::Contended { .. })
        ));
        assert_eq!(ended("contended"), 1.0);
        let waited = router.acquire(KEY).wait(ms(20)).await;
        assert!(waited.is_err_and(|error| error.is_contention()));
        assert_eq!(ended("timed_out"), 1.0);
        {
            let waiting = tokio::time::timeout(ms(20), router.acquire(KEY).into_future());
            tokio::pin!(waiting);
            assert!(is_waiting(&mut waiting).await);
            assert_eq!(
                (router.stats().waiting, record.value("ringlock_waiting")),
                (1, 1.0)
            );
            assert!(waiting.await.is_err());
        }
        assert_eq!(ended("abandoned"), 1.0);
        assert_eq!(
            (router.stats().waiting, record.value("ringlock_waiting")),
            (0, 0.0)
        );
        assert!(router.acquire("").await.is_err());
        assert!(router.acquire_all([""; 0]).await.is_err());
        assert_eq!(ended("refused"), 2.0);

        guard.release().await.unwrap();
        assert_eq!((router.stats().held, of_locks("ringlock_held")), (0, 0.0));
        assert_eq!(of_locks("ringlock_hold_seconds_count"), 1.0);
        assert_eq!(
            record.value("ringlock_releases_total{outcome=\"in_time\"}"),
            1.0
        );

        nodes[0].stop();
        nodes[1].stop();
        let waited = router.acquire(KEY).wait(ms(20)).await;
        assert!(waited.is_err_and(|error| !error.is_contention()));
        assert_eq!(ended("no_quorum"), 1.0);
        let failed = "ringlock_node_errors_total{node=\"a\",kind=\"unreachable\"}";
        assert!(record.value(failed) >= 1.0);
        assert_eq!(ended("granted"), 1.0);
    });
}

#[test]
fn leases_count_by_how_they_end() {
    recorded(async |record| {
        let nodes = nodes(1);
        let router = in_memory(&nodes, 1).connect().await.unwrap();
        let lost = |reason| record.value(&format!("ringlock_lost_total{{reason=\"{reason}\"}}"));

        let guard = router.acquire(KEY).await.unwrap();
        guard.extend().await.unwrap();
        assert_eq!(
            record.value("ringlock_extends_total{outcome=\"extended\"}"),
            1.0
        );
        nodes[0].delete(guard.key());
        // The node that owns the key no longer has the entry, and no other
        // holder has one.
        guard.extend().await.unwrap_err();
        assert_eq!((lost("gone"), lost("taken_over")), (1.0, 0.0));
        assert_eq!(
            record.value("ringlock_extends_total{outcome=\"lost\"}"),
            1.0
        );
        drop(guard);
        assert_eq!(
            record.value("ringlock_releases_total{outcome=\"too_late\"}"),
            1.0
        );

        let guard = router.acquire(KEY).ttl(BRIEF_TTL).await.unwrap();
        assert_eq!(guard.lost().await, Loss::Expired);
        assert_eq!(lost("expired"), 1.0);
        drop(guard);
        let guard = router
            .acquire(KEY)
            .max_hold(BRIEF_TTL)
            .keep_alive()
            .await
            .unwrap();
        assert_eq!(guard.lost().await, Loss::MaxHold);
        assert_eq!(lost("max_hold"), 1.0);
        drop(guard);

        let guard = router.acquire(KEY).await.unwrap();
        nodes[0].delete(guard.key());
        guard.release().await.unwrap();
        assert_eq!(record.value("ringlock_gone_total"), 1.0);
        assert_eq!(record.value("ringlock_held{kind=\"lock\"}"), 0.0);
        assert_eq!(router.stats().lost, 3);
    });
}

#[test]
#[ignore = "the oldest lease is that of the whole process"]
fn kinds_are_told_apart_and_the_oldest_lease_has_its_age() {
    recorded(async |record| {
        let builder = in_memory(&nodes(1), 1).shared_leases().permits("api/", 2);
        let router = builder.connect().await.unwrap();
        let reader = router
            .acquire(KEY)
            .shared()
            .ttl(RENEWED_TTL)
            .keep_alive()
            .await
            .unwrap();
        let _permits = router.permits("api/x").acquire().weight(2).await.unwrap();
        let _leader = router.election("leader").campaign("").await.unwrap();
        let value = |name: &str, kind: &str| record.value(&format!("{name}{{kind=\"{kind}\"}}"));
        let held = ["lock", "reader", "permit", "election"].map(|it| value("ringlock_held", it));
        assert_eq!(held, [0.0, 1.0, 2.0, 1.0]);
        let oldest = || value("ringlock_oldest_lease_seconds", "reader");
        eventually(TEST_TIMEOUT, "it has aged", || oldest() >= 2.0).await;
        let younger = router.acquire("other").shared().await.unwrap();
        younger.extend().await.unwrap();
        younger.release().await.unwrap();
        assert!(oldest() >= 2.0);
        reader.release().await.unwrap();
        wait_until(TEST_TIMEOUT, "it has ended", || oldest() == 0.0);
    });
}

/// The only test that names classes, because their limit is that of the process.
#[test]
fn a_class_has_its_own_series_up_to_the_limit() {
    recorded(async |record| {
        let builder = in_memory(&nodes(1), 1).permits("api/", 2);
        let router = builder.connect().await.unwrap();
        let partitions = router.try_acquire_some(["p/1", "p/2"]).ttl(RENEWED_TTL);
        let _partitions = partitions.keep_alive().class("partition").await.unwrap();
        let permit = router.permits("api/x").acquire().class("partition");
        let _permit = permit.await.unwrap();
        let value = |name: &str, labels: &str| record.value(&format!("{name}{{{labels}}}"));
        let own = r#"kind="lock",class="partition""#;
        assert_eq!(value("ringlock_held", own), 2.0);
        assert_eq!(
            value("ringlock_held", r#"kind="permit",class="partition""#),
            1.0
        );
        assert_eq!(value("ringlock_held", r#"kind="lock""#), 0.0);
        assert_eq!(value("ringlock_acquire_wait_seconds_count", own), 1.0);
        let has_aged = || value("ringlock_oldest_lease_seconds", own) >= 1.0;
        eventually(TEST_TIMEOUT, "it has aged", has_aged).await;
        assert_eq!(
            value("ringlock_oldest_lease_seconds", r#"kind="lock""#),
            0.0
        );

        for class in 0..100 {
            drop(
                router
                    .acquire(KEY)
                    .class(&format!("c{class}"))
                    .await
                    .unwrap(),
            );
        }
        let granted = |class| format!(r#"kind="lock",class="{class}",outcome="granted""#);
        assert_eq!(value("ringlock_acquires_total", &granted("c28")), 1.0);
        assert_eq!(value("ringlock_acquires_total", &granted("other")), 71.0);
    });
}

#[test]
fn a_skipped_key_is_no_timeout() {
    recorded(async |record| {
        let router = in_memory(&nodes(1), 1).connect().await.unwrap();
        let _busy = router.acquire("b").ttl(TEST_TIMEOUT).await.unwrap();
        let counts = || {
            let series = |it| format!(r#"ringlock_acquires_total{{kind="lock",outcome="{it}"}}"#);
            ["granted", "contended", "timed_out", "abandoned"].map(|it| record.value(&series(it)))
        };
        drop(router.acquire_many(["a", "b", "c"]).attempts(1).await);
        assert_eq!(counts(), [3.0, 1.0, 0.0, 0.0]);
        drop(router.try_acquire_some(["a", "b", "c"]).await);
        assert_eq!(counts(), [4.0, 1.0, 0.0, 0.0]);
        drop(router.acquire_many(["a", "b", "c"]).wait(ms(100)).await);
        assert_eq!(counts(), [6.0, 1.0, 1.0, 0.0]);
    });
}

#[test]
fn nodes_and_views_are_detected() {
    recorded(async |record| {
        let nodes = nodes(3);
        let short = |config: &mut ringlock::Config| config.router.view_lease = ms(200);
        let router = in_memory(&nodes, 1)
            .configure(short)
            .connect()
            .await
            .unwrap();
        let epoch = router.view().id().epoch;
        assert_eq!(record.value("ringlock_epoch"), f64::from(epoch));
        assert_eq!(record.value("ringlock_view_joint"), 0.0);
        let state = |node: &str, state: &str| {
            let series = format!("ringlock_node_state{{node=\"{node}\",state=\"{state}\"}}");
            record.value(&series)
        };
        let until = async |node, is: &str| {
            let seen = async {
                while state(node, is) != 1.0 {
                    tokio::time::sleep(ms(5)).await;
                }
            };
            tokio::time::timeout(ringlock_test_support::TEST_TIMEOUT, seen)
                .await
                .expect(is);
        };
        until("a", "serving").await;
        nodes[0].stop();
        until("a", "silent").await;
        assert_eq!(state("a", "serving"), 0.0);
        nodes[0].start();
        until("a", "serving").await;
        nodes[1].wipe();
        until("b", "quarantined").await;
        assert_eq!(state("b", "serving"), 0.0);
        drop(router);
    });
}

#[test]
fn a_server_has_its_batches_and_connections_counted() {
    recorded(async |record| {
        let mut server = RedisServer::start();
        let router = Router::builder()
            .node("a", server.url())
            .init(Init::Now)
            .ttl(ms(500));
        let router = router.connect().await.unwrap();
        let keys: Vec<String> = (0..100).map(|index| format!("k{index}")).collect();
        let guards = router.acquire_all(&keys).await.unwrap();
        guards.release().await.unwrap();
        let asked = |request| {
            let series =
                format!("ringlock_node_requests_total{{node=\"a\",request=\"{request}\"}}");
            record.value(&series)
        };
        assert_eq!((asked("acquire"), asked("release")), (100.0, 100.0));
        let of_a = |name: &str| record.value(&format!("{name}{{node=\"a\"}}"));
        assert!(of_a("ringlock_node_round_trip_seconds_count") >= 200.0);
        let (batches, requests) = (
            of_a("ringlock_batch_size_count"),
            of_a("ringlock_batch_size_sum"),
        );
        assert!(
            requests >= 200.0 && batches < requests,
            "{batches} {requests}"
        );
        assert_eq!(of_a("ringlock_queue"), 0.0);
        assert_eq!(of_a("ringlock_node_connected"), 1.0);

        server.kill();
        let reported = async {
            while of_a("ringlock_node_connections_lost_total") < 1.0 {
                tokio::time::sleep(ms(5)).await;
            }
        };
        tokio::time::timeout(ringlock_test_support::TEST_TIMEOUT, reported)
            .await
            .unwrap();
        assert_eq!(of_a("ringlock_node_connected"), 0.0);
    });
}

/// A recorder that notes on which threads its updates arrive, and whether those have a runtime.
#[derive(Clone, Default)]
struct Places(std::sync::Arc<parking_lot::Mutex<BTreeSet<(String, bool)>>>);

impl Places {
    fn record(&self) {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        let has_runtime = tokio::runtime::Handle::try_current().is_ok();
        self.0.lock().insert((thread, has_runtime));
    }
}

impl metrics::CounterFn for Places {
    fn increment(&self, _: u64) {
        self.record();
    }

    fn absolute(&self, _: u64) {}
}

impl metrics::HistogramFn for Places {
    fn record(&self, _: f64) {
        self.record();
    }
}

impl metrics::Recorder for Places {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> metrics::Counter {
        metrics::Counter::from_arc(std::sync::Arc::new(self.clone()))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> metrics::Gauge {
        metrics::Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> metrics::Histogram {
        metrics::Histogram::from_arc(std::sync::Arc::new(self.clone()))
    }
}

#[tokio::test]
async fn a_recorder_is_called_in_the_applications_runtime_and_never_by_a_thread_that_renews() {
    let (server, places) = (RedisServer::start(), Places::default());
    let _recorder = metrics::set_default_local_recorder(&places);
    let builder = Router::builder().node("a", server.url()).init(Init::Now);
    let router = builder.connect().await.unwrap();
    let _guard = router
        .acquire(KEY)
        .ttl(RENEWED_TTL)
        .keep_alive()
        .await
        .unwrap();
    let helper = ("ringlock-helper".to_owned(), true);
    // No caller is left to report the renewals.
    wait_until(4 * TEST_TIMEOUT, "the helper reports", || {
        router.stats().extended > 0 && places.0.lock().contains(&helper)
    });
    let places = places.0.lock();
    assert!(
        places.iter().all(|it| it.0 != "ringlock" && it.1),
        "{places:?}"
    );
}

/// As in a job that pushes its metrics at the end of `main`.
#[test]
fn the_metrics_are_final_after_the_shutdown_of_the_runtime() {
    let (server, recorder) = (RedisServer::start(), recorder!(metrics_exporter_prometheus));
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    let builder = Router::builder().node("a", server.url()).init(Init::Now);
    let router = metrics::with_local_recorder(&recorder, || runtime.block_on(builder.connect()));
    let router = router.unwrap();
    let job = runtime.spawn(router.acquire(KEY).with(async |_| ()));
    runtime.block_on(job).unwrap().unwrap();
    drop(runtime);
    let series = series(&recorder.handle().render());
    assert_eq!(
        series["ringlock_node_round_trip_seconds_count{node=\"a\"}"],
        2.0
    );
}
