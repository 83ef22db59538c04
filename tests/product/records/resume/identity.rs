//! Which journal an attempt gets after a release, a policy change or a restore.

use serde_json::json;

use super::required::library;
use super::*;
use crate::configuration::namings::apply;
use crate::support::policy::digest;

async fn release(cluster: &Cluster, key: &str, flags: &str) {
    let (api, fence) = (cluster.api(0), &record(cluster, key).await["fence"]);
    let target = format!("--api {api} --tenant a --operation orders --key {key} --fence {fence}");
    cluster.cli(&format!("records resolve {target} --released {flags} --reason ok")).await.unwrap();
}

#[test]
fn blocked_request_keeps_its_journal_across_release_renaming_and_resharding() {
    run(async {
        let (cluster, upstream) = start("").await;
        let post = async |key| Order::new(key).deliver(cluster.gateway(0)).await;
        // Its report is `{"steps":[]}`, so a release frees the key.
        const BLOCKED: &str = "blocked; step=\"receipt\"; report=\"eyJzdGVwcyI6W119\"";
        script(&upstream, &[(500, BLOCKED), (403, ""), (403, ""), (201, "complete")]);
        for _ in 0..2 {
            let response = post("k").await;
            assert_eq!(response.code(), "outcome-indeterminate");
            assert_eq!(response.json()["retryable"], true);
            assert_eq!(response.header("retry-after"), Some("60"));
        }
        let blocked = record(&cluster, "k").await;
        assert_eq!(
            json!([blocked["state"], blocked["blocked_step"]]),
            json!(["indeterminate", "receipt"])
        );
        let listed = cluster.cli(&format!("records list --api {}", cluster.api(0))).await.unwrap();
        assert!(listed.contains("blocked-step receipt"), "{listed}");

        release(&cluster, "k", "--force").await;
        let renamed = rules("isolate = 'credential'\nretention = '30d'");
        assert_eq!(cluster.apply(0, &renamed, false).await.status, 200);
        assert_eq!(post("k").await.code(), "outcome-unknown");

        // An operator can also resolve a request that is not blocked.
        release(&cluster, "k", "--force").await;
        cluster.cli(&format!("cluster reshard --shards 3 --api {}", cluster.api(0))).await.unwrap();
        assert_eq!(post("k").await.code(), "outcome-unknown");
        assert_eq!(post("k").await.status, 201);
        let sent = journals(&upstream, "k");
        assert_eq!(sent, [sent[0].as_str(); 4]);
    });
}

#[test]
fn released_rejection_frees_the_key_for_a_new_request() {
    run(async {
        let (cluster, upstream) = start("store = { '402' = 'release' }").await;
        script(&upstream, &[(502, ""), (402, "complete"), (201, "complete")]);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.status, 402);
        assert_eq!(Order::new("k").body("{}").post(cluster.gateway(0)).await.status, 201);
        let sent = journals(&upstream, "k");
        let (old, new) = (key_and_since(&sent[1]), key_and_since(&sent[2]));
        assert!(old.0 == new.0 && old.1 < new.1, "{sent:?}");
    });
}

#[test]
fn request_is_not_resumed_once_its_operation_fails_closed() {
    run(async {
        let (cluster, upstream) = start("").await;
        script(&upstream, &[(502, ""), (403, "")]);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.code(), "outcome-unknown");
        let closed = without_resume(&rules(""));
        apply(&cluster, &closed).await;
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.code(), "outcome-indeterminate");
    });
}

#[test]
fn restore_quarantines_only_operations_whose_journals_may_differ() {
    run(async {
        let others = |renamed, adopted| {
            format!(
                "[[operation]]\nmatch = 'POST /renamed'\non_unknown = 'resume'\n\
                 journal = 'always'\n{renamed}\n\
                 [[operation]]\nmatch = 'POST /adopted'\n{adopted}\n"
            )
        };
        let (mut cluster, upstream) = start(&others("", "")).await;
        let gateway = cluster.gateway(0);
        let post = async |key| Order::new(key).deliver(gateway).await;
        library(&upstream, "a", &[(201, "complete"), (502, ""), (403, ""), (201, "complete")]);
        assert_eq!(post("known").await.status, 201);
        assert_eq!(post("open").await.code(), "outcome-unknown");
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        for key in ["lost", "late"] {
            assert_eq!(post(key).await.status, 201);
        }

        cluster.kill(0);
        let current =
            rules(&others("isolate = 'credential'", "on_unknown = 'resume'\njournal = 'always'"));
        std::fs::write(cluster.folder.path().join("policy.toml"), current).unwrap();
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml --policy policy.toml").await.unwrap();

        for path in ["/renamed", "/adopted"] {
            let response = Order::new("held").path(path).deliver(gateway).await;
            assert_eq!(response.code(), "outcome-indeterminate");
        }
        library(&upstream, "a", &[(403, ""), (201, "complete")]);
        assert_eq!(post("lost").await.code(), "outcome-unknown");
        assert_eq!(post("lost").await.status, 201);
        assert_eq!(post("open").await.status, 201);
        let open = journals(&upstream, "open");
        assert_eq!(open.last(), Some(&format!("{}; restored", open[0])));

        let end = format!("cluster end-quarantine --force --reason ok --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        assert_eq!(post("late").await.status, 201);
        for sent in ["lost", "late"].map(|key| journals(&upstream, key)) {
            let (old, new) = (key_and_since(&sent[0]), key_and_since(&sent[1]));
            assert!(old.0 == new.0 && old.1 < new.1 && sent[1].ends_with("; restored"), "{sent:?}");
        }
    });
}

/// A cluster that was restored from a backup without records, and whose quarantine has ended.
async fn restored(settings: &str) -> (Cluster, Upstream) {
    let (mut cluster, upstream) = start(settings).await;
    cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
    let restore = "cluster restore backup --config 1.toml --policy policy.toml";
    let printed = cluster.cli(restore).await.unwrap();
    assert!(printed.contains("journal decides those of: orders"), "{printed}");
    let end = format!("cluster end-quarantine --force --reason ok --api {}", cluster.api(0));
    cluster.cli(&end).await.unwrap();
    (cluster, upstream)
}

#[test]
fn key_stays_restored_until_its_journal_is_finished() {
    run(async {
        let (cluster, upstream) = restored("").await;
        script(&upstream, &[(401, ""), (401, ""), (401, "complete"), (201, "complete")]);
        for _ in 0..2 {
            assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.code(), "outcome-unknown");
        }
        for status in [401_u16, 201] {
            assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.status, status);
        }
        let sent = journals(&upstream, "k");
        let flags = Vec::from_iter(sent.iter().map(|it| it.ends_with("; restored")));
        assert_eq!(flags, [true, true, true, false]);
    });
}

