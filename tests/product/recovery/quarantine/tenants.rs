//! No policy change gives the callers of a closed tenant to one whose quarantine has ended.

use super::authentication::as_guest;
use super::*;
use crate::configuration::namings::apply;
use crate::support::console::Admin;
use crate::support::policy::{api_key, digest};
use crate::support::signer::Key;

/// A policy in which each of the `tenants` has the API keys of the holders that are named with it.
fn with_keys(tenants: &[(&str, &[&str])], rest: &str) -> String {
    let tables = tenants.iter().map(|(tenant, holders)| {
        let digests = Vec::from_iter(holders.iter().map(|holder| digest(&api_key(holder))));
        format!(
            "[[tenant]]\nname = '{tenant}'\n\
             credentials = [{{ name = 'web', api_key_sha256 = {digests:?}, use = ['gateway'] }}]\n"
        )
    });
    Vec::from_iter(tables).concat() + &admin("ops", "operator") + rest
}

fn passthrough(tenant: &str) -> String {
    format!("[auth.passthrough]\ntenant = '{tenant}'\ncredentials = 'stable'\n")
}

fn guests(tenant: &str) -> String {
    format!("[[operation]]\nname = 'orders'\nmatch = 'POST /orders'\ntenant = '{tenant}'\n")
}

async fn open(cluster: &Cluster, tenant: &str) {
    let body = json!({ "tenant": tenant, "force": true, "reason": "imported" });
    let ended = Admin("ops", cluster.api(0)).post("cluster/end-quarantine", &body).await;
    assert_eq!(ended.status, 200, "{ended:?}");
}

/// Asserts that `policy` is refused, and that the `retry` of the only lost request does not run.
async fn assert_refused(
    cluster: &Cluster,
    upstream: &Upstream,
    policy: &str,
    retry: impl AsyncFnOnce() -> HttpResponse,
) {
    let applied = cluster.apply(0, policy, false).await;
    let response = retry().await;
    assert_eq!(upstream.ledger().len(), 1, "{policy}\n{response:?}");
    assert!(applied.text().contains("restored backup"), "{policy}\n{applied:?}");
}

#[test]
fn api_key_leaves_a_closed_tenant_only_for_a_closed_one() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = with_keys(&[("a", &["a", "spare"]), ("b", &["b", "other"])], "");
        let paid = Order::new("paid");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[&paid]).await;
        let retry = async || settled(&cluster, &paid).await;
        open(&cluster, "b").await;

        let moved = with_keys(&[("a", &["spare"]), ("b", &["b", "other", "a"])], "");
        assert_refused(&cluster, &upstream, &moved, retry).await;

        // The open tenant may gain a new key, and lose one to a closed tenant.
        let allowed =
            with_keys(&[("a", &["a", "other"]), ("b", &["b", "new"]), ("c", &["spare"])], "");
        apply(&cluster, &allowed).await;

        open(&cluster, "a").await;
        apply(&cluster, &with_keys(&[("b", &["b", "a"])], "")).await;
    });
}

#[test]
fn revoked_api_key_of_a_closed_tenant_does_not_return_in_an_open_one() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = with_keys(&[("a", &["a"]), ("b", &["b"])], "");
        let paid = Order::new("paid");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[&paid]).await;
        open(&cluster, "b").await;
        apply(&cluster, &with_keys(&[("b", &["b"])], "")).await;

        let listed = with_keys(&[("b", &["b", "a"])], "");
        for returned in [listed, with_keys(&[("b", &["b"])], &passthrough("b"))] {
            let retry = async || settled(&cluster, &paid).await;
            assert_refused(&cluster, &upstream, &returned, retry).await;
        }
    });
}

#[test]
fn revoked_api_key_of_a_closed_tenant_does_not_pass_through_to_an_open_one() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = with_keys(&[("a", &["a"]), ("b", &["b"])], &passthrough("shop"));
        let paid = Order::new("paid");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[&paid]).await;
        for tenant in ["shop", "b"] {
            open(&cluster, tenant).await;
        }
        apply(&cluster, &with_keys(&[], &passthrough("shop"))).await;

        let response = settled(&cluster, &paid).await;
        assert_eq!(upstream.executions("paid"), 1);
        assert_eq!(response.status, 401, "{response:?}");
        assert_eq!(settled(&cluster, &Order::new("new").tenant("b")).await.status, 201);

        open(&cluster, "a").await;
        assert_eq!(settled(&cluster, &Order::new("later")).await.status, 201);
    });
}

#[test]
fn passthrough_callers_of_a_closed_tenant_get_no_open_one() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = with_keys(&[("b", &["b"])], &passthrough("shop"));
        let paid = Order::new("paid").tenant("ann");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[&paid]).await;
        open(&cluster, "b").await;

        let reassigned = with_keys(&[("b", &["b"])], &passthrough("b"));
        for moved in [reassigned, with_keys(&[("b", &["b", "ann"])], "")] {
            let retry = async || settled(&cluster, &paid).await;
            assert_refused(&cluster, &upstream, &moved, retry).await;
        }
        apply(&cluster, &with_keys(&[("b", &["b", "rotated"])], &passthrough("shop"))).await;
        apply(&cluster, &with_keys(&[("b", &["b", "rotated"])], &passthrough("store"))).await;
    });
}

