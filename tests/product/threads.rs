//! A node with several engine and HTTP threads. Debug builds panic on a disk read on an engine.

use std::fs;

use ::http::Method;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{self, Order};
use crate::support::policy::{admin, api_key, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

fn policy_for(tenant: &str) -> String {
    policy(&[tenant], &admin("ops", "operator"))
}

async fn start(cluster: &mut Cluster, base: &str, engines: usize) {
    let settings =
        format!("[http]\nthreads = 3\n[node]\nengine_threads = {engines}\nblock_cache = \"1MiB\"");
    fs::write(cluster.folder.path().join("1.toml"), base.replace("[node]", &settings)).unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
}

fn prepare(upstream: &Upstream) -> (Cluster, String) {
    let cluster = Setup::single(policy_for("a"), upstream.address).prepare();
    let base = fs::read_to_string(cluster.folder.path().join("1.toml")).unwrap();
    (cluster, base)
}

#[test]
fn records_replay_from_disk_after_the_thread_count_changes() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, base) = prepare(&upstream);
        let orders: Vec<_> = (0..40).map(|_| Order::new(&fresh_key()).tenant("a")).collect();
        for engines in [4, 1, 3] {
            start(&mut cluster, &base, engines).await;
            for order in &orders {
                assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
            }
            if cfg!(target_os = "linux") {
                let tasks = fs::read_dir(format!("/proc/{}/task", cluster.nodes[0].pid())).unwrap();
                let names =
                    tasks.flatten().flat_map(|it| fs::read_to_string(it.path().join("comm")));
                // A new thread briefly has the name of its parent.
                let names: std::collections::BTreeSet<_> = names.collect();
                assert_eq!(names.iter().filter(|it| it.starts_with("engine-")).count(), engines);
            }
            assert_eq!(cluster.stop(0).await, Some(0));
        }
        assert_eq!(upstream.ledger().len(), orders.len());
    });
}

#[test]
fn the_api_uses_a_policy_as_soon_as_it_acknowledges_it() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, base) = prepare(&upstream);
        start(&mut cluster, &base, 2).await;
        for round in 0..20 {
            let key = format!("rotated-{round}");
            let next = policy_for("a").replace(&digest(&api_key("a")), &digest(&key));
            assert_eq!(cluster.apply(0, &next, false).await.status, 200);
            let bearer = format!("Bearer {key}");
            let headers = [("authorization", bearer.as_str())];
            let claim = http::send(cluster.api(0), Method::POST, "/v1/claims", &headers, "{}");
            assert_eq!(claim.await.unwrap().status, 400, "authenticated, but not a valid claim");
        }
    });
}
