//! Changes of authentication and of API keys.

use http::Method;
use serde_json::json;

use super::{apply, call, listed, start, with};
use crate::access::encryption::KEY_ID;
use crate::support::cluster::Cluster;
use crate::support::http::{HttpResponse, send};
use crate::support::policy::{admin, api_key, digest, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

async fn post(cluster: &Cluster, secret: &str, more: &[(&str, &str)]) -> HttpResponse {
    let authorization = format!("Bearer {secret}");
    let headers = [&[("authorization", &*authorization), ("idempotency-key", "k")], more].concat();
    send(cluster.gateway(0), Method::POST, "/orders", &headers, "{}").await.unwrap()
}

#[test]
fn retry_finds_its_record_after_a_trusted_proxy_is_added() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        post(&cluster, &api_key("a"), &[]).await;
        let trusted = format!(
            "[auth.trusted_header]\nname = 'X-Tenant'\nsecret_header = 'X-Secret'\n\
             secret_sha256 = '{}'\n[defaults]\nisolate = 'tenant'\n",
            digest("proxy")
        );
        apply(&cluster, &with(&trusted)).await;
        let proxy = [("x-tenant", "acme"), ("x-secret", "proxy")];
        assert!(post(&cluster, &api_key("a"), &proxy).await.is_replay());
        assert!(!post(&cluster, "someone else", &proxy).await.is_replay());
        assert!(post(&cluster, &api_key("a"), &proxy).await.json()["n"] == 1);
    });
}

#[test]
fn revoked_api_key_neither_executes_nor_replays_under_passthrough() {
    run(async {
        let upstream = Upstream::start().await;
        let before = with("[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\n");
        let cluster = start(1, &before, &upstream).await;
        post(&cluster, &api_key("a"), &[]).await;
        apply(&cluster, &before.replace(&digest(&api_key("a")), &digest("new"))).await;
        let refused = post(&cluster, &api_key("a"), &[]).await;
        assert_eq!(
            (refused.status.as_u16(), &refused.json()["executed"]),
            (401, &"unknown".into())
        );
        assert!(post(&cluster, "new", &[]).await.is_replay());
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn digests_of_one_credential_share_its_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let before = with("[defaults]\nisolate = 'credential'\n");
        let cluster = start(1, &before, &upstream).await;
        post(&cluster, &api_key("a"), &[]).await;
        let old = format!("\"{}\"", digest(&api_key("a")));
        apply(&cluster, &before.replace(&old, &format!("[{old}, '{}']", digest("new")))).await;
        for secret in [&api_key("a"), "new"] {
            assert!(post(&cluster, secret, &[]).await.is_replay());
        }
    });
}

#[test]
fn rotated_api_key_replays_only_its_own_records_in_a_tenant_with_passthrough() {
    run(async {
        let before = with("[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\n");
        let renamed = format!("{before}[encryption]\ndigest_key = '{KEY_ID}'\n");
        let old = api_key("a");
        let old_only = format!("\"{}\"", digest(&old));
        let new_only = format!("'{}'", digest("new"));
        let both = format!("[{old_only}, {new_only}]");

        for (sender, is_replayed) in [(&*old, true), ("new", true), ("stranger", false)] {
            for rules in [&before, &renamed] {
                let upstream = Upstream::start().await;
                let cluster = start(1, &before, &upstream).await;
                assert_eq!(post(&cluster, sender, &[]).await.status, 201);
                apply(&cluster, rules).await;

                for digests in [&both, &new_only] {
                    apply(&cluster, &rules.replace(&old_only, digests)).await;
                    let retry = post(&cluster, "new", &[]).await;
                    assert_eq!(retry.is_replay(), is_replayed, "{sender}: {retry:?}");
                    assert_eq!(post(&cluster, "other", &[]).await.code(), "key-reused");
                }
                assert!(!post(&cluster, &old, &[]).await.is_replay());
                assert_eq!(upstream.ledger().len(), 1);
            }
        }
    });
}

#[test]
fn rotated_api_key_is_refused_only_for_a_key_that_the_passthrough_tenant_has_used() {
    run(async {
        let passthrough = "[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\n";
        let before = policy(&["a", "b"], &(admin("ops", "operator") + passthrough));
        let old = format!("\"{}\"", digest(&api_key("b")));
        let rotated = before.replace(&old, &format!("[{old}, '{}']", digest("new")));
        // Only a stored policy may have the keys of another tenant beside this passthrough.
        let rotated = rotated.replace(passthrough, "");

        for senders in [&["b"][..], &["a"], &["a", "b"]] {
            let upstream = Upstream::start().await;
            let cluster = start(1, &before, &upstream).await;
            for tenant in senders {
                assert_eq!(post(&cluster, &api_key(tenant), &[]).await.status, 201);
            }
            apply(&cluster, &rotated).await;

            let response = post(&cluster, "new", &[]).await;
            if senders.contains(&"a") {
                assert_eq!(response.json()["cause"], "other-credential", "{senders:?}");
            } else {
                assert!(response.is_replay(), "{response:?}");
            }
            assert_eq!(upstream.ledger().len(), senders.len());
        }
    });
}

