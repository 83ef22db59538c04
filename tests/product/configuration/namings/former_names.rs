//! An operation that declares its former name has one record for a job, whichever name reaches it.

use futures_util::future::join_all;
use serde_json::json;

use super::workers::{Job, operation};
use super::{apply, call, get, imports, start, with};
use crate::recovery::backups::recreate;
use crate::support::cluster::Cluster;
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

const DECLARED: &str = "former_names = ['payouts']";

async fn assert_replayed(cluster: &Cluster, keys: &[&str], names: &[&str]) {
    for key in keys {
        for name in names {
            let retry = Job::new(name, key).claim(cluster).await;
            assert_eq!(retry.status, 200, "{key} by {name}: {retry:?}");
        }
    }
}

#[test]
fn new_job_runs_once_under_the_new_settings() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(&operation("payouts", "/pay", "")), &upstream).await;
        let renamed = operation("transfers", "/pay", &format!("money = true\n{DECLARED}"));
        assert_eq!(apply(&cluster, &with(&renamed)).await["warnings"], json!([]));

        for name in ["payouts", "transfers"] {
            assert!(Job::new(name, name).run(&cluster).await);
            assert_replayed(&cluster, &[name], &["payouts", "transfers"]).await;
        }

        let jobs = ["payouts", "transfers"].repeat(4).into_iter().map(|it| Job::new(it, "race"));
        let jobs = Vec::from_iter(jobs);
        let executions = join_all(jobs.iter().map(|job| job.run(&cluster))).await;
        assert_eq!(executions.into_iter().filter(|has_run| *has_run).count(), 1);

        // Only `money` forbids a retention of two days.
        let short = Job::new("payouts", "short").with("retention", json!("2d"));
        assert!(short.claim(&cluster).await.text().contains("must be 7d"));
    });
}

#[test]
fn live_keys_are_found_when_the_line_is_added_and_removed() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(&operation("payouts", "/pay", "")), &upstream).await;
        assert!(Job::new("payouts", "before").run(&cluster).await);

        apply(&cluster, &with(&operation("transfers", "/transfer", ""))).await;
        assert!(Job::new("payouts", "unlisted").run(&cluster).await);
        assert!(Job::new("transfers", "listed").run(&cluster).await);
        // Without the line, both workers get a grant. Each must still be able to store its result.
        let twins = ["payouts", "transfers"].map(|name| Job::new(name, "twice"));
        let grants = join_all(twins.iter().map(|job| job.claim(&cluster))).await;

        let declared = apply(&cluster, &with(&operation("transfers", "/transfer", DECLARED))).await;
        assert_eq!(declared["renames"], true);
        for (job, grant) in twins.iter().zip(grants) {
            assert_eq!(job.complete(&cluster, &grant.json()).await.status, 200);
        }
        let keys = ["before", "unlisted", "listed", "twice"];
        assert_replayed(&cluster, &keys, &["payouts", "transfers"]).await;
        assert!(Job::new("payouts", "declared").run(&cluster).await);
        let running = Job::new("payouts", "running");
        let grant = running.claim(&cluster).await.json();

        let removed = apply(&cluster, &with(&operation("transfers", "/transfer", ""))).await;
        assert_eq!(removed["renames"], true);
        assert_eq!(running.complete(&cluster, &grant).await.status, 200);
        let keys = [&keys[..], &["declared", "running"]].concat();
        assert_replayed(&cluster, &keys, &["payouts", "transfers"]).await;
    });
}

