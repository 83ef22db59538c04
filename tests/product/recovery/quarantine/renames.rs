//! A quarantine follows the keys of an operation to the names that it gets after the restore.

use super::*;
use crate::support::console::Admin;

fn operation(name: &str, path: &str, former_names: &str) -> String {
    format!(
        "[[operation]]\nname = '{name}'\nmatch = 'POST {path}'\nformer_names = {former_names}\n"
    )
}

fn with(operations: &[&str]) -> String {
    policy(&["a"], &(admin("ops", "operator") + &operations.concat()))
}

async fn open(cluster: &Cluster, operation: &str) {
    let body = json!({ "operation": operation, "force": true, "reason": "imported" });
    let ended = Admin("ops", cluster.api(0)).post("cluster/end-quarantine", &body).await;
    assert_eq!(ended.status, 200, "{ended:?}");
}

async fn claim(cluster: &Cluster, operation: &str, key: &str) -> HttpResponse {
    let claim = json!({ "operation": operation, "key": key, "attempt": "1", "payload": 1 });
    claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap()
}

#[test]
fn renamed_operation_is_open_only_if_all_its_former_ones_are() {
    run(async {
        let upstream = Upstream::start().await;
        let payouts = operation("payouts", "/payouts", "[]");
        let rules = with(&[&payouts, &operation("emails", "/emails", "[]")]);
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[]).await;
        open(&cluster, "emails").await;

        let renamed = with(&[&payouts, &operation("mails", "/emails", "['emails']")]);
        assert_eq!(cluster.apply(0, &renamed, false).await.status, 200);
        assert_eq!(claim(&cluster, "mails", "new").await.status, 201);

        let merged = with(&[&operation("jobs", "/emails", "['payouts', 'mails']")]);
        assert_eq!(cluster.apply(0, &merged, false).await.status, 200);
        for name in ["payouts", "jobs"] {
            assert_eq!(claim(&cluster, name, name).await.code(), "outcome-indeterminate");
        }
        let closed = get(&cluster, "cluster").await["quarantine"]["operations"].to_string();
        assert!(closed.contains("jobs"), "{closed}");

        let import = json!({
            "tenant": "a", "operation": "payouts", "key": "payouts", "any_request": true,
            "response": { "status": 201, "json": "paid" },
        });
        assert_eq!(Admin("ops", cluster.api(0)).post("records/import", &import).await.status, 200);
        open(&cluster, "payouts").await;
        assert_eq!(claim(&cluster, "jobs", "payouts").await.json()["state"], "completed");
        assert_eq!(claim(&cluster, "jobs", "later").await.status, 201);
    });
}

#[test]
fn one_edit_that_joins_a_closed_operation_to_an_open_one_opens_no_lost_key() {
    run(async {
        let upstream = Upstream::start().await;
        let payouts = operation("payouts", "/payouts", "[]") + "mode = 'shadow'\n";
        let rules = with(&[&payouts, &operation("emails", "/emails", "[]")]);
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[]).await;
        open(&cluster, "emails").await;

        // Its name could not be opened a second time, so the operation cannot be closed again.
        let joined = with(&[&operation("emails", "/emails", "['payouts']")]);
        let refused = cluster.apply(0, &joined, false).await;
        assert!(refused.text().contains("restored backup"), "{refused:?}");

        let renamed = with(&[&operation("jobs", "/emails", "['payouts', 'emails']")]);
        assert_eq!(cluster.apply(0, &renamed, false).await.status, 200);
        assert_eq!(claim(&cluster, "payouts", "lost").await.code(), "outcome-indeterminate");
    });
}

