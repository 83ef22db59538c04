//! The breaker of a money route: whom it refuses, for how long, and where its probe goes.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use futures_util::future::join_all;
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::initial_policy;
use crate::support::{fresh_key, run};

const PAY: &str = "/shops/1/pay?card=1";

const REFUSED: &str = "upstream-unreachable";

/// Chooses the status of a request, whatever its method is.
type Behaviour = fn(&Parts) -> u16;

struct Api {
    behaviour: Behaviour,
    requests: Vec<Parts>,
}

async fn serve(State(api): State<Arc<Mutex<Api>>>, request: Request) -> StatusCode {
    let (head, _) = request.into_parts();
    let mut api = api.lock().unwrap();
    let status = (api.behaviour)(&head);
    api.requests.push(head);
    StatusCode::from_u16(status).unwrap()
}

struct Shop {
    _cluster: Cluster,
    gateway: SocketAddr,
    api: Arc<Mutex<Api>>,
}

impl Shop {
    async fn start(behaviour: Behaviour) -> Self {
        Self::with_routes(&[], behaviour).await
    }

    async fn with_routes(options: &[&str], behaviour: Behaviour) -> Self {
        let api = Arc::new(Mutex::new(Api { behaviour, requests: Vec::new() }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let routes = Router::new().fallback(serve).with_state(Arc::clone(&api));
        tokio::spawn(axum::serve(listener, routes).into_future());

        let policy = initial_policy(&[options, &["--money", "POST /shops/{id}/pay"]].concat());
        let cluster = Setup::single(policy, address).start().await;
        Self { gateway: cluster.gateway(0), _cluster: cluster, api }
    }

    fn behave(&self, behaviour: Behaviour) {
        self.api.lock().unwrap().behaviour = behaviour;
    }

    async fn send(&self, target: &str, key: &str, headers: &[(&str, &str)]) -> HttpResponse {
        let headers = [headers, &[("idempotency-key", key)]].concat();
        send(self.gateway, Method::POST, target, &headers, "{}").await.unwrap()
    }

    /// Each key has a caller of its own.
    async fn pay(&self, target: &str, key: &str) -> HttpResponse {
        let token = format!("Bearer {key}");
        self.send(target, key, &[("authorization", &token), ("cookie", "sessionid=1")]).await
    }

    /// Sends new keys until one is refused, and returns that refusal.
    async fn fail_until_refused(&self, headers: Option<&[(&str, &str)]>) -> HttpResponse {
        for _ in 0..40 {
            let response = match headers {
                Some(headers) => self.send(PAY, &fresh_key(), headers).await,
                None => self.pay(PAY, &fresh_key()).await,
            };
            if response.code() == REFUSED {
                return response;
            }
            sleep(Duration::from_millis(100)).await;
        }
        panic!("no key was refused");
    }

    /// Sends new keys until a refusal has a `Retry-After` of at least `seconds`, and returns that.
    async fn fail_until_wait_reaches(&self, seconds: u64) -> u64 {
        for _ in 0..40 {
            let wait = retry_after(&self.fail_until_refused(None).await);
            if wait >= seconds {
                return wait;
            }
            sleep(Duration::from_millis(300)).await;
        }
        panic!("Retry-After stays below {seconds}");
    }

    fn targets_of(&self, method: Method) -> Vec<String> {
        let api = self.api.lock().unwrap();
        let requests = api.requests.iter().filter(|head| head.method == method);
        requests.map(|head| head.uri.to_string()).collect()
    }
}

fn retry_after(refusal: &HttpResponse) -> u64 {
    refusal.header("retry-after").unwrap().parse().unwrap()
}

#[test]
fn maintenance_blocks_few_keys_and_its_end_is_noticed_at_once() {
    run(async {
        let shop = Shop::start(|_| 503).await;
        assert_eq!(shop.pay(PAY, "first").await.code(), "outcome-unknown");
        let mut refused = Vec::new();
        for key in [(); 40].map(|()| fresh_key()) {
            let response = shop.pay(PAY, &key).await;
            if response.code() == REFUSED {
                assert_eq!(
                    (&response.json()["executed"], retry_after(&response)),
                    (&"no".into(), 1)
                );
                refused.push(key);
            }
        }
        assert!(refused.len() >= 39, "only a trial is sent, and {} were not", refused.len());

        let requests = std::mem::take(&mut shop.api.lock().unwrap().requests);
        for probe in requests.iter().filter(|head| head.method != Method::POST) {
            assert_eq!((&probe.method, &*probe.uri.to_string()), (&Method::OPTIONS, "/"));
            for name in ["authorization", "cookie", "idempotency-key"] {
                assert!(!probe.headers.contains_key(name), "{probe:?}");
            }
        }

        shop.behave(|_| 201);
        for key in &refused {
            assert_eq!(shop.pay(PAY, key).await.status, 201);
        }
        assert_eq!(shop.targets_of(Method::OPTIONS).len(), 1, "one probe ends the doubt");
        assert_eq!(shop.pay(PAY, "first").await.code(), "outcome-indeterminate");
    });
}

#[test]
fn end_of_maintenance_is_noticed_although_the_breaker_has_tripped() {
    run(async {
        let shop = Shop::start(|head| if head.method == Method::POST { 503 } else { 404 }).await;
        shop.fail_until_wait_reaches(3).await;
        shop.behave(|_| 503);
        assert_eq!(retry_after(&shop.fail_until_refused(None).await), 1);

        shop.behave(|_| 201);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(shop.pay(PAY, &fresh_key()).await.status, 201);
    });
}

#[test]
fn no_probe_is_sent_if_the_root_is_a_protected_route() {
    run(async {
        join_all(["POST /", "PATCH /"].map(async |route| {
            let shop = Shop::with_routes(&["--money", route], |_| 503).await;
            assert_eq!(shop.pay(PAY, "first").await.code(), "outcome-unknown");
            shop.behave(|_| 201);
            assert_eq!(shop.pay(PAY, "second").await.status, 201);
            assert_eq!(shop.targets_of(Method::OPTIONS), [""; 0], "{route}");
        }))
        .await;
    });
}

#[test]
fn first_trial_ends_the_refusals_of_a_probe_that_always_fails() {
    run(async {
        let shop = Shop::start(|_| 503).await;
        assert_eq!(shop.pay(PAY, "first").await.code(), "outcome-unknown");
        shop.behave(|head| if head.method == Method::POST { 201 } else { 503 });
        sleep(Duration::from_secs(1)).await;
        for _ in 0..3 {
            assert_eq!(shop.pay(PAY, &fresh_key()).await.status, 201);
        }

        // The probe has proved wrong, so the next 503 refuses nobody.
        shop.behave(|_| 503);
        assert_eq!(shop.pay(PAY, "second").await.code(), "outcome-unknown");
        shop.behave(|head| if head.method == Method::POST { 201 } else { 503 });
        assert_eq!(shop.pay(PAY, &fresh_key()).await.status, 201);
    });
}

#[test]
fn refusal_says_when_the_next_trial_is_due() {
    run(async {
        let shop = Shop::start(|_| 500).await;
        let wait = shop.fail_until_wait_reaches(2).await;
        shop.behave(|_| 201);
        sleep(Duration::from_secs(wait)).await;
        assert_eq!(shop.pay(PAY, &fresh_key()).await.status, 201);
    });
}

#[test]
fn one_shops_or_one_callers_503_refuses_nobody_else() {
    run(async {
        let shop = Shop::start(|head| {
            let caller = head.headers.get("authorization");
            let is_unlucky = caller.is_some_and(|it| it == "Bearer unlucky");
            if head.uri.path() == "/shops/closed/pay" || is_unlucky { 503 } else { 201 }
        })
        .await;
        for (target, key) in [("/shops/closed/pay", "first"), (PAY, "unlucky")] {
            assert_eq!(shop.pay(target, key).await.code(), "outcome-unknown");
            assert_eq!(shop.pay(PAY, &fresh_key()).await.status, 201);
        }
    });
}

#[test]
fn failing_caller_without_a_listed_credential_shuts_out_nobody_else() {
    let crashes: Behaviour = |head| if head.headers.contains_key("x-bad") { 500 } else { 201 };
    let is_limited: Behaviour = |head| if head.headers.contains_key("x-bad") { 429 } else { 201 };
    let cases = [
        (crashes, "x-forwarded-for", ["192.0.2.1", "192.0.2.2"]),
        (crashes, "x-api-key", ["one", "two"]),
        (crashes, "cookie", ["PHPSESSID=one", "PHPSESSID=two"]),
        (is_limited, "authorization", ["Bearer one", "Bearer two"]),
    ];
    run(async {
        join_all(cases.map(async |(behaviour, name, [bad, good])| {
            let shop = Shop::start(behaviour).await;
            shop.fail_until_refused(Some(&[(name, bad), ("x-bad", "1")])).await;
            assert_eq!(shop.send(PAY, &fresh_key(), &[(name, good)]).await.status, 201, "{name}");
        }))
        .await;
    });
}
