//! Two nodes move with copies of their disks, and their former hosts boot again.
//!
//! With an old binary, the move is also an upgrade, which the former hosts miss.

use std::time::Duration;

use tokio::time::sleep;

use super::driver::Driver;
use crate::former_hosts::{ELECTION_TIME, FormerHosts};
use crate::operation::{Behavior, Name};
use crate::proxy::LinkConditions;

/// After this long, the retries show what former hosts do that are not kept out.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Longer than a node waits before it accepts another process in the place of a silent one.
const PARTITION: Duration = Duration::from_secs(10);

pub(super) async fn run(driver: &mut Driver) -> Result<(), String> {
    let [witness, first, second] = driver.roles();
    let moved = [first, second];
    let mut former = move_nodes(driver, witness, moved).await?;
    let keys = driver.write().await?;

    former.boot().map_err(|error| error.to_string())?;
    driver.injected(format!("booted the former hosts of nodes {moved:?}"));
    let are_kept_out = former.are_kept_out(REJECTION_TIMEOUT).await;
    retry(driver, &former, &keys).await;
    if !are_kept_out {
        return Err("the former hosts were neither sidelined nor rejected".to_owned());
    }

    // They restart while their only witness is down.
    driver.kill(witness);
    former.boot().map_err(|error| error.to_string())?;
    sleep(ELECTION_TIME).await;
    retry(driver, &former, &keys).await;
    driver.start(witness).await?;
    driver.wait_ready().await?;

    // The witness is alone with them for a while.
    driver.cluster.links.cut_between(&[witness], &moved);
    sleep(PARTITION).await;
    retry(driver, &former, &keys).await;
    driver.cluster.links.set_all(LinkConditions::default());
    driver.heal_and_verify().await
}

async fn move_nodes(
    driver: &mut Driver,
    witness: u8,
    moved: [u8; 2],
) -> Result<FormerHosts, String> {
    driver.wait_upgraded().await?;
    for node in moved {
        driver.stop(node).await?;
    }
    let former = FormerHosts::leave(&driver.cluster, witness, moved);
    let former = former.map_err(|error| error.to_string())?;

    if driver.cluster.binary != driver.new_binary {
        driver.cluster.binary = driver.new_binary.clone();
        driver.stop(witness).await?;
        driver.start(witness).await?;
    }
    for node in moved {
        driver.start(node).await?;
    }
    driver.wait_ready().await?;
    driver.wait_upgraded().await?;
    Ok(former)
}

async fn retry(driver: &Driver, former: &FormerHosts, keys: &[Name]) {
    let endpoints = former.endpoints();
    let nodes = Vec::from_iter(endpoints.keys().copied());
    driver.post_to(endpoints, &nodes, keys, Behavior::After(0)).await;
}
