//! Zones, and homes with `survive = "zone"`: where their records are, and what they outlast.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use http::Method;
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};

use crate::access::audit::await_entry;
use crate::access::passthrough_auth::{self, passthrough};
use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, send};
use crate::support::policy::{api_key, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// The region and zone of each node. The first five form the cluster.
const NODES: [(&str, &str); 7] =
    [("us", "a"), ("eu", "a"), ("eu", "b"), ("eu", "c"), ("ap", "a"), ("us", "b"), ("us", "c")];

/// The indexes of the nodes in "eu", and of all others.
const EU: [usize; 3] = [1, 2, 3];
const ABROAD: [usize; 4] = [0, 4, 5, 6];

/// A policy in which shards 0 and 1 are the home of tenant "a" and of all passthrough callers.
/// Tenant "b" has none.
fn home_policy(prefer: &str, survive: &str) -> String {
    let home = format!("name = 'h', shards = 2, prefer = '{prefer}', survive = '{survive}'");
    let rest = format!("[[tenant]]\nname = 'app'\nhome = 'h'\n{}", passthrough("stable"));
    let at_home = "name = \"a\"\nhome = 'h'\nquota = { keys = 100000 }";
    let tenants = policy(&["a", "b"], &rest).replacen("name = \"a\"", at_home, 1);
    format!("homes = [{{ {home} }}]\n{tenants}")
}

/// Prepares the first five [`NODES`], with three shards.
fn prepare(policy: String, upstream: &Upstream) -> Cluster {
    let cluster = Setup { nodes: 5, ..Setup::new(policy, upstream.address) }.prepare();
    let peer = |(index, (addr, (region, zone))): (usize, (SocketAddr, (&str, &str)))| {
        format!("{{ id = {}, addr = '{addr}', region = '{region}', zone = '{zone}' }}, ", index + 1)
    };
    let peers: String = cluster.peers(0).into_iter().zip(NODES).enumerate().map(peer).collect();
    for id in 1..=5 {
        let file = cluster.folder.path().join(format!("{id}.toml"));
        let text = fs::read_to_string(&file).unwrap();
        let line = text.lines().find(|line| line.starts_with("peers = ")).unwrap();
        fs::write(file, text.replace(line, &format!("peers = [{peers}]"))).unwrap();
    }
    cluster
}

async fn start(cluster: &mut Cluster) {
    (0..5).for_each(|index| cluster.start(index, &[]));
    cluster.ready().await;
}

/// Runs `oncegate cluster` against a node in "eu".
async fn admin(cluster: &Cluster, arguments: &str) -> Result<String, String> {
    cluster.cli(&format!("cluster {arguments} --api {}", cluster.api(2))).await
}

async fn add_node(cluster: &mut Cluster, (region, zone): (&str, &str)) {
    let index = cluster.add_slot();
    cluster.start(index, &[]);
    let (id, addr) = (index + 1, cluster.nodes[index].peer);
    let place = format!("--region {region} --zone {zone}");
    admin(cluster, &format!("add-node --id {id} --addr {addr} {place} --wait 2m")).await.unwrap();
}

async fn status(cluster: &Cluster) -> Value {
    serde_json::from_str(&admin(cluster, "status --json").await.unwrap()).unwrap()
}

async fn apply(cluster: &Cluster, prefer: &str, survive: &str) {
    let applied = cluster.apply(2, &home_policy(prefer, survive), false).await;
    assert_eq!(applied.status, 200, "{}", applied.text());
}

/// Waits until the home's shards have settled in exactly these regions.
async fn await_regions(cluster: &Cluster, expected: [&str; 3]) {
    until("the home's replicas have moved", || async {
        let status = status(cluster).await;
        status["shards"].as_array().unwrap()[..2].iter().all(|shard| {
            let ids = shard["replicas"].as_array().unwrap().iter();
            let mut regions: Vec<_> =
                ids.map(|id| NODES[id.as_u64().unwrap() as usize - 1].0).collect();
            regions.sort_unstable();
            shard["moving_to"].is_null() && regions == expected
        })
    })
    .await;
}

/// Executes enough orders to reach both shards of the home. Their keys start with `marker`.
async fn place_orders(gateway: SocketAddr, marker: &str) -> Vec<Order> {
    let orders: Vec<_> = (0..12).map(|n| Order::new(&format!("{marker}-{n}"))).collect();
    for order in &orders {
        assert_eq!(order.deliver(gateway).await.status, 201);
    }
    orders
}

async fn assert_replayed(orders: &[Order], gateway: SocketAddr, upstream: &Upstream) {
    for order in orders {
        assert!(order.deliver(gateway).await.is_replay());
        assert_eq!(upstream.executions(&order.key), 1);
    }
}

/// The indexes of the nodes whose data directories contain `text`.
fn holders(cluster: &Cluster, text: &str) -> Vec<usize> {
    let holds = |index: &usize| {
        let dir = cluster.folder.path().join(format!("data/{}", index + 1));
        // The log is mostly zeros, which grep would otherwise buffer as one line.
        Command::new("grep").args(["-rqsFz", text]).arg(dir).status().unwrap().success()
    };
    (0..cluster.nodes.len()).filter(holds).collect()
}

/// Checks that only the `expected` nodes hold `text`. A replica outside the majority can lag.
async fn assert_holders(cluster: &Cluster, text: &str, expected: &[usize]) {
    until("every replica holds it", async || holders(cluster, text).len() >= expected.len()).await;
    assert_eq!(holders(cluster, text), expected);
}

fn signal(cluster: &Cluster, nodes: &[usize], signal: Signal) {
    nodes.iter().for_each(|index| kill(cluster.nodes[*index].pid(), signal).unwrap());
}

async fn await_traffic(api: SocketAddr) {
    until("the process takes traffic", || async {
        let response = send(api, Method::GET, "/readyz/traffic", &[], "").await;
        response.is_ok_and(|response| response.status == 200)
    })
    .await;
}

/// A request that forgets the record of an order of tenant "a".
async fn forget_request(ops: Admin, order: &Order) -> Value {
    let record =
        ops.get(&format!("record?tenant=a&operation=POST+/orders&key={}", order.key)).await;
    json!({ "record": record["record"], "fence": record["fence"], "reason": "test" })
}

/// The home's shards are available and the metadata group is not, so no entry can be written.
async fn assert_only_repairs_work(ops: Admin, order: &Order) {
    let (body, headers) = (forget_request(ops, order).await, [("authorization", "Bearer ops")]);
    let forget = send(ops.1, Method::POST, "/v1/admin/records/forget", &headers, body.to_string());
    let refused = forget.await.unwrap();
    assert!(refused.status == 503 && refused.text().contains("audit log"), "{refused:?}");
    let transfer = json!({ "shard": 0, "to": 3 });
    until("a leader moves", || async {
        ops.post("cluster/transfer", &transfer).await.status == 200
    })
    .await;
}

#[test]
fn removed_zone_home_is_restored_without_its_region() {
    run(async {
        let upstream = Upstream::start().await;
        let mut lost = prepare(home_policy("eu", "zone"), &upstream);
        start(&mut lost).await;
        let orders = place_orders(lost.gateway(0), &fresh_key()).await;
        lost.cli("cluster backup listed --config 3.toml").await.unwrap();
        let without = home_policy("eu", "zone").replace("home = 'h'\n", "");
        let without = without.split_once('\n').unwrap().1;
        assert_eq!(lost.apply(2, without, false).await.status, 200);
        lost.cli("cluster backup draining --config 3.toml").await.unwrap();
        (0..5).for_each(|index| lost.kill(index));

        for backup in ["draining", "listed"] {
            let new = Setup::single(without.to_owned(), upstream.address).start().await;
            let location = lost.folder.path().join(backup);
            let restore = format!("cluster restore {} --config 1.toml", location.display());
            new.cli(&format!("{restore} --check")).await.unwrap();
            let check = new.cli(&format!("{restore} --check --strict")).await;
            assert_eq!(check.is_err_and(|it| it.contains("3 zones")), backup == "listed");
            new.cli(&format!("{restore} --policy policy.toml")).await.unwrap();
            assert_replayed(&orders, new.gateway(0), &upstream).await;
        }
    });
}

#[test]
fn zone_home_stays_in_its_region_through_membership_changes_and_a_restore() {
    run(async {
        let (upstream, marker) = (Upstream::start().await, fresh_key());
        let mut cluster = prepare(home_policy("eu", "zone"), &upstream);
        start(&mut cluster).await;
        let orders = place_orders(cluster.gateway(0), &marker).await;
        let control = Order::new(&fresh_key()).tenant("b");
        assert_eq!(control.deliver(cluster.gateway(0)).await.status, 201);
        assert!(holders(&cluster, &control.key).iter().any(|index| ABROAD.contains(index)));
        assert!(admin(&cluster, "status").await.unwrap().contains("zone c"));

        // The audit log is on every node, so it must not hold the key.
        let (ops, forgotten) = (Admin("ops", cluster.api(2)), Order::new(&fresh_key()));
        forgotten.deliver(cluster.gateway(0)).await;
        let request = forget_request(ops, &forgotten).await;
        assert_eq!(ops.post("records/forget", &request).await.status, 200);
        let query = format!("record={}", request["record"].as_str().unwrap());
        assert_eq!(await_entry(ops, &query, "succeeded").await["record"], Value::Null);

        let refused = admin(&cluster, "remove-node --id 2").await.unwrap_err();
        assert!(refused.contains("3 zones of region \"eu\""), "{refused}");
        let refused = admin(&cluster, "move-shard --shard 0 --from 2 --to 1").await.unwrap_err();
        assert!(refused.contains("different zones of region \"eu\""), "{refused}");
        let refused = cluster.apply(2, &home_policy("us", "zone"), false).await;
        assert!(refused.text().contains("3 zones of region"), "{}", refused.text());

        add_node(&mut cluster, ("eu", "a")).await;
        let has_moved = status(&cluster).await["shards"][0]["replicas"][2] == 6;
        let ends = if has_moved { "--from 6 --to 2" } else { "--from 2 --to 6" };
        admin(&cluster, &format!("move-shard --shard 0 {ends} --wait 2m")).await.unwrap();
        admin(&cluster, "remove-node --id 2 --wait 2m").await.unwrap();
        assert_replayed(&orders, cluster.gateway(4), &upstream).await;
        assert_holders(&cluster, &marker, &[1, 2, 3, 5]).await;

        // The new cluster starts with the home's replicas in every region.
        cluster.cli("cluster backup backup --config 3.toml").await.unwrap();
        (0..6).for_each(|index| cluster.kill(index));
        fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        fs::write(cluster.folder.path().join("policy.toml"), home_policy("eu", "region")).unwrap();
        start(&mut cluster).await;
        cluster.cli("cluster restore backup --config 3.toml --use-backup-policy").await.unwrap();
        assert_replayed(&orders, cluster.gateway(0), &upstream).await;
        assert_holders(&cluster, &marker, &EU).await;
    });
}

#[test]
fn zone_home_serves_without_other_regions_and_moves_online() {
    run(async {
        let (upstream, marker) = (Upstream::start().await, fresh_key());
        let mut cluster = prepare(home_policy("eu", "region"), &upstream);
        start(&mut cluster).await;
        let mut orders = place_orders(cluster.gateway(0), &fresh_key()).await;
        apply(&cluster, "eu", "zone").await;
        orders.extend(place_orders(cluster.gateway(4), &fresh_key()).await);
        await_regions(&cluster, ["eu"; 3]).await;
        orders.extend(place_orders(cluster.gateway(0), &marker).await);
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        add_node(&mut cluster, NODES[5]).await;
        add_node(&mut cluster, NODES[6]).await;

        // Restarted nodes have no samples of the other regions' clocks left.
        signal(&cluster, &ABROAD, Signal::SIGSTOP);
        EU.into_iter().for_each(|index| cluster.kill(index));
        EU[..2].iter().for_each(|index| cluster.start(*index, &[]));
        await_traffic(cluster.api(1)).await;
        orders.extend(place_orders(cluster.gateway(1), &fresh_key()).await);
        cluster.start(3, &[]);
        await_traffic(cluster.api(3)).await;
        let caller = [("authorization", "Bearer first passthrough caller")];
        assert_eq!(
            passthrough_auth::post(cluster.gateway(3), "/orders", &caller).await.status,
            201
        );
        let unchanged = cluster.apply(2, &home_policy("eu", "region"), false).await;
        assert_eq!(unchanged.status, 503, "the metadata group has no quorum");
        assert_only_repairs_work(Admin("ops", cluster.api(2)), &orders[0]).await;
        assert_replayed(&orders, gateway.listen, &upstream).await;
        await_traffic(gateway.api).await;

        signal(&cluster, &EU, Signal::SIGSTOP);
        signal(&cluster, &ABROAD, Signal::SIGCONT);
        let control = Order::new(&fresh_key()).tenant("b");
        assert_eq!(control.deliver(cluster.gateway(0)).await.status, 201);
        let retry = orders[0].try_post(cluster.gateway(0)).await.unwrap();
        assert_eq!((retry.status.as_u16(), &*retry.code()), (503, "shard-unavailable"));
        signal(&cluster, &EU, Signal::SIGCONT);
        cluster.ready().await;
        assert_holders(&cluster, &marker, &EU).await;

        apply(&cluster, "us", "zone").await;
        orders.extend(place_orders(cluster.gateway(4), &fresh_key()).await);
        await_regions(&cluster, ["us"; 3]).await;
        let later = fresh_key();
        orders.extend(place_orders(cluster.gateway(1), &later).await);
        assert_holders(&cluster, &later, &[0, 5, 6]).await;
        assert!(!holders(&cluster, &marker).contains(&4), "it passed through no third region");
        apply(&cluster, "us", "region").await;
        await_regions(&cluster, ["ap", "eu", "us"]).await;
        assert_replayed(&orders, cluster.gateway(4), &upstream).await;
    });
}

#[test]
fn cluster_does_not_form_without_the_zones_that_a_home_needs() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(home_policy("eu-west", "zone"), upstream.address).prepare();
        cluster.start(0, &[]);
        cluster.ended(0).await;
        assert!(cluster.log(0).contains("3 zones of region"), "{}", cluster.log(0));

        // A zone that is added to the process file reaches a running cluster.
        let folder = cluster.folder.path().to_owned();
        fs::write(folder.join("policy.toml"), home_policy("eu-west", "region")).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        cluster.kill(0);
        let text = fs::read_to_string(folder.join("1.toml")).unwrap();
        fs::write(folder.join("1.toml"), text.replace("region = ", "zone = 'z', region = "))
            .unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        until("the zone is published", || async {
            status(&cluster).await["nodes"][0]["zone"] == "z"
        })
        .await;
    });
}