#[test]
fn record_of_the_passthrough_tenant_does_not_prove_that_a_new_api_key_has_run_nothing() {
    run(async {
        let passthrough = "[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\n";
        let more = admin("ops", "operator") + passthrough + "[defaults]\nscope = 'account'\n";
        let before = policy(&["a", "b"], &more);
        let old = format!("\"{}\"", digest(&api_key("b")));
        let rotated = before.replace(&old, &format!("[{old}, '{}']", digest("new")));
        let rotated = rotated.replace(passthrough, "");

        for (refunder, code, executed) in [
            (&*api_key("a"), "key-reused", "unknown"),
            ("stranger", "key-reused", "unknown"),
            (&*api_key("b"), "operation-mismatch", "no"),
            ("new", "operation-mismatch", "no"),
        ] {
            let upstream = Upstream::start().await;
            let cluster = start(1, &before, &upstream).await;
            let authorization = format!("Bearer {refunder}");
            let headers = [("authorization", &*authorization), ("idempotency-key", "k")];
            let refund = send(cluster.gateway(0), Method::POST, "/refunds", &headers, "{}").await;
            assert_eq!(refund.unwrap().status, 201);
            let has_run = executed == "unknown";
            if has_run {
                assert_eq!(post(&cluster, &api_key("b"), &[]).await.status, 201);
            }
            apply(&cluster, &rotated).await;

            let refusal = post(&cluster, "new", &[]).await.json();
            assert!(refusal["code"] == code && refusal["executed"] == executed, "{refusal}");
            assert_eq!(upstream.ledger().len(), 1 + usize::from(has_run));
        }
    });
}

#[test]
fn middleware_completes_a_request_after_its_tenant_is_renamed() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        let claim = json!({
            "caller": "alice", "attempt": "1", "method": "POST", "target": "/orders",
            "headers": [["idempotency-key", "k"]], "body_base64": "",
        });
        let handle = &call(&cluster, "/http", &claim).await.json()["handle"];
        apply(&cluster, &with("").replace("name = \"a\"", "name = \"renamed\"")).await;
        let response = json!({ "status": 201, "headers": [], "body_base64": "" });
        let completion = json!({ "handle": handle, "response": response });
        assert_eq!(call(&cluster, "/http/complete", &completion).await.json()["state"], "pass");
        assert_eq!(call(&cluster, "/http", &claim).await.json()["response"]["status"], 201);
    });
}

#[test]
fn callers_keep_their_responses_when_their_keys_are_swapped() {
    run(async {
        let keys = |tenants: [&str; 2], more: &str| {
            let tenant = |(name, secret): (&str, &str)| {
                policy(&[name], "").replace(&digest(&api_key(name)), &digest(secret))
            };
            with(more) + &tenants.into_iter().zip(["one", "two"]).map(tenant).collect::<String>()
        };
        let isolated = "[defaults]\nisolate = 'credential'\n";
        // No key is granted between the changes, so their boundaries are equal.
        for changes in [
            [keys(["y", "x"], ""), keys(["x", "y"], "")],
            [keys(["x", "y"], isolated), keys(["y", "x"], isolated)],
        ] {
            let upstream = Upstream::start().await;
            let cluster = start(1, &keys(["x", "y"], ""), &upstream).await;
            let first = [post(&cluster, "one", &[]).await, post(&cluster, "two", &[]).await];
            for change in &changes {
                apply(&cluster, change).await;
                for (secret, first) in ["one", "two"].into_iter().zip(&first) {
                    assert_eq!(post(&cluster, secret, &[]).await.body, first.body, "{change}");
                }
            }
        }
    });
}

#[test]
fn only_credentials_that_once_shared_a_record_find_it_after_isolation() {
    run(async {
        let policy = |credentials: &[&str], name: &str, isolate: &str| {
            let credentials = credentials.iter().map(|secret| {
                let (name, digest) = (secret.trim_end_matches('2'), digest(secret));
                format!("{{ name = '{name}', api_key_sha256 = '{digest}', use = ['gateway'] }},")
            });
            let credentials: String = credentials.collect();
            listed(name, isolate)
                + &format!("[[tenant]]\nname = 'b'\ncredentials = [{credentials}]")
        };
        let (upstream, isolate) = (Upstream::start().await, "isolate = 'credential'");
        let cluster = start(1, &policy(&["old", "back"], "one", ""), &upstream).await;
        let first = post(&cluster, "old", &[]).await;
        let all = ["old2", "back", "shared", "with", "after"];
        for next in [
            policy(&["old", "shared"], "two", ""),
            policy(&["old", "shared", "with"], "two", isolate),
            policy(&all, "two", isolate),
            policy(&all, "three", isolate),
        ] {
            apply(&cluster, &next).await;
        }
        for (secret, shares) in all.into_iter().zip([true, true, true, false, false]) {
            let response = post(&cluster, secret, &[]).await;
            assert_eq!((response.status, response.body == first.body), (first.status, shares));
        }
    });
}
