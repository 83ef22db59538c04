//! Nodes from flags that change their addresses, or return after their removal.

use std::fs;
use std::net::SocketAddr;

use futures_util::future::join_all;
use serde_json::json;

use super::{Host, Instance, SECRET};
use crate::support::cluster::Node;
use crate::support::http::Order;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// The hosts of nodes 1 to 3, which share a backup.
pub(super) struct Hosts {
    pub(super) hosts: [Host; 3],
    pub(super) peers: [SocketAddr; 3],
}

impl Hosts {
    pub(super) async fn grow(upstream: &Upstream) -> (Self, Vec<Instance>) {
        let mut hosts = [(); 3].map(|()| Host::new(upstream));
        let backup = hosts[0].path("backup");
        fs::create_dir(&backup).unwrap();
        for host in &mut hosts {
            host.set("ONCEGATE_SECRET", SECRET);
            host.set("ONCEGATE_BACKUP", backup.display());
        }

        let cluster = Self { hosts, peers: new_addresses() };
        let mut nodes = vec![cluster.spawn(1, 1)];
        nodes[0].ready().await;
        for id in [2, 3] {
            nodes.push(cluster.spawn(id, 1));
            let address = cluster.peers[id - 1];
            let add =
                format!("cluster add-node --id {id} --addr {address} --region main --wait 1m");
            cluster.hosts[0].cli(&add).await;
        }
        cluster.hosts[0].cli("cluster safe-to-stop --wait 1m").await;
        (cluster, nodes)
    }

    pub(super) fn spawn(&self, id: usize, joins: usize) -> Instance {
        let join = format!("--node-id {id} --join {}", self.peers[joins - 1]);
        let join = if id == 1 { "" } else { &join };
        self.hosts[id - 1].spawn(&format!("--advertise {} {join}", self.peers[id - 1]))
    }

    /// Starts the nodes `ids`, with `--join` at the first, and waits until the move is recorded.
    async fn start_moved(&self, ids: &[usize]) -> Vec<Instance> {
        let nodes = Vec::from_iter(ids.iter().map(|id| self.spawn(*id, ids[0])));
        join_all(nodes.iter().map(Instance::ready)).await;
        until("the status has the new addresses", || async {
            let status = self.hosts[1].status().await;
            let mut members = status["nodes"].as_array().unwrap().iter().zip(ids);
            members.all(|(member, id)| member["addr"] == json!(self.peers[id - 1]))
        })
        .await;
        nodes
    }
}

fn new_addresses() -> [SocketAddr; 3] {
    [(); 3].map(|()| Node::reserve().peer)
}

#[test]
fn members_find_each_other_at_new_addresses_but_an_empty_directory_moves_nothing() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, nodes) = Hosts::grow(&upstream).await;
        let order = Order::new("before");
        assert_eq!(order.deliver(nodes[0].gateway).await.status, 201);

        drop(nodes);
        cluster.peers = new_addresses();
        drop(cluster.start_moved(&[1, 2, 3]).await);

        // Each node now takes the address of another.
        cluster.peers.rotate_left(1);
        let mut nodes = cluster.start_moved(&[1, 2, 3]).await;
        assert!(order.deliver(nodes[2].gateway).await.is_replay());
        assert_eq!(Order::new("after").deliver(nodes[1].gateway).await.status, 201);
        assert_eq!(upstream.ledger().len(), 2);

        drop(nodes.pop());
        fs::remove_dir_all(cluster.hosts[2].path("volume")).unwrap();
        let recorded = std::mem::replace(&mut cluster.peers[2], Node::reserve().peer);
        assert!(!cluster.spawn(3, 1).succeeded().await);
        assert_eq!(cluster.hosts[1].status().await["nodes"][2]["addr"], json!(recorded));
    });
}

#[test]
fn removed_founder_takes_no_traffic_until_its_moved_cluster_stops() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, mut nodes) = Hosts::grow(&upstream).await;
        cluster.hosts[1].cli("cluster remove-node --id 1 --wait 1m").await;
        assert!(nodes[0].succeeded().await);

        drop(nodes);
        cluster.peers = new_addresses();
        let nodes = cluster.start_moved(&[2, 3]).await;
        cluster.hosts[1].backed_up().await;

        fs::remove_dir_all(cluster.hosts[0].path("volume")).unwrap();
        let founder = cluster.spawn(1, 1);
        until("the node names the running cluster", || async {
            let has_noticed = founder.log().contains("another cluster is still running");
            assert_ne!(founder.health("readyz/traffic").await, 200);
            has_noticed
        })
        .await;

        drop(nodes);
        until("it awaits a restore", || async { founder.health("readyz/traffic").await == 200 })
            .await;
        assert_eq!(Order::new("k").try_post(founder.gateway).await.unwrap().status, 503);
        assert!(upstream.ledger().is_empty());
    });
}
