//! Cluster metadata reaches every process, changes serially and survives restarts.

use std::sync::Arc;
use std::time::Instant;

use cluster::meta::{Change, Meta, Refusal};
use cluster::{Client, Remote, ShardId, SubmitError, SystemClock};

use protocol::command::ShardCommand;

use super::{Cluster, TIMEOUT, claim_as, granted, name, policy, submit, until};

fn version(meta: &Meta) -> u64 {
    meta.policy.as_ref().map_or(0, |policy| policy.version)
}

fn metadata(node: &Client) -> Arc<Meta> {
    node.meta().borrow().clone()
}

async fn change(node: &Client, base: u64, change: Change) -> Result<u64, Refusal> {
    let changed = node.change(base, change, Instant::now() + TIMEOUT).await;
    changed.expect("the meta group answers")
}

#[tokio::test]
async fn policy_reaches_every_process_and_a_concurrent_change_is_retried() {
    let mut cluster = Cluster::started(3, 2).await;
    let remote = Remote::start(super::remote::config(&cluster), Arc::new(SystemClock));
    until("the gateway is told", || version(&remote.client().meta().borrow()) == 1).await;
    let base = metadata(cluster.node(0)).version;
    let mut next = policy(Default::default());
    next.text = "another".to_owned();
    // Exactly one of two concurrent changes succeeds, whichever nodes receive them.
    let (one, other) = tokio::join!(
        change(cluster.node(1), base, Change::Policy(next.clone())),
        change(cluster.node(2), base, Change::Policy(next.clone())),
    );
    let expected = [Ok(base + 1), Err(Refusal::Stale(base + 1))];
    assert!([one.clone(), other.clone()] == expected || [other, one] == expected);
    for index in 0..3 {
        until("the node updates", || version(&metadata(cluster.node(index))) == 2).await;
    }
    until("the gateway is told", || version(&remote.client().meta().borrow()) == 2).await;
    cluster.stop(0).await;
    cluster.start(0).await.unwrap();
    assert_eq!(version(&metadata(cluster.node(0))), 2, "it is known before anybody is asked");
    remote.stop().await;
}

#[tokio::test]
async fn shards_reject_claims_of_another_naming_but_keep_grants() {
    let cluster = Cluster::started(3, 2).await;
    let node = cluster.node(0);
    let held = granted(node, "held").await;
    for shard in 0..2 {
        let deadline = Instant::now() + TIMEOUT;
        cluster.node(1).order(ShardId(shard), ShardCommand::Naming(3), deadline).await.unwrap();
        // A delayed command with a lower naming version has no effect.
        cluster.node(2).order(ShardId(shard), ShardCommand::Naming(2), deadline).await.unwrap();
    }
    let seen = node.seen(&name("new")).unwrap();
    let refused = node.submit(claim_as(seen, "new", "one"), Instant::now() + TIMEOUT).await;
    assert_eq!(refused.unwrap_err(), SubmitError::ConfigMismatch);
    let protocol::Command::Claim(claim) = claim_as(seen, "new", "one") else { panic!("a claim") };
    let renamed = protocol::Command::Claim(protocol::Claim { naming: 3, ..claim });
    let outcome = submit(node, renamed).await.outcome;
    assert!(matches!(outcome, protocol::Outcome::Granted { .. }), "{outcome:?}");
    let response = super::response(b"done".to_vec());
    let complete = protocol::Command::Complete { name: name("held"), grant: held, response };
    assert_eq!(submit(node, complete).await.outcome, protocol::Outcome::Completed);
}

#[tokio::test]
async fn shards_use_the_active_naming_after_the_renaming_process_dies() {
    let cluster = Cluster::started(3, 2).await;
    let node = cluster.node(0);
    let base = metadata(node).version;
    // Roll the rename back without notifying the shards of either step.
    let renaming = change(node, base, Change::Rename(policy(Default::default()))).await.unwrap();
    change(node, renaming, Change::KeepNames).await.unwrap();
    until("the node updates", || metadata(node).naming() == 2).await;
    let seen = node.seen(&name("key")).unwrap();
    let protocol::Command::Claim(claim) = claim_as(seen, "key", "one") else { panic!("a claim") };
    let begin = Instant::now();
    loop {
        let seen = node.seen(&name("key")).unwrap();
        let copy = protocol::Claim { naming: 2, seen, ..claim.clone() };
        match node.submit(protocol::Command::Claim(copy), Instant::now() + TIMEOUT).await {
            Ok(decided) if matches!(decided.outcome, protocol::Outcome::Granted { .. }) => break,
            Ok(_) | Err(SubmitError::ConfigMismatch) if begin.elapsed() < TIMEOUT => {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            other => panic!("{other:?}"),
        }
    }
}

/// A reader that takes the lock on the health reports twice stops the node at their next refresh.
#[test]
fn reading_the_status_never_blocks_the_node() {
    let (done, finished) = std::sync::mpsc::channel();
    let read = async move {
        let cluster = Cluster::started(1, 16).await;
        let node = cluster.node(0).clone();
        let end = Instant::now() + std::time::Duration::from_secs(4);
        let reader = move || {
            while Instant::now() < end {
                drop(node.healing());
            }
        };
        tokio::task::spawn_blocking(reader).await.unwrap();
        done.send(()).unwrap();
    };
    // A deadlock would also stop the timers of the node's runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = std::thread::spawn(move || runtime.block_on(read));
    finished.recv_timeout(3 * TIMEOUT).expect("the node has deadlocked");
    node.join().unwrap();
}
