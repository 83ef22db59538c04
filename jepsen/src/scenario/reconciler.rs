//! The reconciler must resolve what the upstream can answer for, and nothing else.
//!
//! Its releases are not in the history, so the checkers excuse none: releasing a key that executed
//! shows as a second execution.

use std::net::SocketAddr;

use nix::sys::signal::Signal;

use super::driver::{Driver, wait_for};
use crate::operation::{Behavior, Name};
use crate::upstream::LOOKUP_OUTAGE;

const BATCH: usize = 8;

/// Keeps requests in flight while their gateway is being paused.
const LATENCY_MS: u64 = 3000;

pub(super) fn policy(upstream: SocketAddr) -> String {
    format!(
        r#"
[[operation]]
match = "POST /reconciled"
name = "reconciled"

[operation.reconcile]
url = "http://{upstream}/lookup/{{upstream_key}}"
found = {{ "/nonce" = {{ exists = true }} }}
response = {{ status = 201 }}
not_found_status = [404]
release_after = "1s"
confirmations = 2
rate = 50
"#
    )
}

pub(super) async fn run(driver: &mut Driver) -> Result<(), String> {
    let nodes = driver.cluster.nodes();
    let gateway = driver.cluster.wanted().into_iter().find(|id| !nodes.contains(id));
    let gateway = gateway.ok_or("the scenario needs a standalone gateway")?;
    let [unanswerable, executed, lost, late] =
        [LOOKUP_OUTAGE, "executed-", "lost-", "late-"].map(|prefix| keys(driver, prefix));
    driver.post(&nodes, &unanswerable, Behavior::ResetAfter).await;
    driver.post(&nodes, &executed, Behavior::ResetAfter).await;
    driver.post(&nodes, &lost, Behavior::ResetBefore).await;

    let requests = tokio::spawn(driver.post(&[gateway], &late, Behavior::After(LATENCY_MS)));
    let executing = async || {
        let case = driver.case().ok()?;
        let all = late.iter().all(|key| case.executed().contains_key(key));
        (all || requests.is_finished()).then_some(())
    };
    wait_for("the requests to reach the upstream", executing).await?;
    driver.cluster.signal(gateway, Signal::SIGSTOP);
    let completed = retry(driver, [executed, late].concat(), "executed keys to be completed").await;
    driver.cluster.signal(gateway, Signal::SIGCONT);
    completed?;

    // The lost keys are now between their first and second confirmation.
    let leader = driver.cluster.leader(0).await?;
    driver.kill(leader);
    driver.injected(format!("paused gateway {gateway} past its leases and killed node {leader}"));
    retry(driver, lost, "lost keys to be released").await?;
    requests.await.map_err(|error| error.to_string())?;
    driver.post(&driver.cluster.nodes(), &unanswerable, Behavior::After(0)).await;
    driver.heal_and_verify().await
}

fn keys(driver: &Driver, prefix: &str) -> Vec<Name> {
    let rename = |name: Name| Name {
        operation: "reconciled".to_owned(),
        key: format!("{prefix}{}", name.key),
        ..name
    };
    driver.new_keys(BATCH).into_iter().map(rename).collect()
}

/// Retries each key, as its client would, until it gets an outcome.
async fn retry(driver: &Driver, mut keys: Vec<Name>, event: &str) -> Result<(), String> {
    let all_answered = async || {
        let responses = driver.post(&driver.cluster.nodes(), &keys, Behavior::After(0)).await;
        let mut responses = responses.iter();
        keys.retain(|_| responses.next().is_some_and(|response| !response.has_outcome()));
        keys.is_empty().then_some(())
    };
    wait_for(event, all_answered).await.map_err(|error| {
        let keys: Vec<_> = keys.iter().map(|name| name.key.as_str()).collect();
        format!("{error}: {}", keys.join(", "))
    })
}
