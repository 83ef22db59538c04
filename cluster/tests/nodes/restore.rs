//! A restore never mixes records from different backups.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::backup::{Backup, BackupError, begin_restore, recover, take};
use cluster::features::OLDEST;
use cluster::{Client, Clock, Readiness, SystemClock};
use protocol::{Command, Outcome};
use tempfile::TempDir;

use super::{Cluster, TIMEOUT, body_of, complete, name, submit, until};

/// An unlimited copy rate.
const UNBOUND: u64 = u64::MAX;

/// Backs up the node's cluster into a new directory.
async fn backed_up(node: &Client) -> (TempDir, Backup) {
    let folder = tempfile::tempdir().unwrap();
    let mut backup = Backup::create(folder.path(), "test", 2).unwrap();
    take(node, &mut backup, UNBOUND).await.unwrap();
    (folder, backup)
}

/// Otherwise, records from the first backup would be mixed with those from the second.
#[tokio::test]
async fn interrupted_restore_resumes_only_with_the_same_backup() {
    let lost = Cluster::started(1, 2).await;
    complete(lost.node(0), "first", b"one".to_vec()).await;
    let (_old_folder, mut old) = backed_up(lost.node(0)).await;
    complete(lost.node(0), "second", b"two".to_vec()).await;
    let (_new_folder, mut new) = backed_up(lost.node(0)).await;

    let mut cluster = Cluster::started(1, 2).await;
    begin_restore(cluster.node(0), &mut old).await.map(drop).unwrap();
    let found = lost.node(0).read(&name("first"), Instant::now() + TIMEOUT).await.unwrap();
    let record = Box::new(found.record.unwrap());
    let brought = submit(cluster.node(0), Command::Restore { name: name("first"), record }).await;
    assert_eq!(brought.outcome, Outcome::Kept);
    let other = begin_restore(cluster.node(0), &mut new).await.map(drop);
    assert!(matches!(other, Err(BackupError::Begun { theirs: Some(_), .. })), "{other:?}");

    // A node of a partly restored cluster cannot be used for recovery either.
    cluster.stop(0).await;
    let folder = tempfile::tempdir().unwrap();
    let mut part = Backup::create(folder.path(), "test", 2).unwrap();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let begin = Instant::now();
    let recovered = loop {
        match recover(&cluster.config(0), &clock, &mut part) {
            // A stopped node's background threads release its files shortly afterwards.
            Err(BackupError::Node(_)) if begin.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            recovered => break recovered,
        }
    };
    assert!(matches!(recovered, Err(BackupError::Filling(_))), "{recovered:?}");

    cluster.start(0).await.unwrap();
    begin_restore(cluster.node(0), &mut old).await.unwrap().finish().await.unwrap();
    assert_eq!(body_of(cluster.node(0), "first").await, b"one");
    let other = begin_restore(cluster.node(0), &mut new).await.map(drop);
    assert!(matches!(other, Err(BackupError::Used(_))), "{other:?}");
}

#[tokio::test]
async fn a_backup_of_a_cluster_without_a_majority_ends_with_the_reason() {
    let mut cluster = Cluster::started(3, 2).await;
    let folder = tempfile::tempdir().unwrap();
    let mut backup = Backup::create(folder.path(), "test", 2).unwrap();
    cluster.stop(1).await;
    cluster.stop(2).await;
    let alone = cluster.node(0);
    until("no majority is left", || alone.readiness() != Readiness::Ready).await;
    let taken = take(alone, &mut backup, UNBOUND).await;
    assert!(matches!(taken, Err(BackupError::Shard { .. })), "{taken:?}");
}

#[tokio::test]
async fn a_restore_replaces_constants_with_those_of_the_backup() {
    let init = async |node: &Client, byte| {
        until("the feature version is active", || node.features().active >= OLDEST).await;
        node.constant_or_init("key", [byte; 32], Instant::now() + TIMEOUT).await.unwrap()
    };
    let lost = Cluster::started(1, 2).await;
    assert_eq!(init(lost.node(0), 1).await, Some([1; 32]));
    assert_eq!(init(lost.node(0), 2).await, Some([1; 32]));
    let (folder, backup) = backed_up(lost.node(0)).await;
    drop(backup);

    let cluster = Cluster::started(1, 2).await;
    assert_eq!(init(cluster.node(0), 3).await, Some([3; 32]));
    let mut backup = Backup::open(folder.path()).unwrap();
    begin_restore(cluster.node(0), &mut backup).await.unwrap().finish().await.unwrap();
    assert_eq!(cluster.node(0).constant("key"), Some([1; 32]));
}
