//! The status and the metrics show the links between regions.

use super::*;
use crate::support::cluster::Setup;
use crate::support::policy::{admin, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

/// The link between the first two nodes, as the third reports it.
const BROKEN: &str =
    r#"oncegate_links_troubled{node="3",from="eu-west",to="us-east",state="broken"}"#;
const ROUND_TRIP: &str =
    r#"oncegate_region_round_trip_seconds{node="3",from="eu-west",to="us-east"}"#;
const LEADERS: &str =
    r#"oncegate_shard_leaders_by_reason{node="3",region="ap-south",reason="broken_link"}"#;

async fn status(cluster: &Cluster, flags: &str) -> String {
    cluster.cli(&format!("cluster status --api {}{flags}", cluster.api(2))).await.unwrap()
}

async fn wait_for_status(cluster: &Cluster, lines: &[&str], healthy_nodes: usize) {
    until(&format!("the status has {lines:?}"), async || {
        let text = status(cluster, "").await;
        lines.iter().all(|line| text.contains(line))
            && text.matches(" healthy").count() == healthy_nodes
    })
    .await;
}

#[test]
fn the_third_region_reports_a_broken_link_until_it_heals() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup { links: true, ..Setup::new(policy, upstream.address) }.start().await;
        wait_for_status(&cluster, &["round trip between eu-west and us-east: "], 3).await;

        cluster.links().cut_between(0, 1);
        let lines = [
            "round trip between eu-west and us-east: no working link\n",
            "BROKEN LINK between node 1 (eu-west) and node 2 (us-east)\n",
            "ap-south leads 3 shards: it avoids a broken link\n",
        ];
        wait_for_status(&cluster, &lines, 1).await;
        let json: Value = serde_json::from_str(&status(&cluster, " --json").await).unwrap();
        let link = json!({ "nodes": [1, 2], "state": "broken", "round_trip_ms": null });
        assert!(json["network"]["troubled_links"].as_array().unwrap().contains(&link), "{json}");
        wait_for_total(&cluster, BROKEN, 1.0).await;
        wait_for_total(&cluster, LEADERS, 3.0).await;
        until("no round trip", async || total(&cluster, ROUND_TRIP).await.is_nan()).await;
        until("an end of the link knows that the other end runs", async || {
            let command = format!("cluster status --api {}", cluster.api(0));
            let text = cluster.cli(&command).await.unwrap();
            text.matches("has a broken link").count() == 2 && !text.contains("UNDER-REPLICATED")
        })
        .await;

        cluster.links().heal(0);
        wait_for_status(&cluster, &[], 3).await;
        wait_for_total(&cluster, BROKEN, 0.0).await;
        wait_for_total(&cluster, LEADERS, 0.0).await;
        until("a round trip", async || total(&cluster, ROUND_TRIP).await.is_finite()).await;
    });
}

#[test]
fn init_config_check_and_the_status_warn_about_two_regions() {
    const WARNING: &str = "spans two regions and \"eu-west\" holds a majority";
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).prepare();
        assert!(!cluster.cli("config check 1.toml").await.unwrap().contains("two-regions"));

        let nodes = "--node=127.0.0.1:1=eu-west --node=127.0.0.1:2=eu-west --node=127.0.0.1:3=us";
        let init = std::process::Command::new(env!("CARGO_BIN_EXE_oncegate"))
            .args(format!("cluster init new --dir new {nodes}").split(' '))
            .current_dir(&cluster.folder)
            .output()
            .unwrap();
        assert!(init.status.success(), "{init:?}");
        assert!(String::from_utf8_lossy(&init.stderr).contains(WARNING), "{init:?}");

        for node in 0..3 {
            let file = cluster.folder.path().join(format!("{}.toml", node + 1));
            let text = std::fs::read_to_string(&file).unwrap();
            std::fs::write(file, text.replace("ap-south", "eu-west")).unwrap();
            cluster.start(node, &[]);
        }
        let report = cluster.cli("config check 1.toml").await.unwrap();
        assert!(report.contains("warning[two-regions]") && report.contains(WARNING), "{report}");
        cluster.ready().await;
        assert!(status(&cluster, "").await.contains(WARNING));
    });
}
