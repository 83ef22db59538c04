//! Fills the missing and outdated shards of a recovery from another backup of the same cluster.

use super::coverage::Coverage;
use super::directory::Backup;
use super::manifest::Manifest;
use super::{BackupError, unusable};
use crate::clock::Clock;
use crate::meta::{PolicyDocument, ShardSet};
use crate::raft::ShardState;
use crate::types::ShardId;

/// A plan to take from a source backup every shard that the target lacks or has an older copy of.
pub struct Fill<'a> {
    target: &'a mut Backup,
    source: &'a Backup,
    merged: Manifest,
    shards: Vec<ShardId>,
}

impl<'a> Fill<'a> {
    /// Compares the two backups. Writes nothing.
    ///
    /// # Errors
    /// [`BackupError::Unusable`] unless `source` is known to be a backup of the same cluster, or
    /// the one that the cluster was restored from, with the same name and shard count.
    pub fn plan(target: &'a mut Backup, source: &'a Backup) -> Result<Self, BackupError> {
        Self::new(target, source, false)
    }

    /// Like [`Fill::plan`], but accepts a backup whose cluster cannot be determined.
    ///
    /// # Errors
    /// [`BackupError::Unusable`] if the cluster names, cluster IDs or shard counts differ.
    pub fn plan_assuming_same_cluster(
        target: &'a mut Backup,
        source: &'a Backup,
    ) -> Result<Self, BackupError> {
        Self::new(target, source, true)
    }

    fn new(
        target: &'a mut Backup,
        source: &'a Backup,
        assume_same: bool,
    ) -> Result<Self, BackupError> {
        let (mut merged, other) = (target.manifest.clone(), &source.manifest);
        if other.cluster != merged.cluster || !numbers_shards_alike(&merged, other) {
            let why = format!(
                "this is a backup of cluster {:?} with {} shards; use one of cluster {:?} with {} \
                 shards in the same sets",
                other.cluster, other.shard_count, merged.cluster, merged.shard_count
            );
            return Err(unusable(&source.dir, why));
        }
        target.check_source(source, assume_same)?;
        merged.adopt_newer_policy(other.policy.as_ref(), &other.namings, &other.sets);
        merged.add_constants(&other.constants, &other.annex.sealed);
        merged.databases.extend(other.databases.clone());
        merged.annex.audit = merged.annex.audit.or(other.annex.audit.clone());
        // A restore from the source may already have issued fences of that epoch.
        merged.restored = merged.restored.max(other.restored);
        let (mut shards, needed) = (Vec::new(), merged.shard_ids());
        for (&shard, entry) in other.shards.iter().filter(|it| needed.contains(&ShardId(*it.0))) {
            match merged.shards.get_mut(&shard) {
                Some(own) if !supersedes(entry.state, own.state) => {
                    // With the same last write, a live backup adds how long the shard stayed idle.
                    if own.state.time == entry.state.time {
                        own.state.known_until = own.state.known_until.max(entry.state.known_until);
                    }
                }
                _ => {
                    merged.shards.insert(shard, entry.clone());
                    shards.push(ShardId(shard));
                }
            }
        }
        Ok(Self { target, source, merged, shards })
    }

    /// The shards that come from the source.
    pub fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// The target's coverage after the plan is applied.
    pub fn coverage(&self) -> Coverage {
        Coverage::of(&self.merged)
    }

    /// The target's policy after the plan is applied: the later of the two.
    pub fn policy(&self) -> Option<&PolicyDocument> {
        self.merged.policy.as_ref()
    }

    /// The previous key schemes of [`Self::policy`].
    pub fn former_namings(&self) -> bytes::Bytes {
        self.merged.namings.clone()
    }

    /// The shard sets of [`Self::policy`]; see [`Backup::shard_sets`].
    pub fn shard_sets(&self) -> &[ShardSet] {
        &self.merged.sets
    }

    /// The target's [sealed constants](Backup::sealed_constants) after the plan is applied.
    pub fn sealed_constants(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.merged.annex.sealed.iter().map(|(name, sealed)| (name.as_str(), &sealed[..]))
    }

    /// Copies the shards into the target's directory. Blocks.
    ///
    /// # Errors
    /// See [`BackupError`]; the target's manifest is replaced last, and atomically.
    pub fn apply(self, clock: &dyn Clock) -> Result<(), BackupError> {
        let Self { target, source, merged, shards } = self;
        // The finish time identifies a backup. It must not change when an interrupted restore is
        // repeated with the same arguments.
        if merged == target.manifest {
            return Ok(());
        }
        for shard in shards {
            target.copy_file(source, shard, &merged.shards[&shard.0])?;
        }
        if let Some(audit) = merged.annex.audit.as_ref()
            && target.manifest.annex.audit.is_none()
        {
            target.copy_file(source, ShardId::META, audit)?;
        }
        target.keep(Manifest { at: clock.wall(), ..merged })
    }
}

/// Whether a shard ID stands for the same keys in both. Within one cluster it always does.
fn numbers_shards_alike(one: &Manifest, other: &Manifest) -> bool {
    let sets = |it: &Manifest| {
        Vec::from_iter(it.sets.iter().map(|set| (set.name.clone(), set.shards.clone())))
    };
    let is_one_cluster = one.origin.zip(other.origin).is_some_and(|(a, b)| a.cluster == b.cluster);
    // A backup that was taken before the upgrade has no cluster ID; its source is checked later.
    let may_be_older = other.origin.is_none() && other.sets.is_empty();
    let restored = one.origin.is_some_and(|it| it.restored_from.is_some());
    match (sets(one), sets(other)) {
        (a, b) if a == b => one.shard_count == other.shard_count,
        _ => is_one_cluster || (may_be_older && !restored),
    }
}

/// Whether `candidate` is the newer copy of a shard. Log positions alone cannot decide: a backup
/// that is only assumed to be of this cluster can have the longer log.
fn supersedes(candidate: ShardState, current: ShardState) -> bool {
    let seen_until = candidate.time.max(candidate.known_until);
    candidate.position > current.position && seen_until >= current.known_until
}
