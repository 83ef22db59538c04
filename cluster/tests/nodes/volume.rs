//! Log retention and expiry under large or continuous writes.

use futures_util::future::join_all;

use super::*;

const LARGE: usize = 256 << 10;

async fn complete_large(node: &Client, numbers: std::ops::Range<usize>) {
    for number in numbers {
        complete(node, &format!("key-{number}"), vec![number as u8; LARGE]).await;
    }
}

/// The retained log is held in memory, so a count of entries alone does not bound it.
#[tokio::test]
async fn a_log_of_few_large_entries_is_purged() {
    let cluster = Cluster::started(1, 1).await;
    complete_large(cluster.node(0), 0..64).await;
    until("at most 7 of 16 MiB are left", || {
        let replica = replica(cluster.node(0));
        replica.last_index - replica.purged_index <= 2 * 28
    })
    .await;
}

#[tokio::test]
async fn the_leader_of_a_large_shard_retains_the_log_for_a_restarting_follower() {
    let mut cluster = Cluster::started(3, 1).await;
    complete_large(cluster.node(0), 0..64).await;
    let leader = cluster.node(0).status().shards[0].leader.unwrap().0 as usize - 1;
    let (stopped, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let reached = replica(cluster.node(leader)).last_index;
    until("it is up to date", || replica(cluster.node(stopped)).applied_index >= reached).await;
    cluster.stop(stopped).await;

    complete_large(cluster.node(leader), 64..104).await;
    until("a follower purged", || replica(cluster.node(other)).purged_index > reached).await;
    assert!(replica(cluster.node(leader)).purged_index <= reached);

    cluster.start(stopped).await.unwrap();
    until("the leader purged", || replica(cluster.node(leader)).purged_index > reached).await;
}

#[tokio::test]
async fn follower_catches_up_from_the_log_that_has_left_the_leaders_memory() {
    let mut cluster = Cluster::started(3, 1).await;
    complete(cluster.node(0), "first", vec![1]).await;
    let leader = cluster.node(0).status().shards[0].leader.unwrap().0 as usize - 1;
    let stopped = (leader + 1) % 3;
    cluster.stop(stopped).await;
    for numbers in [0..32, 32..64] {
        let reached = replica(cluster.node(leader)).last_index;
        complete_large(cluster.node(leader), numbers).await;
        until("the leader purged", || replica(cluster.node(leader)).purged_index > reached).await;
    }

    let last = replica(cluster.node(leader)).last_index;
    cluster.start(stopped).await.unwrap();
    until("it caught up", || replica(cluster.node(stopped)).applied_index >= last).await;
    assert!(!cluster.has_installed_snapshot(stopped));
    for number in 0..64 {
        let key = format!("key-{number}");
        until("it has the record", || replays_here(cluster.node(stopped), &key)).await;
    }
}

#[tokio::test]
async fn leases_expire_while_the_mailbox_is_never_empty() {
    let cluster = Cluster::started(1, 1).await;
    let node = cluster.node(0);
    let Command::Claim(abandoned) = claim(node, "abandoned", "1") else { unreachable!() };
    submit(node, Command::Claim(Claim { lease: Millis::from_secs(2), ..abandoned })).await;
    // More writers than the entries in flight can hold.
    let writers = join_all((0..2000).map(|_| async {
        loop {
            let command = Command::Expire { name: name("absent") };
            let _ = node.submit(command, Instant::now() + TIMEOUT).await;
            tokio::task::yield_now().await;
        }
    }));
    let expired = async {
        loop {
            let found = node.read(&name("abandoned"), Instant::now() + TIMEOUT).await.unwrap();
            if found.record.unwrap().indeterminate_since().is_some() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        _ = writers => unreachable!(),
        expired = tokio::time::timeout(TIMEOUT, expired) => expired.expect("expiry was starved"),
    }
}
