//! Which held keys a stranger may have sent first does not depend on later authentication.

use super::strangers::{record_of, rules};
use super::*;
use crate::support::console::Admin;
use crate::support::policy::{api_key, digest};

const ROTATING: &str = "[auth.passthrough]\ntenant = 'shop'\ncredentials = 'rotating'\n";

/// An operation with neither a reconciler nor scoped keys, so that its callers may change.
async fn raw_rules(upstream: &Upstream, auth: &str) -> String {
    let [scoped, _] = rules(upstream, &["a"], auth, "").await;
    scoped.split("forward.key").next().unwrap().to_owned()
}

/// Retries a guest's request until it gets a response that does not ask for that.
pub(super) async fn as_guest(cluster: &Cluster, key: &str, body: &'static str) -> HttpResponse {
    let headers = [("idempotency-key", key)];
    let post = async || send(cluster.gateway(0), Method::POST, "/orders", &headers, body).await;
    until(key, async || {
        let response = post().await.unwrap();
        response.code() != "key-in-progress" && response.status != 503
    })
    .await;
    post().await.unwrap()
}

/// Restores a cluster that has lost the payment `paid` of the guest Alice.
async fn lose_guests_payment(policies: [String; 2], upstream: &Upstream) -> Cluster {
    let pay = async |cluster: &Cluster| {
        assert_eq!(as_guest(cluster, "paid", "Alice").await.status, 201);
    };
    restored_after(policies, upstream, pay).await.0
}

/// Waits until a lookup has found the key `paid`, and checks that it has left the key held.
async fn assert_found_and_held(cluster: &Cluster) {
    until("the API has been asked", async || {
        let record = record_of(cluster, "paid").await;
        assert_eq!(record["state"], "indeterminate", "{record}");
        record["reconciler"]["status"] == 200
    })
    .await;
    assert_eq!(record_of(cluster, "paid").await["sender_unproven"], true);
}

#[test]
fn lookup_completes_no_key_in_a_tenant_that_has_only_guests() {
    for isolate in ["", "isolate = 'credential'\n"] {
        run(async {
            let upstream = Upstream::start().await;
            let rules = rules(&upstream, &[], "", &format!("tenant = 'guests'\n{isolate}")).await;
            let cluster = lose_guests_payment(rules, &upstream).await;

            let bob = as_guest(&cluster, "paid", "Bob").await;
            assert_eq!(bob.code(), "outcome-indeterminate", "{bob:?}");
            assert_found_and_held(&cluster).await;
            assert_eq!(as_guest(&cluster, "new", "Bob").await.status, 201);
            assert_eq!(upstream.ledger().len(), 2);
        });
    }
}

#[test]
fn lookup_completes_no_key_for_a_verified_caller_if_the_lost_cluster_had_guests() {
    run(async {
        let upstream = Upstream::start().await;
        let [lost, _] = rules(&upstream, &["a"], "", "tenant = 'a'\n").await;
        let without_guests = lost.replace("tenant = 'a'\n", "");
        let cluster = lose_guests_payment([lost, without_guests], &upstream).await;

        let response = settled(&cluster, &Order::new("paid")).await;
        assert_eq!(response.code(), "outcome-indeterminate", "{response:?}");
        assert_found_and_held(&cluster).await;
    });
}

#[test]
fn lookup_completes_the_key_of_a_caller_that_guests_cannot_be() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(&upstream, &["a"], ROTATING, "tenant = 'guests'\n").await;
        let paid = Order::new("paid");
        let (cluster, _) = restored(rules, &upstream, &[&paid]).await;
        assert!(settled(&cluster, &paid).await.is_replay());
    });
}

#[test]
fn mark_stays_with_its_record_when_authentication_changes() {
    run(async {
        let upstream = Upstream::start().await;
        let before = raw_rules(&upstream, ROTATING).await;
        let (cluster, _) = restored([before.clone(), before], &upstream, &[]).await;
        for first in [Order::new("shared").tenant("bob"), Order::new("private")] {
            assert_eq!(settled(&cluster, &first).await.code(), "outcome-indeterminate");
        }

        let forward = format!(
            "[auth.forward]\nurl = 'http://{}/me'\ntenant = 'shop'\ncaller_header = 'X-User'\n",
            upstream.address
        );
        let strangers_in_a = ROTATING.replace("shop", "a");
        for (auth, abandons) in [(&*forward, false), (&strangers_in_a, false), ("", true)] {
            let applied = cluster.apply(0, &raw_rules(&upstream, auth).await, abandons).await;
            assert_eq!(applied.status, 200, "{applied:?}");

            for (key, is_shared) in [("shared", true), ("private", false)] {
                let record = record_of(&cluster, key).await;
                let advice = record["next"]["advice"].as_str().unwrap();
                assert_eq!(record["sender_unproven"] == true, is_shared, "{auth}: {record}");
                assert_eq!(advice.contains("import it"), is_shared, "{advice}");

                let completion = json!({
                    "record": record["record"], "fence": record["fence"], "reason": "checked",
                    "verdict": "completed", "response": { "status": 201, "json": "receipt" },
                    "dry_run": true,
                });
                let ops = Admin("ops", cluster.api(0));
                let rehearsed = ops.post("records/resolve", &completion).await.json();
                assert_eq!(rehearsed["warning"].is_string(), is_shared, "{rehearsed}");
            }
        }
    });
}

