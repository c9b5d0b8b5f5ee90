//! A service as its users wrote it for revision `eeff82e2`.

use std::time::Duration;

use ringlock::{Error, MemoryNode, OnDataLoss, Router, RouterBuilder};

const WAIT: Duration = Duration::from_millis(50);

fn builder() -> RouterBuilder {
    let builder = Router::builder()
        .namespace("billing")
        .failover()
        .on_data_loss(OnDataLoss::Wait)
        .permits("api/", 4);
    let nodes = ["a", "b", "c"].map(MemoryNode::new);
    nodes.into_iter().fold(builder, RouterBuilder::memory_node)
}

#[tokio::test]
async fn a_router_works_on_either_kind_of_thread() {
    for builder in [builder(), builder().on_current_runtime()] {
        let router = builder.connect().await.unwrap();
        let fence = router.scope("orders/42", async |lease| Ok::<_, Error>(lease.fence()));
        let first = fence.await.unwrap();
        let guard = router.acquire("orders/42").keep_alive().await.unwrap();
        assert!(guard.fence() > first);
        let busy = router.acquire("orders/42").wait(WAIT).await.unwrap_err();
        assert!(busy.is_contention() && busy.to_string().contains("orders/42"));
        assert_eq!(router.route("orders/42").unwrap().successors.len(), 3);
    }
}

#[test]
fn a_router_outlives_the_runtime_that_created_it() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let router = runtime().block_on(builder().connect()).unwrap();
    runtime().block_on(async {
        let guard = router.acquire("orders/42").await.unwrap();
        guard.extend().await.unwrap();
    });
}
