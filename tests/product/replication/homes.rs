//! Home regions: a tenant's keys stay in its home's shards, whose leaders prefer one region.

use http::Method;

use crate::replication::leadership::Load;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// The number of shards in the home, starting from shard 0.
const SHARDS: usize = 4;

/// A policy whose tenant "a" has a home that prefers this region.
fn preferring(region: &str) -> String {
    let homes = format!("homes = [{{ name = \"h\", shards = {SHARDS}, prefer = \"{region}\" }}]\n");
    let tenants = policy(&["a", "b"], &admin("ops", "operator"));
    homes + &tenants.replacen("name = \"a\"", "name = \"a\"\nhome = \"h\"", 1)
}

/// Waits until one node leads all shards of the home, and none of them is without a leader.
async fn led_by(cluster: &Cluster, via: usize, node: u64) {
    until("the home's shards are led where it prefers", || async {
        let headers = [("authorization", "Bearer ops")];
        let api = cluster.api(via);
        let Ok(status) = send(api, Method::GET, "/v1/admin/cluster", &headers, "").await else {
            return false;
        };
        let status = status.json();
        let mut leaders = status["shards"].as_array().into_iter().flatten();
        leaders.by_ref().take(SHARDS).all(|shard| shard["leader"] == node)
            && leaders.any(|shard| shard["leader"] != node)
    })
    .await;
}

#[test]
fn leaders_return_to_their_home_region_without_a_failed_request() {
    run(async {
        let upstream = Upstream::start().await;
        let setup = Setup::new(preferring("us-east"), upstream.address).with_16_shards();
        let mut cluster = setup.start().await;
        led_by(&cluster, 0, 2).await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);

        cluster.kill(1);
        let other = Order::new(&fresh_key());
        assert_eq!(other.post(cluster.gateway(2)).await.status, 201, "others lead now");
        assert!(order.post(cluster.gateway(2)).await.is_replay(), "the key is where it was");
        cluster.ready().await;

        let load = Load::start(&cluster, 1);
        cluster.start(1, &[]);
        led_by(&cluster, 0, 2).await;
        load.goes_on().await;
        load.stop().await;
        assert!(order.post(cluster.gateway(1)).await.is_replay());
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn keys_survive_a_tenant_leaving_its_home_and_a_change_of_region() {
    run(async {
        let upstream = Upstream::start().await;
        let setup = Setup::new(preferring("us-east"), upstream.address).with_16_shards();
        let cluster = setup.start().await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);

        let moved = preferring("us-east").replace("home = \"h\"\n", "");
        assert_eq!(cluster.apply(0, &moved, false).await.status, 200);
        assert!(order.post(cluster.gateway(0)).await.is_replay());
        let homeless = Order::new(&fresh_key());
        assert_eq!(homeless.post(cluster.gateway(0)).await.status, 201);
        let larger = preferring("us-east").replace("shards = 4", "shards = 5");
        let resized = cluster.apply(0, &larger, false).await;
        assert_eq!(resized.status.as_u16(), 200, "{}", resized.text());
        assert!(order.post(cluster.gateway(0)).await.is_replay());

        let applied = cluster.apply(0, &preferring("ap-south"), false).await;
        assert_eq!(applied.status.as_u16(), 200, "{}", applied.text());
        led_by(&cluster, 1, 3).await;
        for node in 0..3 {
            assert!(order.post(cluster.gateway(node)).await.is_replay());
            assert!(homeless.post(cluster.gateway(node)).await.is_replay());
        }
    });
}

#[test]
fn first_homes_that_exceed_the_shard_count_get_their_own_shards() {
    run(async {
        // Three shards, as `cluster init` configures for three nodes.
        let upstream = Upstream::start().await;
        let setup = || Setup::new(preferring("us-east"), upstream.address);
        let mut cluster = setup().start().await;
        let status = cluster.cli(&format!("cluster status --json --api {}", cluster.api(0))).await;
        let status: serde_json::Value = serde_json::from_str(&status.unwrap()).unwrap();
        assert_eq!(status["shards"].as_array().unwrap().len(), 3 + SHARDS);
        let tenants = ["a", "b"].into_iter().cycle().take(16);
        let orders = Vec::from_iter(tenants.map(|it| Order::new(&fresh_key()).tenant(it)));
        for order in &orders {
            assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
        }
        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        cluster.cli("cluster backup backup --config 1.toml").await.unwrap();

        let restored = Setup { nodes: 1, ..setup() }.start().await;
        let backup = cluster.folder.path().join("backup");
        restored
            .cli(&format!("cluster restore {} --config 1.toml", backup.display()))
            .await
            .unwrap();
        for order in &orders {
            assert!(order.deliver(cluster.gateway(1)).await.is_replay());
            assert!(order.deliver(restored.gateway(0)).await.is_replay());
        }
    });
}
