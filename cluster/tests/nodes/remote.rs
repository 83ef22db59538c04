//! A remote client, which has no replicas, gets the same results as a node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::features::SUPPORTED;
use cluster::{
    NodeId, Peer, Readiness, Remote, RemoteConfig, Secret, ShardId, SubmitError, SystemClock,
};
use protocol::command::ShardCommand;
use protocol::{Command, Outcome, Timestamp};

use super::{Cluster, TIMEOUT, claim_as, granted, name, response, until};

pub(crate) fn config(cluster: &Cluster) -> RemoteConfig {
    let peer = |(index, addr): (usize, &SocketAddr)| Peer {
        id: NodeId(index as u64 + 1),
        addr: *addr,
        region: "here".to_owned(),
    };
    RemoteConfig {
        cluster: "test".to_owned(),
        peers: cluster.addresses.iter().enumerate().map(peer).collect(),
        addresses: Default::default(),
        shards: cluster.shards,
        secret: Secret::new(b"a secret of the tests, long enough".to_vec()).unwrap(),
        tls: None,
    }
}

async fn connected(cluster: &Cluster) -> Remote {
    let remote = Remote::start(config(cluster), Arc::new(SystemClock));
    until("the gateway is ready", || remote.client().readiness() == Readiness::Ready).await;
    remote
}

async fn submit(remote: &Remote, command: Command) -> Outcome {
    let decided = remote.client().submit(command, Instant::now() + TIMEOUT).await;
    decided.expect("every command is decided").outcome
}

async fn claimed(remote: &Remote, key: &str, attempt: &str) -> Outcome {
    let seen = remote.client().seen(&name(key)).expect("the clock is trusted");
    submit(remote, claim_as(seen, key, attempt)).await
}

#[tokio::test]
async fn a_gateway_without_a_node_gets_the_verdicts_that_nodes_get() {
    let cluster = Cluster::started(3, 8).await;
    let (one, other) = (connected(&cluster).await, connected(&cluster).await);
    for number in 0..16 {
        let key = format!("key-{number}");
        let Outcome::Granted { grant, .. } = claimed(&one, &key, "one").await else {
            panic!("{key} is free")
        };
        let outcome = claimed(&other, &key, "two").await;
        assert!(matches!(outcome, Outcome::InProgress { .. }), "{outcome:?}");
        let complete =
            Command::Complete { name: name(&key), grant, response: response(vec![number]) };
        assert_eq!(submit(&other, complete).await, Outcome::Completed);
        let outcome = claimed(&one, &key, "three").await;
        assert!(matches!(outcome, Outcome::Replay(_)), "{outcome:?}");
        let found = one.client().read(&name(&key), Instant::now() + TIMEOUT).await.unwrap();
        assert!(found.record.is_some());
    }
    assert_eq!(
        granted(cluster.node(0), "of a node").await.fence,
        granted(cluster.node(1), "of a node").await.fence
    );
    assert_eq!(one.client().unsettled(None, 10, Instant::now() + TIMEOUT).await, Ok(vec![]));
    one.stop().await;
    other.stop().await;
}

/// Otherwise its first claims would lack the request details that the reconciler needs.
#[tokio::test]
async fn a_gateway_learns_the_feature_version_no_later_than_the_metadata() {
    let cluster = Cluster::started(1, 1).await;
    until("the version is active", || cluster.node(0).feature_version() == SUPPORTED).await;
    let remote = Remote::start(config(&cluster), Arc::new(SystemClock));
    let (client, key) = (remote.client(), name("key"));
    let version_with_metadata = async {
        drop(client.meta().wait_for(|meta| meta.version > 0).await.unwrap());
        client.feature_version()
    };
    // A waiting request makes the gateway poll for leaders and metadata early.
    let request = client.read(&key, Instant::now() + TIMEOUT);
    assert_eq!(tokio::join!(version_with_metadata, request).0, SUPPORTED);
    remote.stop().await;
}

#[tokio::test]
async fn gateway_tracks_leaders_and_reports_when_there_is_none() {
    let mut cluster = Cluster::started(3, 4).await;
    let remote = connected(&cluster).await;
    for shard in 0..4 {
        let to = NodeId(u64::from(shard) % 3 + 1);
        remote.client().transfer(cluster::ShardId(shard), to).await.expect("everybody is in order");
        until("the gateway knows", || {
            remote.client().status().shards[usize::from(shard)].leader == Some(to)
        })
        .await;
    }
    // The command reaches the new leader without an error.
    cluster.stop(0).await;
    for number in 0..12 {
        let outcome = claimed(&remote, &format!("key-{number}"), "one").await;
        assert!(matches!(outcome, Outcome::Granted { .. }), "{outcome:?}");
    }
    cluster.stop(1).await;
    until("no majority is left", || remote.client().readiness() != Readiness::Ready).await;
    let begin = Instant::now();
    let seen = remote.client().seen(&name("late")).expect("the clock is trusted");
    let refused =
        remote.client().submit(claim_as(seen, "late", "one"), begin + Duration::from_secs(1)).await;
    assert!(refused.is_err(), "{refused:?}");
    cluster.start(1).await.unwrap();
    until("there is a majority again", || remote.client().readiness() == Readiness::Ready).await;
}

/// An idle single-node cluster has no Raft traffic, but its reported status must stay current.
#[tokio::test]
async fn single_node_cluster_is_available_after_idling() {
    let cluster = Cluster::started(1, 2).await;
    // Wait longer than a quorum confirmation stays valid.
    tokio::time::sleep(Duration::from_millis(2200)).await;
    assert_eq!(cluster.node(0).readiness(), Readiness::Ready);
    let remote = connected(&cluster).await;
    let outcome = claimed(&remote, "k", "one").await;
    assert!(matches!(outcome, Outcome::Granted { .. }), "{outcome:?}");
    remote.stop().await;
}

#[tokio::test]
async fn a_gateway_that_lacks_the_secret_is_not_served() {
    let cluster = Cluster::started(3, 1).await;
    let secret = Secret::new(b"another secret, also long enough".to_vec()).unwrap();
    let stranger =
        Remote::start(RemoteConfig { secret, ..config(&cluster) }, Arc::new(SystemClock));
    let deadline = Instant::now() + Duration::from_millis(500);
    let read = stranger.client().read(&name("k"), deadline).await;
    assert_eq!(read, Err(SubmitError::NoLeader));
    assert!(matches!(stranger.client().readiness(), Readiness::NotReady(_)));
}

/// A shard that is being restored rejects claims, so it should receive no traffic.
#[tokio::test]
async fn no_process_is_ready_during_a_restore() {
    let cluster = Cluster::started(3, 2).await;
    let remote = connected(&cluster).await;
    let fills = Readiness::NotReady("shard 1 is being restored from a backup".to_owned());
    let restore = ShardCommand::Restore {
        epoch: 1,
        known_until: Timestamp::default(),
        time: Timestamp::default(),
    };
    for (order, expected) in [(restore, fills), (ShardCommand::Open { epoch: 1 }, Readiness::Ready)]
    {
        cluster.node(0).order(ShardId(1), order, Instant::now() + TIMEOUT).await.unwrap();
        for node in 0..3 {
            until("the node says so", || cluster.node(node).readiness() == expected).await;
        }
        until("the gateway says so", || remote.client().readiness() == expected).await;
    }
    remote.stop().await;
}
