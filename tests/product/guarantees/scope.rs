//! Record names never collide across tenants, operations and keys, unless operations explicitly
//! share a scope.

use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::http::{Order, claims, send};
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

#[test]
fn no_two_names_are_confused_by_their_separators() {
    run(async {
        let upstream = Upstream::start().await;
        let tenants = ["a", "a:b", "a/b", "a%3Ab"];
        let rest = policy(&tenants, SHORT_LEASES);
        let cluster = Setup::new(rest, upstream.address).start().await;
        let pairs = [
            ("a", "b:c"),
            ("a:b", "c"),
            ("a", "b/c"),
            ("a/b", "c"),
            ("a", "b%3Ac"),
            ("a%3Ab", "c"),
            ("a", "c"),
            ("a", "B:c"),
        ];
        for (tenant, key) in pairs {
            let first = Order::new(key).tenant(tenant).post(cluster.gateway(0)).await;
            assert_eq!((first.status.as_u16(), first.is_replay()), (201, false), "{tenant} {key}");
        }
        assert_eq!(upstream.ledger().len(), pairs.len());
        for (tenant, key) in pairs {
            let again = Order::new(key).tenant(tenant).post(cluster.gateway(1)).await;
            assert!(again.is_replay(), "{tenant} {key}");
        }
        assert_eq!(upstream.ledger().len(), pairs.len());
    });
}

/// Unidentified callers would otherwise share keys, and so each other's responses.
#[test]
fn protected_request_without_a_tenant_is_rejected() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::new(policy(&["a"], ""), upstream.address).start().await;
        for headers in [
            vec![("idempotency-key", "k")],
            vec![("idempotency-key", "k"), ("authorization", "Bearer nobody")],
            vec![("idempotency-key", "k"), ("authorization", "Basic YTpi")],
        ] {
            let method = http::Method::POST;
            let response =
                send(cluster.gateway(0), method, "/orders", &headers, "{}").await.unwrap();
            assert_eq!(
                (response.status.as_u16(), response.code().as_str()),
                (401, "unauthenticated")
            );
        }
        assert!(upstream.ledger().is_empty());
    });
}

/// The key's owner is enforced on every node, by the gateway and the claims API, and after a
/// restart.
#[test]
fn key_that_operations_share_belongs_to_the_first_of_them() {
    run(async {
        let upstream = Upstream::start().await;
        let rest = policy(&["a", "b"], &format!("{SHORT_LEASES}scope = \"account\"\n"));
        let mut cluster = Setup::new(rest, upstream.address).start().await;
        let order = Order::new(&fresh_key());
        let cancel = order.clone().path("/orders/1/cancel");
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        cluster.kill(1);
        cluster.start(1, &[]);
        cluster.node_ready(1).await;
        for node in 0..3 {
            // An operation mismatch takes precedence over a body mismatch, because it is more
            // specific.
            for cancel in [&cancel, &cancel.clone().body("{}")] {
                let refused = cancel.post(cluster.gateway(node)).await;
                let result = (refused.status.as_u16(), refused.code());
                assert_eq!(result, (422, "operation-mismatch".to_owned()), "{node}");
                assert_eq!(refused.json()["executed"], "no");
            }
            let claim = json!({
                "operation": "refund", "key": order.key, "attempt": "one", "payload": {},
            });
            let refused = claims(cluster.api(node), "a", "/v1/claims", &claim).await.unwrap();
            assert_eq!(
                (refused.status.as_u16(), refused.code().as_str()),
                (422, "operation-mismatch")
            );
            let reused = order.clone().body("{}").post(cluster.gateway(node)).await;
            assert_eq!(reused.code(), "key-reused", "{node}");
            assert!(order.post(cluster.gateway(node)).await.is_replay(), "{node}");
        }
        assert_eq!(upstream.executions(&order.key), 1);
        // Another tenant shares nothing.
        assert_eq!(cancel.tenant("b").post(cluster.gateway(0)).await.status, 201);
    });
}
