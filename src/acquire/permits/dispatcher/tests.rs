#![allow(clippy::unwrap_used, reason = "a test panics where it fails")]

use std::pin::Pin;

use futures_util::FutureExt;

use super::*;
use crate::{MemoryNode, Permits, Router};

const SINGLE: Room = Room {
    limit: 1_000,
    free: 0,
    served: 0,
    is_quorum: false,
    is_outage: false,
};

/// Returns how many of the callers with these weights are in the batch.
fn batch_size(room: Room, weights: &[u16], attempts: u32) -> usize {
    let mut admit = room.admit();
    weights
        .iter()
        .take_while(|&&it| admit(it, attempts))
        .count()
}

#[test]
fn batches_grow_with_the_grants_of_their_turn() {
    let size = |served| batch_size(Room { served, ..SINGLE }, &[1; 1_000], 0);
    assert_eq!([0, 4, 24, 124].map(size), [4, 20, 100, MAX_BATCH]);
}

#[test]
fn a_batch_asks_for_no_more_permits_than_exist() {
    let room = Room { limit: 5, ..SINGLE };
    assert_eq!(batch_size(room, &[2, 3, 1], 0), 2);
    assert_eq!(batch_size(room, &[1, 6, 1], 0), 1);
}

#[test]
fn a_quorum_gets_one_call_beyond_its_free_permits() {
    let room = Room {
        is_quorum: true,
        served: 100,
        ..SINGLE
    };
    let size = |free| batch_size(Room { free, ..room }, &[1; 100], 0);
    assert_eq!([0, 1, 7].map(size), [2, 2, 8]);
}

#[test]
fn an_outage_gets_one_attempt_at_a_time() {
    let room = Room {
        is_outage: true,
        ..SINGLE
    };
    assert_eq!(batch_size(room, &[1; 10], 0), 1);
}

#[test]
fn smaller_calls_do_not_join_the_retry_of_a_larger_one() {
    assert_eq!(batch_size(SINGLE, &[3, 1, 1], 0), 3);
    assert_eq!(batch_size(SINGLE, &[3, 1, 1], 1), 1);
    assert_eq!(batch_size(Room { free: 3, ..SINGLE }, &[3, 1, 1], 1), 3);
}

async fn semaphore(node: &MemoryNode) -> Permits {
    let builder = Router::builder().memory_node(node.clone());
    builder
        // So that a yield lets the dispatcher run.
        .on_current_runtime()
        .permits("s", 2)
        .connect()
        .await
        .unwrap()
        .permits("s")
}

async fn poll_until_idle<F: Future + Unpin>(call: &mut F) -> Option<F::Output> {
    for _ in 0..10 {
        if let Some(output) = Pin::new(&mut *call).now_or_never() {
            return Some(output);
        }
        tokio::task::yield_now().await;
    }
    None
}

#[tokio::test]
async fn the_dispatcher_serves_in_order_and_ends_with_its_last_caller() {
    let node = MemoryNode::new("a");
    let permits = semaphore(&node).await;
    let mut held = permits.acquire().weight(2).await.unwrap();
    let mut calls = [1, 2, 1].map(|it| permits.acquire().weight(it).into_future());
    for call in &mut calls {
        assert!(poll_until_idle(call).await.is_none());
    }
    for call in &mut calls {
        drop(held);
        held = poll_until_idle(call).await.unwrap().unwrap();
    }
    drop((held, calls));
    tokio::task::yield_now().await;
    assert_eq!(Arc::strong_count(&permits.semaphores), 1);
    assert_eq!((node.locked(), node.watched()), (Vec::new(), 0));
}
