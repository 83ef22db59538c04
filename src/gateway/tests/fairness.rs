//! Tests that one tenant's flood leaves capacity for the others.

use std::sync::Arc;

use bytesize::ByteSize;
use tokio::sync::Notify;

use super::API_KEY;
use super::authentication::{TRUSTED, trusted};
use super::client::{Served, keyed, request};
use super::stub::{Step, Stub};
use crate::admission::{BodyMemory, EXECUTIONS_MIN};

/// Both tests have capacity for 20 executions, of which a lone tenant gets 80%.
const CAPACITY: usize = 20;
const SHARE: usize = 16;

/// An upstream that never responds to its first [`SHARE`] requests.
async fn stalling_upstream() -> Stub {
    let mut scripts = vec![vec![Step::Wait(Arc::new(Notify::new()))]; SHARE];
    scripts.push(vec![Step::Write("HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n".into())]);
    Stub::scripted(scripts).await
}

async fn assert_flood_is_contained(served: &Served, stub: &Stub, limit: &str) {
    let mut flood = Vec::new();
    for number in 1..=SHARE {
        let mut client = served.client().await;
        client.send(&request(&keyed("POST /orders", &format!("k{number}")), "")).await;
        stub.requests(number).await;
        flood.push(client);
    }
    let rejected = served.keyed("POST /orders", "one-more", "").await;
    assert_eq!(rejected.problem(), (503, "shard-unavailable".into()));
    assert!(String::from_utf8_lossy(&rejected.body).contains(limit));
    assert_eq!(
        served.send_request(&trusted("POST /orders", "other", "k"), "{}").await.status(),
        201
    );
}

#[tokio::test]
async fn one_tenant_cannot_take_all_execution_slots() {
    let stub = stalling_upstream().await;
    let served = Served::new(&stub, TRUSTED).await;
    let _excess = served.gateway.shared.resources.executions.occupy(EXECUTIONS_MIN - CAPACITY);
    assert_flood_is_contained(&served, &stub, "too many executions").await;
}

#[tokio::test]
async fn one_tenant_cannot_take_all_body_memory() {
    let stub = stalling_upstream().await;
    // An execution reserves 64 KiB, and new work may use seven eighths of the budget.
    let memory = BodyMemory::new(ByteSize::kib(CAPACITY as u64 * 64 * 8 / 7));
    let served = Served::within(memory, &stub, TRUSTED).await;
    assert_flood_is_contained(&served, &stub, "memory.bodies").await;
}

#[tokio::test]
async fn unidentified_uploads_do_not_block_a_tenants_key_fields() {
    let stub = Stub::responding("HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n").await;
    let memory = BodyMemory::new(ByteSize::mib(16));
    let mut flood = memory.for_unidentified().for_new_work();
    flood.grow(12 << 20).unwrap();
    let operation = "[[operation]]\nmatch = 'POST /graphql'\nkey_from = ['json:/key']";
    let served = Served::within(memory, &stub, operation).await;
    let anonymous = "POST /graphql HTTP/1.1";
    assert_eq!(served.send_request(anonymous, "{}").await.status(), 503);
    let verified = format!("{anonymous}\r\nauthorization: Bearer {API_KEY}");
    for body in ["{}", r#"{"key":"k"}"#] {
        assert_eq!(served.send_request(&verified, body).await.status(), 201);
    }
}
