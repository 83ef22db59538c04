//! Exports a shard for a backup, from a running replica or a stopped node.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use protocol::Timestamp;
use protocol::lease::{FORGET_WAIT, MAX_CLOCK_SKEW};
use protocol::machine::ShardExtension;
use serde::{Deserialize, Serialize};

use super::head::ShardMeta;
use super::record_store::{ApplyError, PendingRecords};
use super::snapshot::CHUNK_BYTES;
use super::state_machine::StateMachine;
use super::{LeaderRead, Stopped, meta_store, wire};
use crate::codec::{self, Enveloped};
use crate::meta::{LayoutChange, MetaCommand, MetaState, Proposal};
use crate::runtime::task;
use crate::storage::records::{Chunk, RecordsView, ShardRecords};
use crate::storage::wal::ShardLog;
use crate::types::ShardId;

/// The end of a shard's log. If either of two replicas has every committed entry, the one with the
/// greater position does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    /// The restore epoch.
    pub(crate) epoch: u8,
    /// The term of the last entry.
    pub(crate) term: u64,
    /// Its index.
    pub(crate) index: u64,
}

/// A shard's state, excluding its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardState {
    /// The log position.
    pub(crate) position: LogPosition,
    /// The number of fences issued.
    pub(crate) grants: u64,
    /// Shard time.
    pub(crate) time: Timestamp,
    /// Shard time up to which every key is known; in quarantine, that of the backup that the shard
    /// was restored from.
    pub(crate) known_until: Timestamp,
    /// Whether it is in quarantine.
    pub(crate) in_quarantine: bool,
    /// Whether the shard is closed for a restore.
    pub(crate) is_filling: bool,
}

impl ShardState {
    /// Stands for the meta group at `index`.
    pub(crate) fn at(index: u64) -> Self {
        Self { position: LogPosition { index, ..LogPosition::default() }, ..Self::default() }
    }

    /// Decodes a stored head; `None` yields a new shard's state.
    pub(super) fn of(meta: Option<&[u8]>) -> Result<(Self, ShardExtension), ApplyError> {
        let meta = ShardMeta::decode(meta)?;
        let (term, index) = meta.last_applied();
        let machine = meta.machine.machine;
        let quarantine = machine.quarantine;
        let state = Self {
            position: LogPosition { epoch: machine.epoch, term, index },
            grants: machine.grants,
            time: machine.time,
            known_until: quarantine.map_or(machine.time, |it| it.known_until),
            in_quarantine: quarantine.is_some(),
            is_filling: quarantine.is_some_and(|it| !it.open),
        };
        Ok((state, meta.machine.extension))
    }

    /// Whether this is the state of a replica that never received an entry from a leader.
    pub(crate) fn is_blank(&self) -> bool {
        self.position.index == 0 && self.known_until == Timestamp::ZERO
    }

    /// Advances `known_until` on a leader, because an idle shard's time is old. Leaves a margin in
    /// case another leader was elected shortly before `now`.
    pub(crate) fn vouched_for(self, now: Timestamp) -> Self {
        let vouched = now.minus(FORGET_WAIT).filter(|_| !self.in_quarantine);
        Self { known_until: self.known_until.max(vouched.unwrap_or_default()), ..self }
    }

    /// Forgets a `known_until` that is after `now`. It does not show when the last write was.
    pub(crate) fn without_future_time(self, now: Timestamp) -> Self {
        let is_future = self.known_until > now.plus(MAX_CLOCK_SKEW.times(2));
        Self { known_until: if is_future { Timestamp::ZERO } else { self.known_until }, ..self }
    }
}

impl LeaderRead<'_> {
    /// A point-in-time view of the shard.
    ///
    /// # Errors
    /// When the record store cannot be read.
    pub(crate) async fn image(
        &self,
    ) -> Result<((ShardState, ShardExtension), RecordsView), Stopped> {
        let records = self.replica().records.clone();
        let image = task::blocking(move || {
            let view = records.view()?;
            Ok::<_, ApplyError>((ShardState::of(view.meta())?, view))
        });
        image.await.map_err(|_| Stopped)?.map_err(|error| {
            tracing::error!(shard = self.replica().shard.0, %error, "records cannot be read");
            Stopped
        })
    }
}

