//! Finds records in any state by reference, key, request ID or trace ID.

mod by_name;
mod property;

use http::Method;
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, KEY_ID, reload_keys, write_keys};
use crate::records::record_details::records;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, claims, send};
use crate::support::policy::{admin, api_key, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// `orders` is indexed and `plain` is not. The admin `support` sees only tenant `b`.
async fn start(upstream: &Upstream, encryption: &str) -> Cluster {
    let rest = admin("ops", "operator")
        + &format!(
            "[[admin]]\nname = 'support'\nrole = 'viewer'\ntenants = ['b']\n\
                    token_sha256 = '{}'\n{encryption}",
            digest("support")
        )
        + "[[operation]]\nmatch = 'POST /plain'\nname = 'plain'\n"
        + "[[operation]]\nmatch = 'POST /orders'\nname = 'orders'\nreferences = ['/order']\n";
    let mut setup = Setup::single(policy(&["a", "b"], &rest), upstream.address);
    if !encryption.is_empty() {
        setup.gateway = ENCRYPTION.to_owned();
    }
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    cluster
}

fn order(key: &str, number: &str) -> Order {
    Order::new(key).body(&json!({ "order": number }).to_string())
}

/// Follows a search to its end, one record at a time, and returns the records by key.
async fn search(cluster: &Cluster, token: &str, query: &str) -> Vec<Value> {
    let (mut found, mut after, token) = (Vec::new(), String::new(), format!("Bearer {token}"));
    loop {
        let path = format!("/v1/admin/records?limit=1&{query}{after}");
        let page = send(cluster.api(0), Method::GET, &path, &[("authorization", &token)], "").await;
        let page = page.unwrap().json();
        found.extend(page["records"].as_array().unwrap_or_else(|| panic!("{page}")).clone());
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
    }
    found.sort_by_key(|record| record["key"].to_string());
    found
}

async fn keys(cluster: &Cluster, query: &str) -> Vec<String> {
    let found = search(cluster, "ops", query).await;
    found.iter().map(|it| it["key"].as_str().unwrap().to_owned()).collect()
}

/// Creates records of one order in each state, and returns their keys.
async fn create_records(cluster: &Cluster) -> [&'static str; 5] {
    let gateway = cluster.gateway(0);
    for paid in [order("done", "order-4711"), order("of-b", "order-4711").tenant("b")] {
        assert_eq!(paid.post(gateway).await.status, 201);
    }
    for key in ["open", "released"] {
        let lost = order(key, "order-4711").path("/orders?drop=after");
        assert!(lost.post(gateway).await.code().starts_with("outcome-"));
    }
    until("both are indeterminate", || async { keys(cluster, "").await.len() == 2 }).await;
    let open = &search(cluster, "ops", "key=released").await[0];
    let (id, fence) = (open["record"].as_str().unwrap(), &open["fence"]);
    let release = format!("resolve --record {id} --fence {fence} --released --force --reason lost");
    records(cluster, &release).await.unwrap();
    let payload = json!({ "order": "order-4711" });
    let claim = json!({ "operation": "orders", "key": "job", "attempt": "1", "payload": payload });
    assert!(claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap().status.is_success());
    ["done", "job", "of-b", "open", "released"]
}

async fn check_search(encryption: &str) -> Cluster {
    let upstream = Upstream::start().await;
    let cluster = start(&upstream, encryption).await;
    let all = create_records(&cluster).await;
    for path in ["/orders", "/plain"] {
        let (token, key) = (format!("Bearer {}", api_key("a")), format!("traced-{}", &path[1..]));
        let parent = format!("00-{TRACE}-00f067aa0ba902b7-01");
        let headers = [("authorization", &*token), ("idempotency-key", &key)];
        let headers = [headers, [("traceparent", &parent), ("x-request-id", "req-9")]].concat();
        assert_eq!(
            send(cluster.gateway(0), Method::POST, path, &headers, "").await.unwrap().status,
            201
        );
    }
    let traced = ["traced-orders", "traced-plain"];
    for (query, expected) in [
        ("reference=order-4711", &all[..]),
        ("q=order-4711", &all),
        ("reference=order-4711&state=completed&tenant=a", &["done"]),
        ("reference=order-4711&state=indeterminate", &["open"]),
        ("reference=order-471", &[]),
        ("reference=done", &[]),
        ("key=done", &["done"]),
        ("key=traced-plain", &["traced-plain"]),
        ("request_id=req-9", &traced),
        (&format!("trace_id={TRACE}"), &traced),
        (&format!("q={}", TRACE.to_uppercase()), &traced),
    ] {
        assert_eq!(keys(&cluster, query).await, expected, "{query}");
    }
    let limited = search(&cluster, "support", "q=order-4711").await;
    assert_eq!((limited.len(), &limited[0]["key"]), (1, &json!("of-b")));

    let released = &search(&cluster, "ops", "key=released").await[0];
    assert_eq!((&released["state"], &released["cause"]), (&json!("released"), &json!("reset")));
    assert!(released["indeterminate_since"].is_string(), "{released}");
    let listed = records(&cluster, "list order-4711").await.unwrap();
    assert!(
        listed.contains("state completed  status 201") && listed.ends_with("5 found\n"),
        "{listed}"
    );
    let exported = records(&cluster, "export --reference order-4711").await.unwrap();
    assert_eq!(exported.lines().count(), 1, "an export holds only what can be resolved");
    cluster
}

#[test]
fn records_are_found_in_every_state_until_they_are_erased() {
    run(async {
        let cluster = check_search("").await;
        records(&cluster, "erase --tenant b --reason asked").await.unwrap();
        assert!(!keys(&cluster, "reference=order-4711").await.contains(&"of-b".to_owned()));
        assert_eq!(keys(&cluster, "key=of-b").await, ["of-b"]);
    });
}

#[test]
fn encrypted_records_are_found_after_a_key_rotation_and_a_restore() {
    run(async {
        let mut cluster = check_search(&format!("[encryption]\ndigest_key = '{KEY_ID}'\n")).await;
        reload_keys(&cluster, &["cd", "ab"]).await;
        assert_eq!(order("rotated", "order-4711").post(cluster.gateway(0)).await.status, 201);
        let before = keys(&cluster, "reference=order-4711").await;
        assert_eq!(before.len(), 6);

        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        for file in std::fs::read_dir(cluster.folder.path().join("backup")).unwrap() {
            let bytes = std::fs::read(file.unwrap().path()).unwrap();
            assert!(!String::from_utf8_lossy(&bytes).contains("order-4711"));
        }
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        assert_eq!(keys(&cluster, "reference=order-4711").await, before);
    });
}

#[test]
fn recent_records_are_listed_newest_first_within_the_admins_tenants() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&upstream, "").await;
        for (key, tenant) in [("first", "b"), ("second", "a"), ("third", "a")] {
            assert_eq!(order(key, "1").tenant(tenant).post(cluster.gateway(0)).await.status, 201);
            assert_eq!(keys(&cluster, "recent=true").await, [key]);
        }
        assert_eq!(search(&cluster, "support", "recent=true").await[0]["key"], "first");
        assert!(keys(&cluster, "recent=true&state=claimed").await.is_empty());
        assert!(records(&cluster, "list --recent").await.unwrap().contains("3 found"));
        let refusal = records(&cluster, "list --recent --key first").await.unwrap_err();
        assert!(refusal.contains("takes no value"), "{refusal}");
    });
}