#[test]
fn import_and_lookup_decide_the_keys_that_were_held_under_a_former_name() {
    run(async {
        let upstream = Upstream::start().await;
        let working = rules(lookup_api(upstream.clone()).await, "", "{key}", "");
        let failing =
            working.replace("release_after", "headers.X-Token = '{secret:lost}'\nrelease_after");
        let paid = Order::new("paid");
        let mail = Order::new("mail").path("/plain");
        let (cluster, _) = restored([failing.clone(), failing], &upstream, &[&paid, &mail]).await;
        for order in [&paid, &mail] {
            assert_eq!(order.deliver(cluster.gateway(0)).await.status, 409);
        }

        let renamed = working
            .replace("name = 'orders'", "name = 'purchases'\nformer_names = ['orders']")
            .replace("name = 'plain'", "name = 'simple'\nformer_names = ['plain']");
        assert_eq!(cluster.apply(0, &renamed, false).await.status, 200);
        assert!(settled(&cluster, &paid).await.is_replay());

        let import = json!({
            "tenant": "a", "operation": "plain", "key": "mail", "any_request": true,
            "response": { "status": 201, "json": "sent" },
        });
        let imported = Admin("ops", cluster.api(0)).post("records/import", &import).await;
        assert_eq!(imported.status, 200, "{imported:?}");
        assert_eq!(settled(&cluster, &mail).await.json(), "sent");
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn former_name_of_an_open_operation_can_be_removed_beside_open_unlisted_routes() {
    run(async {
        let upstream = Upstream::start().await;
        let api = lookup_api(upstream.clone()).await;
        let rules = rules(api, "", "{key}", "");
        let (cluster, _) = restored([rules.clone(), rules.clone()], &upstream, &[]).await;

        // This opens `plain` and the unlisted routes, and leaves `orders` to its reconciler.
        let end = format!("cluster end-quarantine --reason done --api {}", cluster.api(0));
        until("the drain period is over", async || cluster.cli(&end).await.is_ok()).await;

        let mut rules = rules;
        for (name, is_closed) in [("plain", false), ("orders", true)] {
            let renamed = format!("name = 'new-{name}'");
            rules = rules.replace(&format!("name = '{name}'"), &renamed);
            let declared =
                rules.replace(&renamed, &format!("{renamed}\nformer_names = ['{name}']"));
            assert_eq!(cluster.apply(0, &declared, false).await.status, 200);

            let removed = cluster.apply(0, &rules, false).await;
            assert_eq!(removed.status == 200, !is_closed, "{removed:?}");
            assert_eq!(removed.text().contains("restored backup"), is_closed, "{removed:?}");
        }
    });
}

#[test]
fn operation_that_an_alias_has_closed_can_be_opened_again() {
    run(async {
        let upstream = Upstream::start().await;
        let emails = operation("emails", "/emails", "[]");
        let (cluster, _) = restored([with(&[&emails]), with(&[&emails])], &upstream, &[]).await;
        Admin("ops", cluster.api(0)).features_active().await;
        open(&cluster, "emails").await;

        let aliased = with(&[&emails, "aliases = ['POST /mails']\n"]);
        let refused = cluster.apply(0, &aliased, false).await;
        assert!(refused.text().contains("the keys of unlisted routes"), "{refused:?}");
        assert_eq!(cluster.apply(0, &aliased, true).await.status, 200);
        assert_eq!(claim(&cluster, "emails", "held").await.code(), "outcome-indeterminate");
        let shown_endings = async || {
            let status = cluster.cli(&format!("cluster status --api {}", cluster.api(0))).await;
            status.unwrap().matches("it has ended for operation emails").count()
        };
        assert_eq!(shown_endings().await, 0);

        for key in ["held", "new"] {
            open(&cluster, "emails").await;
            assert_eq!(claim(&cluster, "emails", key).await.status, 201);
        }
        assert_eq!(shown_endings().await, 1);
        let quarantine = get(&cluster, "cluster").await["quarantine"].take();
        assert_eq!(quarantine["ended_for"].as_array().unwrap().len(), 2, "{quarantine}");
        let unlisted = Order::new("k").path("/other").deliver(cluster.gateway(0)).await;
        assert_eq!(unlisted.code(), "outcome-indeterminate");
    });
}