#[test]
fn loss_of_a_zone_homes_region_stops_neither_other_tenants_nor_a_revocation() {
    run(async {
        let (upstream, policy) = (Upstream::start().await, home_policy("eu", "zone"));
        let mut cluster = prepare(policy.clone(), &upstream);
        start(&mut cluster).await;
        let before = Order::new(&fresh_key()).tenant("b");
        assert_eq!(before.deliver(cluster.gateway(0)).await.status, 201);
        until("the other tenants' shard has settled", || async {
            status(&cluster).await["shards"][2]["moving_to"].is_null()
        })
        .await;
        admin(&cluster, "safe-to-stop --id 2 --wait 1m").await.unwrap();

        // Restarted nodes have no samples of the lost region's clocks left.
        signal(&cluster, &EU, Signal::SIGSTOP);
        for index in [0, 4] {
            cluster.kill(index);
            cluster.start(index, &[]);
        }
        await_traffic(cluster.api(0)).await;
        let gateway = cluster.gateway(0);
        let during = Order::new(&fresh_key()).tenant("b");
        assert_eq!(during.deliver(gateway).await.status, 201);
        let orders = [before, during];
        assert_replayed(&orders, cluster.gateway(4), &upstream).await;

        let rotated = policy.replace(&digest(&api_key("b")), &digest(&api_key("new")));
        until("the key is revoked", || async {
            cluster.apply(0, &rotated, false).await.status == 200
        })
        .await;
        until("the gateway refuses it", || async {
            orders[0].try_post(gateway).await.unwrap().status == 401
        })
        .await;

        signal(&cluster, &EU, Signal::SIGCONT);
        assert_replayed(&orders.map(|order| order.tenant("new")), gateway, &upstream).await;
    });
}

