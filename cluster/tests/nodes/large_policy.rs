//! A policy of the maximum size reaches nodes and gateways through the log and through snapshots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::SUPPORTED;
use cluster::meta::{Change, POLICY_BYTES_MAX, PolicyDocument, Refusal};
use cluster::{Client, Quota, Remote, SystemClock};

use super::{Cluster, TIMEOUT, policy, until};

fn largest() -> PolicyDocument {
    let quota = Quota { records: Some(1000), bytes: None };
    let quotas = (0..50_000).map(|tenant| (format!("tenant-{tenant}"), quota)).collect();
    let lines: Vec<_> = (0..POLICY_BYTES_MAX / 16).map(|line| format!("{line:15}\n")).collect();
    PolicyDocument { text: lines.concat(), ..policy(quotas) }
}

async fn apply(client: &Client, policy: &PolicyDocument) -> Result<u64, Refusal> {
    let (base, change) = (client.meta().borrow().version, Change::Policy(policy.clone()));
    let deadline = Instant::now() + TIMEOUT + change.upload_time();
    client.change(base, change, deadline).await.unwrap()
}

fn has(client: &Client, expected: &PolicyDocument) -> bool {
    let meta = client.meta().borrow().clone();
    meta.policy.as_ref().is_some_and(|it| it.text == expected.text && it.terms == expected.terms)
}

#[tokio::test]
async fn upload_waits_for_a_leader_until_its_own_deadline() {
    let mut cluster = Cluster::started(3, 1).await;
    let remote = Remote::start(super::remote::config(&cluster), Arc::new(SystemClock));
    let gateway = remote.client();
    until("the feature version is active", || gateway.features().active == SUPPORTED).await;
    until("the gateway has a policy", || gateway.meta().borrow().policy.is_some()).await;
    for node in 0..3 {
        cluster.stop(node).await;
    }

    let policy = PolicyDocument { text: "#\n".repeat(1 << 20), ..policy(Default::default()) };
    let restart = async {
        // The outage outlasts the timeout of a chunk.
        tokio::time::sleep(Duration::from_secs(7)).await;
        for node in 0..3 {
            cluster.start(node).await.unwrap();
        }
    };
    let (applied, ()) = tokio::join!(apply(gateway, &policy), restart);
    assert!(applied.is_ok(), "{applied:?}");
}

#[tokio::test]
async fn the_largest_policy_is_replicated_and_survives_restarts() {
    let mut cluster = Cluster::started(3, 1).await;
    let remote = Remote::start(super::remote::config(&cluster), Arc::new(SystemClock));
    let gateway = remote.client();
    until("the feature version is active", || gateway.features().active == SUPPORTED).await;
    until("the gateway has a policy", || gateway.meta().borrow().policy.is_some()).await;
    cluster.stop(2).await;
    let mut policy = largest();
    apply(gateway, &policy).await.unwrap();
    until("the gateway has the policy", || has(gateway, &policy)).await;
    policy.text.push('x');
    assert_eq!(apply(gateway, &policy).await, Err(Refusal::TooLong));

    // The next change cannot commit until the third node has caught up.
    cluster.start(2).await.unwrap();
    cluster.stop(0).await;
    policy.text.replace_range(5_000_000..5_000_100, "edited");
    apply(gateway, &policy).await.unwrap();
    for client in [gateway, cluster.node(1), cluster.node(2)] {
        until("the edit has arrived", || has(client, &policy)).await;
    }
    remote.stop().await;
    cluster.stop(1).await;
    cluster.stop(2).await;

    // With no peer running, the node has only its own disk. It may not have seen the last commit.
    cluster.start(2).await.unwrap();
    assert!(has(cluster.node(2), &policy) || has(cluster.node(2), &largest()));
    assert_eq!(cluster.node(2).features().active, SUPPORTED);
}