#[test]
fn policy_change_keeps_journal_keys_after_a_restore() {
    run(async {
        let (cluster, _upstream) = restored("").await;
        let renamed = rules("").replace("'orders'", "'purchases'");
        for changed in [renamed.clone(), without_resume(&rules(""))] {
            let refused = cluster.apply(0, &changed, false).await;
            assert_eq!(refused.status, 409);
            assert!(refused.text().contains("restored backup"), "{}", refused.text());
        }
        let rotated = rules("").replace(&digest(&api_key("a")), &digest("new"));
        assert_eq!(cluster.apply(0, &rotated, false).await.status, 200);
        assert_eq!(cluster.apply(0, &renamed, true).await.status, 200);
    });
}

#[test]
fn passthrough_credential_cannot_become_an_api_key_after_a_restore() {
    run(async {
        let passthrough = "[auth.passthrough]\ntenant = 'guests'\ncredentials = 'stable'\n";
        let (cluster, _upstream) = restored(passthrough).await;
        let refused = cluster.apply(0, &(rules(passthrough) + &policy(&["b"], "")), false).await;
        assert!(refused.text().contains("restored backup"), "{refused:?}");
        let revoked = rules(passthrough).replace(&policy(&["a"], ""), "");
        assert_eq!(cluster.apply(0, &revoked, false).await.status, 200);
    });
}

#[test]
fn revoked_api_key_does_not_become_a_passthrough_caller_after_a_restore() {
    run(async {
        let passthrough = "[auth.passthrough]\ntenant = 'guests'\ncredentials = 'rotating'\n";
        let (mut cluster, upstream) = restored(passthrough).await;
        script(&upstream, &[(201, "complete")]);
        let revoked = rules(passthrough).replace(&policy(&["a"], ""), "");
        assert_eq!(cluster.apply(0, &revoked, false).await.status, 200);
        // A second restore loses the policies that listed the key.
        cluster.cli("cluster backup second --config 1.toml").await.unwrap();
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        std::fs::write(cluster.folder.path().join("policy.toml"), revoked).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore second --config 1.toml --policy policy.toml").await.unwrap();
        let refused = Order::new("lost").deliver(cluster.gateway(0)).await;
        assert_eq!(refused.status, 401);
        assert_eq!(refused.json()["executed"], "unknown");
        assert_eq!(upstream.executions("lost"), 0);
        assert_eq!(Order::new("new").tenant("b").deliver(cluster.gateway(0)).await.status, 201);
    });
}

#[test]
fn unmarked_final_error_of_a_worker_is_not_stored_after_a_restore() {
    run(async {
        let (cluster, _upstream) = restored("").await;
        let named = json!({ "operation": "orders", "key": "k" });
        let call =
            async |path, body| super::claims::call(&cluster, path, named.clone(), body).await;
        let first = call("", json!({ "attempt": "1", "payload": 1 })).await;
        let headers = [("content-type", "application/vnd.oncegate.error+json-seq")];
        let response = json!({ "status": 200, "headers": headers });
        let error =
            json!({ "fence": first["fence"], "token": first["token"], "response": response });
        assert_eq!(call("/complete", error).await["code"], "outcome-indeterminate");
        let second = call("", json!({ "attempt": "2", "payload": 1 })).await;
        assert!(second["journal"].as_str().unwrap().ends_with("; restored"), "{second}");
    });
}

#[test]
fn lost_request_continues_its_journal_once_another_body_with_its_key_is_released() {
    run(async {
        let (mut cluster, upstream) = start("").await;
        script(&upstream, &[(201, "complete"), (500, "blocked"), (201, "complete")]);
        let (original, gateway) = (Order::new("k"), cluster.gateway(0));
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        assert_eq!(original.deliver(gateway).await.status, 201);
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();

        let other = Order::new("k").body("{}");
        assert_eq!(other.deliver(gateway).await.code(), "outcome-indeterminate");
        assert_eq!(original.deliver(gateway).await.code(), "key-reused");
        release(&cluster, "k", "--force").await;
        assert_eq!(original.deliver(gateway).await.status, 201);
        let sent = journals(&upstream, "k");
        let without_since = |it: &str| it.replace(&key_and_since(it).1.to_string(), "");
        assert_eq!(without_since(&sent[2]), without_since(&sent[0]) + "; restored");
    });
}
