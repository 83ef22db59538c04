//! Three of five nodes are lost, one after the other, while keys are being written.
//!
//! Without healing, the third loss would stop the cluster. The lost nodes then return with their
//! outdated replicas, and must get a share of the shards again.

use std::time::Duration;

use serde_json::Value;

use super::driver::{Driver, STEP_TIMEOUT, wait_for};
use crate::cluster::nodes_of;
use crate::operation::Behavior;
use crate::proxy::LinkConditions;
use crate::tool;

/// The pause between batches of new keys while replicas move.
const WRITE_PAUSE: Duration = Duration::from_millis(400);

pub(super) async fn run(driver: &mut Driver) -> Result<(), String> {
    // Nodes 1 and 4 share a region, as do 2 and 5. Node 3 is alone in its own.
    let [first, second] = if driver.setup.seed.is_multiple_of(2) { [1, 5] } else { [4, 2] };
    driver.wait_placed().await?;
    wait_for_status(driver, "the feature version", |status| {
        status["feature_version"]["active"] == status["feature_version"]["supported"]
    })
    .await?;
    let api = driver.cluster.endpoint(3).api.to_string();
    let command = ["cluster", "set-dead-after", "5s", "--api", &api];
    tool::succeed(&driver.cluster, &command, STEP_TIMEOUT).await?;
    let keys = driver.write().await?;

    driver.kill(first);
    driver.injected(format!("killed node {first}"));
    wait_until_rebuilt(driver, 1).await?;
    driver.cluster.want(second, false);
    driver.cluster.links.cut_between(&[second], &driver.cluster.wanted());
    wait_until_rebuilt(driver, 2).await?;
    // The node that is cut off still has its old replicas.
    let stale = driver.post(&[second], &keys, Behavior::After(0));
    let safe_to_stop = ["cluster", "safe-to-stop", "--wait", "50s", "--api", &api];
    tokio::join!(stale, tool::succeed(&driver.cluster, &safe_to_stop, STEP_TIMEOUT)).1?;

    driver.kill(3);
    driver.write().await?;
    driver.post(&driver.cluster.wanted(), &keys, Behavior::After(0)).await;

    driver.cluster.links.set_all(LinkConditions::default());
    driver.cluster.want(second, true);
    for node in [first, 3] {
        driver.start(node).await?;
    }
    wait_for_status(driver, "every node to have a share", |status| {
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.all(|node| node["standing"] == "active" && node["replicas"] != 0) && is_whole(status)
    })
    .await?;
    driver.wait_placed().await?;
    driver.heal_and_verify().await
}

async fn wait_until_rebuilt(driver: &Driver, dead: usize) -> Result<(), String> {
    wait_for_status(driver, &format!("the replicas of {dead} dead nodes to be rebuilt"), |status| {
        nodes_of(&status["healing"]["dead"]).len() == dead && is_whole(status)
    })
    .await
}

fn is_whole(status: &Value) -> bool {
    status["healing"]["under_replicated"].as_array().is_some_and(Vec::is_empty)
}

/// Writes new keys until the status on node 3 satisfies `holds`.
async fn wait_for_status(
    driver: &Driver,
    event: &str,
    holds: impl Fn(&Value) -> bool,
) -> Result<(), String> {
    let poll = async || {
        if driver.cluster.status(3).await.is_some_and(|status| holds(&status)) {
            return Some(());
        }
        driver.post(&driver.cluster.wanted(), &driver.new_keys(5), Behavior::After(0)).await;
        tokio::time::sleep(WRITE_PAUSE).await;
        None
    };
    wait_for(event, poll).await
}
