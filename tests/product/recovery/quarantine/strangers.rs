//! A lookup cannot tell who sent a lost request, if callers differ only in the lost record.

use http::Method;

use super::{get, held_keys, lookup_api, restored, settled};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// `auth` precedes an operation with the extra `settings`, which looks up its scoped key.
async fn rules(upstream: &Upstream, tenants: &[&str], auth: &str, settings: &str) -> [String; 2] {
    let api = lookup_api(upstream.clone()).await;
    let operation = format!(
        "{auth}[[operation]]\nmatch = 'POST /orders'\nname = 'orders'\n{settings}\
         lease = '2s'\nanswer_within = '20s'\nmax_execution = '2s'\nforward.key = 'scoped'\n\
         [operation.reconcile]\nurl = 'http://{api}/{{upstream_key}}'\nrelease_after = '1s'\n\
         found.'/state' = 'paid'\nnot_found.'/state' = 'none'\nresponse.status = 201\n"
    );
    let rules = policy(tenants, &(admin("ops", "operator") + &operation));
    [rules.clone(), rules]
}

#[test]
fn another_rotating_credential_gets_no_response_of_a_lost_request() {
    run(async {
        let upstream = Upstream::start().await;
        let auth = "[auth.passthrough]\ntenant = 'shop'\ncredentials = 'rotating'\n";
        let rules = rules(&upstream, &[], auth, "").await;
        let (cluster, _) = restored(rules, &upstream, &[&Order::new("paid").tenant("ann")]).await;

        let stranger = Order::new("paid").tenant("bob");
        assert_eq!(settled(&cluster, &stranger).await.code(), "outcome-indeterminate");
        let record = &get(&cluster, "records?key=paid").await["records"][0];
        assert_eq!(record["next"]["actor"], "operator", "{record}");
        assert!(record["next"]["advice"].as_str().unwrap().contains("import it"), "{record}");
        assert_eq!(settled(&cluster, &Order::new("new").tenant("bob")).await.status, 201);

        let end = format!("cluster end-quarantine --force --reason done --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        assert_eq!(stranger.deliver(cluster.gateway(0)).await.status, 409);
        assert_eq!(held_keys(&cluster).await, ["paid"]);
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn a_guest_gets_no_response_of_a_verified_callers_lost_request() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(&upstream, &["a"], "", "tenant = 'a'\n").await;
        let (cluster, _) = restored(rules, &upstream, &[&Order::new("paid")]).await;

        let headers = [("idempotency-key", "paid")];
        until("the key waits for an operator", || async {
            let response = send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await;
            let response = response.unwrap();
            assert!(!response.status.is_success(), "{response:?}");
            response.code() == "outcome-indeterminate"
        })
        .await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}
