//! A region whose API is down: the check that includes the API, backup replicas and the status.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::get;
use http::{Method, StatusCode};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Node, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{SHORT_LEASES, admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const PLAIN: &str = "/readyz/traffic";
const WITH_UPSTREAM: &str = "/readyz/traffic?upstream";
const CHECK: &str = "health_check = { path = '/healthz', interval = '100ms', timeout = '30s' }";

/// Longer than a gateway takes to withdraw once its checks fail.
const OBSERVATION: Duration = Duration::from_secs(4);

/// An API whose health check can be made to fail.
struct Api {
    address: SocketAddr,
    is_up: Arc<AtomicBool>,
}

impl Api {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = Self { address: listener.local_addr().unwrap(), is_up: Arc::new(true.into()) };
        let is_up = Arc::clone(&api.is_up);
        let health = async move || match is_up.load(Ordering::SeqCst) {
            true => StatusCode::OK,
            false => StatusCode::SERVICE_UNAVAILABLE,
        };
        let router = Router::new().route("/healthz", get(health));
        tokio::spawn(async move { axum::serve(listener, router).await });
        api
    }

    fn set_up(&self, is_up: bool) {
        self.is_up.store(is_up, Ordering::SeqCst);
    }
}

fn operators() -> String {
    policy(&["a"], &(admin("ops", "operator") + SHORT_LEASES))
}

async fn passes(address: SocketAddr, path: &str) -> bool {
    send(address, Method::GET, path, &[], "").await.unwrap().status == 200
}

async fn status(cluster: &Cluster) -> String {
    cluster.cli(&format!("cluster status --api {}", cluster.api(0))).await.unwrap()
}

#[test]
fn gateway_withdraws_only_while_another_has_a_working_api() {
    run(async {
        let apis = [Api::start().await, Api::start().await];
        let mut cluster = Setup::new(operators(), apis[0].address).prepare();
        for (node, api) in apis.iter().enumerate() {
            let settings = format!("upstream = 'http://{}'\n{CHECK}", api.address);
            cluster.start_with_upstreams(node, &settings);
        }
        // This one has no check, so it is never known to be better.
        cluster.start(2, &[]);
        cluster.ready().await;

        apis[0].set_up(false);
        until("it withdraws", async || !passes(cluster.api(0), WITH_UPSTREAM).await).await;
        let public = format!("/.well-known/oncegate{WITH_UPSTREAM}");
        assert!(!passes(cluster.gateway(0), &public).await);
        assert!(passes(cluster.api(0), PLAIN).await && passes(cluster.gateway(1), &public).await);
        let line = "API UNREACHABLE: node 1 in region eu-west has no working replica of the API";
        until("the status names it", async || status(&cluster).await.contains(line)).await;

        apis[1].set_up(false);
        let both_pass = async || {
            passes(cluster.api(0), WITH_UPSTREAM).await
                && passes(cluster.api(1), WITH_UPSTREAM).await
        };
        until("no gateway is better", both_pass).await;
        let start = Instant::now();
        while start.elapsed() < OBSERVATION {
            assert!(both_pass().await);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // The nodes also learn of a standalone gateway.
        let upstream = Upstream::start().await;
        let _gateway = Gateway::start_with(&cluster, &upstream, "g", CHECK).await;
        until("it withdraws again", async || !passes(cluster.api(0), WITH_UPSTREAM).await).await;
        apis[0].set_up(true);
        until("traffic returns", async || passes(cluster.api(0), WITH_UPSTREAM).await).await;
    });
}

#[test]
fn backup_runs_a_payment_once_and_the_status_names_it() {
    run(async {
        let backup = Upstream::start().await;
        let closed = Node::reserve().gateway;
        let mut setup = Setup::single(operators(), closed);
        setup.gateway = format!("upstream_backup = 'http://{}'", backup.address);
        let cluster = setup.start().await;

        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        assert!(order.post(cluster.gateway(0)).await.is_replay());
        assert_eq!(backup.executions(&order.key), 1);
        let line = "BACKUP IN USE: node 1 in region eu-west has lost the API";
        until("the status names it", async || status(&cluster).await.contains(line)).await;
    });
}

#[test]
fn status_names_a_health_check_whose_path_the_api_lacks() {
    run(async {
        let api = Api::start().await;
        let mut setup = Setup::single(operators(), api.address);
        setup.gateway = CHECK.replace("/healthz", "/health?token=hunter2");
        let cluster = setup.start().await;

        let answer = "health_check gets 404 for /health\n";
        until("the status names it", async || status(&cluster).await.contains(answer)).await;
        let printed = status(&cluster).await;
        assert!(printed.contains("HEALTH CHECK FAILS: node 1"), "{printed}");
        assert!(!printed.contains("API UNREACHABLE"), "{printed}");
    });
}

#[test]
fn cut_off_gateway_is_named_in_the_record_that_it_later_completes() {
    run(async {
        let upstream = Upstream::start().await;
        let rest = admin("ops", "operator") + "[defaults]\nlease = '2s'\n";
        let setup = Setup { links: true, ..Setup::new(policy(&["a"], &rest), upstream.address) };
        let cluster = setup.start().await;
        let order = Order::new(&fresh_key()).path("/orders?gated");
        let record = async || -> Value {
            let shown =
                cluster.cli(&format!("records get {} --api {}", order.key, cluster.api(0))).await;
            shown.ok().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
        };

        let observe = async {
            until("it has executed", async || upstream.executions(&order.key) == 1).await;
            cluster.links().cut(2);
            upstream.release();
            until("it is blocked", async || record().await["gateway_unreachable"] == true).await;
            let advice = record().await["next"]["advice"].to_string();
            assert!(advice.contains("node 3") && advice.contains("region ap-south"), "{advice}");
            assert!(advice.contains("may still arrive"), "{advice}");

            let line = "REGION UNREACHABLE: no node in ap-south responds";
            until("the status names it", async || status(&cluster).await.contains(line)).await;
            assert!(!status(&cluster).await.contains("storage of node 3: 0% used"));
            cluster.links().heal(2);
        };
        let (_response, ()) = tokio::join!(order.try_post(cluster.gateway(2)), observe);

        until("it is completed", async || record().await["state"] == "completed").await;
        assert_eq!(record().await["gateway_unreachable"], Value::Null);
        assert_eq!(upstream.executions(&order.key), 1);
    });
}
