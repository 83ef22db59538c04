//! A load balancer keeps using the gateways and the regions that work, and leaves the others.
//!
//! Stubs stand in for the gateways, because only their checks and their ports matter here.

use std::fs;
use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::State;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, StatusCode, Uri};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{PROBE, request, shipped, start_all};
use crate::support::http::HttpResponse;
use crate::support::proxy::{Kind, Proxy};
use crate::support::{run, until};

/// How a request can frame a body, and the part of it that its client sends.
const UPLOADS: [(&str, &str); 7] = [
    ("POST /orders", "content-length: 100000\r\n\r\npart"),
    ("POST /payments", "idempotency-key: k\r\ncontent-length: 100000\r\n\r\npart"),
    ("PUT /orders", "idempotency-key: k\r\ntransfer-encoding: chunked\r\n\r\n4\r\npart\r\n"),
    ("GET /orders", "content-length: 100000\r\n\r\npart"),
    ("GET /orders", "transfer-encoding: chunked\r\n\r\n4\r\npart\r\n"),
    ("GET /orders", "content-length: 0100000\r\n\r\npart"),
    ("GET PROBE", "content-length: 100000\r\n\r\npart"),
];

#[derive(Default)]
struct Checks {
    fail: AtomicBool,
    hang: AtomicBool,
}

struct Stub {
    address: SocketAddr,
    checks: Arc<Checks>,
    server: JoinHandle<()>,
}

impl Stub {
    /// Answers with its `host`, which is the last number of its address.
    async fn start(host: u8, port: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), port)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let checks = Arc::<Checks>::default();

        // No connection is kept, so that none outlives a kill.
        let respond = move |State(checks): State<Arc<Checks>>, uri: Uri, _body: Bytes| async move {
            (checks.status(uri.path()).await, [("connection", "close")], host.to_string())
        };
        let router = axum::Router::new().fallback(respond).with_state(Arc::clone(&checks));
        let server = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { address, checks, server }
    }

    async fn kill(&mut self) {
        self.server.abort();
        (&mut self.server).await.unwrap_err();
    }
}

impl Checks {
    async fn status(&self, path: &str) -> StatusCode {
        let is_readiness = path.ends_with("/readyz/traffic");
        if (is_readiness || path == "/healthz") && self.hang.load(Ordering::SeqCst) {
            pending::<()>().await;
        }
        if is_readiness && self.fail.load(Ordering::SeqCst) {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::OK
        }
    }
}

/// Two local gateways and a distant one.
async fn start_gateways() -> [Stub; 3] {
    let first = Stub::start(1, 0).await;
    let port = first.address.port();
    [first, Stub::start(2, port).await, Stub::start(3, port).await]
}

async fn start_before(gateways: &[Stub; 3]) -> Vec<Proxy> {
    start_all(gateways.each_ref().map(|stub| stub.address), gateways[0].address.port()).await
}

/// Starts the global load balancer, with `first` as its nearest region.
async fn start_global(first: SocketAddr, others: SocketAddr) -> Proxy {
    let configure = |own: SocketAddr| {
        let text = fs::read_to_string(shipped().join("global-haproxy.cfg")).unwrap();
        let places = [("0.0.0.0", own), ("10.0.1.10", first), ("10.0.2.10", others)];
        let places = places.into_iter().chain([("10.0.3.10", others)]);
        vec![places.fold(text, |text, (documented, actual)| {
            text.replace(&format!("{documented}:8000"), &actual.to_string())
        })]
    };
    Kind::Haproxy.start(configure).await
}

/// Sends a read, a write and a payment.
async fn each_kind(proxy: &Proxy) -> [HttpResponse; 3] {
    let (read, write, payment) = tokio::join!(
        request(proxy, &Method::GET, "/orders", &[], ""),
        request(proxy, &Method::POST, "/orders", &[], "{}"),
        request(proxy, &Method::POST, "/payments", &[("idempotency-key", "k")], "{}"),
    );
    [read, write, payment]
}

