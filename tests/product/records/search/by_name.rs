//! A key is found before any scan. A failpoint ends each first page there, as a large store would.

use std::process::Command;

use http::Method;
use serde_json::Value;

use super::{keys, order};
use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::records::record_details::records;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const ACCOUNT: &str = "[defaults]\nscope = 'account'\n";

fn with_admins(rest: &str) -> String {
    let admins = admin("ops", "operator") + &admin("support", "viewer") + "tenants = ['b']\n";
    policy(&["a", "b"], &(admins + rest))
}

async fn start(upstream: &Upstream, shards: u16, rest: &str) -> Cluster {
    let single = Setup::single(with_admins(rest), upstream.address);
    let setup = Setup { shards: Some(shards), gateway: ENCRYPTION.to_owned(), ..single };
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &["--failpoint", "page-before-scan"]);
    cluster.ready().await;
    until("names are tried", || async { before_scan(&cluster, "ops", "q=none").await.1 }).await;
    cluster
}

async fn post(cluster: &Cluster, order: Order) {
    assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
}

/// How many records the first page has, and whether no other can have the key.
async fn before_scan(cluster: &Cluster, token: &str, query: &str) -> (usize, bool) {
    let path = format!("/v1/admin/records?{query}");
    let token = format!("Bearer {token}");
    let page = send(cluster.api(0), Method::GET, &path, &[("authorization", &token)], "").await;
    let page: Value = page.unwrap().json();
    (page["records"].as_array().unwrap().len(), page["has_all_keys"] == true)
}

/// What a successful `records show` says about other records.
async fn remark(cluster: &Cluster, key: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(["records", "show", key, "--api", &cluster.api(0).to_string()]);
    command.env("ONCEGATE_TOKEN", "ops");
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success() && output.stdout.starts_with(b"key "), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn key_is_found_under_every_name_that_it_has_had() {
    run(async {
        let upstream = Upstream::start().await;
        let natural = "[[operation]]\nmatch = 'POST /ship'\nnatural_key = ['/order']\n";
        let cluster = start(&upstream, 3, natural).await;
        post(&cluster, Order::new("both")).await;
        post(&cluster, order("ignored", "7").path("/ship")).await;

        let next = format!("{natural}{ACCOUNT}[encryption]\ndigest_key = '{KEY_ID}'\n");
        let applied = cluster.apply(0, &with_admins(&next), false).await;
        assert_eq!(applied.status, 200, "{}", applied.text());
        post(&cluster, Order::new("both").tenant("b")).await;
        post(&cluster, Order::new("new")).await;

        // A busy host may not list all of these scopes in time.
        for (token, query, count) in [
            ("ops", "q=both", 2),
            ("support", "q=both", 1),
            ("ops", "key=both&tenant=a", 1),
            ("ops", "key=new", 1),
            ("ops", "q=%5B%227%22%5D", 1),
            ("ops", "q=ne", 0),
        ] {
            until(query, || async { before_scan(&cluster, token, query).await == (count, true) })
                .await;
        }
        assert_eq!(keys(&cluster, "q=both").await, ["both", "both"], "each is listed once");
        assert!(records(&cluster, "show both").await.unwrap_err().contains("several records"));
    });
}

#[test]
fn summary_of_the_only_key_needs_no_scan_but_json_does() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&upstream, 3, ACCOUNT).await;
        post(&cluster, Order::new("k1")).await;
        assert!(remark(&cluster, "k1").await.starts_with("no other record has this key"));
        records(&cluster, "get k1").await.unwrap();

        let token = format!("Bearer {}", api_key("a"));
        let headers =
            [("authorization", &*token), ("idempotency-key", "k2"), ("x-request-id", "k1")];
        send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await.unwrap();
        assert_eq!(keys(&cluster, "q=k1").await, ["k1", "k2"]);
        for command in ["get k1", "show k1 --json"] {
            assert!(records(&cluster, command).await.unwrap_err().contains("several records"));
        }
    });
}

#[test]
fn among_many_scopes_the_policy_names_a_match_and_the_scan_finds_the_others() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(&upstream, 1, "[[operation]]\nmatch = 'POST /orders'\n").await;
        for number in 0..40 {
            post(&cluster, Order::new("many").path(&format!("/carts/{number}"))).await;
        }
        assert!(records(&cluster, "list many").await.unwrap().ends_with("40 found\n"));

        // The names of this tenant sort behind all of those.
        post(&cluster, Order::new("k").tenant("b")).await;
        assert_eq!(before_scan(&cluster, "ops", "q=k").await, (1, false));
        assert!(remark(&cluster, "k").await.starts_with("other records may match"));

        post(&cluster, Order::new("k").tenant("b").path("/unlisted")).await;
        let output = records(&cluster, "show k").await.unwrap_err();
        assert!(output.starts_with("key ") && output.contains("several records"), "{output}");
    });
}
