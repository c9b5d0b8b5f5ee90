//! Exports ringlock's spans as OpenTelemetry traces.
//!
//! `cargo run -p ringlock-examples --example opentelemetry --features opentelemetry`

use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider};
use tracing_subscriber::layer::SubscriberExt;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // In production, use a batch exporter from opentelemetry-otlp.
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder()
        .with_simple_exporter(exporter.clone())
        .build();
    let traces = tracing_opentelemetry::layer().with_tracer(provider.tracer("orders"));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(traces))?;

    let router = ringlock::Router::in_memory(1).await?;
    drop(router.acquire("orders/42").await?);
    for span in exporter.get_finished_spans()? {
        println!("exported the span {}", span.name);
    }
    Ok(())
}