async fn assert_all_served(proxy: &Proxy) {
    for response in each_kind(proxy).await {
        assert_eq!(response.status, 200, "{:?}: {response:?}", proxy.kind);
    }
}

async fn abandon(proxy: &Proxy, (line, rest): (&str, &str)) {
    let head = format!("{} HTTP/1.1\r\nhost: shop\r\n{rest}", line.replace("PROBE", PROBE));
    let mut client = TcpStream::connect(proxy.address).await.unwrap();
    client.write_all(head.as_bytes()).await.unwrap();
    // A real client leaves only after the load balancer has begun to pass its request on.
    sleep(Duration::from_millis(20)).await;
}

#[test]
#[ignore = "needs five load balancers"]
fn neither_abandoned_uploads_nor_killed_gateways_fail_a_new_request() {
    run(async {
        let mut gateways = start_gateways().await;
        let proxies = start_before(&gateways).await;
        let uploads = proxies.iter().map(async |proxy| {
            for upload in UPLOADS.into_iter().flat_map(|upload| [upload; 8]) {
                abandon(proxy, upload).await;
                assert_all_served(proxy).await;
            }
        });
        join_all(uploads).await;

        let haproxy = proxies.iter().find(|proxy| proxy.kind == Kind::Haproxy).unwrap();
        for (gateway, name) in gateways.iter_mut().zip(["here-1", "here-2"]) {
            gateway.kill().await;
            // No read comes first, from which a load balancer could learn of the kill.
            let writes = proxies.iter().map(async |proxy| {
                let response = request(proxy, &Method::POST, "/orders", &[], "{}").await;
                assert_eq!(response.status, 200, "{:?}: {response:?}", proxy.kind);
                assert_all_served(proxy).await;
            });
            join_all(writes).await;

            // While two dead gateways count as up, HAProxy spends all its retries on them.
            let down = format!("oncegate/{name} is DOWN");
            until(&down, async || haproxy.log().contains(&down)).await;
        }
    });
}

#[test]
#[ignore = "needs five load balancers"]
fn global_load_balancer_leaves_a_region_that_is_cut_off_and_returns() {
    run(async {
        let gateways = start_gateways().await;
        let other_region = Stub::start(9, 0).await;
        let regional = start_before(&gateways).await;
        let start = |proxy: &Proxy| start_global(proxy.address, other_region.address);
        let global = join_all(regional.iter().map(start)).await;

        for (is_cut_off, hosts) in [(true, &["9"][..]), (false, &["1", "2"])] {
            for gateway in &gateways[..2] {
                gateway.checks.fail.store(is_cut_off, Ordering::SeqCst);
            }
            for (proxy, regional) in global.iter().zip(&regional) {
                until(&format!("{hosts:?} serve before {:?}", regional.kind), async || {
                    let responses = each_kind(proxy).await;
                    responses.iter().all(|response| hosts.contains(&&*response.text()))
                })
                .await;
            }
        }
    });
}

#[test]
#[ignore = "needs HAProxy"]
fn haproxy_tries_its_gateways_while_every_check_times_out() {
    run(async {
        let mut gateways = start_gateways().await;
        let addresses = gateways.each_ref().map(|stub| stub.address);
        let file = shipped().join("haproxy.cfg");
        let configure = |own| {
            let text = super::configuration(&file, own, addresses, addresses[0].port());
            // The answer shows which backend has served, and the checks give up sooner.
            let header = "http-response set-header x-backend %b\n    default_backend";
            vec![text.replace("default_backend", header).replace("check 2s", "check 100ms")]
        };
        let proxy = Kind::Haproxy.start(configure).await;

        gateways.iter().for_each(|gateway| gateway.checks.hang.store(true, Ordering::SeqCst));
        until("every check has failed", async || {
            let response = request(&proxy, &Method::POST, "/orders", &[], "{}").await;
            response.status == 503 || response.header("x-backend") == Some("unchecked")
        })
        .await;
        assert_all_served(&proxy).await;

        for gateway in &mut gateways[..2] {
            gateway.kill().await;
            assert_all_served(&proxy).await;
        }
    });
}
