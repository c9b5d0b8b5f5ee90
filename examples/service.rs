//! A web service that locks an order while processing it. The service responds with 409 if another
//! request holds the order's lock, and with 503 if the lock servers are down.
//!
//! ```sh
//! for port in 7001 7002 7003 7004 7005; do redis-server --port $port --save '' --daemonize yes; done
//! cargo run --example service --features axum -- examples/ringlock.toml
//! curl -i -X POST http://127.0.0.1:8080/orders/42/invoice
//! ```
//!
//! Besides ringlock, your project needs a `ringlock.toml` and these dependencies:
//!
//! ```sh
//! cargo add axum serde_json thiserror
//! cargo add tokio --features full
//! ```

use std::env;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header::RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use ringlock::{Config, Error, Fence, Holder, Router};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = env::args().nth(1).unwrap_or("ringlock.toml".into());
    let router = Router::connect(Config::load(file)?).await?;
    let service = axum::Router::new()
        .route("/orders/{order}/invoice", post(invoice))
        .with_state(router.clone());

    let address = env::var("LISTEN").unwrap_or("127.0.0.1:8080".into());
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);

    // On SIGTERM or SIGINT, finish the requests in flight. Each releases its own lock.
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let asked_to_end = async move {
        tokio::select! {
            _ = terminated.recv() => {}
            _ = interrupted.recv() => {}
        }
    };
    axum::serve(listener, service)
        .with_graceful_shutdown(asked_to_end)
        .await?;
    let report = router.graceful_shutdown(Duration::from_secs(10)).await;
    if !report.is_clean() {
        eprintln!("the shutdown was not clean: {report:?}");
    }
    Ok(())
}

/// Writes an order's invoice, unless another request holds the order's lock.
async fn invoice(State(router): State<Router>, Path(order): Path<String>) -> Response {
    let written = router
        .try_acquire(format!("orders/{order}"))
        .note("writing the invoice")
        .scope(async |lease| Ok(write_invoice(&order, lease.fence()).await?))
        .await;
    match written {
        Ok(invoice) => Json(json!({ "invoice": invoice })).into_response(),
        Err(AppError::Lock(error)) if error.is_contention() => {
            let work = match &error {
                Error::Contended { holder, .. } => holder.as_ref().and_then(Holder::note),
                _ => None,
            };
            let busy = json!({ "error": "the order is busy", "order": order, "with": work });
            (StatusCode::CONFLICT, Json(busy)).into_response()
        }
        Err(AppError::Lock(error)) if error.is_transient() => {
            eprintln!("{error:#}"); // the error may name servers, so do not send it to clients
            (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "1")]).into_response()
        }
        Err(error) => {
            eprintln!("{error:#}");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error(transparent)]
    Lock(#[from] Error),
    #[error("the invoice was not stored: {0}")]
    Store(#[from] std::io::Error),
}

/// A placeholder for the real work. The store should reject a fencing token lower than the highest
/// it has seen for the order, because such a token belongs to a lease that has ended.
async fn write_invoice(order: &str, fence: Fence) -> std::io::Result<String> {
    tokio::time::sleep(Duration::from_millis(300)).await;
    Ok(format!("invoice of order {order}, with fence {fence}"))
}
