//! Policy changes that rename records apply under traffic, and every retry finds its record.

mod callers;
mod former_names;
mod frameworks;
mod history;
mod imports;
mod limits;
mod property;
mod wire;
mod workers;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, claims, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Settings that allow a retention of a few seconds.
const SHORT: &str = "short_retention = true\nlease = '2s'\nanswer_within = '4s'\n\
                     max_execution = '4s'\n\
                     retry_budget = { attempts = 1, max_backoff = '100ms' }\n";

/// A policy for the tenant `a` and the admin `ops`.
pub(crate) fn with(more: &str) -> String {
    policy(&["a"], &(admin("ops", "operator") + more))
}

/// [`with`] the route `POST /orders` listed.
fn listed(name: &str, more: &str) -> String {
    with(&format!("[[operation]]\nmatch = 'POST /orders'\nname = '{name}'\n{more}\n"))
}

/// Starts a cluster that has an encryption key, and waits until it keeps previous key schemes.
pub(crate) async fn start(nodes: usize, policy: &str, upstream: &Upstream) -> Cluster {
    let setup = Setup::new(policy.to_owned(), upstream.address);
    start_prepared(Setup { nodes, gateway: ENCRYPTION.to_owned(), ..setup }.prepare(), &[]).await
}

async fn start_prepared(mut cluster: Cluster, arguments: &[&str]) -> Cluster {
    write_keys(&cluster, &["ab"]);
    (0..cluster.nodes.len()).for_each(|node| cluster.start(node, arguments));
    cluster.ready().await;
    until("the feature version is active", async || {
        status(&cluster).await["feature_version"]["active"] == ::cluster::features::SUPPORTED
    })
    .await;
    cluster
}

pub(crate) async fn get(cluster: &Cluster, target: &str) -> HttpResponse {
    send(cluster.api(0), Method::GET, target, &[("authorization", "Bearer ops")], "").await.unwrap()
}

async fn status(cluster: &Cluster) -> Value {
    get(cluster, "/v1/admin/cluster").await.json()
}

/// The sum of the first node's metrics whose lines contain `selector`.
async fn metric(cluster: &Cluster, selector: &str) -> u64 {
    let text = get(cluster, "/metrics").await.text();
    let lines = text.lines().filter(|line| line.contains(selector) && !line.starts_with('#'));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64).sum()
}

/// Applies a policy, and waits until the first node's gateway and API both serve it.
pub(crate) async fn apply(cluster: &Cluster, policy: &str) -> Value {
    let applied = cluster.apply(0, policy, false).await;
    assert_eq!(applied.status, 200, "{}\n{policy}", applied.text());
    let loaded = format!("\"version\":{}", applied.json()["version"]);
    let plain = format!("version={}", applied.json()["version"]);
    until("both listeners have loaded the policy", async || {
        let log = cluster.log(0);
        let lines = log.lines().filter(|line| line.contains("policy loaded"));
        lines.filter(|line| line.contains(&loaded) || line.contains(&plain)).count() >= 2
    })
    .await;
    applied.json()
}

pub(crate) async fn call(cluster: &Cluster, path: &str, body: &Value) -> HttpResponse {
    claims(cluster.api(0), "a", &format!("/v1/claims{path}"), body).await.unwrap()
}

/// Sends new and old keys through one node's gateway and claims API until `is_done`.
async fn traffic(cluster: Arc<Cluster>, node: usize, is_done: Arc<AtomicBool>) -> usize {
    let mut sent = Vec::new();
    let call = async |node, path: &str, body: Value| {
        claims(cluster.api(node), "a", &format!("/v1/claims{path}"), &body).await.unwrap()
    };
    while !is_done.load(Ordering::Relaxed) {
        let order = Order::new(&fresh_key());
        let first = order.try_post(cluster.gateway(node)).await.unwrap();
        assert_eq!((first.status.as_u16(), first.is_replay()), (201, false), "{first:?}");
        sent.push((order, first.body));
        let (order, body) = &sent[rand::random_range(0..sent.len())];
        let retry = order.try_post(cluster.gateway(node + 1)).await.unwrap();
        assert_eq!((retry.is_replay(), &retry.body), (true, body), "{retry:?}");

        let key = fresh_key();
        let item = json!({ "operation": "POST /orders", "key": key, "attempt": key, "payload": 1 });
        let batch = call(node, "/batch", json!({ "items": [item] })).await.json();
        let (result, grant) = (&batch["results"][0], &batch["results"][0]["body"]);
        assert_eq!(result["status"], 201, "{result}");
        let completion = json!({
            "operation": "POST /orders", "key": key, "fence": grant["fence"],
            "token": grant["token"], "json": 1,
        });
        let completed = call(node + 1, "/complete", completion).await;
        assert_eq!(completed.status, 200, "{completed:?}");
    }
    sent.len()
}

