//! With `second_approval`, no single operator can let a request execute again.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const RECORD: &str = "record?tenant=a&operation=orders&key=k";
const RESOLVE: &str = "records/resolve";

/// Account scope leaves the operation out of the record's ID, so it must be read from the record.
fn approval_policy(role_of_bob: &str) -> String {
    let admins = [
        admin("ops", "operator"),
        admin("eve", "operator"),
        admin("bob", role_of_bob),
        admin("vic", "viewer"),
    ];
    let operation = "[[operation]]\nname = \"orders\"\nmatch = \"POST /orders\"\n\
                     scope = \"account\"\nmax_execution = \"5m\"\nsecond_approval = true\n";
    policy(&["a"], &(admins.concat() + operation))
}

/// Waits until the record is indeterminate, and returns a request that releases it.
async fn release(admin: Admin, force: bool) -> Value {
    until("it is indeterminate", || async { admin.get(RECORD).await["state"] == "indeterminate" })
        .await;
    let record = admin.get(RECORD).await;
    json!({
        "record": record["record"], "fence": record["fence"],
        "verdict": "released", "force": force, "reason": "checked",
    })
}

/// Runs a command, and retries it while a shard has no leader.
async fn cli(cluster: &Cluster, command: &str) -> String {
    loop {
        match cluster.cli(command).await {
            Err(error) if error.contains("shard-unavailable") => {}
            result => return result.unwrap(),
        }
    }
}

#[test]
fn a_release_needs_two_operators_and_survives_the_first_ones_node() {
    run(async {
        let upstream = Upstream::start().await;
        // With key digests, selecting by key and by ID yields different names for one record.
        let text =
            approval_policy("operator") + "[encryption]\ndigest_key = \"2f8faa878e9b5f3d\"\n";
        let gateway = "[encryption]\nkey_file = \"keys\"\n".to_owned();
        let mut cluster = Setup { gateway, ..Setup::new(text, upstream.address) }.prepare();
        std::fs::write(cluster.folder.path().join("keys"), "ab".repeat(32)).unwrap();
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        Admin("vic", cluster.api(0)).features_active().await;
        let [ops, vic] = ["ops", "vic"].map(|name| Admin(name, cluster.api(1)));
        let bob = Admin("bob", cluster.api(2));
        let order = Order::new("k").path("/orders?status=504");
        order.deliver(cluster.gateway(0)).await;
        let mut first = release(ops, true).await;
        until("it is listed", || async { vic.get("records").await["records"][0].is_object() })
            .await;
        first["record"] = vic.get("records").await["records"][0]["record"].clone();

        let command = format!(
            "records resolve --api {} --tenant a --operation orders --key k --fence {} \
             --released --force --reason lost",
            cluster.api(0),
            first["fence"]
        );
        assert!(cli(&cluster, &format!("{command} --dry-run")).await.contains("approval"));
        assert_eq!(vic.get(RECORD).await["pending_approval"], Value::Null);
        let output = cli(&cluster, &command).await;
        assert!(output.contains("another operator"), "{output}");
        cluster.kill(0);
        assert_eq!(ops.post(RESOLVE, &first).await.status, 202);
        assert_eq!(vic.post(RESOLVE, &first).await.status, 403);
        assert_eq!(vic.get("records").await["records"][0]["pending_approval"]["by"], "ops");
        assert_eq!(order.deliver(cluster.gateway(1)).await.code(), "outcome-indeterminate");

        assert_eq!(bob.approve(RESOLVE, &first).await.json()["state"], "released");
        let decision = &vic.get(RECORD).await["history"][0];
        assert_eq!(decision["by"], "bob");
        assert_eq!(decision["reason"], "checked (requested by ops: lost)");

        // The request does not carry over to the key's next execution.
        order.deliver(cluster.gateway(1)).await;
        assert_eq!(upstream.executions("k"), 2);
        let second = release(bob, true).await;
        assert_eq!(bob.post(RESOLVE, &first).await.code(), "stale-fence");
        assert_eq!(bob.post(RESOLVE, &second).await.status, 202);
    });
}

