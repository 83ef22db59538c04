//! The meta group's replicated state: the metadata, the feature version and the policy chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use protocol::Timestamp;
use serde::{Deserialize, Serialize};

use super::chunks::{self, ChunkId, Chunks, chunk_id};
use super::databases::{DatabaseChange, Databases};
use super::{
    Annex, AnnexChange, Change, Constants, EndedScope, Entry, Extension, History, Hold, HoldChange,
    Layout, LayoutChange, LayoutProposal, MemberAddress, Meta, NamingsChange, PolicyDocument,
    Refusal, SetState, ShardSet,
};
use crate::codec::CodecError;
use crate::features;
use crate::types::ShardId;

/// Chunks of abandoned uploads are dropped when all chunks exceed this size. Replicas must agree on
/// it, so changing it needs a feature version.
const STORED_BYTES_MAX: usize = 128 << 20;

/// The most operations in [`Summary::journals`]. Replicas must agree on it too.
const JOURNALS_MAX: usize = 2000;

/// A command of the meta group. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MetaCommand {
    /// A change that carries its policy, if any, inline.
    Change(Change),
    /// Raises the feature version.
    Activate(u16),
    /// Stores a chunk for a later `ChunkedChange`.
    Stage(Bytes),
    /// A change whose policy has its text and terms in the listed chunks.
    ChunkedChange(Change, Vec<ChunkId>),
    /// A change that adds or moves a node, with the node's full address.
    AddressChange(Change, MemberAddress),
    /// Stores constants. Only a restore replaces existing ones.
    SetConstants { constants: Constants, replace: bool },
    /// Replaces the previous key schemes.
    Namings(NamingsChange),
    /// Changes shard sets, zones or healing.
    Layout(LayoutProposal),
    /// Changes the audit log, sealed constants or quarantine scopes.
    Annex(AnnexChange),
    /// Stops or allows all grants.
    Hold(HoldChange),
    /// Notes whether the handler of an operation keeps a journal.
    Journal(String, #[serde(serialize_with = "protocol::envelope::since::<9, _, _>")] bool),
    /// Changes what is known about the databases of required journals.
    Databases(#[serde(serialize_with = "protocol::envelope::since::<10, _, _>")] DatabaseChange),
    /// Notes that the backup with this ID has keys which this cluster lacks.
    StopBackup(#[serde(serialize_with = "protocol::envelope::since::<16, _, _>")] u64),
    /// Ends the quarantine of a scope, even if it was ended before the active policy. That policy
    /// may have given an open operation the requests of a closed one.
    EndScope(#[serde(serialize_with = "protocol::envelope::since::<17, _, _>")] EndedScope),
}

/// A log entry of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) at: Timestamp,
    /// The metadata version that the proposer saw.
    pub(crate) base: u64,
    pub(crate) command: MetaCommand,
}

protocol::envelope! { struct Proposal { at, base, command } }

/// The state without the contents of chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) feature_version: u16,
    /// A chunked policy has empty text and terms here.
    pub(crate) meta: Meta,
    /// The chunks of the active policy; empty if it is inline.
    pub(crate) active: Vec<ChunkId>,
    /// The chunks of the policy of a rename in progress.
    pub(crate) renaming: Vec<ChunkId>,
    pub(crate) extension: Extension,
    pub(crate) history: History,
    pub(crate) layout: Layout,
    pub(crate) annex: Annex,
    pub(crate) hold: Option<Hold>,
    /// Whether the handler of each operation was last seen to keep a journal.
    pub(crate) journals: BTreeMap<String, bool>,
    pub(crate) databases: Databases,
    /// The IDs of the backups that this cluster must not write to, oldest first.
    pub(crate) stopped_backups: Vec<u64>,
}

protocol::envelope! { struct Summary {
    feature_version, meta;
    1 @ 8 => active,
    2 @ 8 => renaming,
    3 @ 8 => extension,
    4 @ 8 => history,
    5 @ 8 => layout,
    6 @ 8 => annex,
    7 @ 8 => hold,
    8 @ 9 => journals,
    9 @ 10 => databases,
    10 @ 16 => stopped_backups,
}}

impl From<Meta> for Summary {
    fn from(meta: Meta) -> Self {
        Self {
            feature_version: features::BASELINE,
            meta,
            active: vec![],
            renaming: vec![],
            extension: Extension::default(),
            history: History::default(),
            layout: Layout::default(),
            annex: Annex::default(),
            hold: None,
            journals: BTreeMap::new(),
            databases: Databases::default(),
            stopped_backups: Vec::new(),
        }
    }
}

impl Summary {
    /// The chunks that every process needs: those of the policies and of the previous key schemes.
    pub(crate) fn chunk_ids(&self) -> BTreeSet<ChunkId> {
        self.active.iter().chain(&self.renaming).chain(&self.history.namings).copied().collect()
    }

    /// The chunks that the meta group keeps.
    fn kept_chunk_ids(&self) -> BTreeSet<ChunkId> {
        &self.chunk_ids() | &self.history.version_chunk_ids()
    }
}

/// The state at one log position. Dereferences to the complete metadata.
#[derive(Clone, Debug)]
pub(crate) struct MetaState {
    pub(crate) summary: Arc<Summary>,
    /// The chunks of the policies, and staged ones.
    pub(crate) chunks: Chunks,
    /// The metadata with its policies reassembled.
    pub(crate) meta: Arc<Meta>,
    /// The reassembled [`History::namings`].
    pub(crate) namings: Bytes,
    /// Every shard set, oldest first, whether or not the layout has ever changed.
    pub(crate) sets: Arc<[ShardSet]>,
}

/// The latest state that a process knows.
pub(crate) type SharedMetaState = Arc<Mutex<Arc<MetaState>>>;

impl Default for MetaState {
    fn default() -> Self {
        Meta::default().into()
    }
}

impl From<Meta> for MetaState {
    fn from(meta: Meta) -> Self {
        let summary = Arc::new(meta.clone().into());
        let sets = Layout::default().effective_sets(&meta);
        Self { summary, chunks: Chunks::new(), meta: Arc::new(meta), namings: Bytes::new(), sets }
    }
}

impl Deref for MetaState {
    type Target = Meta;

    fn deref(&self) -> &Meta {
        &self.meta
    }
}

impl MetaState {
    /// Builds the state that `summary` describes. Policies that `self` has are not decoded again.
    pub(crate) fn assemble(&self, summary: Summary, chunks: Chunks) -> Result<Self, CodecError> {
        let mut meta = summary.meta.clone();
        let renaming = meta.renaming.as_mut().map(|renaming| &mut renaming.policy);
        let policies = [(meta.policy.as_mut(), &summary.active), (renaming, &summary.renaming)];
        for (policy, ids) in policies {
            let Some(policy) = policy.filter(|_| !ids.is_empty()) else { continue };
            (policy.text, policy.terms) = match self.policy_of(ids) {
                Some(known) => (known.text.clone(), known.terms.clone()),
                None => chunks::join(ids, &chunks)?,
            };
        }
        let namings = match &summary.history.namings {
            ids if *ids == self.summary.history.namings => self.namings.clone(),
            ids => chunks::join_bytes(ids, &chunks)?,
        };
        let sets = summary.layout.effective_sets(&meta);
        Ok(Self { summary: Arc::new(summary), chunks, meta: Arc::new(meta), namings, sets })
    }

    /// The set that a shard belongs to; `None` once it is dropped.
    pub(crate) fn set_of(&self, shard: u16) -> Option<&ShardSet> {
        self.sets.iter().find(|set| set.shards.binary_search(&ShardId(shard)).is_ok())
    }

    /// The sets that requests use, unless they are those that the cluster was created with.
    pub(crate) fn changed_sets(&self) -> Vec<ShardSet> {
        let is_changed = !self.summary.layout.sets.is_empty();
        self.sets.iter().filter(|set| is_changed && set.is_serving()).cloned().collect()
    }

    fn policy_of(&self, ids: &[ChunkId]) -> Option<&PolicyDocument> {
        let renaming = self.meta.renaming.as_ref().filter(|_| self.summary.renaming == ids);
        let active = self.meta.policy.as_ref().filter(|_| self.summary.active == ids);
        active.or(renaming.map(|renaming| &renaming.policy))
    }

    /// Returns the state after a log entry. Activation and staging do not advance
    /// [`Meta::version`].
    pub(crate) fn after(&self, proposal: Proposal) -> Result<Self, Refusal> {
        let Proposal { at, base, command } = proposal;
        match command {
            MetaCommand::Change(change) => self.with_change(&Entry { at, base, change }, vec![]),
            MetaCommand::Activate(version) => self.with_feature_version(base, version),
            _ if self.summary.feature_version < features::LARGE_POLICIES => Err(Refusal::TooLong),
            MetaCommand::Stage(chunk) => self.with_chunk(base, chunk),
            MetaCommand::ChunkedChange(change, ids) => {
                self.with_change(&Entry { at, base, change }, ids)
            }
            MetaCommand::AddressChange(change, address) => {
                let entry = Entry { at, base, change };
                let mut next = self.with_change(&entry, vec![])?;
                let extension = &mut Arc::make_mut(&mut next.summary).extension;
                extension.set_address(&entry.change, Some(address));
                Ok(next)
            }
            MetaCommand::SetConstants { mut constants, replace } => {
                let mut summary = Summary::clone(&self.summary);
                constants.retain(|name, _| replace || !summary.annex.sealed.contains_key(name));
                summary.annex.sealed.retain(|name, _| !constants.contains_key(name));
                summary.extension.set_constants(&mut summary.meta, constants, replace)?;
                self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
            }
            MetaCommand::Namings(change) => self.with_namings(at, base, change),
            MetaCommand::Layout(proposal) => self.with_layout(at, base, proposal),
            MetaCommand::Hold(change) => {
                let mut summary = Summary::clone(&self.summary);
                summary.apply_hold(change)?;
                self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
            }
            _ if self.version == 0 => Err(Refusal::State),
            MetaCommand::Journal(operation, has_journal) => {
                self.with_journal(operation, has_journal)
            }
            MetaCommand::Databases(change) => self.with_databases(at, change),
            MetaCommand::StopBackup(id) => self.with_stopped_backup(id),
            MetaCommand::EndScope(scope) => {
                let mut summary = Summary::clone(&self.summary);
                summary.end_scope_under_active_policy(scope)?;
                self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
            }
            MetaCommand::Annex(change) => {
                let mut summary = Summary::clone(&self.summary);
                summary.apply_annex(base, change)?;
                self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
            }
        }
    }

    fn with_databases(&self, at: Timestamp, change: DatabaseChange) -> Result<Self, Refusal> {
        let mut summary = Summary::clone(&self.summary);
        summary.databases.apply(at, change);
        summary.meta.version += u64::from(summary.databases != self.summary.databases);
        self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
    }

    fn with_stopped_backup(&self, id: u64) -> Result<Self, Refusal> {
        let mut summary = Summary::clone(&self.summary);
        if summary.stop_backup(id) {
            summary.meta.version += 1;
        }
        self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
    }

    fn with_journal(&self, operation: String, has_journal: bool) -> Result<Self, Refusal> {
        let mut summary = Summary::clone(&self.summary);
        if summary.journals.len() >= JOURNALS_MAX && !summary.journals.contains_key(&operation) {
            summary.journals.pop_first();
        }
        let is_news = summary.journals.insert(operation, has_journal) != Some(has_journal);
        summary.meta.version += u64::from(is_news);
        self.assemble(summary, self.chunks.clone()).map_err(|_| Refusal::State)
    }

    fn with_layout(&self, at: Timestamp, base: u64, new: LayoutProposal) -> Result<Self, Refusal> {
        let is_first = matches!(new.change, LayoutChange::Found { .. });
        if self.summary.feature_version < features::SHARD_SETS || (self.version == 0) != is_first {
            return Err(Refusal::State);
        }
        if base > self.version {
            return Err(Refusal::Stale(self.version));
        }
        let state = match (new.namings, &new.change) {
            (Some(namings), _) => self.with_namings(at, base, namings)?,
            (None, LayoutChange::Zones { addition: Some((change, address)), .. }) => {
                let command = match (Change::clone(change), address.clone()) {
                    (change, Some(address)) => MetaCommand::AddressChange(change, address),
                    (change, None) => MetaCommand::Change(change),
                };
                self.after(Proposal { at, base, command })?
            }
            (None, _) => self.clone(),
        };
        let is_behind_barrier = self.renaming.is_some() && state.renaming.is_none();
        let mut summary = Summary::clone(&state.summary);
        if !matches!(new.change, LayoutChange::Healing(_)) {
            // A home that the new policy removes keeps the region that the old one preferred.
            summary.layout.sets = self.sets.to_vec();
        }
        summary.layout.apply(&mut summary.meta, at, base, new.change, is_behind_barrier)?;
        state.assemble(summary, state.chunks.clone()).map_err(|_| Refusal::State)
    }

    fn with_namings(&self, at: Timestamp, base: u64, new: NamingsChange) -> Result<Self, Refusal> {
        let (mut summary, mut chunks) = (Summary::clone(&self.summary), self.chunks.clone());
        if summary.feature_version < features::FORMER_NAMINGS {
            return Err(Refusal::State);
        }
        chunks.extend(new.chunks.into_iter().map(|chunk| (chunk_id(&chunk), chunk)));
        let changed = self.policy_changed.max(summary.history.changed);
        let replaced = std::mem::replace(&mut summary.history.namings, new.namings);
        (summary.history.progress, summary.history.changed) = (new.progress, self.version + 1);
        if let Some((change, ids)) = new.change {
            return self.changed(summary, chunks, &Entry { at, base, change }, ids);
        }
        if base < changed {
            return Err(Refusal::Stale(changed));
        }
        if self.renaming.is_some() {
            return Err(Refusal::Renaming);
        }
        summary.meta.version += 1;
        // Staged chunks stay: they may belong to the upload of a policy.
        let kept = summary.kept_chunk_ids();
        chunks.retain(|id, _| kept.contains(id) || !replaced.contains(id));
        self.assemble(summary, chunks).map_err(|_| Refusal::Stale(self.version))
    }

    fn with_feature_version(&self, base: u64, version: u16) -> Result<Self, Refusal> {
        // A node that the proposer did not poll may have joined.
        if base < self.places_changed {
            return Err(Refusal::Stale(self.places_changed));
        }
        let mut next = self.clone();
        Arc::make_mut(&mut next.summary).feature_version =
            version.max(self.summary.feature_version);
        Ok(next)
    }

    fn with_chunk(&self, base: u64, chunk: Bytes) -> Result<Self, Refusal> {
        if base < self.policy_changed {
            return Err(Refusal::Stale(self.policy_changed));
        }
        let mut next = self.clone();
        if next.chunks.values().map(Bytes::len).sum::<usize>() > STORED_BYTES_MAX {
            next.drop_staged();
        }
        next.chunks.insert(chunk_id(&chunk), chunk);
        Ok(next)
    }

    fn with_change(&self, entry: &Entry, ids: Vec<ChunkId>) -> Result<Self, Refusal> {
        self.changed(Summary::clone(&self.summary), self.chunks.clone(), entry, ids)
    }

    /// Applies `entry` to `summary` and `chunks`, which are this state's but for the namings.
    fn changed(
        &self,
        mut summary: Summary,
        mut chunks: Chunks,
        entry: &Entry,
        ids: Vec<ChunkId>,
    ) -> Result<Self, Refusal> {
        summary.meta.apply(entry)?;
        match &entry.change {
            Change::Place { shard, replicas } => {
                // Until a group has started, its placement is the only record of its first members.
                let set = self.set_of(*shard).filter(|set| set.state != SetState::Starting);
                // The proposer may not have seen the policy that confined the shard.
                if set.is_none() || !self.may_host(*shard, replicas) {
                    return Err(Refusal::Placement);
                }
            }
            // A new cluster's shards start on every initial member, and must take no record there.
            Change::Policy(_) | Change::Rename(_)
                if self.policy.is_none() && !self.is_confinement_complete() =>
            {
                return Err(Refusal::State);
            }
            Change::Remove { node } => {
                summary.layout.zones.remove(node);
                summary.layout.healing.forget(*node);
            }
            _ => {}
        }
        summary.extension.set_address(&entry.change, None);
        if summary.feature_version >= features::FORMER_NAMINGS
            && matches!(entry.change, Change::Policy(_) | Change::Renamed)
            && let Some(mut replaced) = self.summary.meta.policy.clone()
        {
            let mut ids = summary.active.clone();
            if ids.is_empty() {
                let inline = chunks::split(&mut replaced);
                ids.extend(inline.iter().map(|(id, _)| id));
                chunks.extend(inline);
            }
            summary.history.push_version(replaced, ids, &chunks);
        }
        match entry.change {
            Change::Found { .. } | Change::Policy(_) => summary.active = ids,
            Change::Rename(_) => summary.renaming = ids,
            Change::Renamed => summary.active = std::mem::take(&mut summary.renaming),
            Change::KeepNames => summary.renaming.clear(),
            _ => {}
        }
        // Staged chunks may have been dropped; the proposer must then upload them again.
        let mut next = self.assemble(summary, chunks).map_err(|_| Refusal::Stale(self.version))?;
        if next.policy_changed != self.policy_changed {
            // Every other upload now has a stale base.
            next.drop_staged();
        }
        Ok(next)
    }

    fn drop_staged(&mut self) {
        let used = self.summary.kept_chunk_ids();
        self.chunks.retain(|id, _| used.contains(id));
    }
}

#[cfg(test)]
mod tests;
