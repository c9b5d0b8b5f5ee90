//! Releases and restores that coincide with other requests of the same lease.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use ringlock::unstable::node::{Node, ReplyTo};
use ringlock::{Change, Error, Instant, Key, MemoryNode, Released, Router};
use ringlock_proto::node::message::{IfMissing, NodeError, NodeErrorKind, Request};
use ringlock_test_support::{KEY, TEST_TIMEOUT, eventually, is_waiting, name};

/// An in-memory node that answers an extend just before the release reaches it, as a connection's
/// task can on another thread.
#[derive(Debug)]
struct RacingNode {
    node: MemoryNode,
    extend: Mutex<Option<(Request, Instant, ReplyTo)>>,
    /// Whether to execute the next release but keep its reply in `lost_reply`.
    loses_reply: AtomicBool,
    lost_reply: Mutex<Option<ReplyTo>>,
    releases: Mutex<usize>,
    /// Whether the connection breaks after a swap has changed an entry, so that its rollback fails.
    breaks_in_swap: AtomicBool,
    /// Whether restores fail without reaching the node, as when they time out in the queue.
    drops_restores: AtomicBool,
}

impl Node for RacingNode {
    fn submit(&self, request: Request, deadline: Instant, mut reply: ReplyTo) {
        let breaks = self.breaks_in_swap.load(Ordering::Relaxed);
        match request {
            Request::Extend { .. } => *self.extend.lock() = Some((request, deadline, reply)),
            Request::Release { .. } if breaks => reply.send(Err(reset())),
            Request::Release { .. } => {
                let extend = self.extend.lock().take();
                if let Some((request, deadline, reply)) = extend {
                    self.node.submit(request, deadline, reply);
                }
                if self.loses_reply.swap(false, Ordering::Relaxed) {
                    *self.lost_reply.lock() =
                        Some(std::mem::replace(&mut reply, ReplyTo::nobody()));
                }
                self.node.submit(request, deadline, reply);
                *self.releases.lock() += 1;
            }
            Request::Swap(swap)
                if swap.is_restore() && self.drops_restores.load(Ordering::Relaxed) =>
            {
                reply.send(Err(reset()));
            }
            Request::Swap(ref swap)
                if breaks
                    && (swap.if_missing == IfMissing::Recreate
                        || !self.node.locked().is_empty()) =>
            {
                if !swap.is_restore() {
                    self.node.submit(request, deadline, ReplyTo::nobody());
                }
                reply.send(Err(reset()));
            }
            _ => self.node.submit(request, deadline, reply),
        }
    }

    fn address(&self) -> String {
        self.node.address()
    }

    fn is_embedded(&self) -> bool {
        true
    }

    fn close(&self) {}
}

fn reset() -> NodeError {
    NodeError::new(NodeErrorKind::Unreachable, "connection reset")
}

async fn cluster(replicas: usize) -> (Router, Vec<Arc<RacingNode>>) {
    cluster_of(replicas, replicas).await
}

async fn cluster_of(size: usize, replicas: usize) -> (Router, Vec<Arc<RacingNode>>) {
    let (mut builder, mut nodes) = (Router::builder().replicas(replicas), Vec::new());
    for index in 0..size {
        let node = Arc::new(RacingNode {
            node: MemoryNode::new(name(index)),
            extend: Mutex::default(),
            loses_reply: AtomicBool::new(false),
            lost_reply: Mutex::default(),
            releases: Mutex::default(),
            breaks_in_swap: AtomicBool::new(false),
            drops_restores: AtomicBool::new(false),
        });
        builder = builder.custom_node(name(index), Arc::clone(&node) as Arc<dyn Node>);
        nodes.push(node);
    }
    (builder.connect().await.unwrap(), nodes)
}

#[tokio::test]
async fn a_release_during_an_extend_is_in_time() {
    for replicas in [1, 3] {
        let (router, nodes) = cluster(replicas).await;
        let guard = router.acquire(KEY).await.unwrap();
        assert!(is_waiting(&mut pin!(guard.extend())).await);
        assert_eq!(guard.release().await.unwrap(), Released::InTime);
        assert!(router.drained().await);
        assert!(nodes.iter().all(|it| it.node.locked().is_empty()));
    }
}

#[tokio::test]
async fn a_retried_release_that_finds_no_entry_is_not_too_late() {
    let (router, nodes) = cluster(1).await;
    let node = &nodes[0];
    let guard = router.acquire(KEY).await.unwrap();
    node.loses_reply.store(true, Ordering::Relaxed);
    let mut release = pin!(guard.release());
    assert!(is_waiting(&mut release).await);
    node.lost_reply.lock().take().unwrap().send(Err(reset()));
    eventually(TEST_TIMEOUT, "the retry", || *node.releases.lock() == 2).await;
    assert_eq!(release.await.unwrap(), Released::Unknown);
}

