//! Copies the audit log into a backup directory, and restores it from there.

use std::time::{Duration, Instant};

use super::directory::Backup;
use super::manifest::ShardEntry;
use super::{BackupError, of, unusable};
use crate::client::Client;
use crate::clock;
use crate::codec;
use crate::meta::AuditId;
use crate::raft::ShardState;
use crate::router::shard_commands::persist;
use crate::types::ShardId;

const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The entries that one log entry restores.
const BATCH: usize = 128;

/// Copies the audit log of a running cluster; `None` if it is empty.
pub(super) async fn take(
    client: &Client,
    backup: &Backup,
) -> Result<Option<ShardEntry>, BackupError> {
    let (mut file, mut after) = (None, None);
    loop {
        let read = |until| client.records_after(ShardId::META, after.clone(), 0, 1 << 20, until);
        let page = persist(soon(), read).await.map_err(of(ShardId::META))?;
        let Some((last, _)) = page.entries.last() else { break };
        after = Some(last.clone());
        let file = match &mut file {
            Some(file) => file,
            None => file.insert(backup.write(ShardId::META)?),
        };
        file.add_entries(page.entries)?;
    }
    // Any recovered copy counts as newer.
    file.map(|file| file.finish(ShardState::at(0))).transpose()
}

/// Adds the backup's entries to the cluster's. Idempotent.
pub(super) async fn restore(client: &Client, backup: &Backup) -> Result<(), BackupError> {
    let Some(file) = &backup.manifest.annex.audit else { return Ok(()) };
    let mut chunks = backup.chunks(file)?;
    while let Some(stored) = chunks.next_stored()? {
        for batch in stored.chunks(BATCH) {
            let entries = batch.iter().map(|(name, stored)| {
                let entry = codec::decode(codec::AUDIT_ENTRY, stored).ok()?;
                Some((AuditId::from_name(name)?, Some(entry)))
            });
            let entries: Option<Vec<_>> = entries.collect();
            let entries = entries.ok_or_else(|| unusable(&backup.dir, "damaged audit log"))?;
            let written = persist(soon(), |until| client.write_audit(entries.clone(), until)).await;
            let outcome = written.map_err(of(ShardId::META))?;
            outcome.map_err(|refusal| unusable(&backup.dir, format!("audit log: {refusal}")))?;
        }
    }
    Ok(())
}

fn soon() -> Instant {
    clock::now() + STEP_TIMEOUT
}
