//! Tests the concurrency limit and graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::client::{Served, keyed, request};
use super::stub::{Step, Stub, TIMEOUT};
use crate::admission::EXECUTIONS_MIN;

const CREATED: &str = "HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n";

#[tokio::test]
async fn executions_beyond_capacity_are_rejected_and_claim_nothing() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, "").await;
    let all = served.gateway.shared.resources.executions.occupy(EXECUTIONS_MIN);
    let got = served.keyed("POST /orders", "k", "{}").await;
    assert_eq!(got.problem(), (503, "shard-unavailable".into()));
    assert!(got.one("retry-after").is_some());
    assert!(served.backend.kinds().is_empty() && stub.seen().is_empty());
    drop(all);
    assert_eq!(served.keyed("POST /orders", "k", "{}").await.status(), 201);
}

#[tokio::test]
async fn a_process_whose_clock_is_not_trusted_claims_nothing() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, "").await;
    served.backend.distrust_clock();
    let got = served.keyed("POST /orders", "k", "{}").await;
    assert_eq!(got.problem(), (503, "shard-unavailable".into()));
    assert!(got.one("retry-after").is_some());
    assert!(served.backend.kinds().is_empty() && stub.seen().is_empty());
}

#[tokio::test]
async fn draining_waits_for_executions_without_their_clients() {
    let go = Arc::new(Notify::new());
    let script = vec![Step::Wait(go.clone()), Step::Write(CREATED.into())];
    let stub = Stub::always(script).await;
    let served = Served::new(&stub, "").await;
    let mut client = served.client().await;
    client.send(&request(&keyed("POST /orders", "k"), "{}")).await;
    stub.requests(1).await;
    client.leave();
    assert!(!served.gateway.drain(Duration::from_millis(20)).await);
    let drained = served.gateway.drain(TIMEOUT);
    go.notify_one();
    assert!(timeout(TIMEOUT, drained).await.unwrap());
    assert!(served.keyed("POST /orders", "k", "{}").await.is_replay());
}

#[tokio::test]
async fn without_a_process_file_the_upstream_serves_every_service() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, "[[service]]\nname = 'files'\npath = '/files'").await;
    assert_eq!(served.keyed("POST /files/a", "k", "{}").await.status(), 201);
}
