//! oncegate behind real load balancers, with the documented configurations.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures_util::future::join_all;
use http::Method;
use tempfile::TempDir;

use crate::gateway::websockets;
use crate::support::app::App;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::{guide_policy, policy};
use crate::support::proxy::{Kind, Proxy};
use crate::support::upstream::{Execution, Upstream, whole};
use crate::support::{fresh_key, run, tools, until};

mod availability;
mod failover;
mod guide;
mod probe;
mod resends;
mod rules;
mod timeouts;

/// The trusted proxy settings that match `trusted-proxy.patch`.
pub(crate) const AUTH: &str = r#"
[auth.trusted_header]
name = "X-Tenant"
secret_header = "X-Gateway-Secret"
secret_sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824"
"#;

/// Its example names no user.
const SHARING: &str = "[defaults]\nisolate = 'tenant'\n";

/// The documented gateways: two in the local region, and one in another.
const GATEWAYS: [&str; 3] = ["10.0.1.11", "10.0.1.12", "10.0.2.11"];

/// A request carries a unique value in this header, which its retries keep.
const ID: &str = "x-order";

/// A rate limit counts requests by this header.
const CLIENT: &str = "x-client";

/// Where a global load balancer probes a region.
const PROBE: &str = "/.well-known/oncegate/readyz/traffic";

fn shipped() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/gateways")
}

/// A copy of the shipped files, patched into trusted proxies as the guide describes.
fn trusted_proxies() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for file in Kind::ALL.iter().flat_map(|kind| kind.files()) {
        fs::copy(shipped().join(file), folder.path().join(file)).unwrap();
    }

    let mut patch = Command::new(tools::program("patch"));
    patch.args(["--fuzz=0", "--input"]).arg(shipped().join("trusted-proxy.patch"));
    let output = patch.current_dir(&folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    folder
}

/// Removes TLS from a documented file, as the guide describes.
fn without_tls(text: &str) -> String {
    let lines = text.split_inclusive('\n').filter(|line| !line.ends_with("# TLS\n"));
    lines.collect::<String>().replace("https://", "http://")
}

/// A documented file without TLS, and with the test's addresses substituted.
fn configuration(file: &Path, own: SocketAddr, gateways: [SocketAddr; 3], api_port: u16) -> String {
    let envoy = |address: SocketAddr| format!("{}, port_value: {}", address.ip(), address.port());
    let mut text = without_tls(&fs::read_to_string(file).unwrap());
    for (documented, actual) in [
        ("7201", api_port.to_string()),
        ("pid /run/nginx.pid;", "pid pid;".to_owned()),
        ("listen 8000;", format!("listen {own};")),
        ("0.0.0.0:8000", own.to_string()),
        ("0.0.0.0, port_value: 8000", envoy(own)),
        ("http://:8000", format!("http://:{}", own.port())),
        ("bind 0.0.0.0", format!("bind {}", own.ip())),
    ] {
        text = text.replace(documented, &actual);
    }
    for (ip, gateway) in GATEWAYS.iter().zip(gateways) {
        text = text.replace(&format!("{ip}:8080"), &gateway.to_string());
        text = text.replace(&format!("{ip}, port_value: 8080"), &envoy(gateway));
    }
    let mut words = text.split([' ', '/']);
    assert!(!words.any(|it| it.starts_with("10.") || it.starts_with("0.0.0.0")), "{text}");
    text
}

/// Starts every load balancer in front of three gateways with the same API port.
async fn start_all(gateways: [SocketAddr; 3], api_port: u16) -> Vec<Proxy> {
    start_all_with(&shipped(), gateways, api_port, &|_, text| text).await
}

/// Like [`start_all`], with the files in `folder`. `edit` changes each, given its name and text.
async fn start_all_with(
    folder: &Path,
    gateways: [SocketAddr; 3],
    api_port: u16,
    edit: &dyn Fn(&str, String) -> String,
) -> Vec<Proxy> {
    let start = |kind: Kind| {
        kind.start(move |own| {
            let text = |file: &str| configuration(&folder.join(file), own, gateways, api_port);
            kind.files().iter().map(|file| edit(file, text(file))).collect()
        })
    };
    let proxies = join_all(Kind::ALL.map(start)).await;
    for proxy in &proxies {
        until("the health checks pass", async || {
            let client = fresh_key();
            let headers = [(CLIENT, client.as_str())];
            request(proxy, &Method::GET, "/.well-known/idempotency", &headers, "").await.status
                == 200
        })
        .await;
    }
    proxies
}

async fn start_all_before(cluster: &Cluster, folder: &Path) -> Vec<Proxy> {
    start_all_with(folder, [cluster.gateway(0); 3], cluster.api(0).port(), &|_, text| text).await
}

/// Sends a request of the caller `a`.
async fn request(
    proxy: &Proxy,
    method: &Method,
    path: &str,
    headers: &[(&str, &str)],
    body: &'static str,
) -> HttpResponse {
    let headers = [&[("authorization", "Bearer key-of-a")], headers].concat();
    let response = send(proxy.address, method.clone(), path, &headers, body).await;
    response.unwrap_or_else(|error| panic!("{:?}, {method} {path}: {error}", proxy.kind))
}

/// The executions of the request that has `id` in [`ID`].
fn executions(upstream: &Upstream, id: &str) -> Vec<Execution> {
    let mut ledger = upstream.ledger();
    ledger.retain(|execution| execution.headers[ID] == id);
    ledger
}

