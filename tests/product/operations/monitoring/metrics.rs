//! Gauges follow the state of the cluster.

use std::process::{Command, Stdio};

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::*;
use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

const QUEUE: &str = "oncegate_indeterminate_records";
const WITHOUT_QUORUM: &str = "oncegate_shards_without_quorum";

#[test]
fn indeterminate_gauge_sums_over_leaders_through_failures() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster =
            Setup::new(policy(&["a"], ""), upstream.address).with_16_shards().start().await;
        abandon_claims(cluster.api(0), 30).await;
        wait_for_total(&cluster, QUEUE, 30.0).await;

        cluster.kill(0);
        wait_for_total(&cluster, "oncegate_shard_leaders", 16.0).await;
        wait_for_total(&cluster, QUEUE, 30.0).await;
        wait_for_total(&cluster, r#"oncegate_peers{node="2",state="disconnected"}"#, 1.0).await;
        for name in ["indeterminate_oldest_age_seconds", "replication_lag_entries"] {
            until(name, async || total(&cluster, &format!("oncegate_{name}")).await > 0.0).await;
        }

        cluster.kill(1);
        wait_for_total(&cluster, WITHOUT_QUORUM, 16.0).await;
        wait_for_total(&cluster, "oncegate_ready", 0.0).await;
        assert_eq!(total(&cluster, "oncegate_overload_total").await, 0.0);

        cluster.kill(2);
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        wait_for_total(&cluster, QUEUE, 30.0).await;
        assert_eq!(total(&cluster, "oncegate_indeterminate_transitions_total").await, 0.0);
    });
}

#[test]
fn dev_counts_each_record_once_until_it_is_resolved() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::single(policy, upstream.address).prepare();
        // `dev` also takes the next two ports, so stay below the ephemeral range.
        cluster.nodes[0].api.set_port(17201);
        let (listen, api) = (cluster.gateway(0), cluster.api(0));
        let mut dev = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        dev.args(format!("dev --policy policy.toml --listen {listen} --api {api}").split(' '));
        cluster.start_command(0, dev.stdout(Stdio::null()));
        cluster.ready().await;
        abandon_claims(api, 10).await;
        wait_for_total(&cluster, QUEUE, 10.0).await;

        let list = cluster.cli(&format!("records list --json --api {api}")).await.unwrap();
        let first = &serde_json::from_str::<Value>(&list).unwrap()["records"][0];
        let target =
            format!("--record={} --fence {}", first["record"].as_str().unwrap(), first["fence"]);
        let resolve = format!("records resolve {target} --released --force --reason x --api {api}");
        cluster.cli(&resolve).await.unwrap();
        wait_for_total(&cluster, QUEUE, 9.0).await;
    });
}

#[test]
fn overload_is_not_reported_as_a_lost_quorum() {
    run(async {
        let upstream = Upstream::start().await;
        let gateway = "[memory]\nbodies = \"16MiB\"\n".to_owned();
        let setup = Setup { gateway, ..Setup::single(policy(&["a"], ""), upstream.address) };
        let cluster = setup.start().await;
        let (body, mut clients) = ("x".repeat(1_000_000), Vec::new());
        for key in 0..24 {
            let request = format!(
                "POST /orders?hold=50000 HTTP/1.1\r\nhost: a\r\nidempotency-key: {key}\r\n\
                 authorization: Bearer secret of a\r\ncontent-length: 1000000\r\n\r\n{body}"
            );
            let mut client = TcpStream::connect(cluster.gateway(0)).await.unwrap();
            // The gateway may reject the request before it has read the body.
            drop(client.write_all(request.as_bytes()).await);
            clients.push(client);
        }
        let overload = r#"oncegate_overload_total{resource="body_memory"}"#;
        until(overload, async || total(&cluster, overload).await > 0.0).await;
        wait_for_total(&cluster, WITHOUT_QUORUM, 0.0).await;
    });
}

#[test]
fn every_way_in_which_a_payment_fails_is_counted() {
    run(async {
        let upstream = Upstream::start().await;
        let pay = "[[operation]]\nname = 'pay'\nmatch = 'POST /pay'\nmoney = true\n";
        let cluster = Setup::single(policy(&["a"], pay), upstream.address).start().await;
        let order = |path: &str| Order::new(&fresh_key()).path(path);
        let [succeeded, rejected, failed] = ["succeeded", "rejected", "failed"]
            .map(|it| format!(r#"oncegate_money_requests_total{{operation="pay",result="{it}"}}"#));

        for path in ["/pay", "/pay?status=402", "/orders?status=500"] {
            order(path).post(cluster.gateway(0)).await;
        }
        assert_eq!(total(&cluster, &succeeded).await, 1.0);
        assert_eq!(total(&cluster, &rejected).await, 1.0);

        for path in ["/pay?status=500", "/pay?status=429", "/pay?drop=after"] {
            let before = total(&cluster, &failed).await;
            order(path).post(cluster.gateway(0)).await;
            assert!(total(&cluster, &failed).await > before, "{path}");
        }

        let before = total(&cluster, &failed).await;
        let abandoned = order("/pay?hold=50000");
        tokio::select! {
            response = abandoned.post(cluster.gateway(0)) => panic!("{response:?}"),
            () = until("it runs", async || upstream.executions(&abandoned.key) == 1) => {}
        }
        until("it is counted", async || total(&cluster, &failed).await > before).await;
        assert_eq!(total(&cluster, &succeeded).await, 1.0);
    });
}
