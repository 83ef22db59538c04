//! Nodes from flags that run on copies of the members' disks.

use std::process::Command;

use futures_util::future::join_all;
use serde_json::json;

use super::moves::Hosts;
use super::{Host, Instance};
use crate::support::cluster::Node;
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

const REJECTED: &str = "rejects this process";

fn copy_of(host: &Host) -> Host {
    let copy = Host { folder: tempfile::tempdir().unwrap(), environment: host.environment.clone() };
    let paths = [host.path("volume"), copy.path("volume")];
    assert!(Command::new("cp").arg("-a").args(paths).status().unwrap().success());
    copy
}

async fn until_recorded(cluster: &Hosts, of: &Hosts) {
    until("node 3 has its address", || async {
        cluster.hosts[0].status().await["nodes"][2]["addr"] == json!(of.peers[2])
    })
    .await;
}

#[test]
fn copies_are_rejected_and_an_original_takes_its_place_back() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, nodes) = Hosts::grow(&upstream).await;
        drop(nodes);
        let rehearsal = Hosts {
            hosts: cluster.hosts.each_ref().map(copy_of),
            peers: [(); 3].map(|()| Node::reserve().peer),
        };
        let mut nodes = Vec::from([1, 2, 3].map(|id| cluster.spawn(id, 1)));
        join_all(nodes.iter().map(Instance::ready)).await;

        let mut copies = Vec::from([1, 2, 3].map(|id| rehearsal.spawn(id, 1)));
        for copy in &copies {
            copy.logs(REJECTED).await;
            until("it listens", || async { copy.health("readyz").await == 503 }).await;
            assert_eq!(copy.health("readyz/traffic").await, 503);
        }
        let order = Order::new("beside");
        assert_eq!(order.try_post(copies[2].gateway).await.unwrap().status, 503);
        assert_eq!(order.deliver(nodes[2].gateway).await.status, 201);
        assert!(nodes.iter().all(|node| !node.log().contains("rolled back")));

        let notice = format!(
            "node 3 runs at {}, and a second process at {}",
            cluster.peers[2], rehearsal.peers[2]
        );
        until("the status names both", || async {
            cluster.hosts[2].cli("cluster status").await.contains(&notice)
        })
        .await;

        // The last copy takes over while its original is down. It must reach the real node 1.
        copies.clear();
        drop(nodes.pop());
        let peers = [cluster.peers[0], cluster.peers[1], rehearsal.peers[2]];
        let moved = Hosts { peers, ..rehearsal };
        let copy = moved.spawn(3, 1);
        copy.ready().await;
        until_recorded(&cluster, &moved).await;

        let original = cluster.spawn(3, 1);
        original.logs(REJECTED).await;
        drop(copy);
        original.logs("rolled back").await;
        original.ready().await;
        until_recorded(&cluster, &cluster).await;
        assert!(order.deliver(original.gateway).await.is_replay());
        assert_eq!(upstream.ledger().len(), 1);
    });
}
