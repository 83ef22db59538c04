//! Several services behind one cluster.

use std::net::SocketAddr;

use http::Method;

use crate::support::cluster::Setup;
use crate::support::http::{HttpResponse, raw, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::run;
use crate::support::upstream::{Upstream, whole};

const BILLING: &str = "[[service]]\nname = 'billing'\nhosts = ['billing.test']\n";
const FILES: &str = "[[service]]\nname = 'files'\npath = '/files'\n";

/// Always uses the same key. Retries while nothing was executed and the shard is unavailable.
async fn post(gateway: SocketAddr, host: &str, path: &str) -> HttpResponse {
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {host}\r\nauthorization: Bearer {}\r\n\
         idempotency-key: k\r\nconnection: close\r\n\r\n",
        api_key("a")
    );
    loop {
        let response = raw(gateway, request.as_bytes()).await;
        if response.status != 503 && response.code() != "key-in-progress" {
            return response;
        }
    }
}

fn service(name: &str, url: &str) -> String {
    format!("[[gateway.service]]\nname = '{name}'\nupstream = 'http://{url}'\n")
}

#[test]
fn services_have_separate_keys_that_operators_can_address() {
    run(async {
        for scope in ["route", "account"] {
            let (orders, billing) = (Upstream::start().await, Upstream::start().await);
            let rest = format!("{BILLING}{}[defaults]\nscope = '{scope}'", admin("ops", "viewer"));
            let mut setup = Setup::single(policy(&["a"], &rest), orders.address);
            setup.gateway = service("billing", &billing.address.to_string());
            let cluster = setup.start().await;
            billing.on("/run", |_, _| http::Response::new(whole("billed")));
            for is_replay in [false, true] {
                for (host, status) in [("orders.test", 201), ("billing.test", 200)] {
                    let response = post(cluster.gateway(0), host, "/run").await;
                    assert_eq!(
                        (response.status.as_u16(), response.is_replay()),
                        (status, is_replay)
                    );
                }
            }
            assert_eq!((orders.executions("k"), billing.executions("k")), (1, 1));
            let target = "/v1/admin/record?tenant=a&key=k&operation=billing:POST%20/run";
            let token = [("authorization", "Bearer ops")];
            let record =
                send(cluster.api(0), Method::GET, target, &token, "").await.unwrap().json();
            assert_eq!(record["operation"], "billing:POST /run", "{record}");
            assert!(record.get("sub_account").is_none(), "{record}");
        }
    });
}

#[test]
fn gateways_with_different_upstreams_run_a_key_once() {
    run(async {
        let (orders, billing) = (Upstream::start().await, Upstream::start().await);
        let mut cluster = Setup::new(policy(&["a"], BILLING), orders.address).prepare();
        cluster.start(0, &[]);
        cluster.start_with_upstreams(1, &service("billing", &billing.address.to_string()));
        cluster.start_with_upstreams(2, &service("billing", &orders.address.to_string()));
        cluster.ready().await;
        let through = |node| post(cluster.gateway(node), "billing.test", "/run");
        assert_eq!(through(0).await.code(), "upstream-unreachable");
        cluster.logged(0, "service has no upstream").await;
        assert_eq!(through(1).await.status, 201);
        assert!(through(0).await.is_replay() && through(2).await.is_replay());
        assert_eq!((orders.executions("k"), billing.executions("k")), (0, 1));
    });
}

#[test]
fn retry_finds_its_record_after_a_service_is_added() {
    run(async {
        let upstream = Upstream::start().await;
        let base = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(base.clone(), upstream.address).start().await;
        assert_eq!(post(cluster.gateway(0), "billing.test", "/run").await.status, 201);
        for services in [BILLING, FILES] {
            assert_eq!(cluster.apply(0, &format!("{base}{services}"), false).await.status, 200);
            assert!(post(cluster.gateway(0), "billing.test", "/run").await.is_replay());
        }
    });
}

#[test]
fn host_and_path_are_rewritten_and_locations_mapped_back() {
    run(async {
        let upstream = Upstream::start().await;
        let mut setup = Setup::single(policy(&["a"], FILES), upstream.address);
        setup.gateway = service("files", &format!("{}/v1", upstream.address))
            + "strip_prefix = '/files'\nupstream_host = 'inner.test'";
        let cluster = setup.start().await;
        upstream.on("/v1/new", |_, _| {
            let response = http::Response::builder().header("location", "http://inner.test/v1/7");
            response.body(whole("")).unwrap()
        });
        for is_replay in [false, true] {
            let response = post(cluster.gateway(0), "shop.test", "/files/new").await;
            assert_eq!(response.header("location"), Some("/files/7"));
            assert_eq!(response.is_replay(), is_replay);
        }
        let received = &upstream.ledger()[0].headers;
        assert_eq!([&received["host"], &received["x-forwarded-host"]], ["inner.test", "shop.test"]);
    });
}
