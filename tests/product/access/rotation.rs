//! Rolling restarts that change the cluster secret, enable peer TLS or move a node.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::cluster::{Cluster, Node, Setup};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

const SECRET: &str = "secret_file = \"cluster.secret\"\n";
const PREVIOUS: &str = "previous_secret_file = \"cluster.secret\"\n";
const ALLOW_PLAINTEXT: &str = "allow_plaintext = true\n";

async fn prepare() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let policy = policy(&[&Order::new("").tenant], &admin("ops", "operator"));
    (Setup::new(policy, upstream.address).prepare(), upstream)
}

async fn start_all(cluster: &mut Cluster) {
    for node in 0..3 {
        cluster.start(node, &[]);
    }
    cluster.ready().await;
}

fn edit(cluster: &Cluster, node: usize, from: &str, to: &str) {
    let file = cluster.folder.path().join(format!("{}.toml", node + 1));
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(file, text.replace(from, to)).unwrap();
}

/// Edits and restarts each node in turn. The other two must execute new keys while it is down.
async fn roll(cluster: &mut Cluster, from: &str, to: &str) {
    for node in 0..3 {
        let check = format!("cluster safe-to-stop --wait 1m --api {}", cluster.api(node));
        cluster.cli(&check).await.unwrap();
        assert_eq!(cluster.stop(node).await, Some(0));
        cluster.ready().await;
        assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(node + 1)).await.status, 201);
        edit(cluster, node, from, to);
        cluster.start(node, &[]);
        cluster.ready().await;
    }
}

/// Restarts node 1 with an edit, and waits until node 2 logs `reason` for refusing it.
async fn assert_refused(cluster: &mut Cluster, from: &str, to: &str, reason: &str) {
    cluster.kill(0);
    let logged = cluster.log(1).len();
    edit(cluster, 0, from, to);
    cluster.start(0, &[]);
    until(reason, || std::future::ready(cluster.log(1)[logged..].contains(reason))).await;
}

#[test]
fn the_cluster_secret_rotates_by_rolling_restart() {
    run(async {
        let (mut cluster, upstream) = prepare().await;
        start_all(&mut cluster).await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);

        fs::write(cluster.folder.path().join("new.secret"), fresh_key()).unwrap();
        let new = "secret_file = \"new.secret\"\n";
        roll(&mut cluster, SECRET, &format!("{new}{PREVIOUS}")).await;
        roll(&mut cluster, PREVIOUS, "").await;

        assert!(order.post(cluster.gateway(1)).await.is_replay());
        let changed = Order::new(&order.key).body("{\"other\":1}").post(cluster.gateway(2)).await;
        assert_eq!(changed.code(), "key-reused");
        assert_eq!(upstream.executions(&order.key), 1);
        assert_refused(&mut cluster, new, SECRET, "proof of another secret").await;
    });
}

fn set_secret(cluster: &mut Cluster, value: String) {
    cluster.environment = vec![("ONCEGATE_SECRET", &*value.leak())];
}

