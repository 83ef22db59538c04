//! Switches a cluster to the newest rules for naming records, without losing its live keys.
//!
//! A record's name can include its request's path and its caller, and the rules for both have
//! changed:
//!
//! - Feature version 9 makes the variants of a path one request, such as `/pay/` and `/pay`.
//! - Version 10 gives a variant of a listed route to that route, and not to a catch-all.
//! - Version 18 verifies long JWTs, which otherwise go to passthrough or forward auth.
//!
//! Suppose that a payment is stored under `/pay/`, by the oldest rules. The obvious way to upgrade
//! is for each new binary to use the new rules at once. But it would look for that payment under
//! `/pay`, find nothing, and run it again. Old and new gateways would also give one new key two
//! names.
//!
//! So the rules are part of the cluster's state. Once the feature version shows that every member
//! can follow, the metadata leader changes them as it would change a policy. All shards switch
//! behind a barrier, and the old rules stay as a previous key scheme until their records are gone.
//! A census runs first, so that the first retry afterwards already finds a record under an unusual
//! variant.
//!
//! The restore of an older backup brings older rules back, so the step can become due again. A new
//! cluster takes the same step before it serves, and keeps no previous key scheme, as it has no
//! records.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::features::{OLDEST, REQUEST_CONTEXT};
use cluster::meta::PreviousSchemes;
use cluster::{CensusGroup, Client};
use protocol::Millis;

use super::ApplyError;
use super::barrier::{self, PAUSE, STEP};
use super::census::{Census, Raise};
use super::document::{is_staged, place, read_rules};
use super::progress::NamingProgress;
use crate::net::offload;
use crate::schemes::{NO_BOUNDARY, SchemeHistory};
use crate::store::Store;

/// The longest pause after a failed attempt.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long after its formation a cluster does not serve without the step.
const NEW_CLUSTER: Millis = Millis::from_secs(120);

fn is_due(client: &Client) -> bool {
    let (metadata, stored) = client.former_namings();
    let is_current = match client.feature_version() {
        REQUEST_CONTEXT.. => SchemeHistory::verifies_long_tokens(&stored.document),
        OLDEST.. => SchemeHistory::is_ranked(&stored.document),
        _ => true,
    };
    !is_current && metadata.policy.as_ref().is_some_and(|it| !is_staged(it))
}

/// Takes the step whenever it is due and this process leads the meta group.
pub(super) async fn run(client: Client, folder: PathBuf) {
    let (mut updates, mut pause) = (client.meta(), PAUSE);
    loop {
        if SchemeHistory::verifies_long_tokens(&client.former_namings().1.document) {
            // The restore of an older backup makes it due again.
            let Ok(()) = updates.changed().await else { return };
            continue;
        }
        if client.leads_metadata()
            && let Err(error) = Box::pin(merge(&client, &folder, Raise::All)).await
        {
            tracing::info!(%error, "records are still named by the previous release's rules");
            pause = (pause * 2).min(PAUSE_MAX);
        }
        tokio::time::sleep(pause).await;
    }
}

/// Keeps a starting process from serving, and so from being ready, just before the step.
pub(super) async fn before_first_policy(client: &Client) {
    drop(client.meta().wait_for(|it| it.policy.is_some()).await);
    let (store, until) = (Store::from(client.clone()), Instant::now() + NEW_CLUSTER.to_std());
    let is_forming = || {
        let (metadata, stored) = client.former_namings();
        let first = metadata.policy.as_ref().filter(|it| it.version == 1);
        first.is_some_and(|it| store.wall().since(it.at) < NEW_CLUSTER)
            && !SchemeHistory::is_merged(&stored.document)
            && store.features().waiting_for().is_empty()
    };
    while is_forming() && Instant::now() < until {
        tokio::time::sleep(PAUSE / 5).await;
    }
    let_pass(client).await;
}

/// Waits for a step that is due. Without every shard there is no step, so the wait is short.
pub(super) async fn let_pass(client: &Client) {
    let until = Instant::now() + STEP;
    while is_due(client) && Instant::now() < until {
        tokio::time::sleep(PAUSE / 5).await;
    }
}

/// Takes the step if it is due. With [`Raise::All`], it fails during a restore.
pub(super) async fn merge(client: &Client, folder: &Path, raise: Raise) -> Result<(), ApplyError> {
    let (metadata, stored) = client.former_namings();
    let Some(active) = metadata.policy.as_ref().filter(|_| is_due(client)) else { return Ok(()) };
    let mut planned = SchemeHistory::decode(&stored.document)
        .map_err(|error| ApplyError::UnreadableNamings(error.to_string()))?;
    let earlier = planned.clone();
    let verifies = client.feature_version() >= REQUEST_CONTEXT;
    let (copy, folder) = (active.clone(), folder.to_owned());
    let plan = offload::run_unqueued(copy.text.len() + stored.document.len(), move || {
        let policy = read_rules(&copy, &stored.document, &folder)?;
        let renames = planned.merged_at.is_none()
            || (planned.ranked_at.is_none() && policy.routes.has_route_within_catch_all())
            || (verifies && policy.auth.has_tokens_beside_delegate());
        if renames {
            planned.keep_every_operation(&policy, &copy);
        }
        planned.merged_at.get_or_insert(NO_BOUNDARY);
        planned.ranked_at = Some(NO_BOUNDARY);
        planned.long_tokens_at = verifies.then_some(NO_BOUNDARY);
        Ok((policy.with_previous_schemes(&planned.encode(), &place(&folder)), planned))
    });
    let (policy, planned) = plan.await.map_err(ApplyError::Unreadable)?;
    let has_records = AtomicBool::new(false);
    let count = |naming| {
        let visit = |_: &CensusGroup| has_records.store(true, Ordering::Relaxed);
        Census::take(client, &policy, &planned, naming, raise, visit)
    };
    // The first retry afterwards must already find a record under an unusual variant.
    let census = count(metadata.naming()).await?;
    // Claims on all shards wait for the barrier, so it must not wait for an unavailable shard.
    client.align_fences(Instant::now() + STEP).await?;
    let seal = async {
        let boundary = client.align_fences(Instant::now() + STEP).await?;
        let mut history = planned.clone();
        history.merged_at = earlier.merged_at.or(Some(boundary));
        history.ranked_at = earlier.ranked_at.or(Some(boundary));
        history.long_tokens_at = verifies.then_some(boundary);
        // Claims wait during this second count, so only an empty cluster takes it.
        let is_empty = !has_records.load(Ordering::Relaxed);
        if is_empty && count(metadata.naming() + 1).await?.total.records == 0 {
            history.namings.truncate(earlier.namings.len());
        }
        census.note_spellings(&mut history);
        history.pass_barrier(boundary);
        let progress = NamingProgress::counted(&history, &census);
        Ok(PreviousSchemes::new(history.encode(), progress.encode()))
    };
    barrier::rename(&Store::from(client.clone()), &metadata, active.clone(), seal).await?;
    tracing::info!("records are now named by this release's rules");
    Ok(())
}
