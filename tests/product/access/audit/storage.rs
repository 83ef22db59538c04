//! Entries survive the loss of their cluster, and end with their retention.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::meta::AuditId;
use cluster::{Remote, SystemClock};
use oncegate::config::Process;
use protocol::Millis;

use super::*;

#[test]
fn entries_survive_a_backup_and_a_recovery() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, ops) = start(&upstream, "").await;
        ops.post("records/resolve", &release(&cluster, "a", "k", "lost").await).await;
        let decision = await_entry(ops, "action=record.resolve", "succeeded").await;
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        for source in ["backup", "recovered"] {
            cluster.kill(0);
            if source == "recovered" {
                cluster.cli("cluster recover recovered --config 1.toml").await.unwrap();
            }
            std::fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
            cluster.start(0, &[]);
            cluster.ready().await;
            ops.features_active().await;
            assert!(entries(ops, "").await.is_empty());
            let restore = format!("cluster restore {source} --config 1.toml --reason {source}");
            cluster.cli(&restore).await.unwrap();
            assert_eq!(await_entry(ops, "action=record.resolve", "succeeded").await, decision);
        }
        let restores = entries(ops, "action=cluster.restore&by=restore").await;
        let reasons = Vec::from_iter(restores.iter().map(|it| &it["reason"]));
        assert_eq!(reasons, ["recovered", "backup"]);
    });
}

/// Stores an entry of each age in days, with its age as the reason.
async fn backdate(cluster: &Cluster, ages: impl Iterator<Item = u64>) {
    let (process, _) = Process::load(&cluster.folder.path().join("1.toml")).unwrap();
    let config = process.cluster.remote_config(None);
    let remote = Remote::start(config, Arc::new(SystemClock));
    let client = remote.client();
    drop(client.meta().wait_for(|meta| meta.version > 0).await.unwrap());
    let entry = |(age, serial): (u64, u64)| {
        let at = client.wall().minus(Millis::from_secs(age * 86_400)).unwrap();
        let entry = json!({
            "version": 1, "by": "old", "action": "record.erase", "reason": age.to_string(),
            "details": { "padding": "x".repeat(400) }, "outcome": "succeeded",
        });
        (AuditId::new(at, serial), Some(entry.to_string().into()))
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    client.write_audit(ages.zip(0..).map(entry).collect(), deadline).await.unwrap().unwrap();
    remote.stop().await;
}

#[test]
fn only_entries_older_than_the_retention_are_deleted() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = start(&upstream, "[audit]\nretention = 'forever'\n").await;
        // They fill several pages of the store.
        backdate(&cluster, [29].into_iter().chain(31..1200)).await;
        let export = format!("audit --format ndjson --api {}", ops.1);
        assert_eq!(cluster.cli(&export).await.unwrap().lines().count(), 1170);
        let shorter = json!({ "policy": audit_policy("[audit]\nretention = '30d'\n") });
        assert_eq!(ops.post("policy", &shorter).await.json()["renames"], false);
        until("they are deleted", || async { entries(ops, "until=30d").await.is_empty() }).await;
        assert_eq!(paged_reasons(ops, "by=old").await, "29");
        await_entry(ops, "action=policy.apply", "succeeded").await;
    });
}
