//! While storage is short, an unverified caller's 404 or 405 is stored without its body.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::access::passthrough_auth::passthrough;
use crate::support::cluster::{Cluster, Setup};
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
            let response = move || http::Response::builder().status(status).body(whole(PAGE));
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
