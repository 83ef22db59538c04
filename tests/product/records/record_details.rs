//! What a record says about its request, and resolving records from an export.

use std::fs;

use http::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const OPERATIONS: &str = r#"
[defaults]
references = ["/order/id", "/note", "/missing", "header:X-Shop"]

[[operation]]
match = "POST /derived"
forward = { key = "derived" }

[[operation]]
match = "POST /slow"
lease = "6s"
max_execution = "6s"
answer_within = "6s"
"#;

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let policy = policy(&["a", "b"], &(admin("ops", "operator") + OPERATIONS));
    (Setup::single(policy, upstream.address).start().await, upstream)
}

pub(crate) async fn records(cluster: &Cluster, arguments: &str) -> Result<String, String> {
    cluster.cli(&format!("records {arguments} --api {}", cluster.api(0))).await
}

/// Waits until exactly one indeterminate record matches `filters`.
async fn only(cluster: &Cluster, filters: &str) -> Value {
    let export = async || records(cluster, &format!("export {filters}")).await;
    until(filters, || async { export().await.is_ok_and(|it| it.lines().count() == 1) }).await;
    serde_json::from_str(&export().await.unwrap()).unwrap()
}

#[test]
fn a_record_shows_its_request_and_cause() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let (gateway, trace) = (cluster.gateway(0), "0123456789abcdef0123456789abcdef");
        let headers = [
            ("authorization", &*format!("Bearer {}", api_key("a"))),
            ("idempotency-key", "\"quoted\""),
            ("x-request-id", "req-1"),
            ("traceparent", &format!("00-{trace}-0123456789abcdef-01")),
            ("x-shop", "berlin"),
        ];
        let body = r#"{"order":{"id":1000000},"card":"private"}"#;
        send(gateway, Method::POST, "/orders?drop=after&t=private", &headers, body).await.unwrap();
        let reset = only(&cluster, "--cause reset").await;
        let expected = json!({
            "method": "POST", "path": "/orders", "request_id": "req-1", "trace_id": trace,
            "key": "quoted", "upstream_key": "\"quoted\"",
            "references": { "/order/id": "1000000", "header:X-Shop": "berlin" },
        });
        for (field, value) in expected.as_object().unwrap() {
            assert_eq!(&reset[field], value, "{field}");
        }
        assert!(reset["gateway"].as_str().unwrap().ends_with(&format!(":{}", gateway.port())));
        assert!(!reset.to_string().contains("private"));

        Order::new("derived").path("/derived?status=502").post(gateway).await;
        let status = only(&cluster, "--cause upstream_status").await;
        let received = upstream.ledger().pop().unwrap();
        assert_eq!(status["upstream_status"], 502);
        assert_eq!(status["upstream_key"], received.key);
        assert_eq!(status["request_id"], received.headers["x-request-id"].to_str().unwrap());

        Order::new("slow").path("/slow?hold=170000").post(gateway).await;
        assert_eq!(only(&cluster, "--cause timeout").await["upstream_key"], "slow");

        let crashed = Order::new("crashed").path("/slow?hold=170000");
        tokio::spawn(async move { crashed.try_post(gateway).await });
        until("the request executes", || async { upstream.executions("crashed") == 1 }).await;
        cluster.kill(0);
        cluster.start(0, &[]);
        assert_eq!(only(&cluster, "--cause lease_expired").await["key"], "crashed");
        assert_eq!(only(&cluster, "--request-id req-1").await, reset);
    });
}

#[test]
fn an_edited_export_resolves_many_records_and_logs_no_key() {
    run(async {
        let (cluster, upstream) = start().await;
        let order =
            |key| Order::new(key).path("/orders?drop=after").body(r#"{"note":"\u202e\u009b"}"#);
        let orders = [order("=paid-key"), order("lost-key"), order("open-key")];
        for order in orders.iter().chain([&order("other-key").tenant("b")]) {
            order.post(cluster.gateway(0)).await;
            only(&cluster, &format!("--key {}", order.key)).await;
        }
        let paid = only(&cluster, "--key =paid-key").await;
        let csv = records(&cluster, "export --tenant a --format csv").await.unwrap();
        assert!(csv.is_ascii() && csv.contains("\"'=paid-key\"") && csv.lines().count() == 4);
        for command in ["list", "list --json", "export"] {
            assert!(records(&cluster, command).await.unwrap().is_ascii(), "{command}");
        }
        assert_eq!(paid["references"]["/note"], "\u{202e}\u{9b}");

        let completed = "\ncompleted,\"{\"\"status\"\":201,\"\"json\"\":[1.50]}\",";
        let edited = csv.replacen("\n,,", completed, 1).replacen("\n,", "\nreleased,", 1);
        fs::write(cluster.folder.path().join("edited.csv"), format!("\u{feff}{edited}")).unwrap();
        let resolve = "resolve --file edited.csv --reason checked";
        let dry = records(&cluster, &format!("{resolve} --dry-run")).await.unwrap_err();
        assert!(dry.contains("1 would be completed, 0 would be released, 1 without"), "{dry}");
        assert!(dry.contains("line 3: ") && dry.contains("still be executing"), "{dry}");
        assert!(records(&cluster, &format!("{resolve} --tenant b")).await.is_err());
        assert_eq!(records(&cluster, "export --tenant a --format csv").await.unwrap(), csv);

        let first = records(&cluster, resolve).await.unwrap_err();
        assert!(first.starts_with("1 completed, 0 released"), "{first}");
        let second = records(&cluster, &format!("{resolve} --released --force")).await.unwrap();
        assert_eq!(second, "0 completed, 2 released, 1 already resolved, 0 rejected\n");
        assert_eq!(only(&cluster, "--older-than 0s").await["tenant"], "b");
        assert_eq!(orders[0].post(cluster.gateway(0)).await.text(), "[1.50]");
        assert_eq!(upstream.executions("=paid-key"), 1);

        let [id, log_id] = ["record", "log_id"].map(|field| paid[field].as_str().unwrap());
        let shown = records(&cluster, &format!("get --record {id}")).await.unwrap();
        let fence = &serde_json::from_str::<Value>(&shown).unwrap()["fence"];
        let forget = format!("forget --record {id} --fence {fence} --reason test");
        records(&cluster, &forget).await.unwrap();
        for event in ["record resolved", "record forgotten"] {
            let names_record = |line: &str| line.contains(event) && line.contains(log_id);
            until(event, || async { cluster.log(0).lines().any(names_record) }).await;
        }
        assert!(!cluster.log(0).contains("paid-key") && !cluster.log(0).contains(id));
    });
}