/// A stopped node's records for one shard, with its remaining log entries applied.
///
/// Uncommitted entries are included. What they report, that work completed or never started, is
/// true either way, and the quarantine guards later decisions.
pub(crate) struct RecoveredShard {
    pub(crate) state: ShardState,
    pub(crate) extension: ShardExtension,
    view: RecordsView,
    changed: BTreeMap<Bytes, Option<Bytes>>,
}

impl RecoveredShard {
    /// Recovers the shard without writing.
    pub(crate) fn of(
        shard: ShardId,
        log: &ShardLog,
        records: &ShardRecords,
    ) -> Result<Self, ApplyError> {
        let mut machine = StateMachine::open(shard, records.clone())?;
        let mut pending = PendingRecords::new(records);
        replay(&mut machine, &mut pending, log)?;
        let (state, extension) = ShardState::of(Some(&machine.meta()))?;
        Ok(Self { state, extension, view: records.view()?, changed: pending.into_changes() })
    }

    /// Hands out the records in chunks.
    pub(crate) fn each_chunk<E: From<ApplyError>>(
        mut self,
        mut take: impl FnMut(&Chunk) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = None;
        loop {
            let mut chunk =
                self.view.chunk(cursor.as_ref(), CHUNK_BYTES).map_err(ApplyError::from)?;
            chunk.entries.retain_mut(|(name, record)| match self.changed.remove(name) {
                Some(Some(newer)) => {
                    *record = newer;
                    true
                }
                Some(None) => false,
                None => true,
            });
            take(&chunk)?;
            cursor = chunk.next;
            if cursor.is_none() {
                break;
            }
        }
        let new = self.changed.into_iter().filter_map(|(name, record)| Some((name, record?)));
        for entry in new {
            take(&Chunk { entries: vec![entry], next: None })?;
        }
        Ok(())
    }
}

/// Recovers the cluster metadata from a stopped node.
pub(crate) fn salvaged_meta(
    log: &ShardLog,
    records: &ShardRecords,
) -> Result<MetaState, ApplyError> {
    let mut machine = StateMachine::open(ShardId::META, records.clone())?;
    replay(&mut machine, &mut PendingRecords::new(records), log)?;
    let metadata = machine.meta_group().expect("the meta group has a meta");
    let meta = metadata.borrow().clone();
    Ok(MetaState::clone(&meta))
}

/// Recovers the meta group's records, among them the audit log, from a stopped node.
pub(crate) fn salvaged_audit(
    log: &ShardLog,
    records: &ShardRecords,
) -> Result<RecoveredShard, ApplyError> {
    let mut machine = StateMachine::open(ShardId::META, records.clone())?;
    let mut pending = PendingRecords::new(records);
    replay(&mut machine, &mut pending, log)?;
    let (state, extension) = (ShardState::at(machine.shard_position().index), Default::default());
    Ok(RecoveredShard { state, extension, view: records.view()?, changed: pending.into_changes() })
}

/// Whether the meta group's replica has a change of shard sets or zones, applied or not. Reads no
/// policy.
pub(crate) fn has_layout(log: &ShardLog, records: &ShardRecords) -> Result<bool, ApplyError> {
    if !meta_store::decode_head(records.meta()?.as_deref())?.machine.0.layout.sets.is_empty() {
        return Ok(true);
    }
    for (_, bytes) in log.read(0, u64::MAX, usize::MAX) {
        if let openraft::EntryPayload::Normal(body) = wire::decode_entry(bytes)?.payload
            && let Some(codec::LAYOUT_PROPOSAL | codec::ENVELOPE) = codec::version_of(&body.bytes)
            && let MetaCommand::Layout(proposal) = Proposal::decode(&body.bytes)?.command
            && !matches!(proposal.change, LayoutChange::Healing(_))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Applies the entries after the machine's applied position.
fn replay(
    machine: &mut StateMachine,
    pending: &mut PendingRecords,
    log: &ShardLog,
) -> Result<(), ApplyError> {
    let from = machine.position().shard_position().index;
    let from = if machine.has_applied() { from + 1 } else { 0 };
    for (expected, (index, bytes)) in (from..).zip(log.read(from, u64::MAX, usize::MAX)) {
        // Entries after a gap would make the shard look complete up to their time.
        if index != expected {
            break;
        }
        let entry = wire::decode_entry(bytes)?;
        machine.apply_entry(pending, entry.log_id(), &entry.payload)?;
    }
    Ok(())
}
