//! What on-call sees while no payment succeeds, and afterwards.

use std::net::SocketAddr;

use ::http::Method;
use serde_json::Value;

use super::on_call::{cli, start};
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::{Admin, Scenario};
use crate::support::http::{self, Order};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const CALLERS: [&str; 4] = ["a", "b", "c", "d"];

fn shop_policy(routes: &[&str]) -> String {
    let table = |route| format!("[[operation]]\nmatch = 'POST /{route}'\nmoney = true\n");
    let operations = String::from_iter(routes.iter().map(table));
    policy(&CALLERS, &(admin("ops", "operator") + &operations))
}

async fn pay(gateway: SocketAddr, caller: &str, target: &str) -> u16 {
    Order::new(&fresh_key()).tenant(caller).path(target).post(gateway).await.status.as_u16()
}

async fn stopped(cluster: &Cluster) -> Vec<Value> {
    let status = Admin("ops", cluster.api(2)).get("cluster").await;
    status["stopped_payments"].as_array().cloned().unwrap_or_default()
}

async fn has_metric(cluster: &Cluster, line: &str) -> bool {
    let metrics = http::send(cluster.api(2), Method::GET, "/metrics", &[], "").await.unwrap();
    metrics.text().lines().any(|other| other == line)
}

#[test]
fn stopped_payments_are_reported_until_any_gateway_has_a_success() {
    run(async {
        let upstream = Upstream::start().await;
        let routes = ["broken", "declined", "dropped", "rejected", "scanned"];
        let cluster = start(Setup::new(shop_policy(&routes), upstream.address)).await;
        let gateway = cluster.gateway(0);
        for route in routes {
            assert_eq!(pay(gateway, "a", &format!("/{route}")).await, 201);
        }
        for caller in CALLERS.repeat(3) {
            assert_eq!(pay(gateway, "a", "/declined?status=402").await, 402);
            assert_eq!(pay(gateway, caller, "/scanned?status=401").await, 401);
            assert_eq!(pay(gateway, caller, "/rejected?status=400").await, 400);
        }
        for _ in 0..6 {
            pay(gateway, "a", "/broken?status=500").await;
            pay(gateway, "b", "/dropped?drop=after").await;
        }

        until("three routes have stopped", async || stopped(&cluster).await.len() == 3).await;
        let reasons = Vec::from_iter(stopped(&cluster).await.into_iter().map(|it| {
            format!("{}: {}", it["route"].as_str().unwrap(), it["reasons"][0].as_str().unwrap())
        }));
        let expected = [
            "POST /broken: the API answers 500",
            "POST /dropped: the API closes the connection without a response",
            "POST /rejected: the API answers 400",
        ];
        assert_eq!(reasons, expected);
        let status = cli(&cluster, "cluster status").await;
        assert!(status.starts_with("PAYMENTS HAVE STOPPED: POST /broken has had"), "{status}");
        let advice = cli(&cluster, "policy advice").await;
        assert!(advice.contains("payments-stopped") && advice.contains("answers 400"), "{advice}");
        let gauge =
            |value| format!(r#"oncegate_money_stopped{{operation="POST /rejected"}} {value}"#);
        until("the alert fires", async || has_metric(&cluster, &gauge(1)).await).await;

        for route in routes {
            assert_eq!(pay(cluster.gateway(1), "c", &format!("/{route}")).await, 201);
        }
        until("the notices go", async || stopped(&cluster).await.is_empty()).await;
        until("the alert ends", async || has_metric(&cluster, &gauge(0)).await).await;
    });
}

#[test]
#[ignore = "needs Chromium"]
fn console_shows_an_outage_and_keeps_the_figures_of_a_restarted_node() {
    let browser = Scenario::find("outage.cjs");
    run(async {
        let closed = SocketAddr::from(([127, 0, 0, 1], 1));
        let mut cluster = start(Setup::new(shop_policy(&["keyed", "keyless"]), closed)).await;
        for _ in 0..3 {
            http::send(cluster.gateway(1), Method::POST, "/keyless", &[], "").await.unwrap();
        }
        for _ in 0..5 {
            assert_eq!(pay(cluster.gateway(0), "a", "/keyed").await, 502);
        }
        let ops = Admin("ops", cluster.api(0));
        let keyless = async || ops.get("stats").await["operations"]["POST /keyless"].take();
        until("they are reported", async || keyless().await["unprotected"] == 3).await;

        cluster.kill(1);
        cluster.start(1, &[]);
        browser.run(&[cluster.api(0)]).await;

        let status = cli(&cluster, "cluster status").await;
        assert!(status.contains("has not tried since"), "{status}");
        assert!(!status.contains("API UNREACHABLE"), "{status}");
    });
}
