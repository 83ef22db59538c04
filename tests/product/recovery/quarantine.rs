//! After a restore, keys that the backup lacks are listed, reconciled, and freed by scope.

mod authentication;
mod ending;
mod in_flight;
mod renames;
mod strangers;
mod tenants;

use std::net::SocketAddr;

use http::{Method, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, claims, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const DERIVED: &str = "forward = { key = 'derived' }";

/// Finds the keys that the upstream has executed, and reports `pending` as pending.
pub(crate) async fn lookup_api(upstream: Upstream) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = service_fn(move |request: Request<Incoming>| {
        let key = request.uri().path().rsplit('/').next().unwrap();
        let state = match upstream.executions(key) {
            _ if key == "pending" => "pending",
            0 => "none",
            _ => "paid",
        };
        std::future::ready(Response::builder().body(json!({ "state": state }).to_string()))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let connection = TokioIo::new(stream);
            tokio::spawn(http1::Builder::new().serve_connection(connection, service.clone()));
        }
    });
    address
}

/// `orders` looks up `placeholder`, `derived` a derived key, and `plain` has no reconciler.
fn rules(api: SocketAddr, orders: &str, placeholder: &str, more: &str) -> String {
    let operation = |name: &str, settings: &str, placeholder: &str| {
        format!(
            "[[operation]]\nmatch = 'POST /{name}'\nname = '{name}'\nreferences = ['/item']\n\
             {settings}\n[operation.reconcile]\nurl = 'http://{api}/{{tenant}}/{placeholder}'\n\
             found.'/state' = 'paid'\nnot_found.'/state' = 'none'\nrelease_after = '1s'\n\
             response.status = 201\n"
        )
    };
    let rest = admin("ops", "operator")
        + more
        + "[defaults]\nlease = '2s'\nanswer_within = '20s'\nmax_execution = '2s'\n"
        + "[[operation]]\nmatch = 'POST /plain'\nname = 'plain'\n"
        + &operation("orders", orders, placeholder)
        + &operation("derived", DERIVED, "{upstream_key}");
    policy(&["a", "b"], &rest)
}

/// Backs up a cluster, executes `lost`, and restores the backup under `new_policy`. Also returns
/// what `restore` printed.
async fn restored(
    policies: [String; 2],
    upstream: &Upstream,
    lost: &[&Order],
) -> (Cluster, String) {
    let execute = async |cluster: &Cluster| {
        for order in lost {
            assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        }
    };
    restored_after(policies, upstream, execute).await
}

/// Like [`restored`], for a cluster that does any `work` after its backup.
async fn restored_after(
    policies: [String; 2],
    upstream: &Upstream,
    work: impl AsyncFnOnce(&Cluster),
) -> (Cluster, String) {
    let [old_policy, new_policy] = policies;
    let setup = Setup::single(old_policy, upstream.address);
    let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
    work(&cluster).await;
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
    std::fs::write(cluster.folder.path().join("policy.toml"), new_policy).unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
    let restore = "cluster restore backup --config 1.toml --policy policy.toml";
    let output = cluster.cli(restore).await.unwrap();
    (cluster, output)
}

/// Retries for as long as the response asks for that.
async fn settled(cluster: &Cluster, order: &Order) -> HttpResponse {
    let post = async || order.deliver(cluster.gateway(0)).await;
    let last = std::cell::RefCell::new(None);
    until(&order.key, || async {
        let response = post().await;
        let is_final = response.code() != "key-in-progress";
        assert!(is_final || response.header("retry-after").is_some());
        *last.borrow_mut() = Some(response);
        is_final
    })
    .await;
    last.into_inner().unwrap()
}

async fn get(cluster: &Cluster, path: &str) -> Value {
    let (path, token) = (format!("/v1/admin/{path}"), [("authorization", "Bearer ops")]);
    send(cluster.api(0), Method::GET, &path, &token, "").await.unwrap().json()
}

