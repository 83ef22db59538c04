//! The figures that `oncegate bench` prints.

use serde_json::Value;

use crate::support::cluster::Setup;
use crate::support::policy::{api_key, digest, policy};
use crate::support::run;
use crate::support::upstream::Upstream;

#[test]
fn each_rate_of_the_replay_benchmark_covers_half_of_the_duration() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], "").replace(&digest(&api_key("a")), &digest("bench"));
        let mut cluster = Setup::single(policy, upstream.address).prepare();
        cluster.start(0, &[]);
        cluster.ready().await;
        let command = format!(
            "bench replays --gateway {} --api-key bench --connections 1 --seconds 1 --warm-up 0 \
             --json",
            cluster.gateway(0)
        );
        let output = cluster.cli(&command).await.unwrap();
        let rows: Vec<Value> = output.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
        for row in &rows[..2] {
            assert_eq!(row["per_second"], row["requests"].as_f64().unwrap() * 2.0, "{output}");
        }
    });
}
