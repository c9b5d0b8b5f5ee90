//! A tour of ringlock: key placement, contention, fencing tokens and node failures.
//!
//! ```sh
//! cargo run --example quickstart
//! cargo run --example quickstart -- --nodes redis://127.0.0.1:7001,redis://127.0.0.1:7002,…
//! ```
//!
//! The example uses five in-memory nodes, or the three or more servers given with `--nodes`, which
//! must list all nodes of the cluster. Besides ringlock, your project needs
//! `cargo add tokio --features full`.

use std::error::Error;
use std::time::Duration;

use ringlock::{Init, IntoConfig, MemoryNode, Router, RouterBuilder};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = [1, 2, 3, 4, 5].map(|number| MemoryNode::new(format!("node-{number}")));
    let servers = std::env::args().skip_while(|flag| flag != "--nodes").nth(1);
    let builder = match &servers {
        None => nodes
            .iter()
            .cloned()
            .fold(Router::builder(), RouterBuilder::memory_node),
        Some(addresses) => RouterBuilder::from(addresses.into_config()?),
    };
    let router = builder
        .override_replicas("billing/", 3) // other keys live on one node
        .configure(|config| config.router.namespace = "quickstart".into())
        .init(Init::Now)
        .connect()
        .await?;

    println!("1. Where keys live");
    for key in ["orders/41", "orders/42", "billing/41", "billing/42"] {
        println!("   {key} on {}", router.route(key)?.replicas.join(", "));
    }

    println!("\n2. Work under a lock, which is kept alive and released");
    let total = router
        .scope("orders/42", async |_lease| {
            Ok::<_, Box<dyn std::error::Error>>("6".parse::<u32>()? * 7)
        })
        .await?;
    println!("   the work returned {total}");

    println!("\n3. One at a time");
    let first = router.acquire("orders/42").note("packing").await?;
    if let Err(busy) = router.try_acquire("orders/42").await {
        println!("   {busy}");
    }
    let second = tokio::spawn(router.acquire("orders/42").into_future());
    first.release().await?;
    let fence = second.await??.fence();
    println!("   released, so the next caller gets the lock, with fence {fence}");

    println!("\n4. A stale holder");
    let short = Duration::from_millis(50);
    let slow = router.acquire("orders/43").ttl(short).await?;
    println!("   its lease is lost: {}", slow.lost().await);
    // The protected resource stores the highest fencing token that has written to it.
    let newest = router.acquire("orders/43").await?.fence();
    println!(
        "   the storage has seen fence {newest}, so it rejects {}",
        slow.fence()
    );
    assert!(slow.fence() < newest);

    if servers.is_none() {
        println!("\n5. Nodes go down");
        let owners = router.route("billing/42")?.replicas;
        let is_owner = |node: &&MemoryNode| owners.iter().any(|owner| **owner == *node.name());
        for (down, node) in (1..=2).zip(nodes.iter().filter(is_owner)) {
            node.stop();
            match router.try_acquire("billing/42").await {
                Ok(guard) => println!("   {down} of 3: still locked, with fence {}", guard.fence()),
                Err(error) => println!("   {down} of 3: {error}"),
            }
        }
    }
    router.graceful_shutdown(Duration::from_secs(1)).await;
    Ok(())
}