async fn held_keys(cluster: &Cluster) -> Vec<String> {
    let page = get(cluster, "records?cause=quarantined").await;
    let keys = page["records"].as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap());
    let mut keys = Vec::from_iter(keys.map(str::to_owned));
    keys.sort();
    keys
}

#[test]
fn the_reconciler_decides_unknown_keys_only_if_its_lookup_spans_the_restore() {
    run(async {
        let upstream = Upstream::start().await;
        let digests = format!("[encryption]\ndigest_key = '{KEY_ID}'\n");
        let rules = rules(lookup_api(upstream.clone()).await, "", "{key}", &digests);
        let (paid, derived) = (Order::new("paid"), Order::new("derived").path("/derived"));
        let (cluster, output) =
            restored([rules.clone(), rules], &upstream, &[&paid, &derived]).await;
        assert!(output.contains("the reconciler decides those of: orders\n"), "{output}");
        let gateway = cluster.gateway(0);

        let claim = json!({ "operation": "orders", "key": "job", "attempt": "1", "payload": {} });
        let claim = async || claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap();
        assert_eq!(Order::new("pending").deliver(gateway).await.code(), "key-in-progress");
        assert_eq!(claim().await.code(), "key-in-progress");
        assert_eq!(derived.deliver(gateway).await.code(), "outcome-indeterminate");
        let (replay, new) = (settled(&cluster, &paid).await, Order::new("new"));
        assert!(replay.is_replay() && replay.json() == json!({ "state": "paid" }), "{replay:?}");
        assert_eq!(settled(&cluster, &new).await.status, 201);
        until("the worker may run", || async { claim().await.status.is_success() }).await;

        let record = async |key: &str| get(&cluster, &format!("records?key={key}")).await;
        for (key, result) in [("pending", "inconclusive"), ("derived", "skipped")] {
            until(key, || async {
                record(key).await["records"][0]["reconciler"]["result"] == result
            })
            .await;
        }
        assert_eq!(record("derived").await["records"][0]["references"]["/item"], "book");
        assert_eq!(held_keys(&cluster).await, ["derived", "pending"]);

        let pending = &record("pending").await["records"][0];
        let (id, fence) = (pending["record"].as_str().unwrap(), &pending["fence"]);
        let release = format!("resolve --record {id} --fence {fence} --released --reason none");
        let refusal =
            crate::records::record_details::records(&cluster, &release).await.unwrap_err();
        assert!(refusal.contains("may be pending"), "{refusal}");

        // The API knows of the pending request, so its key stays held and is looked up again.
        let end =
            format!("cluster end-quarantine --force --reason checked --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        until("held keys are freed", || async { held_keys(&cluster).await == ["pending"] }).await;
        assert_eq!(Order::new("pending").deliver(gateway).await.code(), "key-in-progress");
        assert_eq!(upstream.ledger().len(), 3);
    });
}

#[test]
fn a_miss_proves_nothing_if_the_lost_cluster_forwarded_another_key() {
    run(async {
        let upstream = Upstream::start().await;
        let api = lookup_api(upstream.clone()).await;
        let policies = [rules(api, DERIVED, "{upstream_key}", ""), rules(api, "", "{key}", "")];
        let paid = Order::new("paid");
        let (cluster, output) = restored(policies, &upstream, &[&paid]).await;
        assert_eq!(settled(&cluster, &paid).await.code(), "outcome-indeterminate");
        assert!(output.contains("BLOCKED for: orders\n  because the lost cluster"), "{output}");
        until("the miss is unproven", || async {
            get(&cluster, "records?key=paid").await["records"][0]["reconciler"]["result"]
                == "unproven"
        })
        .await;
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn the_quarantine_ends_per_tenant_and_operation_and_new_shards_follow() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(lookup_api(upstream.clone()).await, "", "{key}", "");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[]).await;
        let cli =
            async |words: &str| cluster.cli(&format!("{words} --api {}", cluster.api(0))).await;
        let statuses = async |round: u8| {
            let mut statuses = Vec::new();
            for (tenant, path) in
                [("a", "plain"), ("a", "derived"), ("b", "plain"), ("b", "derived")]
            {
                let order = Order::new(&format!("{tenant}-{path}-{round}")).tenant(tenant);
                let response = order.path(&format!("/{path}")).deliver(cluster.gateway(0)).await;
                statuses.push(response.status.as_u16());
            }
            statuses
        };
        assert_eq!(statuses(0).await, [409; 4]);
        let end = "cluster end-quarantine --reason checked --force";
        let typo = cli(&format!("{end} --operation plian")).await.unwrap_err();
        assert!(typo.contains("no operation \"plian\""), "{typo}");

        cli(&format!("{end} --operation plain --tenant a")).await.unwrap();
        assert_eq!(statuses(0).await, [201, 409, 409, 409]);
        cli(&format!("{end} --tenant b")).await.unwrap();
        until("b's keys are freed", || async { held_keys(&cluster).await == ["a-derived-0"] })
            .await;
        cli("cluster reshard --shards 3").await.unwrap();
        assert_eq!(statuses(1).await, [201, 409, 201, 201]);
        let status = cli("cluster status").await.unwrap();
        assert!(status.contains("it has ended for every operation of tenant b"), "{status}");
    });
}

