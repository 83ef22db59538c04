//! Tests who may use a key after an operator has released its unknown outcome.

use std::time::Instant;

use protocol::command::Verdict;
use protocol::lineage::Handover;
use protocol::{Command, Outcome, Record, ReleaseEvidence};

use super::callers::{ALICE, passthrough, post, reply};
use super::client::Served;
use super::stub::Stub;
use crate::store::tests::Kind;

const REFRESHED: &str = "authorization: Token alice-refreshed";
const PAYMENT: &str = r#"{"amount":1}"#;

/// A gateway at which the outcome of Alice's payment was unknown, and has been released.
async fn released() -> (Served, Stub) {
    let api = Stub::always(reply(504, "", "")).await;
    let forward = "[defaults]\nforward = { key = 'derived' }\n";
    let served = Served::new(&api, &(passthrough("rotating") + forward)).await;
    post(&served, ALICE, PAYMENT).await;
    served.backend.until(Kind::Unknown, 1).await;

    release(&served, Handover::SameKey).await;
    (served, api)
}

async fn release(served: &Served, handover: Handover) {
    let (name, fence) = served.backend.with_shard(|shard| {
        let Some((name, Record::Live(generation))) = shard.records.iter().next() else {
            panic!("no generation is stored");
        };
        (name.clone(), generation.fence)
    });
    let command = Command::Resolve {
        name,
        fence,
        verdict: Verdict::Released(ReleaseEvidence::Operator),
        by: "ops".into(),
        reason: "not in the database".into(),
        force: true,
        handover,
    };
    let outcome = served.backend.submit(command, Instant::now()).await.unwrap().outcome;
    assert!(matches!(outcome, Outcome::Resolved { .. }), "{outcome:?}");
}

#[tokio::test]
async fn refreshed_token_is_refused_and_the_first_one_keeps_its_derived_key() {
    let (served, api) = released().await;
    let refused = post(&served, REFRESHED, PAYMENT).await;
    assert_eq!(refused.problem(), (422, "key-reused".into()));
    assert!(String::from_utf8_lossy(&refused.body).contains("other-credential"));

    post(&served, ALICE, PAYMENT).await;
    let seen = api.seen();
    assert_eq!(seen.len(), 2);
    assert_eq!(seen[0].one("idempotency-key"), seen[1].one("idempotency-key"));
}

#[tokio::test]
async fn operator_can_drop_the_derived_key_after_the_release() {
    let (served, api) = released().await;
    release(&served, Handover::DropKeys).await;
    post(&served, REFRESHED, PAYMENT).await;
    let seen = api.seen();
    assert_eq!(seen.len(), 2);
    assert_ne!(seen[0].one("idempotency-key"), seen[1].one("idempotency-key"));
}
