//! A global load balancer can probe a region without credentials, and reaches nothing else.
//!
//! Stubs stand in for the gateways, because a real one does not show what it has answered itself.
//! The load balancers are trusted proxies, which refuse every other request without a credential.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use axum::extract::State;
use futures_util::future::join_all;
use http::{HeaderMap, Method, StatusCode, Uri};
use tokio::net::TcpListener;

use super::{ID, PROBE, request, start_all_with, trusted_proxies};
use crate::support::http::send;
use crate::support::proxy::{Kind, Proxy};
use crate::support::{run, until};

/// Targets that one program could take for the probe, and another for a path of the API.
const LOOKALIKES: [&str; 12] = [
    "PROBE/",
    "PROBE/admin",
    "PROBE.json",
    "PROBE;/admin",
    "PROBE/../../../../admin",
    "PROBE%2F..%2F..%2F..%2F..%2Fadmin",
    "PROBE%3F/admin",
    "/admin/..PROBE",
    "/admin%2F..PROBE",
    "/admin?PROBE",
    "/.well-known/oncegate/readyz%2Ftraffic",
    "/.WELL-KNOWN/oncegate/readyz/traffic",
];

#[derive(Default)]
struct Gateway {
    has_lost_api: AtomicBool,
    /// The method and the path of every request but the load balancers' own checks.
    requests: Mutex<Vec<(Method, String)>>,
}

impl Gateway {
    async fn start(host: u8, port: u16) -> (Arc<Self>, SocketAddr) {
        let gateway = Arc::new(Self::default());
        let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), port)).await.unwrap();
        let address = listener.local_addr().unwrap();

        let respond = async |State(gateway): State<Arc<Self>>, method, uri, headers| {
            gateway.respond(method, &uri, &headers)
        };
        let router = axum::Router::new().fallback(respond).with_state(Arc::clone(&gateway));
        tokio::spawn(async move { axum::serve(listener, router).await });
        (gateway, address)
    }

    fn respond(&self, method: Method, uri: &Uri, headers: &HeaderMap) -> StatusCode {
        let is_own_check = ["/readyz/traffic", "/healthz"].contains(&uri.path());
        if !is_own_check {
            self.requests.lock().unwrap().push((method, uri.path().to_owned()));
        }

        // Like a real gateway, it still passes the plain check without its API.
        let needs_api = uri.query() == Some("upstream") || headers.contains_key(ID);
        if needs_api && self.has_lost_api.load(Ordering::SeqCst) {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::OK
        }
    }

    fn take_requests(&self) -> Vec<(Method, String)> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

async fn anonymous(proxy: &Proxy, method: Method, target: &str) -> StatusCode {
    let response = send(proxy.address, method, target, &[], "").await;
    response.unwrap_or_else(|error| panic!("{:?}, {target}: {error}", proxy.kind)).status
}

/// Waits until several probes in a row have this result, whichever way they are sent.
async fn assert_probes(proxies: &[Proxy], passes: bool) {
    let with_query = format!("{PROBE}?upstream");
    let wait = async |proxy: &Proxy| {
        until(&format!("{:?} passes the probe: {passes}", proxy.kind), async || {
            let mut statuses = Vec::new();
            for target in [PROBE, &with_query] {
                statuses.push(anonymous(proxy, Method::GET, target).await);
                statuses.push(anonymous(proxy, Method::HEAD, target).await);
            }
            statuses.iter().all(|status| status.as_u16() == if passes { 200 } else { 503 })
        })
        .await;
    };
    join_all(proxies.iter().map(wait)).await;
}

async fn assert_nothing_else_passes(proxy: &Proxy, gateways: &[&Gateway]) {
    for lookalike in LOOKALIKES {
        anonymous(proxy, Method::GET, &lookalike.replace("PROBE", PROBE)).await;
    }
    for method in [Method::POST, Method::PUT, Method::DELETE, Method::OPTIONS] {
        let status = anonymous(proxy, method.clone(), PROBE).await;
        assert!([401, 403].contains(&status.as_u16()), "{:?}, {method}: {status}", proxy.kind);
    }

    // A gateway answers exactly this by itself, and would send anything else to the API.
    for (method, path) in gateways.iter().flat_map(|gateway| gateway.take_requests()) {
        let is_probe = path == PROBE && [Method::GET, Method::HEAD].contains(&method);
        assert!(is_probe, "{:?} passed {method} {path}", proxy.kind);
    }
}

#[test]
#[ignore = "needs five load balancers"]
fn probe_reports_the_regions_own_gateways_and_apis_and_opens_nothing_else() {
    run(async {
        let (first, address) = Gateway::start(1, 0).await;
        let (second, second_address) = Gateway::start(2, address.port()).await;
        let (remote, remote_address) = Gateway::start(3, address.port()).await;
        let gateways = [&*first, &*second, &*remote];

        let files = trusted_proxies();
        let addresses = [address, second_address, remote_address];
        let proxies =
            start_all_with(files.path(), addresses, address.port(), &|_, text| text).await;
        assert_probes(&proxies, true).await;

        for gateway in gateways {
            gateway.take_requests();
        }
        for proxy in &proxies {
            assert_nothing_else_passes(proxy, &gateways).await;
        }

        // The other region serves the clients, but must not answer for this one.
        first.has_lost_api.store(true, Ordering::SeqCst);
        second.has_lost_api.store(true, Ordering::SeqCst);
        assert_probes(&proxies, false).await;
        for proxy in proxies.iter().filter(|proxy| proxy.kind != Kind::Nginx) {
            until(&format!("{:?} uses the other region", proxy.kind), async || {
                request(proxy, &Method::POST, "/payments", &[(ID, "1")], "{}").await.status == 200
            })
            .await;
        }
        assert_probes(&proxies, false).await;
        assert!(remote.take_requests().iter().all(|(_, path)| path != PROBE));

        // One gateway is enough for those that avoid the other. nginx does not, and shows that.
        second.has_lost_api.store(false, Ordering::SeqCst);
        let (nginx, others) = proxies.split_first().unwrap();
        assert_probes(others, true).await;
        let mut statuses = Vec::new();
        for _ in 0..2 {
            statuses.push(anonymous(nginx, Method::GET, PROBE).await);
        }
        assert!(statuses.contains(&StatusCode::SERVICE_UNAVAILABLE), "{statuses:?}");

        first.has_lost_api.store(false, Ordering::SeqCst);
        assert_probes(&proxies, true).await;
    });
}