#[test]
fn takeover_is_trusted_only_if_the_lost_cluster_forwarded_the_same_key() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = |changed: &str| {
            let rest = format!(
                "[defaults]\non_unknown = 'takeover'\ndownstream = [{{ idempotent = true }}]\n\
                 [[operation]]\nmatch = 'POST /orders'\n{changed}\n\
                 [[operation]]\nmatch = 'POST /scoped'\nforward.key = 'scoped'\n"
            );
            policy(&["a"], &rest)
        };
        let lost = [&Order::new("k"), &Order::new("k").path("/scoped")];
        let (cluster, _) = restored([rules(DERIVED), rules("")], &upstream, &lost).await;
        assert_eq!(lost[0].deliver(cluster.gateway(0)).await.code(), "outcome-indeterminate");
        assert_eq!(lost[1].deliver(cluster.gateway(0)).await.status, 201);
        let keys = Vec::from_iter(upstream.ledger().into_iter().map(|it| it.key));
        assert!(keys.len() == 3 && keys[1] == keys[2] && keys[1].len() == 36, "{keys:?}");
    });
}

#[test]
fn backup_taken_in_quarantine_does_not_unblock_its_operations() {
    run(async {
        let upstream = Upstream::start().await;
        let api = lookup_api(upstream.clone()).await;
        let policies = [rules(api, DERIVED, "{upstream_key}", ""), rules(api, "", "{key}", "")];
        let paid = Order::new("paid");
        let (mut cluster, _) = restored(policies, &upstream, &[&paid]).await;
        cluster.cli("cluster backup second --config 1.toml").await.unwrap();
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore second --config 1.toml").await.unwrap();
        assert_eq!(settled(&cluster, &paid).await.code(), "outcome-indeterminate");
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn restored_request_that_cannot_be_taken_over_is_listed() {
    run(async {
        let upstream = Upstream::start().await;
        let takeover =
            "[defaults]\non_unknown = 'takeover'\ndownstream = [{ idempotent = true }]\n";
        let rules = policy(&["a"], &(admin("ops", "operator") + takeover));
        let lost = Setup::single(rules.clone(), upstream.address).start().await;
        let open = Order::new("open").path("/orders?drop=after");
        assert_eq!(open.deliver(lost.gateway(0)).await.code(), "outcome-unknown");
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();
        let backup = lost.folder.path().join("backup").display().to_string();
        let new = Setup::single(rules + "forward.key = 'scoped'", upstream.address).start().await;
        let restore = format!("cluster restore {backup} --config 1.toml --policy policy.toml");
        new.cli(&restore).await.unwrap();
        assert_eq!(open.deliver(new.gateway(0)).await.code(), "outcome-indeterminate");
        assert_eq!(get(&new, "records").await["records"][0]["key"], "open");
    });
}