#[test]
fn overlapping_changes_and_a_revert_fail_no_request() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Arc::new(start(3, &with(""), &upstream).await);
        let is_done = Arc::new(AtomicBool::new(false));
        let clients =
            [0, 1, 2].map(|node| tokio::spawn(traffic(cluster.clone(), node, is_done.clone())));
        for next in [
            listed("orders", "required = true"),
            listed("purchases", "isolate = 'credential'"),
            listed("purchases", &format!("[encryption]\ndigest_key = '{KEY_ID}'")),
            listed("orders", "").replace("name = \"a\"", "name = \"renamed\""),
            with(""),
        ] {
            let before = upstream.ledger().len();
            until("keys are live", async || upstream.ledger().len() > before + 10).await;
            assert_eq!(apply(&cluster, &next).await["renames"], true);
        }
        is_done.store(true, Ordering::Relaxed);
        let mut sent = 0;
        for client in clients {
            sent += client.await.unwrap();
        }
        assert_eq!(upstream.ledger().len(), sent);
    });
}

#[test]
fn former_naming_is_reported_until_its_last_record_expires() {
    run(async {
        let upstream = Upstream::start().await;
        let short = format!("retention = '8s'\n{SHORT}");
        let cluster = start(1, &listed("old", &short), &upstream).await;
        let order = Order::new(&fresh_key());
        order.post(cluster.gateway(0)).await;
        fs::write(cluster.folder.path().join("next.toml"), listed("new", &short)).unwrap();
        for command in ["policy check next.toml", "policy apply next.toml", "cluster status"] {
            let shown = cluster.cli(&format!("{command} --api {}", cluster.api(0))).await.unwrap();
            assert!(shown.contains("former naming 1 (old"), "{command}: {shown}");
            assert!(shown.contains("1 record, draining until 20"), "{command}: {shown}");
        }
        assert_eq!(metric(&cluster, "oncegate_former_naming_records").await, 1);
        until("the naming is retired", async || status(&cluster).await["former_namings"].is_null())
            .await;
        until("the metric follows", async || {
            metric(&cluster, "oncegate_former_namings").await == 0
        })
        .await;

        assert!(!order.post(cluster.gateway(0)).await.is_replay());
        let ledger = upstream.ledger();
        assert!(ledger[0].fence < ledger[1].fence, "{ledger:?}");
    });
}

#[test]
fn raised_retention_covers_live_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let of = |name, retention| {
            listed(name, &format!("retention = '{retention}'\nnatural_key = ['/item']\n{SHORT}"))
        };
        let cluster = start(1, &of("pay", "4s"), &upstream).await;
        let order = Order::new(&fresh_key());
        order.post(cluster.gateway(0)).await;
        apply(&cluster, &of("renamed", "4s")).await;
        let applied = apply(&cluster, &of("renamed", "forever")).await;
        assert_eq!(applied["former_namings"]["namings"][0]["permanent_records"], 1, "{applied}");
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert!(order.post(cluster.gateway(0)).await.is_replay());
        let naming = &status(&cluster).await["former_namings"]["namings"][0];
        assert_eq!(naming["records"], 1, "{naming}");
    });
}

#[test]
fn takeover_under_a_former_name_forwards_the_same_key() {
    run(async {
        let upstream = Upstream::start().await;
        let takeover = "on_unknown = 'takeover'\nlease = '2s'\nanswer_within = '4s'\n\
                        max_execution = '4s'\n\
                        downstream = [{ idempotent = true, retention = '9d' }]";
        let derived = format!("{takeover}\nforward = {{ key = 'derived' }}");
        let cluster = start(1, &listed("old", &derived), &upstream).await;
        let order = Order::new(&fresh_key()).path("/orders?drop=after");
        order.post(cluster.gateway(0)).await;
        apply(&cluster, &listed("new", takeover)).await;
        until("the key is taken over", async || {
            order.post(cluster.gateway(0)).await;
            upstream.ledger().len() >= 2
        })
        .await;
        let ledger = upstream.ledger();
        assert_eq!((&ledger[1].key, ledger[1].attempt), (&ledger[0].key, 2));
        assert!(ledger[0].fence < ledger[1].fence && ledger[0].key != order.key);
    });
}

#[test]
fn operator_resolves_a_former_record_by_either_name() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &listed("old", ""), &upstream).await;
        let order = Order::new("k").path("/orders?drop=after");
        order.post(cluster.gateway(0)).await;
        apply(&cluster, &listed("new", "")).await;
        assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-indeterminate");
        let find = async |name| {
            get(&cluster, &format!("/v1/admin/record?tenant=a&operation={name}&key=k")).await.json()
        };
        let record = find("new").await;
        assert_eq!((&record["operation"], &record), (&json!("old"), &find("old").await));
        let verdict = json!({
            "tenant": "a", "operation": "new", "key": "k", "fence": record["fence"],
            "verdict": "completed", "response": { "status": 201, "json": "paid" }, "reason": "paid",
        });
        assert_eq!(imports::post(&cluster, "records/resolve", &verdict).await.status, 200);
        assert_eq!(order.post(cluster.gateway(0)).await.json(), "paid");
    });
}