#[test]
fn api_keys_that_change_without_a_shard_get_no_new_names_until_it_returns() {
    run(async {
        // Passthrough callers use the shard that stays available.
        let policy = home_policy("eu", "zone").replace("'app'\nhome = 'h'", "'app'");
        let upstream = Upstream::start().await;
        let mut cluster = prepare(policy.clone(), &upstream);
        start(&mut cluster).await;
        let gateway = cluster.gateway(0);
        let order = |secret| Order::new(&fresh_key()).tenant(secret);
        let (listed, passed) = (order("b"), order("new"));
        for order in [&listed, &passed] {
            assert_eq!(order.deliver(gateway).await.status, 201);
        }
        [2, 3].into_iter().for_each(|index| cluster.kill(index));

        let rotated = policy.replace(&digest(&api_key("b")), &digest(&api_key("new")));
        let applied = cluster.apply(0, &rotated, false).await;
        assert!(applied.text().contains("rename-deferred"), "{applied:?}");
        until("the gateway refuses the key", || async {
            listed.try_post(gateway).await.unwrap().status == 401
        })
        .await;
        assert_eq!(order("b").post(gateway).await.status, 401);
        assert_eq!(order("new").try_post(gateway).await.unwrap().status, 503);
        assert_eq!(order("other").deliver(gateway).await.status, 201);
        let status = cluster.cli(&format!("cluster status --api {}", cluster.api(0))).await;
        assert!(status.unwrap_or_else(|output| output).contains("refused until every shard"));

        cluster.start(2, &[]);
        assert_replayed(&[listed.clone().tenant("new"), passed], gateway, &upstream).await;
        assert_eq!(listed.post(gateway).await.status, 401);
        assert_eq!(upstream.ledger().len(), 3);
    });
}
