//! Tests who may use a key after an operator has released its unknown outcome.

use std::time::Instant;

use cluster::features::SUCCESSORS;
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
    released_with("derived", ALICE).await
}

async fn released_with(key: &str, headers: &str) -> (Served, Stub) {
    let api = Stub::always(reply(504, "", "")).await;
    let forward = format!("[defaults]\nforward = {{ key = '{key}' }}\n");
    let served = Served::new(&api, &(passthrough("rotating") + &forward)).await;
    post(&served, headers, PAYMENT).await;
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

#[tokio::test]
async fn guest_with_another_header_runs_only_from_the_feature_version() {
    let (served, api) = released_with("raw", "x-door: 1").await;
    served.backend.set_feature_version(SUCCESSORS - 1);
    assert_eq!(post(&served, "x-door: 2", PAYMENT).await.problem(), (422, "key-reused".into()));

    served.backend.set_feature_version(SUCCESSORS);
    post(&served, "x-door: 2", PAYMENT).await;
    assert_eq!(api.seen()[1].one("x-door"), Some("2"));
}

#[tokio::test]
async fn operator_can_do_what_the_refusal_of_another_account_says() {
    let account = |name: &str| format!("{ALICE}\r\nx-workspace: {name}");
    let (served, api) = released_with("raw", &account("a")).await;
    let refused = post(&served, &account("b"), PAYMENT).await;
    assert!(String::from_utf8_lossy(&refused.body).contains("--new-key"));

    release(&served, Handover::DropKeys).await;
    post(&served, &account("b"), PAYMENT).await;
    assert_eq!(api.seen()[1].one("x-workspace"), Some("b"));
}

#[tokio::test]
async fn refreshed_token_is_told_to_retry_while_a_lookup_may_free_the_key() {
    let api = Stub::always(reply(504, "", "")).await;
    let lookup = "[[operation]]\nmatch = 'POST /orders'\nwait = '20s'\n\
                  forward = { key = 'derived' }\n[operation.reconcile]\n\
                  url = 'https://a.test/{upstream_key}'\nfound = { '/paid' = true }\n";
    let served = Served::new(&api, &(passthrough("rotating") + lookup)).await;
    post(&served, ALICE, PAYMENT).await;
    served.backend.until(Kind::Unknown, 1).await;

    for body in [PAYMENT, "other"] {
        let refused = post(&served, REFRESHED, body).await;
        assert_eq!(refused.problem(), (409, "key-in-progress".into()), "{body}");
    }
    assert_eq!(api.seen().len(), 1);
}
