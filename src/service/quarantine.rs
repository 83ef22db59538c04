//! The edge's part in a quarantine: what a claim asks of a restored shard, and freeing the held
//! keys once the quarantine has ended for them.

use std::time::{Duration, Instant};

use cluster::features::RECORD_ANNEX;
use cluster::internal::{IndeterminateRecord, RecordClient};
use cluster::meta::Quarantine;
use cluster::{Client, ClusterTime, SubmitError};
use futures_util::future::try_join_all;
use protocol::Timestamp;
use protocol::annex::QuarantineRule;
use protocol::internal::Command;
use protocol::lease::DRAIN_MARGIN;
use protocol::naming::Qualifier;

const PAGE: usize = 100;
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Bounds on the pause between two passes over the indeterminate records. It doubles until the
/// metadata changes, and is at least [`PAUSE_FACTOR`] times as long as a pass.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const PAUSE_FACTOR: u32 = 10;

/// The rule for a claim on this tenant's operation, without its `lookup_max_age`. `None` unless the
/// cluster is in quarantine.
pub(super) fn rule(client: &Client, tenant: &str, operation: &str) -> Option<QuarantineRule> {
    let rule = client.with_quarantine(|quarantine, ended| {
        if quarantine.ended.is_some() || client.feature_version() < RECORD_ANNEX {
            None
        } else if ended.iter().any(|scope| scope.covers(tenant, operation)) {
            Some(QuarantineRule::Exempt { epoch: quarantine.epoch })
        } else {
            let restored_at = restored_at(quarantine, client.cluster_time());
            Some(QuarantineRule::Hold { restored_at, lookup_max_age: None })
        }
    });
    rule.flatten()
}

/// The time from which the lost cluster's requests drain.
pub(crate) fn restored_at(quarantine: &Quarantine, clock: ClusterTime) -> Timestamp {
    // Time that passed before cluster time was last set may not have been real.
    match quarantine.since > clock.time.plus(DRAIN_MARGIN) {
        true => clock.set_at,
        false => quarantine.since.max(clock.set_at),
    }
}

/// Removes from the shards that this node leads the held keys whose quarantine has ended. A claim
/// frees its own key, so this only keeps the indeterminate queue accurate.
pub(crate) async fn free_held_keys(client: Client) {
    let (mut metadata, mut pause) = (client.meta(), PAUSE_MIN);
    loop {
        let started = Instant::now();
        if let Err(error) = pass(&client).await {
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

async fn pass(client: &Client) -> Result<(), SubmitError> {
    let state =
        client.with_quarantine(|it, scopes| (it.epoch, it.ended.is_some(), scopes.to_vec()));
    let Some((epoch, has_ended, scopes)) = state.filter(|it| it.1 || !it.2.is_empty()) else {
        return Ok(());
    };
    let is_free = |listed: &&IndeterminateRecord| {
        let held = listed.record.generation().filter(|it| it.is_freed_by_quarantine_end());
        held.zip(listed.name.scope()).is_some_and(|(held, scope)| {
            let operation = scope.operation.as_deref().or(held.operation.as_deref());
            has_ended || scopes.iter().any(|it| it.covers(&scope.tenant, operation.unwrap_or("")))
        })
    };
    let (freeing, mut after) = (client.qualified(Qualifier::QuarantineEnded { epoch }), None);
    loop {
        let page = RecordClient(client).indeterminate_led(after, PAGE).await?;
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        let names = page.iter().filter(is_free).map(|listed| listed.name.clone());
        let frees =
            names.map(|name| RecordClient(&freeing).submit(Command::Expire { name }, deadline));
        try_join_all(Vec::from_iter(frees)).await?;
        after = page.get(PAGE - 1).map(|last| (last.since, last.name.clone()));
        if after.is_none() {
            return Ok(());
        }
    }
}
