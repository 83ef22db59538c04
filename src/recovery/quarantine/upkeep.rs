//! Ends a quarantine when it is due, and releases held keys after an operator has ended it.
//!
//! Both must happen even if no request arrives. Suppose that a cluster is restored on Monday, and
//! that `emails` has a retention of one day. On Tuesday, the lost cluster would have forgotten all
//! those keys, so the quarantine of `emails` protects nothing more. And if an operator opens
//! `payments` before then, its held keys should not stay blocked until their clients retry.
//!
//! Two background loops do this work:
//!
//! - In [`keep_ending`], the metadata leader ends each operation's quarantine when it is due. Once
//!   the whole quarantine has ended, for whichever reason, that leader tells every shard.
//! - In [`keep_freeing`], each shard's leader releases the held keys of the tenants and operations
//!   that an operator has opened. An automatic end releases no held keys, and no end releases
//!   those of a `money` operation.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::meta::{Change, EndedScope, QuarantineEnd};
use cluster::{Client, IndeterminateRecord, ShardId, SubmitError};
use futures_util::future::{join_all, try_join_all};
use metrics::gauge;
use protocol::Command;
use protocol::command::ShardCommand;
use protocol::naming::Qualifier;
use tokio::sync::watch;

use super::Outlook;
use super::endings::{AUTHOR, EndedBy, Endings};
use super::held::{awaiting_operator, may_be_payment};
use crate::net::shutdown::Stop;
use crate::schemes::ClusterPolicy;
use crate::store::{Store, latest_metadata};
use crate::telemetry::metrics::reconciler::{QUARANTINE_BLOCKED, QUARANTINE_DEADLINE};

const PAGE: usize = 100;
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(1);

/// Bounds on the pause between two passes over the indeterminate records. The pause doubles after
/// each pass, and a change of the metadata resets it. The actual wait is at least [`PAUSE_FACTOR`]
/// times as long as the last pass took, unless the metadata changes.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const PAUSE_FACTOR: u32 = 10;

const REASON: &str = "the retention has passed since the restore";

type ActivePolicy = watch::Receiver<Option<Arc<ClusterPolicy>>>;

/// Runs both loops until `stop`. They are idle in a cluster that was never restored.
pub(crate) async fn run(client: Client, policy: ActivePolicy, mut stop: Stop) {
    tokio::select! {
        never = keep_ending(&client, &policy) => match never {},
        () = keep_freeing(&client, &policy) => {}
        () = stop.requested() => {}
    }
}