#[test]
fn number_of_former_namings_is_bounded_but_new_tenants_are_not() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &listed("v0", ""), &upstream).await;
        let orders: Vec<_> = (0..17).map(|_| Order::new(&fresh_key())).collect();
        for (order, version) in orders[..16].iter().zip(1..) {
            order.post(cluster.gateway(0)).await;
            apply(&cluster, &listed(&format!("v{version}"), "")).await;
        }
        orders[16].post(cluster.gateway(0)).await;
        let refused = cluster.apply(0, &listed("v17", ""), false).await;
        assert!(refused.status == 409 && refused.text().contains("at most 16"), "{refused:?}");
        let mut grown = listed("v16", "");
        for number in 0..20 {
            grown += &policy(&[&format!("tenant{number}")], "");
            apply(&cluster, &grown).await;
        }
        cluster.cli(&format!("policy abandon 1 --api {}", cluster.api(0))).await.unwrap();
        apply(&cluster, &listed("v17", "")).await;
        for (order, version) in orders.iter().zip(0..) {
            assert_eq!(order.post(cluster.gateway(0)).await.is_replay(), version > 0, "{version}");
        }
    });
}

#[test]
fn former_namings_survive_a_restart_a_restore_and_a_recovery() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = start(1, &with(""), &upstream).await;
        let digests = format!("[encryption]\ndigest_key = '{KEY_ID}'");
        let orders = [0; 3].map(|_| Order::new(&fresh_key()));
        for (order, next) in orders.iter().zip([listed("a", ""), listed("b", &digests)]) {
            order.post(lost.gateway(0)).await;
            apply(&lost, &next).await;
        }
        orders[2].post(lost.gateway(0)).await;
        let all_replay = async |cluster: &Cluster| {
            for order in &orders {
                assert!(order.deliver(cluster.gateway(0)).await.is_replay());
            }
        };
        lost.kill(0);
        lost.start(0, &[]);
        lost.ready().await;
        all_replay(&lost).await;
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();
        lost.stop(0).await;
        lost.cli("cluster recover recovered --config 1.toml").await.unwrap();
        for source in ["backup", "recovered"] {
            let restored = start(1, &listed("b", &digests), &upstream).await;
            fs::rename(lost.folder.path().join(source), restored.folder.path().join("b")).unwrap();
            restored.cli("cluster restore b --config 1.toml").await.unwrap();
            all_replay(&restored).await;
            assert_eq!(status(&restored).await["former_namings"]["count"], 2, "{source}");
        }
        assert_eq!(upstream.ledger().len(), 3);
    });
}

#[test]
fn route_parameter_and_host_separate_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let operations = "[[operation]]\nmatch = 'POST /ledgers/{id}'\n\
                          scope_by = ['path:id', 'host']\n\
                          [[operation]]\nmatch = 'POST /invoices/{id}'\n\
                          natural_key = ['path:id']\n";
        let cluster = start(1, &with(operations), &upstream).await;
        for (host, path, key, is_replay) in [
            ("one.test", "/ledgers/1", "k", false),
            ("one.test", "/ledgers/2", "k", false),
            ("two.test", "/ledgers/1", "k", false),
            ("ONE.test:443", "/ledgers/1", "k", true),
            ("one.test", "/invoices/1", "k", false),
            ("one.test", "/invoices/2", "k", false),
            ("one.test", "/invoices/1", "other", true),
        ] {
            let request = format!(
                "POST {path} HTTP/1.1\r\nhost: {host}\r\nauthorization: Bearer {}\r\n\
                 idempotency-key: {key}\r\nconnection: close\r\n\r\n",
                api_key("a")
            );
            let response = crate::support::http::raw(cluster.gateway(0), request.as_bytes()).await;
            assert_eq!(
                (response.status.as_u16(), response.is_replay()),
                (201, is_replay),
                "{request}"
            );
        }
    });
}

#[test]
fn key_on_a_path_with_raw_utf8_survives_the_listing_of_its_route() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(""), &upstream).await;
        let order = Order::new("k").path("/users/josé");
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        apply(&cluster, &with("[[operation]]\nmatch = 'POST /users/{id}'\n")).await;
        assert_eq!(status(&cluster).await["former_namings"]["records"], 1);
        assert!(order.post(cluster.gateway(0)).await.is_replay());
    });
}

#[test]
fn drain_passes_streams_without_a_key_and_replays_those_with_a_former_key() {
    run(async {
        let (upstream, _) = wire::start_upstream().await;
        let setup = Setup::single(listed("orders", "key_from = ['/id']"), upstream);
        let cluster = start_prepared(setup.prepare(), &[]).await;
        let (gateway, authorization) = (cluster.gateway(0), format!("Bearer {}", api_key("a")));
        let headers = [("authorization", &*authorization), ("content-type", wire::JSON)];
        let keyed = || wire::stream(gateway, "/orders", &headers, br#"{"id":"k"} "#.to_vec());
        assert_eq!(keyed().await.unwrap().status, 201);
        apply(&cluster, &listed("orders", "")).await;
        assert_eq!(wire::unserved_keyless(gateway, "/orders").await, [""; 0]);
        assert!(keyed().await.unwrap().is_replay());
    });
}
