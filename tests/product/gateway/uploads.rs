//! Bodies of several mebibytes: which limit applies, and what they may take from other requests.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, claims, raw};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

const MIB: usize = 1 << 20;

/// Lowers the default to 2 MiB.
const LITTLE_MEMORY: &str = "[memory]\nbodies = '16MiB'\n";

#[derive(Clone, Copy, Debug)]
enum Framing {
    Length,
    Chunked,
    Gzip,
}

const FRAMINGS: [Framing; 3] = [Framing::Length, Framing::Chunked, Framing::Gzip];

fn rules(rest: &str) -> String {
    policy(&["a"], &(admin("ops", "operator") + rest))
}

async fn start(policy: String, gateway: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let setup = Setup { gateway: gateway.to_owned(), ..Setup::single(policy, upstream.address) };
    (setup.start().await, upstream)
}

/// A JSON document of `bytes` bytes, which starts with these `members`.
fn document(members: &str, bytes: usize) -> Vec<u8> {
    let mut text = format!("{{{members}\"photo\":\"").into_bytes();
    text.resize(bytes - 2, b'x');
    [&text[..], b"\"}"].concat()
}

/// A request of `tenant`. An empty `key` leaves its header out.
fn request(tenant: &str, path: &str, key: &str, framing: Framing, body: &[u8]) -> Vec<u8> {
    let mut head = format!(
        "POST {path} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\
         content-type: application/json\r\nauthorization: Bearer {}\r\n",
        api_key(tenant)
    );
    if !key.is_empty() {
        head += &format!("idempotency-key: {key}\r\n");
    }

    let with_length =
        |body: &[u8]| [format!("content-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat();
    let rest = match framing {
        Framing::Length => with_length(body),
        Framing::Chunked => {
            let start = format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n", body.len());
            [start.as_bytes(), body, b"\r\n0\r\n\r\n"].concat()
        }
        Framing::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(body).unwrap();
            head += "content-encoding: gzip\r\n";
            with_length(&encoder.finish().unwrap())
        }
    };
    [head.as_bytes(), &rest].concat()
}

async fn post(to: SocketAddr, path: &str, key: &str, how: Framing, body: &[u8]) -> HttpResponse {
    raw(to, &request("a", path, key, how, body)).await
}

async fn get(address: SocketAddr, path: &str) -> HttpResponse {
    let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    raw(address, request.as_bytes()).await
}

async fn call_middleware(cluster: &Cluster, key: &str, body_base64: Option<&str>) -> Value {
    let call = json!({
        "caller": "alice", "attempt": fresh_key(), "method": "POST", "target": "/plain",
        "headers": [["idempotency-key", key]], "body_base64": body_base64,
    });
    claims(cluster.api(0), "a", "/v1/claims/http", &call).await.unwrap().json()
}

/// The sum of the series that start with `name` and contain `label`.
async fn metric(cluster: &Cluster, name: &str, label: &str) -> f64 {
    let metrics = get(cluster.api(0), "/metrics").await.text();
    let series = metrics.lines().filter(|line| line.starts_with(name) && line.contains(label));
    series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[test]
fn limit_with_a_key_header_follows_the_memory_unless_it_is_written() {
    let cases = [
        ("[memory]\nlimit = '512MiB'\n", 16, Some(MIB)),
        ("[memory]\nlimit = '128MiB'\n", 4, Some(MIB)),
        ("[memory]\nlimit = '64MiB'\n", 1, None),
        (LITTLE_MEMORY, 2, Some(MIB)),
        ("max_request_body = '1MiB'\n", 1, None),
        ("max_request_body = '4MiB'\n[memory]\nbodies = '16MiB'\nlimit = '64MiB'\n", 4, None),
    ];
    for (settings, mebibytes, searched) in cases {
        run(async {
            let (cluster, upstream) = start(rules(""), settings).await;
            let gateway = cluster.gateway(0);
            let limit = mebibytes * MIB;

            let terms = get(gateway, "/.well-known/idempotency").await.json();
            assert_eq!(terms["max_request_body_bytes"], limit, "{settings}");
            assert_eq!(terms["max_searched_body_bytes"], json!(searched), "{settings}");

            let over =
                post(gateway, "/photos", "k", Framing::Length, &document("", limit + 1)).await;
            assert_eq!(over.code(), "body-too-large", "{settings}");
            let first = post(gateway, "/photos", "k", Framing::Length, &document("", limit)).await;
            assert_eq!(first.status, 201, "{settings}: {first:?}");
            assert_eq!(upstream.ledger()[0].body_bytes, limit);
        });
    }
}

#[test]
fn only_a_key_header_raises_the_limit() {
    run(async {
        let operations = "[[operation]]\nmatch = 'POST /fields'\nkey_from = ['json:/id']\n\
                          [[operation]]\nmatch = 'POST /rpc'\nprofile = 'json-rpc'\n\
                          [[operation]]\nmatch = 'POST /observed'\nmode = 'shadow'\n";
        let (cluster, upstream) = start(rules(operations), "").await;
        let gateway = cluster.gateway(0);
        let body = document(r#""jsonrpc":"2.0","method":"upload","id":"k","#, 2_000_000);
        upstream.on("/rpc", |_, _| {
            let result = r#"{"jsonrpc":"2.0","id":"k","result":1}"#;
            let response = http::Response::builder().header("content-type", "application/json");
            response.body(whole(result)).unwrap()
        });

        for path in ["/photos", "/fields", "/rpc"] {
            for (attempt, framing) in FRAMINGS.into_iter().enumerate() {
                let response = post(gateway, path, "k", framing, &body).await;
                assert!(response.status.is_success(), "{path}, {framing:?}: {response:?}");
                assert_eq!(response.is_replay(), attempt > 0, "{path}, {framing:?}");
            }
        }
        for framing in FRAMINGS {
            assert_eq!(post(gateway, "/fields", "", framing, &body).await.status, 413);
        }
        let bomb = post(gateway, "/photos", "k", Framing::Gzip, &document("", 16 * MIB + 1)).await;
        assert_eq!(bomb.code(), "body-too-large");
        assert_eq!(upstream.ledger().len(), 3);

        // Shadow mode copies less than enforcement accepts, and predicts no refusal from that.
        for bytes in [2 * MIB, 16 * MIB + 1] {
            let body = document("", bytes);
            assert_eq!(post(gateway, "/observed", "k", Framing::Length, &body).await.status, 201);
        }
        for verdict in ["\"unobserved\"", "\"body-too-large\""] {
            let count =
                async || metric(&cluster, "oncegate_gateway_shadow_total", verdict).await == 1.0;
            until(verdict, count).await;
        }
    });
}

#[test]
fn oversized_retry_stays_protected_after_its_key_header_is_renamed() {
    let routes = [
        ("/plain", ""),
        ("/fields", "key_from = ['json:/id']"),
        ("/scoped", "scope_by = ['json:/shop']"),
    ];
    let operation = |path, rest| format!("[[operation]]\nmatch = 'POST {path}'\n{rest}\n");
    let before = routes.map(|(path, naming)| operation(path, naming)).concat();
    let after = routes.map(|(path, _)| operation(path, "headers = ['X-Other-Key']")).concat();
    let body = document(r#""shop":"s","#, 2 * MIB + 1);

    run(async {
        let (mut cluster, upstream) = start(rules(&before), "").await;
        let gateway = cluster.gateway(0);
        for (path, _) in routes {
            assert_eq!(post(gateway, path, "live", Framing::Length, &body).await.status, 201);
        }
        assert_eq!(call_middleware(&cluster, "own", Some("")).await["state"], "claimed");
        let applied = cluster.apply(0, &rules(&after), false).await;
        assert_eq!(applied.status, 200, "{applied:?}");
        for (path, _) in routes {
            let retry = post(gateway, path, "live", Framing::Length, &body).await;
            assert!(retry.is_replay(), "{path}: {retry:?}");
        }

        // Middleware omits a body above its limit.
        let retry = call_middleware(&cluster, "own", None).await;
        assert_eq!(retry["response"]["status"], 413, "{retry}");
        assert_eq!(call_middleware(&cluster, "new", None).await["state"], "pass");

        // With less memory, the gateway has a lower limit than the first attempts met.
        cluster.stop(0).await;
        let file = cluster.folder.path().join("1.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap() + LITTLE_MEMORY).unwrap();
        cluster.start_under(None, 0, &[]);
        cluster.ready().await;
        for (path, _) in routes {
            for framing in FRAMINGS {
                let retry = post(gateway, path, "live", framing, &body).await;
                assert_eq!(retry.code(), "body-too-large", "{path}, {framing:?}: {retry:?}");

                // Where only the body would tell, a new key cannot be told from a live one.
                let other = post(gateway, path, &fresh_key(), framing, &body).await;
                assert_eq!(other.status, if path == "/scoped" { 413 } else { 201 }, "{path}");
            }
            assert_eq!(post(gateway, path, "", Framing::Length, &body).await.status, 201);
        }
        assert_eq!(upstream.executions("live"), routes.len());
    });
}

#[test]
fn stalled_uploads_of_many_callers_leave_room_for_payments_on_their_route() {
    const POLICY: &str = "[auth.passthrough]\ntenant = 'app'\nfrom = ['header:Authorization']\n\
                          credentials = 'rotating'\n[defaults]\nscope = 'account'\n\
                          [[operation]]\nmatch = 'POST /payments'\nmoney = true\n";
    const WITHHELD_BYTES: usize = 100;
    run(async {
        let (cluster, upstream) = start(POLICY.to_owned(), "[memory]\nbodies = '32MiB'\n").await;
        let gateway = cluster.gateway(0);
        let held = async || metric(&cluster, "oncegate_body_memory_bytes", "").await as usize;
        let refused = async || metric(&cluster, "oncegate_overload_total", "body").await;

        // Each wave has smaller bodies, to fill what the one before has had to leave.
        let mut stalled = Vec::new();
        for (bytes, count) in [(3 * MIB, 8), (MIB / 2, 16), (MIB / 10, 12)] {
            let body = document("", bytes);
            for framing in [Framing::Length, Framing::Chunked].into_iter().cycle().take(count) {
                let refused_before = refused().await;
                let held_if_accepted = held().await + bytes - WITHHELD_BYTES;
                let upload = request(&fresh_key(), "/payments", "photo", framing, &body);
                let mut stream = TcpStream::connect(gateway).await.unwrap();
                // The gateway closes the connection of an upload that it refuses.
                drop(stream.write_all(&upload[..upload.len() - WITHHELD_BYTES]).await);
                stalled.push(stream);

                let is_decided =
                    async || refused().await > refused_before || held().await >= held_if_accepted;
                until("the upload is held or refused", is_decided).await;
            }
        }
        assert!(refused().await > 0.0 && held().await > 20 * MIB, "{}", held().await);

        // These all run at once, and none is retried.
        let payments = FRAMINGS.repeat(3);
        let pay = async |framing: &Framing| {
            let key = fresh_key();
            post(gateway, "/payments?hold=300", &key, *framing, b"{}").await
        };
        for response in join_all(payments.iter().map(pay)).await {
            assert_eq!(response.status, 201, "{response:?}");
        }
        assert_eq!(upstream.ledger().len(), payments.len());

        drop(stalled);
        until("the memory is free", async || held().await < MIB).await;
        let upload = String::from_utf8(document("", 3 * MIB)).unwrap();
        assert_eq!(Order::new("later").body(&upload).post(gateway).await.status, 201);
    });
}