/// Periodically updates the gauges and ends what is due. After the whole quarantine has ended,
/// takes each shard out of it.
async fn keep_ending(client: &Client, policy: &ActivePolicy) -> Infallible {
    // The shards that are known to have left the quarantine, each with the epoch of that restore.
    let mut opened = BTreeSet::new();
    loop {
        let policy = policy.borrow().clone();
        match (client.with_quarantine(|it, _| (it.epoch, it.ended.is_some())), policy) {
            (Some((epoch, false)), Some(policy)) => {
                if let Err(error) = end_when_due(client, &policy, epoch).await {
                    tracing::debug!(%error, "cannot check whether the quarantine is over");
                }
            }
            (Some((epoch, true)), _) if client.leads_metadata() => {
                set_gauges(client, &[]);
                let shards = client.status().shards.into_iter().map(|it| (epoch, it.shard));
                let left = Vec::from_iter(shards.filter(|it| !opened.contains(it)));
                let done = join_all(Vec::from_iter(left.iter().map(|it| open(client, it.1)))).await;
                opened.extend(left.iter().zip(done).filter(|it| it.1 == Ok(true)).map(|it| *it.0));
            }
            _ => set_gauges(client, &[]),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reports how many enforced operations wait for an operator, and the time until the next one will.
fn set_gauges(client: &Client, remaining: &[Outlook]) {
    let enforced = || remaining.iter().filter(|it| it.is_enforced);
    gauge!(QUARANTINE_BLOCKED).set(enforced().filter(|it| it.is_blocked()).count() as f64);
    let deadline = enforced().filter_map(|it| it.decided_until).min();
    let left = deadline.map(|it| it.since(client.cluster_time().latest()).to_std());
    gauge!(QUARANTINE_DEADLINE).set(left.unwrap_or_default().as_secs_f64());
}

/// Ends the quarantine of each operation whose retention has passed. If that is true of all
/// remaining operations, ends the whole quarantine instead.
///
/// Every process that calls this updates its gauges, but only the metadata leader ends anything. If
/// the metadata group refuses a change, the next call tries again.
async fn end_when_due(
    client: &Client,
    policy: &ClusterPolicy,
    epoch: u8,
) -> Result<(), SubmitError> {
    let store = Store::from(client.clone());
    let known_until = client.unknown_since(soon()).await?;
    let remaining = Outlook::remaining(&store, policy, "", known_until);
    set_gauges(client, &remaining);
    let now = client.cluster_time().earliest();
    let is_due = |it: &Outlook| it.ends_at.is_some_and(|end| end <= now);
    let has_work = remaining.is_empty() || remaining.iter().any(is_due);
    if !has_work || !client.leads_metadata() {
        return Ok(());
    }
    // The retention counts from the end of the restore, so do nothing while a restore is still
    // filling the shard.
    let Some(shard) = client.status().shards.first().map(|it| it.shard) else { return Ok(()) };
    let Some(_) = client.is_quarantined(shard, soon()).await? else { return Ok(()) };
    let metadata = client.meta().borrow().clone();
    // This process may not have loaded the latest policy yet.
    if metadata.naming() != policy.naming_version() {
        return Ok(());
    }
    let remaining = Outlook::remaining(&store, policy, "", known_until);
    let end = QuarantineEnd { at: client.time(), by: AUTHOR.into(), reason: REASON.into() };
    if remaining.iter().all(is_due) {
        let change = Change::EndQuarantine { epoch, by: end.by, reason: end.reason };
        if client.change(metadata.version, change, soon()).await?.is_ok() {
            tracing::info!(by = AUTHOR, epoch, "quarantine ended");
        }
        return Ok(());
    }
    for Outlook { operation, .. } in Vec::from_iter(remaining.into_iter().filter(is_due)) {
        let scope = EndedScope::new(epoch, None, Some(operation.clone()), end.clone());
        let Ok(_) = client.end_quarantine_for(scope, soon()).await? else { break };
        tracing::info!(by = AUTHOR, operation, "quarantine ended");
    }
    Ok(())
}

/// Takes `shard` out of a quarantine that has ended, and returns whether the shard is now out.
async fn open(client: &Client, shard: ShardId) -> Result<bool, SubmitError> {
    let state = client.is_quarantined(shard, soon()).await?;
    if state != Some(true) {
        return Ok(state.is_some());
    }
    // A restore that has just filled the shard has also restarted the quarantine. The local
    // metadata may not show that yet, so read the latest.
    let metadata = latest_metadata(&Store::from(client.clone()), soon()).await?;
    let ended = metadata.quarantine.as_ref().filter(|it| it.ended.is_some());
    let Some(epoch) = ended.map(|it| it.epoch) else { return Ok(false) };
    client.order(shard, ShardCommand::EndQuarantine { epoch }, soon()).await.map(|_| true)
}

/// Calls [`free_held_keys`] repeatedly, and at once when the metadata changes, because the change
/// may be a new ending.
async fn keep_freeing(client: &Client, policy: &ActivePolicy) {
    let (mut metadata, mut pause) = (client.meta(), PAUSE_MIN);
    loop {
        let (started, policy) = (Instant::now(), policy.borrow().clone());
        if let Some(policy) = policy
            && let Err(error) = free_held_keys(client, &policy).await
        {
            tracing::debug!(%error, "cannot free the keys of an ended quarantine");
        }
        let wait = pause.max(started.elapsed() * PAUSE_FACTOR);
        pause = match tokio::time::timeout(wait, metadata.changed()).await {
            Ok(Ok(())) => PAUSE_MIN,
            Ok(Err(_closed)) => return,
            Err(_elapsed) => (pause * 2).min(PAUSE_MAX),
        };
    }
}

/// Releases the held keys that an operator has accounted for, in the shards that this node leads.
async fn free_held_keys(client: &Client, policy: &ClusterPolicy) -> Result<(), SubmitError> {
    let state = client.with_quarantine(|it, scopes| (it.clone(), scopes.to_vec()));
    let Some((quarantine, scopes)) = state.filter(|it| it.0.ended.is_some() || !it.1.is_empty())
    else {
        return Ok(());
    };
    let endings = Endings { quarantine: &quarantine, scopes: &scopes, policy };
    let freeing = client.qualified(Qualifier::QuarantineEnded { epoch: quarantine.epoch });
    let mut after = None;
    loop {
        let page = client.indeterminate_led(after, PAGE).await?;
        let names = page.iter().filter(|it| is_free(client, endings, it)).map(|it| it.name.clone());
        let frees = names.map(|name| freeing.submit(Command::Expire { name }, soon()));
        try_join_all(Vec::from_iter(frees)).await?;
        after = page.get(PAGE - 1).map(|last| (last.since, last.name.clone()));
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Whether `listed` is a held key that is no payment, that no lookup will decide, and whose
/// quarantine an operator has ended.
fn is_free(client: &Client, endings: Endings<'_>, listed: &IndeterminateRecord) -> bool {
    awaiting_operator(endings.policy, listed, client.time()).is_some_and(|(tenant, route)| {
        endings.of(&tenant, route.settings, &route.name) == Some(EndedBy::Operator)
            && !may_be_payment(endings.policy, &route)
    })
}

/// Returns the deadline for a call to the cluster that starts now.
fn soon() -> Instant {
    Instant::now() + SUBMIT_TIMEOUT
}