/// The policies in between have no records of their own, and would otherwise be retired.
#[test]
fn key_is_found_through_a_chain_of_renames() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(&operation("v0", "/v0", "")), &upstream).await;
        let order = Order::new("order").path("/v0");
        order.post(cluster.gateway(0)).await;
        assert!(Job::new("v0", "job").run(&cluster).await);

        for (version, former) in
            [("v1", "['v0']"), ("v2", "['v1']"), ("v3", "['v2']"), ("v3", "[]")]
        {
            let path = format!("/{version}");
            let next = operation(version, &path, &format!("former_names = {former}"));
            assert_eq!(apply(&cluster, &with(&next)).await["warnings"], json!([]));

            assert_replayed(&cluster, &["job"], &["v0", version]).await;
            assert!(order.clone().path(&path).post(cluster.gateway(0)).await.is_replay(), "{next}");
        }
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn live_key_keeps_its_journal_and_its_forwarded_key() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = |name: &str, line: &str| {
            let resume = format!(
                "on_unknown = 'resume'\njournal = 'always'\n{}",
                line.replace("FORMER", "payouts")
            );
            let takeover = format!(
                "on_unknown = 'takeover'\nforward.key = 'scoped'\n{}\n\
                 downstream = [{{ idempotent = true }}]",
                line.replace("FORMER", "payouts-order")
            );
            let order = operation(&format!("{name}-order"), "/orders", &takeover);
            with(&(operation(name, "/pay", &resume) + &order))
        };
        let cluster = start(1, &policy("payouts", ""), &upstream).await;
        let order = Order::new(&fresh_key()).path("/orders?drop=after");

        let mut journals = Vec::new();
        for (name, line, sent) in [
            ("payouts", "", "payouts"),
            ("transfers", "former_names = ['FORMER']", "transfers"),
            ("transfers", "", "transfers"),
        ] {
            if name == "transfers" {
                apply(&cluster, &policy(name, line)).await;
            }
            order.post(cluster.gateway(0)).await;
            let job = Job::new(sent, "k");
            let with_journal = job.clone().with("journal_database", "a".into());
            let grant = with_journal.claim(&cluster).await.json();
            assert_eq!(call(&cluster, "/unknown", &job.holding(&grant)).await.status, 200);
            journals.push(crate::records::resume::identity(grant["journal"].as_str().unwrap()));
        }

        let keys = Vec::from_iter(upstream.ledger().into_iter().map(|execution| execution.key));
        assert!(keys.len() >= 3 && keys.iter().all(|key| *key == keys[0]), "{keys:?}");
        assert!(journals.iter().all(|journal| *journal == journals[0]), "{journals:?}");
    });
}

#[test]
fn every_call_accepts_the_former_name() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = with(&operation("transfers", "/orders", DECLARED));
        let cluster = start(1, &policy, &upstream).await;
        let (old, new) = (Job::new("payouts", "k"), Job::new("transfers", "k"));

        let grant = new.claim(&cluster).await.json();
        let mut renewal = old.holding(&grant);
        renewal["lease"] = json!("30s");
        assert_eq!(call(&cluster, "/renew", &renewal).await.status, 200);
        assert_eq!(call(&cluster, "/release", &old.holding(&grant)).await.status, 200);

        let grant = new.claim(&cluster).await.json();
        assert_eq!(call(&cluster, "/unknown", &old.holding(&grant)).await.status, 200);
        let listed = get(&cluster, "/v1/admin/records?operation=payouts").await.json();
        assert_eq!(listed["records"][0]["operation"], "transfers", "{listed}");
        let others = get(&cluster, "/v1/admin/records?operation=refunds").await.json();
        assert_eq!(others["records"], json!([]));

        let verdict = json!({
            "tenant": "a", "operation": "payouts", "key": "k", "fence": grant["fence"],
            "verdict": "completed", "response": { "status": 201, "json": 1 }, "reason": "paid",
        });
        assert_eq!(imports::post(&cluster, "records/resolve", &verdict).await.status, 200);
        assert_replayed(&cluster, &["k"], &["payouts", "transfers"]).await;

        let import = json!({
            "tenant": "a", "operation": "payouts", "key": "imported", "any_request": true,
            "response": { "status": 201, "json": "imported" },
        });
        assert_eq!(imports::post(&cluster, "records/import", &import).await.status, 200);
        assert_eq!(Order::new("imported").post(cluster.gateway(0)).await.json(), "imported");
    });
}