#[test]
fn leaked_secret_is_shut_out_under_traffic_and_still_decrypts() {
    run(async {
        let (mut cluster, upstream) = prepare().await;
        let [old, new] = ["ab", "cd"].map(|byte| byte.repeat(32));
        let source = "\"env:ONCEGATE_SECRET\"";
        for node in 0..3 {
            edit(&cluster, node, "\"cluster.secret\"", source);
            edit(&cluster, node, "[api]", &format!("[encryption]\nkey_file = {source}\n[api]"));
        }
        set_secret(&mut cluster, old.clone());
        start_all(&mut cluster).await;
        let gateways = [0, 1, 2].map(|node| cluster.gateway(node));
        let mut orders = vec![Order::new("early")];
        assert_eq!(orders[0].deliver(gateways[0]).await.status, 201);

        let is_done = AtomicBool::new(false);
        let traffic = async {
            while !is_done.load(Ordering::SeqCst) {
                let order = Order::new(&fresh_key());
                let response = order.try_post(gateways[rand::random_range(0..3)]).await;
                if response.is_ok_and(|response| response.status == 201) {
                    orders.push(order);
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let replacement = async {
            for value in [format!("{old},{new}"), format!("{new},decrypt:{old}")] {
                set_secret(&mut cluster, value);
                // The process files stay as they are.
                roll(&mut cluster, source, source).await;
            }
            is_done.store(true, Ordering::SeqCst);
        };
        tokio::join!(traffic, replacement);

        for (order, gateway) in orders.iter().zip(gateways.iter().cycle()) {
            assert!(order.deliver(*gateway).await.is_replay());
            assert_eq!(upstream.executions(&order.key), 1);
        }

        // Node 3 restarted last, so no peer has offered it the old value since.
        cluster.kill(0);
        let logged = cluster.log(2).len();
        set_secret(&mut cluster, old);
        cluster.start(0, &[]);
        let is_refused = async || cluster.log(2)[logged..].contains("proof of another secret");
        until("the old value is refused", is_refused).await;
    });
}

#[test]
fn peer_tls_is_enabled_by_rolling_restart() {
    run(async {
        let (mut cluster, _upstream) = prepare().await;
        start_all(&mut cluster).await;
        let names: Vec<_> = cluster.nodes.iter().map(|node| node.peer.ip().to_string()).collect();
        let issued = rcgen::generate_simple_self_signed(names).unwrap();
        fs::write(cluster.folder.path().join("p.pem"), issued.cert.pem()).unwrap();
        fs::write(cluster.folder.path().join("p.key"), issued.signing_key.serialize_pem()).unwrap();

        let tls = "[peer_tls]\ncert_file = \"p.pem\"\nkey_file = \"p.key\"\nca_file = \"p.pem\"\n";
        roll(&mut cluster, "[api]", &format!("{tls}{ALLOW_PLAINTEXT}[api]")).await;
        assert!(cluster.cli("config check 1.toml").await.unwrap().contains("peers-without-tls"));
        roll(&mut cluster, ALLOW_PLAINTEXT, "").await;
        assert_refused(&mut cluster, tls, "", "no TLS").await;
    });
}

#[test]
fn a_secret_with_a_byte_order_mark_matches_the_plain_text() {
    run(async {
        let (mut cluster, _upstream) = prepare().await;
        let folder = cluster.folder.path().to_owned();
        let plain = fs::read_to_string(folder.join("cluster.secret")).unwrap();
        let marked = format!("\u{feff}{plain}\r\n");
        let utf16: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (node, name, bytes) in [(0, "utf8", marked.as_bytes()), (1, "utf16", &utf16[..])] {
            fs::write(folder.join(name), bytes).unwrap();
            edit(&cluster, node, "cluster.secret", name);
        }
        start_all(&mut cluster).await;
        let (process, _) = oncegate::config::Process::load(&folder.join("1.toml")).unwrap();
        assert_eq!(process.cluster.secret.as_bytes(), plain.trim_ascii().as_bytes());
    });
}

#[test]
fn set_address_overrides_the_peer_list_and_survives_restarts() {
    run(async {
        let (mut cluster, _upstream) = prepare().await;
        start_all(&mut cluster).await;
        let (api, old, new) = (cluster.api(0), cluster.nodes[2].peer, Node::reserve().peer);
        let set = |id, addr| format!("cluster set-address --api {api} --id {id} --addr {addr}");
        for (command, error) in [
            (set(9, new), "no node 9"),
            (set(1, old), "node 3 already has this address"),
            (set(3, "0.0.0.0:1".parse().unwrap()), "not a unicast address"),
        ] {
            let refused = cluster.cli(&command).await.unwrap_err();
            assert!(refused.contains(error), "{refused}");
        }
        until("the address is set", || async { cluster.cli(&set(3, new)).await.is_ok() }).await;

        for node in 0..3 {
            cluster.kill(node);
        }
        edit(&cluster, 2, &format!("listen = \"{old}"), &format!("listen = \"{new}"));
        start_all(&mut cluster).await;
        cluster.cli(&format!("cluster safe-to-stop --wait 1m --api {api}")).await.unwrap();
        let status = cluster.cli(&format!("cluster status --api {api}")).await.unwrap();
        assert!(status.contains(&new.to_string()), "{status}");
    });
}
