//! JSON with half an emoji, as `JSON.stringify` writes a shortened text.

use http::Response;
use serde_json::Value;

use super::real_servers::Server;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, Order};
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

/// Starts a node whose API answers `POST /orders` with `reply`.
async fn start(settings: &str, reply: &'static str) -> (Cluster, Upstream) {
    let api = Upstream::start().await;
    api.on("/orders", move |_, _| {
        let response = Response::builder().status(201).header("content-type", "application/json");
        response.body(whole(reply)).unwrap()
    });
    let operation = format!("[[operation]]\nmatch = 'POST /orders'\n{settings}\n");
    let rules = admin("ops", "operator") + &operation;
    let cluster = Setup::single(policy(&["a"], &rules), api.address).start().await;
    // The second digest waits for its feature version.
    Admin("ops", cluster.api(0)).features_active().await;
    (cluster, api)
}

async fn post(cluster: &Cluster, key: &str, body: &str) -> HttpResponse {
    Order::new(key).body(body).post(cluster.gateway(0)).await
}

#[test]
fn mcp_call_is_replayed_under_a_new_id() {
    run(async {
        let reply = r#"{"jsonrpc":"2.0","id":1,"result":{"content":[]}}"#;
        let (cluster, api) = start("profile = 'json-rpc'", reply).await;
        let cases = [("plain", "/orders", "no"), ("query", "/orders?tools=a,b", "unknown")];
        for (key, path, executed) in cases {
            let call = async |id: u32, text: &str| -> Value {
                let meta = format!(r#""_meta":{{"progressToken":{id}}}"#);
                let params = format!(r#"{{"name":"pay","arguments":{{"note":"{text}"}},{meta}}}"#);
                let body = format!(
                    r#"{{"jsonrpc":"2.0","id":{id},"method":"tools/call","params":{params}}}"#
                );
                Order::new(key).path(path).body(&body).post(cluster.gateway(0)).await.json()
            };
            assert!(call(1, r"cut \ud83d").await["result"].is_object());
            let retry = call(2, r"cut \uD83D").await;
            assert!(retry["id"] == 2 && retry["result"].is_object(), "{retry}");

            let halves = [r"cut \ud83e", r"cup \ud83d"].map(|other| (other, executed));
            let texts = [r"cut \ufffd", r"cut \\ud83d", "cut "].map(|other| (other, "no"));
            for (other, executed) in halves.into_iter().chain(texts) {
                let refusal = &call(3, other).await["error"]["data"];
                assert_eq!(refusal["code"], "key-reused", "{other}");
                assert_eq!(refusal["executed"], executed, "{other}");
            }
            assert_eq!(api.executions(key), 1);
        }
    });
}

#[test]
fn released_mcp_call_keeps_its_derived_key_under_a_new_id() {
    run(async {
        let settings =
            "profile = 'json-rpc'\nforward.key = 'derived'\nlease = '2s'\nmax_execution = '2s'";
        let (cluster, api) = start(settings, "{}").await;
        let ops = Admin("ops", cluster.api(0));
        let lose = async |id: usize| {
            let call = format!(r#"{{"jsonrpc":"2.0","id":{id},"method":"a","params":["\ud83d"]}}"#);
            let order = Order::new("k").path("/orders?drop=after").body(&call);
            until("the call runs", async || {
                order.post(cluster.gateway(0)).await;
                api.ledger().len() == id
            })
            .await;
        };

        lose(1).await;
        let record = ops.get("records?key=k").await["records"][0].take();
        let id = record["record"].as_str().unwrap();
        let target = format!("--api {} --record {id} --fence {}", ops.1, record["fence"]);
        let release = format!("records resolve {target} --released --force --reason checked");
        cluster.cli(&release).await.unwrap();
        lose(2).await;

        let keys = Vec::from_iter(api.ledger().into_iter().map(|execution| execution.key));
        assert_eq!(keys, [keys[0].as_str(); 2]);
    });
}

#[test]
fn body_rules_read_the_response() {
    for (reply, executions, is_replay) in [
        (r#"{"state":"paid","note":"\ud83d"}"#, 1, true),
        (r#"{"state":"retry","note":"\ud83d"}"#, 2, false),
        // A client may read either member.
        (r#"{"state":"retry","state":"paid","note":"\ud83d"}"#, 1, false),
    ] {
        run(async {
            let (cluster, api) = start("store.release = { '/state' = 'retry' }", reply).await;
            post(&cluster, "k", "{}").await;
            assert_eq!(post(&cluster, "k", "{}").await.is_replay(), is_replay, "{reply}");
            assert_eq!(api.executions("k"), executions, "{reply}");
        });
    }
}

#[test]
fn reconciler_reads_the_lookup() {
    const PAYMENT: &str = r#"{"state":"paid","note":"\ud83d"}"#;
    run(async {
        let lookups = Server::start(|_| format!("HTTP/1.1 200 OK\r\n\r\n{PAYMENT}").into()).await;
        let settings = format!(
            "[operation.reconcile]\nurl = 'http://{}/payments/{{upstream_key}}'\n\
             found.'/state' = 'paid'\nresponse.status = 201",
            lookups.address
        );
        let (cluster, _api) = start(&settings, "{}").await;
        let order = Order::new("k").path("/orders?drop=after");
        order.post(cluster.gateway(0)).await;

        until("it is completed", async || order.post(cluster.gateway(0)).await.is_replay()).await;
        assert_eq!(order.post(cluster.gateway(0)).await.text(), PAYMENT);
    });
}
