//! The meta group's leader rolls back renames whose coordinator has failed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use protocol::command::ShardCommand;
use tokio::time::{MissedTickBehavior, interval};

use super::Inner;
use crate::clock;
use crate::error::SubmitError;
use crate::meta::{Change, Meta};

/// The poll interval.
const ROUND: Duration = Duration::from_millis(500);

/// The coordinator timeout, which spans several heartbeats. No claim is granted in the meantime.
const SILENCE: Duration = Duration::from_secs(5);

/// How long one step may take.
const STEP: Duration = Duration::from_secs(5);

/// Rolls back abandoned renames and keeps all shards on the active naming version.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut round = interval(ROUND);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The naming version that this leader has confirmed on every shard.
    let mut kept = None;
    // When this leader first saw the pending rename.
    let mut seen = None;
    loop {
        round.tick().await;
        if !inner.meta_group.is_leader() {
            (kept, seen) = (None, None);
            continue;
        }
        let metadata = inner.router.meta().borrow().clone();
        seen = metadata.renaming.as_ref().map(|_| seen.unwrap_or_else(clock::now));
        let received_at = seen
            .map(|seen| inner.client.control().metadata.last_driven().unwrap_or(seen).max(seen));
        if received_at.is_some_and(|received_at| clock::now().duration_since(received_at) > SILENCE)
        {
            roll_back(&inner, &metadata).await;
        } else if kept != Some(metadata.naming()) && keep(&inner, metadata.naming()).await.is_ok() {
            kept = Some(metadata.naming());
        }
    }
}

async fn roll_back(inner: &Inner, metadata: &Meta) {
    let until = clock::now() + STEP;
    match inner.client.control().metadata.change(metadata.version, Change::KeepNames, until).await {
        Ok(Ok(version)) => {
            tracing::warn!(version, "rolled back a record rename whose coordinator timed out");
        }
        Ok(Err(reason)) => tracing::info!(%reason, "record rename rollback refused"),
        Err(error) => tracing::info!(%error, "record rename rollback failed"),
    }
}

/// Switches every shard to `naming`.
async fn keep(inner: &Inner, naming: u64) -> Result<(), SubmitError> {
    if naming == 0 {
        // This is the initial version.
        return Ok(());
    }
    let until = clock::now() + STEP;
    let shards = inner.router.shard_ids();
    try_join_all(
        shards.map(|shard| inner.router.order(shard, ShardCommand::Naming(naming), until)),
    )
    .await?;
    Ok(())
}
