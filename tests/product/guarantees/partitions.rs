//! A partition lets no key run twice, and stops only the side without a majority.

use super::load::{Load, assert_nothing_lost};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let setup = Setup { links: true, ..Setup::new(policy(&["a"], ""), upstream.address) };
    (setup.start().await, upstream)
}

async fn until_created(order: &Order, cluster: &Cluster, node: usize) {
    until("the order succeeds", async || order.post(cluster.gateway(node)).await.status == 201)
        .await;
}

#[test]
fn key_runs_once_although_its_retries_reach_both_sides() {
    run(async {
        let (cluster, upstream) = start().await;
        let order = Order::new("k");

        cluster.links().cut(0);
        until_created(&order, &cluster, 1).await;
        let in_minority = order.try_post(cluster.gateway(0)).await.unwrap();
        assert_eq!(in_minority.code(), "shard-unavailable");

        cluster.links().heal(0);
        assert!(order.deliver(cluster.gateway(0)).await.is_replay());
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn both_ends_of_a_broken_link_serve_new_keys() {
    run(async {
        let (cluster, upstream) = start().await;
        cluster.links().cut_between(0, 1);

        // These keys cover every shard, wherever its leader is.
        for node in [0, 1].repeat(15) {
            let order = Order::new(&fresh_key());
            until_created(&order, &cluster, node).await;
            assert_eq!(upstream.executions(&order.key), 1);
        }
    });
}

#[test]
fn nothing_is_lost_when_each_node_is_cut_off_and_killed_in_turn() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let load = Load::start(&cluster, 1);

        for node in 0..3 {
            load.advanced_by(30).await;
            cluster.links().cut(node);
            load.advanced_by(15).await;

            cluster.kill(node);
            cluster.links().heal(node);
            cluster.start(node, &[]);
            cluster.ready().await;
        }

        let acknowledged = load.end().await;
        assert_nothing_lost(&cluster, &upstream, &acknowledged).await;
    });
}
