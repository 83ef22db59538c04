//! A user's own rules apply to every request, whichever route of the configuration it takes.
//!
//! Each load balancer gets the same rules, in the place that the guide names. Mallory is denied,
//! Alice is named in `X-User`, a guest has no name, and each `X-Client` may send two requests.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use http::{HeaderMap, Method, StatusCode, Uri};
use tokio::net::TcpListener;

use super::{CLIENT, ID, PROBE, executions, request, shipped, start_all_with};
use crate::support::cluster::Setup;
use crate::support::http::{HttpResponse, send};
use crate::support::policy::guide_policy_with_optional_keys;
use crate::support::proxy::{Kind, Proxy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const GUIDE: &str = include_str!("../../../../docs/guides/load-balancers.md");

/// How many requests each client may send.
const LIMIT: usize = 2;

const NGINX_ZONE: &str = "
    limit_req_zone $http_x_client zone=clients:1m rate=1r/m;
    limit_req_status 429;
";

const NGINX_AUTH: &str = r#"
        location = /auth {
            internal;
            proxy_pass http://SERVICE;
            proxy_pass_request_body off;
            proxy_set_header Content-Length "";
        }
"#;

const HAPROXY: &str = "
    stick-table type string len 64 size 1k expire 1h store http_req_cnt
    http-request track-sc0 req.hdr(x-client)
    http-request deny deny_status 429 if { sc_http_req_cnt(0) gt 2 }
    http-request deny if { req.hdr(cookie) -m str mallory }
    http-request set-header X-User alice if { req.hdr(cookie) -m str alice }
";

const ENVOY_FILTERS: &str = concat!("\n", include_str!("envoy-rules.yaml"));

const ENVOY_CLUSTER: &str = "
    - name: auth
      load_assignment:
        cluster_name: auth
        endpoints:
          - lb_endpoints:
              - endpoint:
                  address: { socket_address: { address: SERVICE_IP, port_value: SERVICE_PORT } }
";

/// Caddy's standard build has no rate limit, so the service keeps one.
const CADDY: &str = "
	forward_auth @clients SERVICE {
		uri /limit
	}
	forward_auth @clients SERVICE {
		uri /auth
		copy_headers X-User
	}
	error /closed 503
";

const TRAEFIK: &str = r#"
    limit:
      rateLimit:
        average: 1
        period: 1h
        burst: 2
        sourceCriterion: { requestHeaderName: X-Client }
    auth:
      forwardAuth: { address: "http://SERVICE/auth", authResponseHeaders: [X-User] }
"#;

/// The rules of the guide's example.
fn nginx_rules() -> &'static str {
    let (_, example) = GUIDE.split_once("```nginx").unwrap();
    example.split_once("```").unwrap().0
}

/// Adds the rules to a documented file.
fn with_rules(file: &str, mut text: String, service: SocketAddr) -> String {
    let additions: &[(&str, &str)] = match file {
        "nginx.conf" => &[
            ("\nhttp {", NGINX_ZONE),
            ("underscores_in_headers off;", NGINX_AUTH),
            ("location / {", nginx_rules()),
        ],
        "haproxy.cfg" => &[("would not apply to the other.", HAPROXY)],
        "envoy.yaml" => {
            &[("would not apply to the others.", ENVOY_FILTERS), ("\n  clusters:", ENVOY_CLUSTER)]
        }
        "Caddyfile" => &[("refuse the probe.", CADDY)],
        "traefik-routes.yaml" => &[("[untrusted", ", limit, auth"), ("\n  middlewares:", TRAEFIK)],
        _ => &[],
    };

    // Caddy clears this header after the rules, so the guide says to delete that line.
    text = text.replace("\theader_up -X-User\n", "");

    for (place, addition) in additions {
        assert_eq!(text.matches(place).count(), 1, "{file}: {place}");
        text = text.replace(place, &format!("{place}{addition}"));
    }

    text.replace("SERVICE_IP", &service.ip().to_string())
        .replace("SERVICE_PORT", &service.port().to_string())
        .replace("SERVICE", &service.to_string())
}

/// The user's auth service. It also answers the health checks, so that the test can fail them.
#[derive(Default)]
struct Service {
    is_unready: AtomicBool,
    requests_by_client: Mutex<HashMap<String, usize>>,
}

