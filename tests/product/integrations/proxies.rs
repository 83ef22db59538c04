//! Proxies and middleware between the gateway and the API.

use std::net::SocketAddr;

use ::http::{Method, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Node, Setup};
use crate::support::http::{HttpResponse, Order, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::proxy::{Kind, Proxy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

const GUIDE: &str = include_str!("../../../docs/guides/proxies.md");
const MONEY: &str = "[defaults]\nmoney = true\n";

/// The guide's code block in `language`.
fn documented(language: &str) -> &'static str {
    GUIDE.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

fn nginx(block: &str, address: SocketAddr, api: SocketAddr, closed: SocketAddr) -> String {
    format!(
        "pid pid; events {{}}\nhttp {{\n{block}\nserver {{ listen {address};\n\
         location / {{ proxy_pass http://{api}; }}\n\
         location /down {{ proxy_pass http://{closed}; }}\n\
         location /custom {{ proxy_pass http://{closed}; error_page 502 @sorry; }}\n\
         location @sorry {{ return 502 sorry; }} }} }}\n"
    )
}

fn haproxy(address: SocketAddr, api: SocketAddr, closed: SocketAddr) -> String {
    format!(
        "defaults\n mode http\n retries 0\n timeout connect 30s\n timeout client 60s\n\
         timeout server 60s\nfrontend in\n bind {address}\n option httpclose\n\
         use_backend down if {{ path /down }}\n default_backend api\n\
         backend api\n server one {api}\nbackend down\n server one {closed}\n"
    )
}

fn envoy(address: SocketAddr, api: SocketAddr, closed: SocketAddr) -> String {
    const FILTERS: &str = "type.googleapis.com/envoy.extensions.filters";
    let socket = |it: SocketAddr| {
        let address = json!({ "address": it.ip(), "port_value": it.port() });
        json!({ "socket_address": address })
    };
    let clusters = [("down", Some(closed)), ("none", None), ("", Some(api))];
    let routes = clusters.map(|(path, _)| {
        let route = json!({ "cluster": format!("to-{path}") });
        json!({ "match": { "prefix": format!("/{path}") }, "route": route })
    });
    let clusters = clusters.map(|(path, server)| {
        let server = server.map(|it| json!({ "endpoint": { "address": socket(it) } }));
        let endpoints = json!([{ "lb_endpoints": server.as_slice() }]);
        let assignment = json!({ "cluster_name": "any", "endpoints": endpoints });
        json!({ "name": format!("to-{path}"), "load_assignment": assignment })
    });
    let router = json!({ "@type": format!("{FILTERS}.http.router.v3.Router") });
    let manager = json!({
        "@type": format!("{FILTERS}.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": "api",
        "http_filters": [{ "name": "router", "typed_config": router }],
        "route_config": { "virtual_hosts": [{ "name": "api", "domains": ["*"], "routes": routes }] }
    });
    let chain = json!({ "filters": [{ "name": "http", "typed_config": manager }] });
    let listener = json!({ "address": socket(address), "filter_chains": [chain] });
    json!({ "static_resources": { "listeners": [listener], "clusters": clusters } }).to_string()
}

fn caddy(address: SocketAddr, api: SocketAddr, closed: SocketAddr) -> String {
    format!(
        "{{\nadmin off\n}}\nhttp://:{} {{\nbind {}\nreverse_proxy /down {closed}\n\
         reverse_proxy /none\n{}}}\n",
        address.port(),
        address.ip(),
        documented("caddyfile").replace("api:3000", &api.to_string())
    )
}

fn traefik(address: SocketAddr, api: SocketAddr, closed: SocketAddr) -> Vec<String> {
    let main = format!(
        "global: {{ checkNewVersion: false }}\nentryPoints: {{ api: {{ address: '{address}' }} }}\n\
         providers: {{ file: {{ filename: traefik-routes.yaml }} }}\n"
    );
    let mut routes = documented("yaml").replace("api:3000", &api.to_string());
    routes += &format!(
        "    down: {{ loadBalancer: {{ servers: [{{ url: 'http://{closed}' }}] }} }}\n    \
         none: {{ loadBalancer: {{ servers: [] }} }}\n  routers:\n    \
         down: {{ rule: Path(`/down`), service: down }}\n    \
         none: {{ rule: Path(`/none`), service: none }}\n    \
         api: {{ rule: PathPrefix(`/`), service: api, priority: 1 }}\n"
    );
    vec![main, routes]
}

/// A proxy that sends `/down` to a closed port, has no server for `/none` where it can, and sends
/// everything else to the API.
async fn start_proxy(kind: Kind, api: SocketAddr) -> Proxy {
    let closed = Node::reserve().api;
    kind.start(|address| match kind {
        Kind::Nginx => vec![nginx(documented("nginx"), address, api, closed)],
        Kind::Haproxy => vec![haproxy(address, api, closed)],
        Kind::Envoy => vec![envoy(address, api, closed)],
        Kind::Caddy => vec![caddy(address, api, closed)],
        Kind::Traefik => traefik(address, api, closed),
    })
    .await
}

/// Sends an order until it gets a response other than the gateway's own temporary errors.
async fn post(cluster: &Cluster, order: &Order) -> HttpResponse {
    loop {
        let response = order.try_post(cluster.gateway(0)).await.unwrap();
        if !["shard-unavailable", "key-in-progress"].contains(&response.code().as_str()) {
            return response;
        }
    }
}

async fn assert_blocked(cluster: &Cluster, upstream: &Upstream, path: &str, body: &str) {
    let order = Order::new(&fresh_key()).path(path).body(body);
    assert_eq!(post(cluster, &order).await.code(), "outcome-unknown", "{path}");
    assert_eq!(post(cluster, &order).await.code(), "outcome-indeterminate", "{path}");
    assert_eq!(upstream.executions(&order.key), 1, "{path}");
}

async fn assert_released(cluster: &Cluster, path: &str, status: u16) {
    let order = Order::new(&fresh_key());
    assert_eq!(post(cluster, &order.clone().path(path)).await.status, status, "{path}");
    // The path is part of the fingerprint, so a key that was kept would reject this request.
    let retry = post(cluster, &order.path(&format!("{path}?again"))).await;
    assert_eq!((retry.status.as_u16(), retry.code().as_str()), (status, ""), "{path}");
}

/// A cluster whose routes move money, and that knows of its proxy.
async fn behind_declared(proxy: &Proxy) -> Cluster {
    let mut setup = Setup::single(policy(&["a"], MONEY), proxy.address);
    setup.gateway = "answers_from = 'proxy'\n".to_owned();
    setup.start().await
}

/// `unsent` are the paths whose errors prove that nothing was sent, with their statuses.
fn real_proxy_tells_unsent_from_lost(kind: Kind, unsent: &[(&str, u16)]) {
    run(async {
        let upstream = Upstream::start().await;
        let proxy = start_proxy(kind, upstream.address).await;
        let cluster = behind_declared(&proxy).await;
        for (path, status) in unsent {
            assert_released(&cluster, path, *status).await;
        }

        // Without `money`, a 503 releases the key unless it is recognised.
        let rest = format!("{MONEY}[[operation]]\nmatch = 'POST /notes'\nmoney = false\n");
        let cluster = Setup::single(policy(&["a"], &rest), proxy.address).start().await;
        assert_blocked(&cluster, &upstream, "/notes?drop=after", "{}").await;
        for (path, _) in unsent {
            let response = post(&cluster, &Order::new(&fresh_key()).path(path)).await;
            assert_eq!(response.code(), "outcome-unknown", "a handler may have passed it on");
        }
        for status in [502, 503, 504] {
            assert_blocked(&cluster, &upstream, &format!("/orders?status={status}"), "{}").await;
        }
        // Go's HTTP client resends a keyed request without a body if a reused connection fails.
        assert_eq!(post(&cluster, &Order::new(&fresh_key())).await.status, 201);
        assert_blocked(&cluster, &upstream, "/orders?drop=after", "").await;
    });
}

#[test]
#[ignore = "needs nginx"]
fn nginx_releases_a_payment_only_if_it_never_connected() {
    real_proxy_tells_unsent_from_lost(Kind::Nginx, &[("/down", 502), ("/custom", 502)]);
}

#[test]
#[ignore = "needs nginx"]
fn nginx_with_the_block_of_0_11_0_releases_no_payment() {
    const BLOCK: &str = r#"map "$status $upstream_bytes_sent" $oncegate_proxy_status {
            "~^50[24] 0(, 0)*$" "nginx; error=connection_refused";
        }
        add_header Proxy-Status $oncegate_proxy_status always;"#;
    run(async {
        let upstream = Upstream::start().await;
        let closed = Node::reserve().api;
        let proxy = Kind::Nginx.start(|it| vec![nginx(BLOCK, it, upstream.address, closed)]).await;
        let cluster = behind_declared(&proxy).await;
        let refused = post(&cluster, &Order::new(&fresh_key()).path("/down")).await;
        assert_eq!(refused.code(), "outcome-unknown");
        for status in [502, 504] {
            assert_blocked(&cluster, &upstream, &format!("/orders?status={status}"), "{}").await;
        }
    });
}

/// HAProxy refuses the stream of a request whose server closes without a response.
async fn haproxy_with_http2(api: SocketAddr) -> Proxy {
    let closed = Node::reserve().api;
    // It tells the versions apart by the first bytes, but `httpclose` would add a GOAWAY.
    Kind::Haproxy.start(|it| vec![haproxy(it, api, closed).replace("option httpclose", "")]).await
}

#[test]
#[ignore = "needs HAProxy"]
fn stream_that_haproxy_refuses_after_the_effect_is_not_resent() {
    run(async {
        let upstream = Upstream::start().await;
        let proxy = haproxy_with_http2(upstream.address).await;
        let mut setup = Setup::single(policy(&["a"], MONEY), proxy.address);
        setup.gateway = "upstream_protocol = 'http2'\nanswers_from = 'proxy'\n".to_owned();
        let cluster = setup.start().await;
        assert_blocked(&cluster, &upstream, "/orders?drop=after", "{}").await;

        let keyless = send(cluster.gateway(0), Method::POST, "/orders?drop=after", &[], "{}");
        assert_eq!(keyless.await.unwrap().json()["executed"], "unknown");
        assert_eq!(upstream.executions(""), 1);
        assert_released(&cluster, "/down", 503).await;
    });
}

#[test]
#[ignore = "needs Envoy and HAProxy"]
fn refused_stream_that_envoy_reports_does_not_release_a_payment() {
    run(async {
        let upstream = Upstream::start().await;
        let inner = haproxy_with_http2(upstream.address).await;
        let with_http2 = r#""http2_protocol_options":{},"load_assignment""#;
        let outer = Kind::Envoy.start(|address| {
            let text = envoy(address, inner.address, Node::reserve().api);
            vec![text.replace(r#""load_assignment""#, with_http2)]
        });
        let outer = outer.await;
        let cluster = behind_declared(&outer).await;
        assert_blocked(&cluster, &upstream, "/orders?drop=after", "{}").await;
    });
}

#[test]
#[ignore = "needs HAProxy"]
fn haproxy_releases_a_payment_only_if_it_never_connected() {
    real_proxy_tells_unsent_from_lost(Kind::Haproxy, &[("/down", 503)]);
}

#[test]
#[ignore = "needs Envoy"]
fn envoy_releases_a_payment_only_if_it_never_connected() {
    real_proxy_tells_unsent_from_lost(Kind::Envoy, &[("/down", 503), ("/none", 503)]);
}

#[test]
#[ignore = "needs Caddy"]
fn caddy_releases_a_payment_only_if_it_never_connected() {
    real_proxy_tells_unsent_from_lost(Kind::Caddy, &[("/down", 502), ("/none", 503)]);
}

#[test]
#[ignore = "needs Traefik"]
fn traefik_releases_a_payment_only_if_it_has_no_server() {
    real_proxy_tells_unsent_from_lost(Kind::Traefik, &[("/none", 503)]);
}

async fn call(cluster: &Cluster, token: &str, path: &str, body: &Value) -> HttpResponse {
    let authorization = format!("Bearer {token}");
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    loop {
        let response = send(cluster.api(0), Method::POST, path, &headers, body.to_string()).await;
        if let Some(response) = response.ok().filter(|response| response.status != 503) {
            return response;
        }
    }
}

/// Middleware's decision about a request to the shared operation.
async fn middleware(cluster: &Cluster, key: &str, proof: Option<&str>) -> Value {
    let mut headers = vec![("idempotency-key", key), ("content-type", "application/json")];
    headers.extend(proof.map(|proof| ("idempotency-grant", proof)));
    let request = json!({ "attempt": fresh_key(), "method": "POST", "headers": headers,
        "target": "/hook?hold=170000", "body_base64": BASE64.encode(Order::new(key).body) });
    call(cluster, &api_key("a"), "/v1/claims/http", &request).await.json()
}

#[test]
fn middleware_runs_the_request_of_the_gateway_that_holds_its_key() {
    run(async {
        let upstream = Upstream::start().await;
        let shared = "[[operation]]\nmatch = 'POST /hook'\nprofile = 'webhook'\n\
            store.500 = 'unknown'\ntenant = 'a'";
        let cluster = Setup::single(policy(&["a"], shared), upstream.address).start().await;
        let mut proofs = Vec::new();
        for key in ["one", "two"] {
            let (order, gateway) = (Order::new(key).path("/hook?hold=170000"), cluster.gateway(0));
            tokio::spawn(async move { order.post(gateway).await });
            until("the request arrives", async || upstream.executions(key) == 1).await;
            let headers = upstream.ledger().pop().unwrap().headers;
            proofs.extend(headers.get("idempotency-grant").cloned());
        }
        let proof = |index: usize| proofs.get(index).map(|proof| proof.to_str().unwrap());
        assert_eq!(middleware(&cluster, "one", proof(0)).await["state"], "pass");
        for wrong in [None, proof(1), Some("")] {
            assert_eq!(middleware(&cluster, "one", wrong).await["response"]["status"], 503);
        }
    });
}

#[test]
fn in_progress_from_middleware_is_passed_on_and_not_stored() {
    run(async {
        let upstream = Upstream::start().await;
        let item = "key-in-progress; retryable=?1; executed=unknown";
        upstream.on("/orders", move |number, _| {
            let response = match number {
                1 => Response::builder().status(409).header("idempotency-problem", item),
                _ => Response::builder().status(201),
            };
            response.body(whole("{}")).unwrap()
        });
        let cluster = Setup::single(policy(&["a"], MONEY), upstream.address).start().await;
        let order = Order::new(&fresh_key());
        assert_eq!(post(&cluster, &order).await.header("idempotency-problem"), Some(item));
        assert_eq!(post(&cluster, &order).await.status, 201);
        assert!(post(&cluster, &order).await.is_replay());
    });
}

#[test]
fn claims_and_imports_accept_what_the_gateway_stores_if_declared_final() {
    run(async {
        let upstream = Upstream::start().await;
        let operations = "[[operation]]\nmatch = 'POST /pay'\nmoney = true\n\
                          [[operation]]\nmatch = 'POST /hook'\nprofile = 'webhook'\n\
                          store.500 = 'unknown'\n";
        let text = policy(&["a"], operations) + &admin("ops", "operator");
        let cluster = Setup::single(text, upstream.address).start().await;
        let (worker, mut stored) = (api_key("a"), 0);
        for path in ["/pay", "/hook"] {
            for status in [201, 307, 401, 403, 408, 500, 502, 503] {
                upstream.on(path, move |_, _| {
                    let response = Response::builder().header("idempotency-outcome", "final");
                    response.status(status).body(whole("")).unwrap()
                });
                let order = Order::new(&fresh_key()).path(path);
                post(&cluster, &order).await;
                let is_stored = post(&cluster, &order).await.is_replay();
                stored += usize::from(is_stored);

                let (operation, response) = (format!("POST {path}"), json!({ "status": status }));
                let key = fresh_key();
                let claim =
                    json!({"operation": operation, "key": key, "attempt": "1", "payload": 1});
                let grant = call(&cluster, &worker, "/v1/claims", &claim).await.json();
                let complete = json!({ "operation": operation, "key": key, "response": response,
                    "fence": grant["fence"], "token": grant["token"] });
                let import = json!({ "tenant": "a", "operation": operation, "key": fresh_key(),
                    "payload": 1, "response": response });
                let responses = [
                    call(&cluster, &worker, "/v1/claims/complete", &complete).await,
                    call(&cluster, "ops", "/v1/admin/records/import", &import).await,
                ];
                let expected = if is_stored { 200 } else { 400 };
                assert_eq!(responses.map(|it| it.status), [expected; 2], "{path} {status}");
            }
        }
        assert_eq!(stored, 6);
    });
}
