//! The web console and the admin endpoints behind it.

use std::process::{Command, Stdio};
use std::time::Duration;

use ::http::Method;
use serde_json::json;

use crate::support::cluster::Setup;
use crate::support::console::{Admin, Scenario};
use crate::support::http::{self, Order};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const OPERATIONS: &str = r#"
[[operation]]
name = "orders"
match = "POST /orders"
max_execution = "5m"
references = ["/note", "/long"]

[[operation]]
name = "<img src=x> refunds"
match = "POST /refunds"
mode = "shadow"

[[operation]]
match = "POST /slow"
answer_within = "1s"
"#;

fn console_policy() -> String {
    policy(&["a"], &(admin("ops", "operator") + OPERATIONS))
}

#[test]
#[ignore = "needs Chromium"]
fn pages_are_accessible_work_by_keyboard_and_show_markup_as_text() {
    let browser = Scenario::find("pages.cjs");
    run(async {
        let upstream = Upstream::start().await;
        let idle: Vec<_> = (0..30).map(|number| format!("POST /idle/{number}")).collect();
        let rules = format!("{}\n[[operation]]\nmatch = {idle:?}\n", console_policy());
        let cluster = Setup::single(rules, upstream.address).start().await;
        let (gateway, ops) = (cluster.gateway(0), Admin("ops", cluster.api(0)));
        ops.features_active().await;
        let note = json!("<img src=x>\"\u{202e}\u{9b}");
        let body = json!({ "note": note, "long": "x".repeat(1000) }).to_string();
        Order::new("long").path(&"/organizers".repeat(12)).deliver(gateway).await;
        let orders = ["k1", "k2"].map(|key| Order::new(key).path("/orders?status=504").body(&body));
        for order in &orders {
            order.deliver(gateway).await;
            Order::new(&order.key).path("/refunds").deliver(gateway).await;
        }
        until("both are queued", || async { ops.get("records").await["records"][1].is_object() })
            .await;
        let keyed = [("idempotency-key", "k")];
        http::send(gateway, Method::PUT, "/messages/7", &keyed, "").await.unwrap();
        Order::new("usual").path("/orders?status=200").deliver(gateway).await;
        let misspelled = [("idempotency-token", "k")];
        http::send(gateway, Method::POST, "/typo", &misspelled, "").await.unwrap();
        Order::new("slow").path("/slow?delay=1100").deliver(gateway).await;
        browser.run(&[cluster.api(0)]).await;
        for order in &orders {
            let expected = format!(r#"{{"id":12345678901234567891,"note":{note}}}"#);
            let replay = order.deliver(gateway).await;
            assert_eq!((replay.status.as_u16(), replay.text()), (200, expected));
        }
    });
}

#[test]
fn files_have_a_strict_csp_and_data_needs_a_token_and_the_same_origin() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(console_policy(), upstream.address).start().await;
        let api = cluster.api(0);
        let get = async |path: &str| http::send(api, Method::GET, path, &[], "").await.unwrap();
        for path in ["/console", "/console/", "/console/pages/queue.js"] {
            let file = get(path).await;
            let csp = file.header("content-security-policy").unwrap();
            assert!(csp.starts_with("default-src 'none'") && !csp.contains("unsafe"), "{csp}");
        }
        assert_eq!(get("/console/absent.js").await.status, 404);
        for path in ["whoami", "operations", "stats", "cluster/replicas", "policy/advice"] {
            assert_eq!(get(&format!("/v1/admin/{path}")).await.status, 401);
        }
        assert_eq!(Admin("ops", api).get("stats?window_s=0").await["code"], "invalid-request");

        // A request that passes the check fails later, for its empty body.
        let own = format!("http://{api}");
        for (header, status) in [
            (("origin", own.as_str()), 400),
            (("origin", "http://other.example"), 403),
            (("origin", "null"), 403),
            (("sec-fetch-site", "same-origin"), 400),
            (("sec-fetch-site", "same-site"), 403),
            (("sec-fetch-site", "cross-site"), 403),
        ] {
            let headers = [("authorization", "Bearer ops"), header];
            let response = http::send(api, Method::POST, "/v1/admin/records/resolve", &headers, "");
            assert_eq!(response.await.unwrap().status, status, "{header:?}");
        }
    });
}

#[test]
fn every_process_reports_the_traffic_of_nodes_and_standalone_gateways() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(console_policy(), upstream.address).start().await;
        let gateway = cluster.add_slot();
        let file = cluster.folder.path().join("4.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        let (node, api) = (text.find("[node]").unwrap(), text.find("[api]").unwrap());
        let text = [&text[..node], &text[api..], "region = \"eu-west\"\n"].concat();
        std::fs::write(file, text).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.args(["gateway", "--config", "4.toml"]).stdout(Stdio::null()).stderr(Stdio::null());
        cluster.start_command(gateway, &mut command);
        cluster.node_ready(gateway).await;

        for index in 0..4 {
            let order = Order::new(&fresh_key());
            assert_eq!(order.deliver(cluster.gateway(index)).await.status, 201);
            assert!(order.deliver(cluster.gateway(index + 1)).await.is_replay());
            order.path("/refunds").deliver(cluster.gateway(index)).await;
        }
        for ops in (0..4).map(|index| Admin("ops", cluster.api(index))) {
            until("the statistics include every process", || async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                let stats = ops.get("stats").await;
                let samples = stats["samples"].as_array().unwrap();
                let sum = |name: &str| samples.iter().filter_map(|it| it[name].as_u64()).sum();
                let shadow = stats["operations"]["<img src=x> refunds"]["shadow"].as_object();
                let shadow = shadow.into_iter().flatten().filter_map(|(_, count)| count.as_u64());
                let totals: [u64; 3] = [sum("executed"), sum("replayed"), shadow.sum()];
                let replicas = ops.get("cluster/replicas").await;
                totals == [4, 4, 4]
                    && samples.iter().any(|sample| sample["claim_p99_ms"].is_number())
                    && (0..3).all(|node| replicas["nodes"][node]["lag"]["2"] == 0)
            })
            .await;
        }
    });
}
