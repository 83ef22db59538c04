//! Tests the claims that a change of fingerprint rules costs.

use serde_json::Value;

use super::client::{Got, Served, keyed};
use super::stub::{Step, Stub};
use crate::store::tests::Kind;

const CREATED: &str = "HTTP/1.1 201 Created\r\ncontent-length: 7\r\n\r\n{\"n\":1}";

/// A policy of one operation with these rules.
fn operations(rules: &str) -> String {
    format!("[[operation]]\nmatch = \"POST /payments\"\nname = \"payments\"\n{rules}\n")
}

async fn served(rules: &str) -> (Stub, Served) {
    let stub = Stub::always(vec![Step::Write(CREATED.into())]).await;
    let served = Served::new(&stub, &operations(rules)).await;
    (stub, served)
}

async fn post(served: &Served, body: &str) -> Got {
    let head = keyed("POST /payments", "k") + "\r\ncontent-type: application/json";
    served.send_request(&head, body).await
}

fn differs(got: &Got) -> Value {
    assert_eq!(got.problem(), (422, "key-reused".into()));
    let problem: Value = serde_json::from_slice(&got.body).unwrap();
    problem["differs"].clone()
}

/// A record is compared using the rules it was created with, whichever way the policy changes.
#[tokio::test]
async fn rule_change_does_not_turn_a_retry_into_a_mismatch() {
    let all = ["", "fingerprint = { ignore = [\"/b\"] }", "fingerprint = { only = [\"/a\"] }"];
    for before in all {
        for after in all {
            let (stub, old) = served(before).await;
            let body = "{\"a\":1,\"b\":1}";
            assert_eq!(post(&old, body).await.status(), 201);
            let rules = operations(after);
            let new = Served::requesting(old.backend.clone(), stub.address, &rules).await;
            let again = post(&new, "{\"b\":1.0, \"a\":1}").await;
            assert!(again.is_replay(), "{before} {after}: {}", again.head);
            let copies = new.backend.submitted(Kind::Claim);
            assert_eq!(copies, if before == after { 2 } else { 3 }, "{before} {after}");
            // The record's rules, not the active policy, determine whether `b` is compared.
            let other = post(&new, "{\"a\":1,\"b\":2}").await;
            assert_eq!(other.is_replay(), !before.is_empty(), "{before} {after}");
            assert_eq!(
                differs(&post(&new, "{\"a\":2}").await)[0],
                match before {
                    "" => "",
                    _ => "/a",
                }
            );
            assert_eq!(stub.seen().len(), 1);
        }
    }
}
