//! Adds a node to an in-memory cluster while 1,000 locks are held.
//!
//! ```sh
//! cargo run --example rebalance
//! ```
//!
//! Besides ringlock, your project needs `cargo add tokio --features full`.

use std::sync::Arc;
use std::time::Duration;

use ringlock::{Change, Error, MemoryNode, NodeConfig, Router};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut builder = Router::builder().ttl(Duration::from_millis(900));
    for name in ["a", "b", "c"] {
        builder = builder.memory_node(MemoryNode::new(name));
    }
    // The node that joins later. A real node needs no registration, only its URL in the plan.
    let spare = MemoryNode::new("d");
    let router = builder
        .spare_node("d", Arc::new(spare))
        .configure(|config| {
            // These determine how long a change takes, so keep them short for the example.
            config.router.max_ttl = Duration::from_secs(1);
            config.router.view_lease = Duration::from_millis(500);
        })
        .connect()
        .await?;

    let orders: Vec<String> = (1..=1000).map(|order| format!("orders/{order}")).collect();
    let held = router.acquire_all(&orders).await?;
    println!("1000 locks are held on a, b and c\n");

    let rebalancer = router.rebalancer();
    let joining = Change::Add(NodeConfig::new("d", "memory://d"));
    let plan = rebalancer.plan([joining]).await?;
    println!("{plan}\n");
    let report = rebalancer
        .apply(&plan, |progress| {
            let left = progress.remaining.unwrap_or_default();
            println!(
                "{:>6.1?}  {}, {left:.1?} to go",
                progress.elapsed, progress.phase
            );
        })
        .await?;
    println!(
        "\nview {} is active after {:.1?}",
        report.to, report.elapsed
    );

    let on_d = orders
        .iter()
        .filter(|order| owner(&router, order).is_ok_and(|name| name == "d"));
    println!(
        "{} of them are on d now, and all are held: {:?}",
        on_d.count(),
        held.loss()
    );
    held.release().await?;
    Ok(())
}

fn owner(router: &Router, key: &str) -> Result<String, Error> {
    Ok(router.route(key)?.owner.to_string())
}