#[tokio::test]
async fn a_released_lease_is_not_healed() {
    let (router, nodes) = cluster(3).await;
    let guard = router.acquire(KEY).await.unwrap();
    nodes[2].node.delete(&Key::new(KEY).unwrap());
    assert!(is_waiting(&mut pin!(guard.extend())).await);
    assert_eq!(guard.release().await.unwrap(), Released::InTime);
    assert!(nodes[2].extend.lock().is_none());
    assert!(nodes[2].node.locked().is_empty());
    assert!(router.drained().await);
}

#[tokio::test]
async fn a_repeated_adoption_does_not_overtake_the_restore_of_a_failed_one() {
    let (router, nodes) = cluster(1).await;
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    adopt_twice(&router, &text, &nodes, &nodes[0]).await;
}

#[tokio::test]
async fn a_repeated_adoption_does_not_meet_the_entry_that_a_failed_one_created() {
    let (router, nodes) = cluster_of(2, 1).await;
    let rebalancer = router.rebalancer();
    let node = router.route(KEY).unwrap().owner.to_string();
    let new_owner = nodes.iter().find(|it| it.node.name() != node).unwrap();
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    let plan = rebalancer.plan([Change::Remove { node }]).await.unwrap();
    let adopt = async {
        eventually(TEST_TIMEOUT, "the joint view", || {
            router.view().next().is_some()
        })
        .await;
        adopt_twice(&router, &text, &nodes, new_owner).await;
    };
    tokio::select! {
        _ = rebalancer.apply(&plan, |_| {}) => panic!("the change has ended first"),
        () = adopt => {}
    }
}

#[tokio::test]
async fn an_adoption_that_meets_its_own_failed_attempt_is_not_lost() {
    let (router, nodes) = cluster(1).await;
    let node = &nodes[0];
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    node.drops_restores.store(true, Ordering::Relaxed);
    fail_adoption(&router, &text, node).await;
    let failed = router.adopt(&text).await.unwrap_err();
    assert!(matches!(failed, Error::NoQuorum { .. }), "{failed}");
    node.drops_restores.store(false, Ordering::Relaxed);
    adopt(&router, &text, &nodes).await;
}

#[tokio::test]
async fn a_pending_restore_does_not_hide_a_new_holder() {
    let (router, nodes) = cluster(1).await;
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    fail_adoption(&router, &text, &nodes[0]).await;
    nodes[0].node.delete(&Key::new(KEY).unwrap());
    router.acquire(KEY).await.unwrap().hand_over().unwrap();
    let failed = router.adopt(&text).await.unwrap_err();
    assert!(matches!(failed, Error::Lost { .. }), "{failed}");
}

#[tokio::test]
async fn another_token_on_a_minority_does_not_make_an_adoption_lost() {
    let (router, nodes) = cluster(3).await;
    router.acquire(KEY).await.unwrap().hand_over().unwrap();
    for node in &nodes[..2] {
        node.node.delete(&Key::new(KEY).unwrap());
    }
    let text = router.acquire(KEY).await.unwrap().hand_over().unwrap();
    adopt_twice(&router, &text, &nodes[..2], &nodes[0]).await;
}

/// Breaks the connection to one node during an adoption, and checks that the next one succeeds.
async fn adopt_twice(router: &Router, text: &str, nodes: &[Arc<RacingNode>], broken: &RacingNode) {
    fail_adoption(router, text, broken).await;
    adopt(router, text, nodes).await;
}

async fn fail_adoption(router: &Router, text: &str, broken: &RacingNode) {
    broken.breaks_in_swap.store(true, Ordering::Relaxed);
    let failed = router.adopt(text).await.unwrap_err();
    assert!(matches!(failed, Error::NoQuorum { .. }), "{failed}");
    broken.breaks_in_swap.store(false, Ordering::Relaxed);
}

/// Checks that an adoption succeeds with a write-back to each of `nodes`.
async fn adopt(router: &Router, text: &str, nodes: &[Arc<RacingNode>]) {
    let mut adoption = router.adopt(text).into_future();
    assert!(is_waiting(&mut adoption).await);
    for node in nodes {
        let (write_back, deadline, reply) = node.extend.lock().take().unwrap();
        node.node.submit(write_back, deadline, reply);
    }
    assert_eq!(adoption.await.unwrap().loss(), None);
}