#[test]
fn guests_of_a_closed_tenant_get_no_open_one() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = |tenant: &str| with_keys(&[("b", &["b"])], &guests(tenant));
        let pay = async |cluster: &Cluster| {
            assert_eq!(as_guest(cluster, "paid", "Alice").await.status, 201);
        };
        let (cluster, _) = restored_after([rules("guests"), rules("guests")], &upstream, pay).await;
        open(&cluster, "b").await;

        let retry = async || as_guest(&cluster, "paid", "Alice").await;
        assert_refused(&cluster, &upstream, &rules("b"), retry).await;

        let gifts = guests("b").replace("orders", "gifts");
        apply(&cluster, &(rules("visitors") + &gifts)).await;
    });
}

#[test]
fn open_tenant_replaces_its_api_key_although_from_has_gained_a_cookie_since_the_backup() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = |holder: &str, from: &str| {
            with_keys(&[("b", &[holder])], &format!("{}from = [{from}]\n", passthrough("shop")))
        };
        let before = "'header:Authorization'";
        let after = "'header:Authorization', 'cookie:session'";
        let paid = Order::new("paid").tenant("ann");
        let policies = [rules("b", before), rules("b", after)];
        let (cluster, _) = restored(policies, &upstream, &[&paid]).await;
        open(&cluster, "b").await;

        apply(&cluster, &rules("rotated", after)).await;
        assert_eq!(settled(&cluster, &paid).await.code(), "outcome-indeterminate");

        // Without the header in `from`, a new key may be the credential of a former caller.
        let retry = async || settled(&cluster, &paid).await;
        assert_refused(&cluster, &upstream, &rules("ann", "'cookie:session'"), retry).await;
        // Nor can the callers of a cookie that is dropped be given a new key.
        assert_refused(&cluster, &upstream, &rules("cyd", before), retry).await;
    });
}

#[test]
fn long_tokens_of_a_closed_tenant_do_not_move_when_passthrough_comes_or_goes() {
    for had_passthrough in [true, false] {
        run(async {
            let upstream = Upstream::start().await;
            let keys = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&keys, json!({ "keys": [Key::rsa().jwk("1")] }).to_string()).unwrap();
            let rules = |has_passthrough: bool| {
                let jwt = format!(
                    "[auth.jwt]\nissuer = 'https://id'\naudience = 'api'\ntenant = 'users'\n\
                     jwks_file = '{}'\n",
                    keys.path().display()
                );
                let delegate = if has_passthrough { passthrough("shop") } else { String::new() };
                with_keys(&[("shop", &["shop"])], &(jwt + &delegate))
            };
            let claims = json!({
                "iss": "https://id", "aud": "api", "sub": "ann", "exp": u32::MAX,
                "groups": "g".repeat(8192),
            });
            let token = format!("Bearer {}", Key::rsa().sign(Some("1"), &claims));
            let pay = async |cluster: &Cluster| {
                let headers = [("authorization", &*token), ("idempotency-key", "paid")];
                send(cluster.gateway(0), Method::POST, "/orders", &headers, "{}").await.unwrap()
            };
            let lose = async |cluster: &Cluster| {
                until("the payment has run", async || pay(cluster).await.status == 201).await;
            };
            let old = rules(had_passthrough);
            let (cluster, _) = restored_after([old.clone(), old], &upstream, lose).await;

            open(&cluster, "shop").await;
            cluster.apply(0, &rules(!had_passthrough), false).await;
            let response = pay(&cluster).await;
            assert_eq!(upstream.ledger().len(), 1, "{response:?}");
        });
    }
}

#[test]
fn tokens_of_a_closed_tenant_do_not_pass_through_to_an_open_one_under_another_issuer() {
    run(async {
        let upstream = Upstream::start().await;
        let keys = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&keys, json!({ "keys": [Key::rsa().jwk("1")] }).to_string()).unwrap();
        let rules = |holder: &str, issuer: &str| {
            let jwt = format!(
                "[auth.jwt]\nissuer = '{issuer}'\naudience = 'api'\ntenant = 'users'\n\
                 jwks_file = '{}'\n",
                keys.path().display()
            );
            with_keys(&[("b", &[holder])], &(jwt + &passthrough("shop")))
        };
        let claims = json!({ "iss": "https://old", "aud": "api", "sub": "ann", "exp": u32::MAX });
        let token = format!("Bearer {}", Key::rsa().sign(Some("1"), &claims));
        let pay = async |cluster: &Cluster| {
            let headers = [("authorization", &*token), ("idempotency-key", "paid")];
            send(cluster.gateway(0), Method::POST, "/orders", &headers, "{}").await.unwrap()
        };
        let lose = async |cluster: &Cluster| {
            until("the payment has run", async || pay(cluster).await.status == 201).await;
        };
        let old = rules("b", "https://old");
        let (cluster, _) = restored_after([old.clone(), old.clone()], &upstream, lose).await;

        // With the passthrough tenant closed too, the issuer and an open tenant's key may change.
        open(&cluster, "b").await;
        apply(&cluster, &rules("b", "https://new")).await;
        apply(&cluster, &rules("rotated", "https://new")).await;
        apply(&cluster, &rules("rotated", "https://old")).await;

        open(&cluster, "shop").await;
        let moved = rules("rotated", "https://new");
        assert_refused(&cluster, &upstream, &moved, async || pay(&cluster).await).await;

        open(&cluster, "users").await;
        apply(&cluster, &moved).await;
    });
}