#[test]
fn forcing_forgetting_and_withdrawn_requests_do_not_avoid_the_approval() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(approval_policy("operator"), upstream.address).start().await;
        let [ops, bob, vic] = ["ops", "bob", "vic"].map(|name| Admin(name, cluster.api(0)));
        Order::new("k").path("/orders?status=504").deliver(cluster.gateway(0)).await;
        let (unforced, forced) = (release(ops, false).await, release(ops, true).await);
        assert_eq!(ops.post(RESOLVE, &unforced).await.status, 202);
        assert!(bob.approve(RESOLVE, &unforced).await.text().contains("may still be executing"));
        assert!(bob.post(RESOLVE, &forced).await.text().contains("is not forced"));

        let mut request = json!({ "record": forced["record"], "reason": "it executed" });
        assert_eq!(vic.post("records/reject", &request).await.status, 403);
        let id = forced["record"].as_str().unwrap();
        let reject = format!("records reject --api {} --record {id} --reason no", cluster.api(0));
        cli(&cluster, &reject).await;
        assert_eq!(ops.get(RECORD).await["pending_approval"], Value::Null);
        until("a new request is accepted", || async {
            bob.post(RESOLVE, &forced).await.status == 202
        })
        .await;

        ops.features_active().await;
        let assign = async |role: &str| {
            assert_eq!(cluster.apply(0, &approval_policy(role), false).await.status, 200);
            until("the role changes", || async { bob.get("whoami").await["role"] == role }).await;
        };
        assign("viewer").await;
        assert!(ops.approve(RESOLVE, &forced).await.text().contains("no longer an operator"));
        assign("operator").await;

        let mut complete = unforced;
        complete["verdict"] = json!("completed");
        complete["response"] = json!({ "status": 201 });
        request["fence"] = ops.post(RESOLVE, &complete).await.json()["fence"].clone();
        assert_eq!(ops.post("records/forget", &request).await.status, 202);
        assert_eq!(ops.get(RECORD).await["state"], "completed");
        assert_eq!(bob.approve("records/forget", &request).await.json()["state"], "forgotten");
    });
}

#[test]
fn approvals_of_a_withdrawn_request_release_nothing() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(approval_policy("operator"), upstream.address).start().await;
        let [ops, bob, eve] = ["ops", "bob", "eve"].map(|name| Admin(name, cluster.api(0)));
        let order = Order::new("k").path("/orders?status=504");
        order.deliver(cluster.gateway(0)).await;
        let request = release(bob, true).await;
        let mut approval = request.clone();
        approval["approves"] =
            bob.post(RESOLVE, &request).await.json()["pending_approval"]["id"].take();
        let withdrawal = json!({ "record": request["record"], "reason": "it executed" });
        assert_eq!(bob.post("records/reject", &withdrawal).await.status, 200);

        for colleague in [ops, eve] {
            assert!(colleague.post(RESOLVE, &approval).await.text().contains("withdrawn"));
        }
        assert_eq!(ops.get(RECORD).await["pending_approval"], Value::Null);

        // The same request again has another ID, and repeating it approves nothing.
        until("it is accepted", async || bob.post(RESOLVE, &request).await.status == 202).await;
        assert!(eve.post(RESOLVE, &approval).await.text().contains("withdrawn"));
        assert_eq!(eve.post(RESOLVE, &request).await.status, 409);
        assert_eq!(order.deliver(cluster.gateway(0)).await.code(), "outcome-indeterminate");

        let record = ops.get(RECORD).await;
        let command = format!(
            "records resolve --api {} --record {} --fence {} --released --force --reason seen \
             --approve {}",
            cluster.api(0),
            record["record"].as_str().unwrap(),
            record["fence"],
            record["pending_approval"]["id"].as_str().unwrap(),
        );
        assert!(cli(&cluster, &command).await.starts_with("released"));
    });
}

#[test]
fn many_releases_are_approved_with_the_file_of_the_first_operator() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(approval_policy("operator"), upstream.address).start().await;
        let api = cluster.api(0);
        Order::new("k").path("/orders?status=504").deliver(cluster.gateway(0)).await;
        let ops = Admin("ops", api);
        until("it is listed", async || ops.get("records").await["records"][0].is_object()).await;

        let request = "records release --tenant a --force --reason lost --for-approval rows";
        let requested = cli(&cluster, &format!("{request} --api {api}")).await;
        assert!(requested.contains("1 awaiting a second approval"), "{requested}");

        std::fs::write(cluster.folder.path().join("token"), "bob").unwrap();
        let approval = "records resolve --file rows --reason seen --token-file token";
        let approved = cli(&cluster, &format!("{approval} --api {api}")).await;
        assert!(approved.contains("1 released"), "{approved}");
        assert_eq!(ops.get(RECORD).await["history"][0]["reason"], "seen (requested by ops: lost)");
    });
}
