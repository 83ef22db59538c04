//! Natural keys, which are derived from the request body and can be retained forever.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use http::{Method, Response};
use tokio::time::sleep;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, send};
use crate::support::policy::{SHORT_LEASES, admin, api_key, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

/// Orders use their number as a key, retained forever. Other routes retain header keys for a
/// second.
async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let rest = format!(
        "{SHORT_LEASES}retention = \"1s\"\nshort_retention = true\n\
         retry_budget = {{ attempts = 1, max_backoff = \"500ms\" }}\n\
         [[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n\
         natural_key = [\"/order_id\"]\nretention = \"forever\"\n{}",
        admin("eye", "viewer")
    );
    (Setup::new(policy(&["a", "b"], &rest), upstream.address).start().await, upstream)
}

/// Sends an order, and retries on 503, which means that nothing executed.
async fn post(gateway: SocketAddr, tenant: &str, target: &str, body: &str) -> HttpResponse {
    let authorization = format!("Bearer {}", api_key(tenant));
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    let (begin, mut is_retry) = (Instant::now(), false);
    loop {
        let response =
            send(gateway, Method::POST, target, &headers, body.to_owned()).await.unwrap();
        // A claim that timed out may hold the key until its gateway releases it.
        is_retry = response.status == 503 || (is_retry && response.code() == "key-in-progress");
        if !is_retry || begin.elapsed() > Duration::from_secs(30) {
            return response;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn order_is_placed_once_for_any_caller_and_node() {
    run(async {
        let (cluster, upstream) = start().await;
        let order = "{\"order_id\":\"A-7\",\"item\":\"book\"}";
        let same = " { \"item\" : \"book\", \"order_id\" : \"A-7\" } ";
        let posts = (0..30).map(|index| {
            let body = if index % 2 == 0 { order } else { same };
            post(cluster.gateway(index % 3), "a", "/orders?hold=200", body)
        });
        let responses = futures_util::future::join_all(posts).await;
        let mut ran = 0;
        for response in &responses {
            match (response.status.as_u16(), response.is_replay()) {
                (201, replay) => ran += usize::from(!replay),
                (409, _) => assert_eq!(response.code(), "key-in-progress"),
                _ => panic!("{response:?}"),
            }
        }
        assert_eq!((ran, upstream.ledger().len()), (1, 1));
        for node in 0..3 {
            let gateway = cluster.gateway(node);
            let again = post(gateway, "a", "/orders?hold=200", same).await;
            assert!(again.is_replay(), "{node}: {again:?}");
            assert!(again.header("idempotency-expires").is_none(), "it never does");
            let edited = order.replace("book", "pen");
            let edited = post(gateway, "a", "/orders?hold=200", &edited).await;
            assert_eq!((edited.status.as_u16(), edited.code().as_str()), (422, "key-reused"));
            let nameless = post(gateway, "a", "/orders?hold=200", "{\"item\":\"book\"}").await;
            assert_eq!((nameless.status.as_u16(), nameless.code().as_str()), (400, "key-missing"));
        }
        assert_eq!(upstream.ledger().len(), 1);
        // The key differs for another tenant, and for a value of another JSON type.
        assert!(!post(cluster.gateway(0), "b", "/orders?hold=200", order).await.is_replay());
        let number = order.replace("\"A-7\"", "7");
        assert!(!post(cluster.gateway(0), "a", "/orders?hold=200", &number).await.is_replay());
        let text = order.replace("\"A-7\"", "\"7\"");
        assert!(!post(cluster.gateway(0), "a", "/orders?hold=200", &text).await.is_replay());
        assert_eq!(upstream.ledger().len(), 4);
    });
}

#[test]
fn permanent_records_survive_sweeps_and_restarts() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let order = "{\"order_id\":\"A-7\"}";
        assert_eq!(post(cluster.gateway(0), "a", "/orders", order).await.status, 201);
        let other = Order::new(&fresh_key()).path("/notes");
        assert_eq!(other.post(cluster.gateway(0)).await.status, 201);
        until("the other record is past its retention", async || {
            !other.post(cluster.gateway(0)).await.is_replay()
        })
        .await;
        assert!(post(cluster.gateway(1), "a", "/orders", order).await.is_replay());
        for node in 0..3 {
            cluster.kill(node);
        }
        for node in 0..3 {
            cluster.start(node, &[]);
        }
        cluster.ready().await;
        for node in 0..3 {
            assert!(post(cluster.gateway(node), "a", "/orders", order).await.is_replay(), "{node}");
        }
        assert_eq!(upstream.executions(&other.key), 2);
        assert_eq!(upstream.ledger().len(), 3);
        let path = "/v1/admin/record?tenant=a&operation=orders&key=%5B%22A-7%22%5D";
        let headers = [("authorization", "Bearer eye")];
        let found = send(cluster.api(0), Method::GET, path, &headers, "").await.unwrap().json();
        assert_eq!((&found["state"], &found["expires_in_s"]), (&"completed".into(), &().into()));
        assert_eq!(found["key"], "[\"A-7\"]");
    });
}

#[test]
fn an_order_that_was_refused_is_corrected_under_its_number() {
    run(async {
        let (cluster, upstream) = start().await;
        let refused = post(cluster.gateway(0), "a", "/orders?status=422", "{\"order_id\":7}").await;
        assert_eq!((refused.status.as_u16(), refused.code().as_str()), (422, ""));
        let corrected = "{\"order_id\":7,\"item\":\"book\"}";
        let placed = post(cluster.gateway(1), "a", "/orders", corrected).await;
        assert_eq!((placed.status.as_u16(), placed.is_replay()), (201, false));
        assert!(post(cluster.gateway(2), "a", "/orders", corrected).await.is_replay());
        assert_eq!(upstream.ledger().len(), 2);
        // The upstream received a distinct derived key for each execution.
        let keys: Vec<_> = upstream.ledger().into_iter().map(|execution| execution.key).collect();
        assert!(keys[0].len() == 36 && keys[1].len() == 36 && keys[0] != keys[1], "{keys:?}");
    });
}

#[test]
fn error_names_the_redirect_that_it_replaces() {
    run(async {
        let upstream = Upstream::start().await;
        upstream.on("/orders", |_, _| {
            Response::builder().status(303).header("location", "/paid").body(whole("")).unwrap()
        });
        let operation = "[[operation]]\nmatch = 'POST /orders'\nnatural_key = ['/id']";
        let cluster = Setup::single(policy(&["a"], operation), upstream.address).start().await;

        let response = post(cluster.gateway(0), "a", "/orders", r#"{"id":1}"#).await;
        assert_eq!((response.status.as_u16(), &*response.code()), (504, "outcome-unknown"));
        let detail = response.json()["detail"].to_string();
        assert!(detail.contains("redirected with 303") && detail.contains("journal"), "{detail}");
    });
}
