//! Exports Prometheus metrics and generates lock traffic, for trying out the dashboard
//! `dashboards/ringlock.json`.
//!
//! ```sh
//! cargo run --example prometheus --features metrics
//! cargo run --example prometheus --features metrics -- --nodes redis://127.0.0.1:7001,redis://127.0.0.1:7002,…
//! curl http://127.0.0.1:9100/metrics
//! ```
//!
//! `--nodes` must list all nodes of the cluster.
//!
//! Your project needs ringlock's `metrics` feature and these dependencies:
//!
//! ```sh
//! cargo add axum
//! cargo add metrics-exporter-prometheus --no-default-features
//! cargo add tokio --features full
//! ```

use std::env;
use std::time::Duration;

use axum::routing::get;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use ringlock::Router;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut prometheus = PrometheusBuilder::new();
    // Use buckets, which unlike quantiles can be aggregated across processes.
    for (metric, buckets) in ringlock::histogram_buckets() {
        prometheus = prometheus.set_buckets_for_metric(Matcher::Full(metric.into()), buckets)?;
    }
    // Install the recorder first: the router registers its metrics when it connects.
    let metrics = prometheus.install_recorder()?;

    let servers = env::args().skip_while(|flag| flag != "--nodes").nth(1);
    let router = match servers {
        None => Router::in_memory(5).await?,
        Some(addresses) => Router::connect(addresses).await?,
    };
    for caller in 1..=16 {
        tokio::spawn(call(router.clone(), caller));
    }

    // The recorder buffers every sample until the next scrape or upkeep.
    let recorder = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            recorder.run_upkeep();
        }
    });
    let page = axum::Router::new().route("/metrics", get(async move || metrics.render()));
    let address = env::var("LISTEN").unwrap_or("127.0.0.1:9100".into());
    let listener = TcpListener::bind(address).await?;
    println!("http://{}/metrics", listener.local_addr()?);
    axum::serve(listener, page).await?;
    Ok(())
}

/// Acquires locks and simulates work in a loop. Every fourth iteration uses a key that all callers
/// contend for.
async fn call(router: Router, caller: u64) {
    for turn in caller..=u64::MAX {
        let key = match turn % 4 {
            0 => 0,
            _ => (turn * 7919 + caller) % 200,
        };
        let lock = router
            .acquire(format!("prometheus/{key}"))
            .wait(Duration::from_millis(100));
        let work = lock.scope(async |_lease| {
            tokio::time::sleep(Duration::from_millis(1 + turn % 5)).await;
            Ok(())
        });
        // The metrics record the outcome.
        let _: ringlock::Result<()> = work.await;
    }
}
