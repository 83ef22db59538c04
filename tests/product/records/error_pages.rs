//! While storage is short, an unverified caller's 404 or 405 is stored without its body.

use std::cell::RefCell;
use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::join_all;
use http::Response;
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::access::passthrough_auth::passthrough;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, claims};
use crate::support::policy::policy;
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

const AMPLE: u64 = 100 << 30;
const SHORT: u64 = 220 << 20;

const PAGE: &[u8] = &[b'x'; 600];

/// Tenant `a` is verified, and its middleware admits guests to one route.
async fn start(upstream: &Upstream) -> Cluster {
    let guests = "[[operation]]\nmatch = 'POST /guests'\ntenant = 'a'\n";
    let policy = policy(&["a"], &(passthrough("stable") + guests));
    Setup::single(policy, upstream.address).start().await
}

async fn add_gateway(cluster: &mut Cluster) -> SocketAddr {
    let slot = cluster.add_slot();
    let file = cluster.folder.path().join(format!("{}.toml", slot + 1));
    let text = fs::read_to_string(&file).unwrap();
    let node = text.find("[node]").unwrap()..text.find("[api]").unwrap();
    fs::write(&file, text.replace(&text[node], "")).unwrap();

    let log = fs::File::create(file.with_extension("log")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(["gateway", "--config"]).arg(file).stdin(Stdio::null());
    cluster.start_command(slot, command.stdout(log.try_clone().unwrap()).stderr(log));
    cluster.node_ready(slot).await;
    cluster.gateway(slot)
}

#[test]
fn gateway_without_replicas_omits_only_new_pages_of_strangers() {
    run(async {
        let upstream = Upstream::start().await;
        for status in [201, 402, 404, 405] {
            let response = move || Response::builder().status(status).body(whole(PAGE));
            upstream.on(&format!("/{status}"), move |_, _| response().unwrap());
        }
        let mut cluster = start(&upstream).await;
        let gateway = add_gateway(&mut cluster).await;
        let is_kept = async |caller: &str, path: &str| {
            let order = Order::new(&fresh_key()).tenant(caller).path(path);
            let executions = upstream.ledger().len();
            let first = order.post(gateway).await;
            let retry = order.post(gateway).await;
            assert_eq!(upstream.ledger().len(), executions + 1);
            if retry.is_replay() {
                assert_eq!(retry.body, first.body);
            } else {
                assert_eq!(first.body, PAGE);
                assert_eq!(retry.code(), "response-not-replayable");
                assert_eq!(retry.json()["status_of_response"], first.status.as_u16());
            }
            retry.is_replay()
        };

        cluster.pretend_free_bytes(0, AMPLE);
        until("pages are kept", || is_kept("eve", "/404")).await;
        let earlier = Order::new(&fresh_key()).tenant("eve").path("/404");
        earlier.post(gateway).await;

        cluster.pretend_free_bytes(0, SHORT);
        until("pages are omitted", async || !is_kept("eve", "/404").await).await;
        assert!(!is_kept("eve", "/405").await);
        assert!(is_kept("a", "/404").await);
        for path in ["/201", "/402", "/short?status=404"] {
            assert!(is_kept("eve", path).await, "{path}");
        }
        assert_eq!(earlier.post(gateway).await.body, PAGE);
    });
}

#[test]
fn middleware_omits_only_pages_of_guests_and_may_repeat_a_completion() {
    run(async {
        let cluster = start(&Upstream::start().await).await;
        let call = async |path: &str, body: &Value| {
            claims(cluster.api(0), "a", &format!("/v1/claims{path}"), body).await.unwrap().json()
        };
        let page = BASE64_STANDARD.encode(PAGE);
        let response = json!({"status": 404, "headers": [], "body_base64": page});
        // Returns the status of a retry, and the completion.
        let serve = async |caller: Option<&str>| {
            let mut claim = json!({"caller": caller, "attempt": "1", "method": "POST",
                "target": "/guests", "headers": [["idempotency-key", fresh_key()]],
                "body_base64": ""});
            let grant = call("/http", &claim).await;
            let completion = json!({"handle": grant["handle"], "response": response});
            assert_eq!(call("/http/complete", &completion).await["state"], "pass", "{grant}");
            claim["attempt"] = "2".into();
            (call("/http", &claim).await["response"]["status"].take(), completion)
        };

        let (_, kept) = serve(None).await;
        cluster.pretend_free_bytes(0, SHORT);
        until("pages are omitted", async || serve(None).await.0 == 409).await;
        let (_, omitted) = serve(None).await;
        assert_eq!(serve(Some("alice")).await.0, 404);
        assert_eq!(call("/http/complete", &kept).await["state"], "pass");

        let mut job = json!({"operation": "job", "key": "k", "attempt": "1", "payload": 1});
        let grant = call("", &job).await;
        let failure = json!({"operation": "job", "key": "k", "fence": grant["fence"],
            "token": grant["token"], "response": response});
        assert_eq!(call("/complete", &failure).await["state"], "completed", "{grant}");
        job["attempt"] = "2".into();
        assert_eq!(call("", &job).await["response"]["body_base64"], page);

        cluster.pretend_free_bytes(0, AMPLE);
        until("pages are kept again", async || serve(None).await.0 == 404).await;
        assert_eq!(call("/http/complete", &omitted).await["state"], "pass");
    });
}

async fn start_encrypted(policy: String, upstream: &Upstream) -> Cluster {
    let setup = Setup::single(policy, upstream.address);
    let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    Admin("ops", cluster.api(0)).features_active().await;
    cluster
}

/// The page of Express for a path without a route, with a style sheet.
fn routers_page(path: &str) -> Vec<u8> {
    let style = String::from_iter((0..24).map(|_| fresh_key()));
    format!("<style>{style}</style><pre>Cannot POST {path}</pre>").into_bytes()
}

#[test]
fn omitted_page_gives_way_to_another_spelling_only_if_it_was_a_routers() {
    run(async {
        let upstream = Upstream::start().await;
        let operation = "[[operation]]\nmatch = 'POST /pay/{id}'\n";
        let policy = policy(&["a"], &(passthrough("stable") + operation));
        let cluster = start_encrypted(policy, &upstream).await;
        let post = async |key: &str, path: &str| {
            Order::new(key).tenant("eve").path(path).post(cluster.gateway(0)).await
        };

        upstream.on("/404", |_, _| Response::builder().status(404).body(whole(PAGE)).unwrap());
        cluster.pretend_free_bytes(0, SHORT);
        until("pages are omitted", async || {
            let key = fresh_key();
            post(&key, "/404").await;
            post(&key, "/404").await.code() == "response-not-replayable"
        })
        .await;

        let any = ("server", "any");
        let compressed = zstd::encode_all(&routers_page("/pay/2/")[..], 1).unwrap();
        let cases = [
            ("/pay/1/", any, routers_page("/pay/1/"), "/pay/1", true),
            ("/pay/2/", ("content-encoding", "zstd"), compressed, "/pay/2", true),
            ("/unlisted/", any, routers_page("/unlisted/"), "/unlisted", true),
            ("/pay/3/", any, PAGE.to_vec(), "/pay/3", false),
            ("/pay/4/", any, routers_page("/shipments"), "/pay/4", false),
            ("/pay/5/", ("idempotency-outcome", "final"), routers_page("/pay/5/"), "/pay/5", false),
            ("/pay/6", any, routers_page("/pay/6"), "/pay/6/", false),
        ];
        let checks = cases.map(|(first, (name, value), page, second, runs)| {
            upstream.on(first, move |_, _| {
                let head = Response::builder().status(404).header(name, value);
                head.body(whole(page.clone())).unwrap()
            });
            let post = &post;
            let upstream = &upstream;
            async move {
                assert_eq!(post(first, first).await.status, 404);
                assert_eq!(post(first, first).await.code(), "response-not-replayable", "{first}");
                let retry = post(first, second).await;
                assert_eq!(retry.status, if runs { 201 } else { 409 }, "{first}: {retry:?}");
                assert_eq!(upstream.executions(first), 1 + usize::from(runs), "{first}");
            }
        });
        join_all(checks).await;
    });
}

#[test]
fn omitted_page_of_a_router_behind_middleware_gives_way_to_another_spelling() {
    run(async {
        // A guest cannot use another spelling of a listed route.
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &(passthrough("stable") + "[defaults]\ntenant = 'a'\n"));
        let cluster = start_encrypted(policy, &upstream).await;
        let call = async |path: &str, body: &Value| {
            claims(cluster.api(0), "a", &format!("/v1/claims{path}"), body).await.unwrap().json()
        };
        let claim = async |key: &str, target: &str| {
            let claim = json!({"attempt": fresh_key(), "method": "POST", "target": target,
                "headers": [["idempotency-key", key]], "body_base64": ""});
            call("/http", &claim).await
        };
        let page = BASE64_STANDARD.encode(routers_page("/guests/"));
        let response = json!({"status": 404, "headers": [], "body_base64": page});

        cluster.pretend_free_bytes(0, SHORT);
        let key = RefCell::new(String::new());
        until("the page is omitted", async || {
            let fresh = fresh_key();
            let grant = claim(&fresh, "/guests/").await;
            let completion = json!({"handle": grant["handle"], "response": response});
            assert_eq!(call("/http/complete", &completion).await["state"], "pass", "{grant}");
            let retry = claim(&fresh, "/guests/").await;
            key.replace(fresh);
            retry["response"]["status"] == 409
        })
        .await;

        let key = key.take();
        until("the retry runs", async || claim(&key, "/guests").await["state"] == "claimed").await;
    });
}
