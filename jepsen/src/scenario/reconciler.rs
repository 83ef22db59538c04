//! The reconciler must resolve what the upstream can answer for, and nothing else.
//!
//! Its releases are not in the history, so the checkers excuse none: releasing a key that executed
//! shows as a second execution. Completing a key with another caller's response fails the isolation
//! checker.

use std::net::SocketAddr;

use nix::sys::signal::Signal;

use super::driver::{Driver, wait_for};
use crate::operation::{Behavior, Name};
use crate::policy::TENANTS;
use crate::upstream::LOOKUP_OUTAGE;

const BATCH: usize = 8;

/// Keeps requests in flight while their gateway is being paused.
const LATENCY_MS: u64 = 3000;

/// Each operation's name, settings and lookup path. Only the first lookup is safe. The others load
/// with a warning, as they do after an upgrade, and must decide nothing.
const OPERATIONS: [(&str, &str, &str); 4] = [
    ("reconciled", "", "lookup/{tenant}/{upstream_key}"),
    ("any-tenant", "", "lookup/{upstream_key}"),
    ("any-account", r#"scope_by = ["header:X-Account"]"#, "lookup/{tenant}/{upstream_key}?any"),
    ("wrong-url", "money = true", "mistyped/{tenant}/{upstream_key}"),
];

pub(super) fn policy(upstream: SocketAddr) -> String {
    let operation = |(name, settings, path)| {
        format!(
            r#"
[[operation]]
match = "POST /{name}"
name = "{name}"
{settings}

[operation.reconcile]
url = "http://{upstream}/{path}"
found = {{ "/nonce" = {{ exists = true }} }}
response = {{ status = 201 }}
not_found_status = [404]
release_after = "1s"
confirmations = 2
rate = 50
"#
        )
    };
    OPERATIONS.map(operation).concat()
}

pub(super) async fn run(driver: &mut Driver) -> Result<(), String> {
    let nodes = driver.cluster.nodes();
    let gateway = driver.cluster.wanted().into_iter().find(|id| !nodes.contains(id));
    let gateway = gateway.ok_or("the scenario needs a standalone gateway")?;
    let unidentified = lose_unidentifiable_requests(driver).await;
    let [unanswerable, executed, lost, late] = [LOOKUP_OUTAGE, "executed-", "lost-", "late-"]
        .map(|prefix| keys(driver, "reconciled", prefix));
    driver.post(&nodes, &of_other_tenant(&lost), Behavior::After(0)).await;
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
    let undecided = [unanswerable, unidentified].concat();
    driver.post(&driver.cluster.nodes(), &undecided, Behavior::After(0)).await;
    driver.heal_and_verify().await
}

/// Leaves keys indeterminate whose lookups would find another caller's request, or miss their own.
async fn lose_unidentifiable_requests(driver: &Driver) -> Vec<Name> {
    let nodes = driver.cluster.nodes();
    let [any_tenant, any_account, wrong_url] =
        ["any-tenant", "any-account", "wrong-url"].map(|operation| keys(driver, operation, ""));
    let of_account = |account: &str| -> Vec<Name> {
        any_account
            .iter()
            .map(|name| Name { account: account.to_owned(), ..name.clone() })
            .collect()
    };
    let others = [of_other_tenant(&any_tenant), of_account("a1")].concat();
    driver.post(&nodes, &others, Behavior::After(0)).await;
    let lost = [any_tenant, of_account("a2")].concat();
    driver.post(&nodes, &lost, Behavior::ResetBefore).await;
    driver.post(&nodes, &wrong_url, Behavior::ResetAfter).await;
    [lost, wrong_url].concat()
}

fn of_other_tenant(keys: &[Name]) -> Vec<Name> {
    keys.iter().map(|name| Name { tenant: TENANTS[1].to_owned(), ..name.clone() }).collect()
}

fn keys(driver: &Driver, operation: &str, prefix: &str) -> Vec<Name> {
    let rename = |name: Name| Name {
        operation: operation.to_owned(),
        key: format!("{prefix}{}", name.key),
        ..name
    };
    driver.new_keys(BATCH).into_iter().map(rename).collect()
}

/// Retries each key, as its client would, until it gets an outcome.
async fn retry(driver: &Driver, mut keys: Vec<Name>, event: &str) -> Result<(), String> {
    let all_responded = async || {
        let responses = driver.post(&driver.cluster.nodes(), &keys, Behavior::After(0)).await;
        let mut responses = responses.iter();
        keys.retain(|_| responses.next().is_some_and(|response| !response.has_outcome()));
        keys.is_empty().then_some(())
    };
    wait_for(event, all_responded).await.map_err(|error| {
        let keys: Vec<_> = keys.iter().map(|name| name.key.as_str()).collect();
        format!("{error}: {}", keys.join(", "))
    })
}
