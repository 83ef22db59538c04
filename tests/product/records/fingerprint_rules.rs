//! Fingerprint rules, including changes while records exist.

use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::http::{Order, claims};
use crate::support::policy::{SHORT_LEASES, admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const FIRST: &str = "{\"amount\":125,\"sent_at\":\"now\",\"note\":1}";

fn with_rules(rules: &str) -> String {
    let rest = format!("{SHORT_LEASES}fingerprint = {{ {rules} }}\n{}", admin("ops", "operator"));
    policy(&["a"], &rest)
}

/// Existing records keep the rules that they were created with.
#[test]
fn rule_change_does_not_turn_a_retry_into_a_mismatch() {
    run(async {
        let upstream = Upstream::start().await;
        let before = with_rules("ignore = [\"/sent_at\"]");
        let cluster = Setup::new(before, upstream.address).start().await;
        let old = Order::new(&fresh_key());
        let first = old.clone().body(FIRST).post(cluster.gateway(0)).await;
        assert_eq!(first.status.as_u16(), 201);

        let applied = cluster.apply(1, &with_rules("only = [\"/amount\"]"), false).await;
        assert_eq!((applied.status.as_u16(), &applied.json()["renames"]), (200, &json!(false)));
        for node in 0..3 {
            until("the node goes by the new rules", || async {
                // Under the old rules, this is a different request.
                let other = Order::new(&fresh_key());
                other.clone().body(FIRST).post(cluster.gateway(node)).await;
                other.clone().body("{\"amount\":125}").post(cluster.gateway(node)).await.is_replay()
            })
            .await;
        }
        let new = Order::new(&fresh_key());
        let second = new.clone().body(FIRST).post(cluster.gateway(2)).await;
        assert_eq!(second.status.as_u16(), 201);

        for node in 0..3 {
            let gateway = cluster.gateway(node);
            // The old rules ignore only the timestamp; the new ones compare only the amount.
            let later = FIRST.replace("now", "later");
            assert!(old.clone().body(&later).post(gateway).await.is_replay(), "{node}");
            assert!(new.clone().body("{\"amount\":125}").post(gateway).await.is_replay(), "{node}");
            let noted = old.clone().body(&FIRST.replace("1}", "2}")).post(gateway).await;
            assert_eq!(noted.json()["differs"], json!(["/note"]), "{node}");
            for order in [&old, &new] {
                let other = order.clone().body(&FIRST.replace("125", "126")).post(gateway).await;
                assert_eq!((other.status.as_u16(), other.code().as_str()), (422, "key-reused"));
                assert_eq!(other.json()["differs"], json!(["/amount"]), "{node}");
            }
        }
        assert_eq!((upstream.executions(&old.key), upstream.executions(&new.key)), (1, 1));
    });
}

/// The claims API applies the gateway's fingerprint rules to both requests and payloads.
#[test]
fn a_claim_is_compared_by_the_rules_of_its_operation() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = with_rules("ignore = [\"/sent_at\"], headers = [\"X-Shop\"]");
        let cluster = Setup::single(rules, upstream.address).start().await;
        let order = Order::new(&fresh_key());
        let response = order.clone().body(FIRST).post(cluster.gateway(0)).await;
        assert_eq!(response.status.as_u16(), 201);
        let claim = async |request: serde_json::Value| {
            let body = json!({
                "operation": "POST /orders", "key": order.key, "attempt": "one", "request": request,
            });
            claims(cluster.api(0), "a", "/v1/claims", &body).await.unwrap()
        };
        let request = |body: &str, headers: serde_json::Value| {
            json!({
                "method": "POST", "target": "/orders", "content_type": "application/json",
                "body": body, "headers": headers,
            })
        };
        let again = claim(request(&FIRST.replace("now", "later"), json!([]))).await;
        assert_eq!((again.status.as_u16(), &again.json()["state"]), (200, &json!("completed")));
        let other = claim(request(&FIRST.replace("125", "126"), json!([]))).await;
        assert_eq!((other.status.as_u16(), other.code().as_str()), (422, "key-reused"));
        assert_eq!(other.json()["differs"], json!(["/amount"]));
        let shop = claim(request(FIRST, json!([["X-Shop", "7"]]))).await;
        assert_eq!((shop.status.as_u16(), shop.code().as_str()), (422, "key-reused"));
        assert!(shop.json().get("differs").is_none());
    });
}