#[test]
fn lookup_completes_no_key_of_a_stranger_after_authentication_has_changed() {
    run(async {
        let upstream = Upstream::start().await;
        let [working, _] = rules(&upstream, &[], ROTATING, "").await;
        let failing =
            working.replace("release_after", "headers.X-Token = '{secret:lost}'\nrelease_after");
        let lost = Order::new("paid").tenant("ann");
        let (cluster, _) = restored([failing.clone(), failing], &upstream, &[&lost]).await;
        let stranger = Order::new("paid").tenant("bob");
        assert_eq!(stranger.deliver(cluster.gateway(0)).await.status, 409);

        // Scoped keys cannot be renamed in quarantine. The held key outlasts it.
        let end = format!("cluster end-quarantine --force --reason done --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        let applied = cluster.apply(0, &working.replace("rotating", "stable"), false).await;
        assert_eq!(applied.status, 200, "{applied:?}");

        assert_found_and_held(&cluster).await;
        assert_eq!(settled(&cluster, &stranger).await.code(), "outcome-indeterminate");
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn rotated_api_key_finds_restored_and_held_keys_beside_rotating_callers() {
    run(async {
        let upstream = Upstream::start().await;
        let old = raw_rules(&upstream, &ROTATING.replace("shop", "a")).await;
        let rotated = old.replace(&digest(&api_key("a")), &digest(&api_key("next")));
        let mut cluster = Setup::single(old, upstream.address).start().await;
        Admin("ops", cluster.api(0)).features_active().await;
        let stored = Order::new("stored");
        assert_eq!(stored.post(cluster.gateway(0)).await.status, 201);
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();

        crate::recovery::backups::recreate(&mut cluster).await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        let held = Order::new("held");
        assert_eq!(settled(&cluster, &held).await.code(), "outcome-indeterminate");
        assert_eq!(cluster.apply(0, &rotated, false).await.status, 200);

        let [stored, held] = [stored, held].map(|order| order.tenant("next"));
        until("the new key gets the replay", async || settled(&cluster, &stored).await.is_replay())
            .await;
        assert_eq!(settled(&cluster, &held).await.code(), "outcome-indeterminate");
        assert_eq!(settled(&cluster, &stored.tenant("bob")).await.code(), "key-reused");
        assert_eq!(upstream.ledger().len(), 1);
    });
}

/// Restores a cluster whose operation has guests, these `settings`, and finds every key.
async fn restored_with_guests(upstream: &Upstream, settings: &str) -> Cluster {
    let rules = rules(upstream, &["a"], "", &format!("tenant = 'guests'\n{settings}")).await;
    let finds_all = rules.map(|text| {
        text.replace("found.'/state' = 'none'", "found.'/state' = 'gone'")
            .replace("found.'/state' = 'paid'", "found.'/state' = 'none'")
    });
    restored(finds_all, upstream, &[]).await.0
}

#[test]
fn lookup_completes_no_key_of_a_guest_of_middleware() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = restored_with_guests(&upstream, "").await;

        let request = json!({
            "attempt": "1", "method": "POST", "target": "/orders",
            "headers": [["Idempotency-Key", "paid"]], "body_base64": "",
        });
        until("the key is held", async || {
            let response = claims(cluster.api(0), "a", "/v1/claims/http", &request).await.unwrap();
            assert_ne!(response.status, 400, "{response:?}");
            !record_of(&cluster, "paid").await.is_null()
        })
        .await;
        assert_found_and_held(&cluster).await;
    });
}

#[test]
fn lookup_completes_no_key_of_a_guest_in_the_scope_of_an_account() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = restored_with_guests(&upstream, "scope = 'account'\n").await;

        let bob = as_guest(&cluster, "paid", "Bob").await;
        assert_eq!(bob.code(), "outcome-indeterminate", "{bob:?}");
        assert_found_and_held(&cluster).await;
    });
}
