//! `kill -9` of any node, or of all, at random moments under load: nothing acknowledged is lost,
//! nothing runs twice.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::load::{Load, assert_nothing_lost};
use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, repetitions, run, until};

#[test]
fn kill_any_node_at_random_moments() {
    run(async {
        let seed = rand::random();
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let upstream = Upstream::start().await;
        let setup = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address);
        let mut cluster = setup.start().await;
        let load = Load::start(&cluster, seed);
        for round in 1..=6 {
            load.completed(30 * round).await;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1000))).await;
            let node = random.random_range(0..3);
            cluster.kill(node);
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1500))).await;
            cluster.start(node, &[]);
            cluster.node_ready(node).await;
        }
        let acknowledged = load.end().await;
        assert_nothing_lost(&cluster, &upstream, &acknowledged).await;
    });
}

#[test]
fn kill_all_nodes_at_random_moments() {
    run(async {
        let seed = rand::random();
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let upstream = Upstream::start().await;
        let setup = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address);
        let mut cluster = setup.start().await;
        let load = Load::start(&cluster, seed);
        for round in 1..=4 {
            load.completed(30 * round).await;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1000))).await;
            for node in 0..3 {
                cluster.kill(node);
            }
            for node in 0..3 {
                cluster.start(node, &[]);
            }
            cluster.ready().await;
        }
        let acknowledged = load.end().await;
        assert_nothing_lost(&cluster, &upstream, &acknowledged).await;
    });
}

#[test]
fn claim_survives_a_leader_crash_before_the_reply() {
    run(async {
        let upstream = Upstream::start().await;
        let setup = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address);
        let mut cluster = setup.prepare();
        let mut random = StdRng::seed_from_u64(rand::random());
        // Each node crashes just before a reply, then restarts with the failpoint armed again.
        let arm =
            |random: &mut StdRng| format!("decided-before-reply:{}", random.random_range(5..30));
        for node in 0..3 {
            let point = arm(&mut random);
            cluster.start(node, &["--failpoint", &point]);
        }
        let (mut deaths, mut keys) = (0, Vec::new());
        while deaths < repetitions(6, 20) {
            for node in 0..3 {
                if let Some(status) = cluster.has_ended(node) {
                    let aborted = status.signal() == Some(Signal::SIGABRT as i32);
                    assert!(aborted, "not by the failpoint: {status}: {}", cluster.log(node));
                    deaths += 1;
                    let point = arm(&mut random);
                    cluster.start(node, &["--failpoint", &point]);
                }
            }
            let mut posts = JoinSet::new();
            for node in 0..3 {
                let (key, gateway) = (fresh_key(), cluster.gateway(node));
                keys.push(key.clone());
                posts.spawn(async move { Order::new(&key).try_post(gateway).await });
            }
            for response in posts.join_all().await.into_iter().flatten() {
                let typed = response.status == 201 || !response.code().is_empty();
                assert!(typed && response.status != 409, "409 by itself: {response:?}");
            }
            // A starting node refuses requests at once, and every key is retried below. The pause
            // keeps the number of keys small however quickly they are refused.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        for node in 0..3 {
            if cluster.nodes[node].runs() {
                cluster.kill(node);
            }
            cluster.start(node, &[]);
        }
        cluster.ready().await;
        // After its lease, every key is completed, free or indeterminate.
        for (index, key) in keys.iter().enumerate() {
            until("the key is settled", || async {
                let response = Order::new(key).post(cluster.gateway(index)).await;
                response.status == 201 || response.code() == "outcome-indeterminate"
            })
            .await;
            assert!(upstream.executions(key) <= 1, "{key} ran twice");
        }
    });
}

#[test]
fn engine_panic_exits_with_one_log_line() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address).prepare();
        cluster.start(0, &["--failpoint", "defect-in-consensus:200"]);
        cluster.start(1, &[]);
        cluster.start(2, &[]);
        let status = loop {
            if let Some(status) = cluster.has_ended(0) {
                break status;
            }
            // Ignore failures; the next iteration tries a new key.
            drop(Order::new(&fresh_key()).try_post(cluster.gateway(1)).await);
        };
        assert_eq!(status.code(), Some(1), "a supervisor starts it again: {status}");
        let log = cluster.log(0);
        let last = log.lines().last().unwrap_or_default();
        assert!(last.starts_with("oncegate: ") && last.contains("internal error"), "{last}");
        until("the others go on without it", || async {
            let response = Order::new(&fresh_key()).try_post(cluster.gateway(1)).await;
            response.is_ok_and(|response| response.status == 201)
        })
        .await;
    });
}

/// By default openraft treats a follower's shortened log as a bug, which stalls a healthy leader.
#[test]
fn node_that_lost_acknowledged_entries_receives_them_again() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address).start().await;
        // Copy the directory, to simulate a disk that loses later synced writes.
        assert_eq!(cluster.stop(2).await, Some(0));
        let data = cluster.folder.path().join("data");
        let (new, old) = (data.join("3"), data.join("3-before"));
        assert!(Command::new("cp").arg("-a").args([&new, &old]).status().unwrap().success());
        cluster.start(2, &[]);
        cluster.node_ready(2).await;
        for index in 0..60 {
            assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(index)).await.status, 201);
        }
        cluster.kill(2);
        fs::remove_dir_all(&new).unwrap();
        fs::rename(&old, &new).unwrap();
        cluster.start(2, &[]);
        cluster.ready().await;
        // Every quorum now needs this node.
        cluster.kill(1);
        for _ in 0..30 {
            let key = fresh_key();
            until("the key is decided", || async {
                let response = Order::new(&key).try_post(cluster.gateway(0)).await;
                response.is_ok_and(|response| response.status == 201)
            })
            .await;
        }
        assert!(cluster.has_ended(0).is_none() && cluster.has_ended(2).is_none());
    });
}
