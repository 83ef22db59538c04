//! An operator finds the server errors that an outage has stored, and repairs them from a file.

use http::Method;
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

fn failing(key: &str) -> Order {
    Order::new(key).path("/orders?status=500")
}

async fn after_outage(settings: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let orders = format!("[[operation]]\nname = 'orders'\nmatch = 'POST /orders'\n{settings}");
    let rules = policy(&["a"], &(admin("ops", "operator") + &admin("bob", "operator") + &orders));
    let setup = Setup::single(rules, upstream.address);
    let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    for order in [Order::new("paid"), failing("charged"), failing("lost"), failing("unchecked")] {
        order.post(cluster.gateway(0)).await;
    }
    (cluster, upstream)
}

async fn records(cluster: &Cluster, arguments: &str) -> Result<String, String> {
    cluster.cli(&format!("records {arguments} --api {}", cluster.api(0))).await
}

#[test]
fn stored_errors_are_exported_corrected_and_forgotten() {
    run(async {
        let (cluster, upstream) = after_outage("").await;
        let metrics = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap().text();
        assert!(metrics.contains("stored_server_errors_total{operation=\"orders\"} 3"));
        for (filter, found) in [("201", 1), ("5xx --since 1h", 3), ("500 --until 1h", 0)] {
            let listed = records(&cluster, &format!("list --status {filter}")).await.unwrap();
            assert!(listed.ends_with(&format!("{found} found\n")), "{filter}: {listed}");
        }
        assert!(records(&cluster, "list --status 5x1").await.unwrap_err().contains("such as 500"));

        let exported = records(&cluster, "export --status 5xx --format csv").await.unwrap();
        let rows = exported.lines().map(|row| match row {
            _ if row.contains("\"charged\"") => {
                row.replacen(',', r#"corrected,"{""status"":201,""json"":7}""#, 1)
            }
            _ if row.contains("\"lost\"") => format!("forgotten{row}"),
            _ => row.to_owned(),
        });
        std::fs::write(cluster.folder.path().join("f"), Vec::from_iter(rows).join("\n")).unwrap();
        let apply = async |more| {
            records(&cluster, &format!("resolve --file f --reason outage{more}")).await.unwrap()
        };
        let retry = async |key| failing(key).deliver(cluster.gateway(0)).await;
        assert!(apply(" --dry-run").await.contains("1 would be corrected, 1 would be forgotten"));
        assert!(retry("lost").await.is_replay() && retry("charged").await.status == 500);
        assert!(apply("").await.contains("1 corrected, 1 forgotten, 1 without a verdict"));
        until("the retry executes", async || {
            retry("lost").await;
            upstream.executions("lost") == 2
        })
        .await;
        assert!(apply("").await.contains("2 already resolved"));
        assert_eq!(retry("charged").await.text(), "7");
        assert!(retry("lost").await.is_replay() && retry("unchecked").await.is_replay());
        assert_eq!(upstream.ledger().len(), 5);
        let audit = Admin("ops", cluster.api(0)).get("audit?action=record").await.to_string();
        assert!(audit.contains("corrected") && audit.contains("record.forget"), "{audit}");
    });
}

#[test]
fn forgotten_row_that_matches_nothing_is_rejected_unless_an_earlier_run_applied_it() {
    run(async {
        let (cluster, _upstream) = after_outage("").await;
        let ops = Admin("ops", cluster.api(0));
        let read = async || ops.get("record?tenant=a&operation=orders&key=lost").await;
        let found = read().await;
        let forget = async |mut row: Value| {
            row["verdict"] = json!("forgotten");
            row["fence"] = found["fence"].clone();
            std::fs::write(cluster.folder.path().join("f"), row.to_string()).unwrap();
            records(&cluster, "resolve --file f --reason outage").await
        };
        let by_key = |key| json!({ "tenant": "a", "operation": "orders", "key": key });

        assert!(forget(by_key("lost")).await.unwrap().contains("1 forgotten"));
        until("the record is gone", async || read().await["code"] == "not-found").await;
        for row in [by_key("lost"), json!({ "record": found["record"] })] {
            assert!(forget(row).await.unwrap().contains("1 already resolved"));
        }
        assert!(forget(by_key("lsot")).await.unwrap_err().contains("line 1: no record matches"));
    });
}

#[test]
fn second_operator_approves_only_the_same_correction() {
    run(async {
        let (cluster, _upstream) = after_outage("second_approval = true").await;
        let [ops, bob] = ["ops", "bob"].map(|name| Admin(name, cluster.api(0)));
        let found = ops.get("record?tenant=a&operation=orders&key=charged").await;
        let forget = json!({ "record": found["record"], "fence": found["fence"], "reason": "r" });
        let correct = async |admin: Admin, status: u16| {
            let mut body: Value = forget.clone();
            (body["verdict"], body["response"]) = (json!("corrected"), json!({ "status": status }));
            let record = admin.get("record?tenant=a&operation=orders&key=charged").await;
            body["approves"] = record["pending_approval"]["id"].clone();
            admin.post("records/resolve", &body).await.status
        };
        assert_eq!([correct(ops, 201).await, correct(ops, 201).await], [202; 2]);
        assert_eq!(correct(bob, 402).await, 409);
        assert_eq!(bob.post("records/forget", &forget).await.status, 409);
        assert_eq!(correct(bob, 201).await, 200);
        assert_eq!(bob.post("records/forget", &forget).await.code(), "stale-fence");
        assert_eq!(failing("charged").post(cluster.gateway(0)).await.status, 201);
    });
}