#[test]
fn check_and_apply_warn_of_a_rename_without_the_line() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(&operation("payouts", "/pay", "")), &upstream).await;
        let next = with(&operation("transfers", "/pay", ""));

        let body = json!({ "policy": next, "check": true });
        let checked = imports::post(&cluster, "policy", &body).await.json();
        let applied = apply(&cluster, &next).await;
        for warning in [&checked["warnings"][0], &applied["warnings"][0]] {
            assert_eq!(warning["rule"], "operation-renamed");
            assert!(
                warning["message"].as_str().unwrap().ends_with(r#"former_names = ["payouts"]"#)
            );
        }
    });
}

#[test]
fn money_operation_with_live_keys_is_renamed_only_with_the_line() {
    run(async {
        let upstream = Upstream::start().await;
        let money = |name, path| operation(name, path, "money = true");
        let cluster = start(1, &with(&money("payouts", "/pay")), &upstream).await;
        let check = async |policy: &str| {
            imports::post(&cluster, "policy", &json!({ "policy": policy, "check": true })).await
        };
        let renamed = with(&money("transfers", "/pay"));
        assert_eq!(check(&renamed).await.status, 200);

        assert!(Job::new("payouts", "live").run(&cluster).await);
        for next in [&renamed, &with(&money("transfers", "/transfers"))] {
            let refusal = cluster.apply(0, next, false).await;
            assert!(
                refusal.status == 409 && refusal.text().contains("former_names"),
                "{refusal:?}"
            );
        }
        let without_workers = renamed.replace(r#", "claims""#, "");
        let removed = with(&operation("mails", "/mails", ""));
        for next in [without_workers, removed] {
            assert_eq!(check(&next).await.status, 200, "{next}");
        }

        apply(&cluster, &format!("{renamed}{DECLARED}")).await;
        assert!(!Job::new("transfers", "live").run(&cluster).await);
    });
}

#[test]
fn records_of_both_names_are_erased_and_found_by_either() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &with(&operation("payouts", "/pay", "")), &upstream).await;
        assert!(Job::new("payouts", "before").run(&cluster).await);
        apply(&cluster, &with(&operation("transfers", "/pay", DECLARED))).await;
        assert!(Job::new("payouts", "after").run(&cluster).await);

        let mut step = json!({ "tenant": "a", "reason": "asked" });
        let mut erased = 0;
        loop {
            let done = imports::post(&cluster, "records/erase", &step).await.json();
            erased += done["erased"].as_u64().unwrap();
            step["after"] = done["next"].clone();
            if step["after"].is_null() {
                break;
            }
        }
        assert_eq!(erased, 2);

        let names = |key| ["payouts", "transfers"].map(|name| (key, name));
        for (key, name) in ["before", "after"].into_iter().flat_map(names) {
            let retry = Job::new(name, key).claim(&cluster).await;
            assert!(retry.status != 201 && !retry.text().contains("paid"), "{retry:?}");
            let search = format!("/v1/admin/records?operation={name}&key={key}");
            let found = get(&cluster, &search).await.json();
            assert_eq!(found["records"].as_array().unwrap().len(), 1, "{search}: {found}");
        }
    });
}

#[test]
fn backup_keeps_the_link_of_a_line_that_was_removed() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(1, &with(&operation("payouts", "/pay", "")), &upstream).await;
        assert!(Job::new("payouts", "before").run(&cluster).await);
        apply(&cluster, &with(&operation("transfers", "/transfer", DECLARED))).await;
        assert!(Job::new("payouts", "declared").run(&cluster).await);
        apply(&cluster, &with(&operation("transfers", "/transfer", ""))).await;

        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        recreate(&mut cluster).await;
        cluster.cli("cluster restore backup --config 1.toml --use-backup-policy").await.unwrap();
        assert_replayed(&cluster, &["before", "declared"], &["payouts", "transfers"]).await;
    });
}