impl Service {
    async fn start(ip: IpAddr) -> (Arc<Self>, SocketAddr) {
        let service = Arc::new(Self::default());
        let listener = TcpListener::bind((ip, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();

        let respond = async |State(service): State<Arc<Self>>, uri: Uri, headers: HeaderMap| {
            service.respond(uri.path(), &headers)
        };
        let router = axum::Router::new().fallback(respond).with_state(Arc::clone(&service));
        tokio::spawn(async move { axum::serve(listener, router).await });
        (service, address)
    }

    fn respond(&self, path: &str, headers: &HeaderMap) -> Response {
        let header = |name| headers.get(name).map_or("", |value| value.to_str().unwrap());
        match (path, header("cookie")) {
            ("/readyz/traffic", _) if self.is_unready.load(Ordering::SeqCst) => {
                StatusCode::SERVICE_UNAVAILABLE.into_response()
            }
            ("/limit", _) => {
                let mut requests = self.requests_by_client.lock().unwrap();
                let count = requests.entry(header(CLIENT).to_owned()).or_default();
                *count += 1;
                let is_allowed = *count <= LIMIT;
                if is_allowed { StatusCode::OK } else { StatusCode::TOO_MANY_REQUESTS }
                    .into_response()
            }
            (_, "mallory") => StatusCode::FORBIDDEN.into_response(),
            (_, "alice") => [("x-user", "alice")].into_response(),
            _ => StatusCode::OK.into_response(),
        }
    }
}

/// One kind of request through one load balancer.
struct Case<'a> {
    proxy: &'a Proxy,
    upstream: &'a Upstream,
    method: Method,
    is_keyed: bool,
}

impl Case<'_> {
    /// Sends a request that claims to be from an admin, and checks its status and its executions.
    /// Returns the user that the API saw.
    async fn assert_gets(&self, status: u16, cookie: &str, client: &str) -> Option<String> {
        let Self { proxy, upstream, method, is_keyed } = self;
        let id = fresh_key();
        let mut headers = vec![(ID, &*id), (CLIENT, client), ("cookie", cookie)];
        headers.extend([("x-user", "admin"), ("x-tenant", "b"), ("x-forwarded-for", "forged")]);
        headers.extend(is_keyed.then_some(("idempotency-key", &*id)));
        let body = if [Method::GET, Method::DELETE].contains(method) { "" } else { "{}" };
        let path = "/payments?status=200";
        let response = request(proxy, method, path, &headers, body).await;

        let case = format!("{:?}, {method}, keyed: {is_keyed}, {cookie}: {response:?}", proxy.kind);
        assert_eq!(response.status, status, "{case}");
        if method == Method::GET {
            // The stub echoes the user of a read.
            return response.header("x-user").map(str::to_owned);
        }

        let executions = executions(upstream, &id);
        assert_eq!(executions.len(), usize::from(status == 200), "{case}");
        let received = &executions.first()?.headers;
        assert_eq!(received["x-forwarded-for"], "127.0.0.1, 127.0.0.1", "{case}");
        let users: Vec<_> = received.get_all("x-user").iter().collect();
        assert!(users.len() <= 1, "{case}: {users:?}");
        users.first().map(|user| user.to_str().unwrap().to_owned())
    }

    async fn assert_meets_rules(&self) {
        let kind = self.proxy.kind;
        self.assert_gets(403, "mallory", &fresh_key()).await;

        let user = self.assert_gets(200, "alice", &fresh_key()).await;
        assert_eq!(user.as_deref(), Some("alice"), "{kind:?}");
        assert_eq!(self.assert_gets(200, "guest", &fresh_key()).await, None, "{kind:?}");

        let client = fresh_key();
        for _ in 0..LIMIT {
            self.assert_gets(200, "alice", &client).await;
        }
        self.assert_gets(429, "alice", &client).await;
    }
}

async fn assert_all_meet_rules(proxies: &[Proxy], upstream: &Upstream, methods: &[Method]) {
    let check = async |proxy: &Proxy| {
        for method in methods {
            for is_keyed in [false, true] {
                let case = Case { proxy, upstream, method: method.clone(), is_keyed };
                case.assert_meets_rules().await;
            }
        }
    };
    join_all(proxies.iter().map(check)).await;
}

async fn visit(proxy: &Proxy, method: &Method, path: &str) -> HttpResponse {
    request(proxy, method, path, &[(ID, "visit"), (CLIENT, &fresh_key())], "").await
}

#[test]
#[ignore = "needs five load balancers"]
fn every_request_meets_the_access_rule_the_rate_limit_and_the_identity_header() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster =
            Setup::single(guide_policy_with_optional_keys(), upstream.address).start().await;
        let (service, address) = Service::start(cluster.gateway(0).ip()).await;
        let edit = |file: &str, text| with_rules(file, text, address);
        let proxies =
            start_all_with(&shipped(), [cluster.gateway(0); 3], address.port(), &edit).await;

        let methods = [Method::GET, Method::POST, Method::PATCH, Method::PUT, Method::DELETE];
        assert_all_meet_rules(&proxies, &upstream, &methods).await;

        // Only the probe meets no rule.
        for proxy in &proxies {
            until(&format!("{:?} passes the probe", proxy.kind), async || {
                let headers = [("cookie", "mallory")];
                send(proxy.address, Method::GET, PROBE, &headers, "").await.unwrap().status == 200
            })
            .await;
        }

        // Caddy's way to the gateways that are merely alive begins with a 503 too.
        let caddy = proxies.iter().find(|proxy| proxy.kind == Kind::Caddy).unwrap();
        for method in &methods {
            assert_eq!(visit(caddy, method, "/closed").await.status, 503, "{method}");
        }

        // Reads take that way while no gateway is ready.
        service.is_unready.store(true, Ordering::SeqCst);
        until("no gateway is ready", async || {
            visit(caddy, &Method::POST, "/orders").await.status == 503
        })
        .await;
        assert_all_meet_rules(&proxies, &upstream, &[Method::GET]).await;
    });
}
