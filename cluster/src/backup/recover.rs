//! Builds a backup from stopped nodes' data after a permanent loss of quorum.

use std::sync::Arc;

use protocol::Timestamp;

use super::directory::Backup;
use super::manifest::ShardEntry;
use super::origin::Origin;
use super::{BackupError, Progress, unusable};
use crate::clock::Clock;
use crate::config::NodeConfig;
use crate::meta::AuditId;
use crate::raft::{RecoveredShard, salvaged_audit, salvaged_meta};
use crate::runtime::random;
use crate::storage::disk::OsDisk;
use crate::storage::identity::{ClusterId, Directory};
use crate::storage::records::Records;
use crate::storage::wal::{Wal, WalOptions};
use crate::types::ShardId;

/// Copies the node's shards into `backup` if they are newer than its copies. The node must be
/// stopped. Opening its data directory may migrate or compact it, so pass a copy. Blocks.
///
/// A node may hold only some of the shards: check [`Backup::coverage`] afterwards.
///
/// # Errors
/// See [`BackupError`]. [`BackupError::Unusable`] if `backup` is of another cluster.
pub fn recover(
    config: &NodeConfig,
    clock: &Arc<dyn Clock>,
    backup: &mut Backup,
) -> Result<Progress, BackupError> {
    if !config.data_dir.exists() {
        return Err(BackupError::Node(format!("{} does not exist", config.data_dir.display())));
    }
    let directory = Directory::open(
        &config.data_dir,
        &config.cluster,
        config.id,
        config.shards,
        random::draw(),
    )?;
    let Some(formation) = directory.formation() else {
        return Err(BackupError::Node("the node has not joined a cluster".to_owned()));
    };
    let options = WalOptions::new(config.data_dir.join("wal"), false);
    let wal = Wal::open(Arc::new(OsDisk), options).map_err(crate::error::StartError::from)?;
    let records = Records::open(&config.data_dir.join("records"))?;
    let recovered = copy(config, &directory, formation.cluster, &wal, &records, clock, backup);
    wal.close();
    recovered
}

/// Under another shard count, the same shard number covers other keys.
fn check_shard_count(backup: &Backup, shards: u16) -> Result<(), BackupError> {
    let existing = backup.manifest.shard_count;
    if existing == shards {
        return Ok(());
    }
    let why = format!(
        "it holds a backup with {existing} shards, but cluster.shards is {shards}; use an empty \
         directory"
    );
    Err(unusable(&backup.dir, why))
}

/// Replaces `audit` if the node has a newer log.
fn copy_audit_log(
    wal: &Wal,
    records: &Records,
    backup: &Backup,
    audit: &mut Option<ShardEntry>,
) -> Result<(), BackupError> {
    let held = salvaged_audit(&wal.shard(ShardId::META), &records.shard(ShardId::META))?;
    let state = held.state;
    if audit.as_ref().is_some_and(|known| known.state.position >= state.position) {
        return Ok(());
    }
    let mut file = backup.write(ShardId::META)?;
    held.each_chunk(|chunk| {
        let entries = chunk.entries.iter().filter(|(name, _)| AuditId::from_name(name).is_some());
        file.add_entries(entries.cloned().collect())
    })?;
    *audit = Some(file.finish(state)?).filter(|file| file.records > 0).or(audit.take());
    Ok(())
}

fn copy(
    config: &NodeConfig,
    directory: &Directory,
    cluster: ClusterId,
    wal: &Wal,
    records: &Records,
    clock: &Arc<dyn Clock>,
    backup: &mut Backup,
) -> Result<Progress, BackupError> {
    let mut manifest = backup.manifest.clone();
    let metadata = salvaged_meta(&wal.shard(ShardId::META), &records.shard(ShardId::META))?;
    let (origin, sets) = (Origin::new(cluster, &metadata), metadata.changed_sets());
    if sets.is_empty() && manifest.sets.is_empty() {
        directory.check_shards(config.shards)?;
        check_shard_count(backup, config.shards)?;
    }
    backup.check_recovery(origin, metadata.policy.as_ref())?;
    // This node may have missed the restore that another survivor knows of.
    manifest.origin = manifest.origin.filter(|it| it.restored_from.is_some()).or(Some(origin));
    manifest.adopt_newer_policy(metadata.policy.as_ref(), &metadata.namings, &sets);
    manifest.constants.extend(metadata.summary.extension.constants.clone());
    manifest.databases.extend(metadata.summary.databases.seen.clone());
    manifest.add_constants(&Default::default(), &metadata.summary.annex.sealed);
    copy_audit_log(wal, records, backup, &mut manifest.annex.audit)?;
    let mut progress = Progress::default();
    for shard in manifest.shard_ids() {
        let held = RecoveredShard::of(shard, &wal.shard(shard), &records.shard(shard))?;
        let (state, extension) = (held.state, held.extension.clone());
        if state.is_filling {
            return Err(BackupError::Filling(shard));
        }
        // A replica that is being added or removed and has no writes says nothing about its shard.
        let is_placed_here = metadata.shards.get(usize::from(shard.0)).is_some_and(|placement| {
            placement.replicas.contains(&config.id) && placement.goal().contains(&config.id)
        });
        if state.is_blank() || (state.time == Timestamp::ZERO && !is_placed_here) {
            continue;
        }
        let known = manifest.shards.get(&shard.0).map(|known| known.state.position);
        if known >= Some(state.position) {
            progress.unchanged += 1;
            continue;
        }
        let mut file = backup.write(shard)?;
        held.each_chunk(|chunk| {
            let mut bytes = Vec::new();
            chunk.encode_into(&mut bytes);
            file.add(&bytes, &chunk.entries)
        })?;
        let kept =
            ShardEntry { extension, ..file.finish(state.without_future_time(clock.wall()))? };
        progress.shards += 1;
        progress.records += kept.records;
        manifest.shards.insert(shard.0, kept);
    }
    manifest.at = clock.wall();
    backup.keep(manifest)?;
    Ok(progress)
}
