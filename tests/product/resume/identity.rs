//! Which journal an attempt gets after a release, a policy change or a restore.

use serde_json::json;

use super::*;

async fn release(cluster: &Cluster, key: &str) {
    let (api, fence) = (cluster.api(0), &record(cluster, key).await["fence"]);
    let target = format!("--api {api} --tenant a --operation orders --key {key} --fence {fence}");
    cluster.cli(&format!("records resolve {target} --released --force --reason ok")).await.unwrap();
}

#[test]
fn blocked_request_keeps_its_journal_across_release_renaming_and_resharding() {
    run(async {
        let (cluster, upstream) = start("").await;
        let post = async |key| Order::new(key).deliver(cluster.gateway(0)).await;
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

        release(&cluster, "k").await;
        let renamed = rules("isolate = 'credential'\nretention = '30d'");
        assert_eq!(cluster.apply(0, &renamed, false).await.status, 200);
        assert_eq!(post("k").await.code(), "outcome-unknown");

        // An operator can also resolve a request that is not blocked.
        release(&cluster, "k").await;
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
        script(&upstream, &[(500, ""), (402, "complete"), (201, "complete")]);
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
        script(&upstream, &[(500, ""), (403, "")]);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.code(), "outcome-unknown");
        let closed = rules("").replace("'resume'", "'fail_closed'");
        assert_eq!(cluster.apply(0, &closed, false).await.status, 200);
        assert_eq!(Order::new("k").post(cluster.gateway(0)).await.code(), "outcome-indeterminate");
    });
}

#[test]
fn restore_quarantines_only_operations_whose_journals_may_differ() {
    run(async {
        let others = |renamed, adopted| {
            format!(
                "[[operation]]\nmatch = 'POST /renamed'\non_unknown = 'resume'\n{renamed}\n\
                 [[operation]]\nmatch = 'POST /adopted'\n{adopted}\n"
            )
        };
        let (mut cluster, upstream) = start(&others("", "")).await;
        let gateway = cluster.gateway(0);
        let post = async |key| Order::new(key).deliver(gateway).await;
        script(&upstream, &[(500, ""), (403, ""), (201, "complete")]);
        assert_eq!(post("open").await.code(), "outcome-unknown");
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        for key in ["lost", "late"] {
            assert_eq!(post(key).await.status, 201);
        }

        cluster.kill(0);
        let current = rules(&others("isolate = 'credential'", "on_unknown = 'resume'"));
        std::fs::write(cluster.folder.path().join("policy.toml"), current).unwrap();
        std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml --policy policy.toml").await.unwrap();

        for path in ["/renamed", "/adopted"] {
            let response = Order::new("held").path(path).deliver(gateway).await;
            assert_eq!(response.code(), "outcome-indeterminate");
        }
        script(&upstream, &[(403, ""), (201, "complete")]);
        assert_eq!(post("lost").await.code(), "outcome-unknown");
        assert_eq!(post("lost").await.status, 201);
        assert_eq!(post("open").await.status, 201);
        let open = journals(&upstream, "open");
        assert_eq!(open[2], format!("{}; restored", open[0]));

        let end = format!("cluster end-quarantine --force --reason ok --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        assert_eq!(post("late").await.status, 201);
        for sent in ["lost", "late"].map(|key| journals(&upstream, key)) {
            let (old, new) = (key_and_since(&sent[0]), key_and_since(&sent[1]));
            assert!(old.0 == new.0 && old.1 < new.1 && sent[1].ends_with("; restored"), "{sent:?}");
        }
    });
}