async fn post(
    proxy: &Proxy,
    tenant: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> HttpResponse {
    let authorization = format!("Bearer key-of-{tenant}");
    let own = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    let headers = [&own, headers].concat();
    send(proxy.address, Method::POST, path, &headers, body.to_owned()).await.unwrap()
}

async fn assert_sets_tenant_and_passes_keys(proxy: &Proxy, upstream: &Upstream) {
    let (kind, key) = (proxy.kind, fresh_key());
    let keyed = [("idempotency-key", key.as_str())];
    let first = post(proxy, "a", "/orders", &keyed, "{\"n\":1}").await;
    assert_eq!(first.status, 201, "{kind:?}: {first:?}");
    let again = post(proxy, "a", "/orders", &keyed, "{\"n\":1}").await;
    assert!(again.is_replay() && again.body == first.body, "{kind:?}: {again:?}");
    let changed = post(proxy, "a", "/orders", &keyed, "{\"n\":2}").await;
    assert_eq!(changed.code(), "key-reused", "{kind:?}");

    // The client's own headers do not override the authenticated tenant.
    let forged = [("x-tenant", "a"), ("x-gateway-secret", "guess"), keyed[0]];
    let other = post(proxy, "b", "/orders", &forged, "{\"n\":1}").await;
    assert_eq!((other.status.as_u16(), other.is_replay()), (201, false), "{kind:?}: {other:?}");
    assert_eq!(upstream.executions(&key), 2, "{kind:?}: one for each tenant");
    for headers in [&forged[..], &[]] {
        assert_eq!(post(proxy, "nobody", "/orders", headers, "{}").await.status, 401, "{kind:?}");
    }

    let two = [("idempotency-key", "one"), ("idempotency-key", "two")];
    assert_eq!(post(proxy, "a", "/orders", &two, "{}").await.code(), "key-malformed", "{kind:?}");
    let quoted = format!("\"{key}\"");
    let quoted = [("idempotency-key", quoted.as_str())];
    assert!(post(proxy, "a", "/orders", &quoted, "{\"n\":1}").await.is_replay(), "{kind:?}");
}

async fn assert_sets_forwarding_headers_and_passes_large_ones(proxy: &Proxy, upstream: &Upstream) {
    let (kind, cookie) = (proxy.kind, "c".repeat(20_000));
    let names = ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "forwarded"];
    let headers = [&names.map(|name| (name, "forged"))[..], &[("cookie", &cookie)]].concat();
    let response = post(proxy, "a", "/pages", &headers, "{}").await;
    assert_eq!(response.header("link").map(str::len), Some(60_000), "{kind:?}");
    let received = upstream.ledger().pop().unwrap().headers;
    assert_eq!(received["x-forwarded-for"], "127.0.0.1, 127.0.0.1", "{kind:?}");
    assert_eq!(received["x-forwarded-proto"], "http", "{kind:?}");
    assert!(received.values().all(|it| !it.to_str().unwrap().contains("forged")), "{kind:?}");
}

#[test]
#[ignore = "needs five load balancers"]
fn trusted_proxies_set_the_tenant_and_forwarding_headers() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster =
            Setup::single(policy(&["a", "b"], &[AUTH, SHARING].concat()), upstream.address)
                .start()
                .await;
        upstream.on("/pages", |_, _| {
            http::Response::builder().header("link", "x".repeat(60_000)).body(whole("")).unwrap()
        });
        for proxy in start_all_before(&cluster, trusted_proxies().path()).await {
            assert_sets_tenant_and_passes_keys(&proxy, &upstream).await;
            assert_sets_forwarding_headers_and_passes_large_ones(&proxy, &upstream).await;
        }
    });
}

#[test]
#[ignore = "needs five load balancers"]
fn shipped_files_serve_the_readmes_policy_and_clear_a_trusted_proxys_headers() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(guide_policy(), upstream.address).start().await;
        let forged = ["x-tenant", "x-gateway-secret", "x-user"];

        for proxy in start_all_before(&cluster, &shipped()).await {
            let kind = proxy.kind;
            let key = fresh_key();
            let mut headers = vec![(ID, &*key), ("idempotency-key", &*key)];
            headers.extend(forged.map(|name| (name, "forged")));
            let pay = |user| post(&proxy, user, "/payments", &headers, r#"{"order_id":7}"#);

            let first = pay("alice").await;
            assert_eq!(first.status, 201, "{kind:?}: {first:?}");
            assert!(pay("alice").await.is_replay(), "{kind:?}");

            // The gateway sees each user's own credential.
            assert_eq!(pay("bob").await.status, 422, "{kind:?}");

            let executions = executions(&upstream, &key);
            assert_eq!(executions.len(), 1, "{kind:?}");
            let received = &executions[0].headers;
            assert_eq!(received["authorization"], "Bearer key-of-alice", "{kind:?}");
            assert!(!forged.iter().any(|name| received.contains_key(*name)), "{kind:?}");
        }
    });
}

#[test]
#[ignore = "needs five load balancers and FastAPI"]
fn load_balancers_pass_websockets() {
    run(async {
        let app = App::fastapi().await;
        let cluster =
            Setup::single(policy(&["a"], &[AUTH, SHARING].concat()), app.address).start().await;
        for proxy in start_all_before(&cluster, trusted_proxies().path()).await {
            websockets::assert_echoes(&mut websockets::open(proxy.address).await).await;
        }
    });
}
