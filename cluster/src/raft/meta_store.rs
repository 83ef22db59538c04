//! Stores the meta group's state: the summary in the group's head, and each policy chunk and
//! audit entry as a record, so that a log entry rewrites none of them and snapshots stream them.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::head::{Head, MetaHead};
use super::record_store::{ApplyError, PendingRecords};
use crate::codec::{self, CodecError, Encoding, Enveloped};
use crate::features;
use crate::meta::chunks::{ChunkId, Chunks};
use crate::meta::{AnnexChange, ChangeOutcome, MetaCommand, MetaState, Proposal, Summary};
use crate::storage::records::ShardRecords;

/// The meta group's head. The list names every stored chunk.
pub(crate) type SummaryHead = Head<(Summary, Vec<ChunkId>)>;

/// The feature version is part of the state, so every replica chooses the same encoding.
pub(super) fn encode_head(head: Head<&MetaState>) -> Vec<u8> {
    let encoding = match head.machine.summary.feature_version {
        ..features::ENVELOPES => Encoding::Untagged,
        _ => Encoding::Envelope,
    };
    let head: SummaryHead =
        head.map(|state| (Summary::clone(&state.summary), state.chunks.keys().copied().collect()));
    head.encode_as(encoding)
}

pub(super) fn decode_head(stored: Option<&[u8]>) -> Result<SummaryHead, CodecError> {
    match stored {
        Some(bytes) => Enveloped::decode(bytes),
        None => Ok(MetaHead::default().map(|meta| (meta.into(), Vec::new()))),
    }
}

/// Reads the state that `head` describes.
pub(super) fn load(head: SummaryHead, records: &ShardRecords) -> Result<MetaState, ApplyError> {
    let (summary, ids) = head.machine;
    require_supported(&summary)?;
    let mut chunks = Chunks::new();
    for id in ids {
        let stored = records.get(&id)?.ok_or(CodecError::Invalid("the list of policy chunks"))?;
        chunks.insert(id, codec::decode::<Bytes>(codec::POLICY_CHUNK, &stored)?);
    }
    Ok(MetaState::default().assemble(summary, chunks)?)
}

/// Applies a log entry to `state`, and adds the chunks that it stores or drops to `pending`.
pub(super) fn apply(
    state: &watch::Sender<Arc<MetaState>>,
    pending: &mut PendingRecords,
    entry: &[u8],
) -> Result<ChangeOutcome, ApplyError> {
    let (before, proposal) = (state.borrow().clone(), Proposal::decode(entry)?);
    if let MetaCommand::Annex(AnnexChange::Audit(entries)) = &proposal.command {
        entries.iter().for_each(|(id, entry)| pending.set_audit_entry(*id, entry.as_ref()));
        return Ok(Ok(before.version));
    }
    let after = match before.after(proposal) {
        Ok(after) => after,
        Err(refusal) => return Ok(Err(refusal)),
    };
    require_supported(&after.summary)?;
    for id in before.chunks.keys().filter(|id| !after.chunks.contains_key(*id)) {
        pending.remove_chunk(id);
    }
    for (id, chunk) in after.chunks.iter().filter(|(id, _)| !before.chunks.contains_key(*id)) {
        pending.put_chunk(id, chunk);
    }
    let version = after.version;
    state.send_replace(Arc::new(after));
    Ok(Ok(version))
}

/// Stops a node that was downgraded below the active feature version.
fn require_supported(summary: &Summary) -> Result<(), ApplyError> {
    if summary.feature_version > features::SUPPORTED {
        return Err(ApplyError::FeatureVersion(summary.feature_version));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use protocol::Timestamp;

    use super::super::snapshot::SnapshotData;
    use super::*;
    use crate::meta::{Change, Meta, PolicyDocument, chunks};
    use crate::storage::records::Records;
    use crate::types::ShardId;

    #[test]
    fn a_snapshot_carries_the_feature_version_and_a_chunked_policy() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let stores = folders.each_ref().map(|folder| Records::open(folder.path()).unwrap());
        let [leader, follower] = stores.each_ref().map(|store| store.shard(ShardId::META));
        let text: String = (0..400_000).map(|number| number.to_string()).collect();
        let mut policy = PolicyDocument { text: text.clone(), ..PolicyDocument::default() };
        let (ids, parts): (Vec<_>, Vec<_>) = chunks::split(&mut policy).into_iter().unzip();
        let mut commands = vec![MetaCommand::Activate(features::LARGE_POLICIES)];
        commands.extend(parts.into_iter().map(MetaCommand::Stage));
        commands.push(MetaCommand::ChunkedChange(Change::Policy(policy), ids));
        let state = watch::Sender::new(Arc::new(Meta { version: 1, ..Meta::default() }.into()));
        let mut pending = PendingRecords::new(&leader);
        for command in commands {
            let entry = Proposal { at: Timestamp::default(), base: 1, command }.encode();
            apply(&state, &mut pending, &entry).unwrap().unwrap();
        }
        let state = state.borrow().clone();
        pending.commit(encode_head(MetaHead::default().map(|_| &*state))).unwrap();

        let snapshot = SnapshotData::View(leader.view().unwrap());
        snapshot.into_received(&follower).unwrap().install().unwrap();
        let head = decode_head(follower.meta().unwrap().as_deref()).unwrap();
        let installed = load(head, &follower).unwrap();
        assert_eq!(installed.summary.feature_version, features::LARGE_POLICIES);
        assert!(installed.policy.as_ref().unwrap().text == text);
    }

    #[test]
    fn the_head_keeps_its_released_format_until_a_feature_version_is_active() {
        let state = MetaState::default();
        let encoded = encode_head(MetaHead::default().map(|_| &state));
        assert_eq!(encoded, codec::encode(codec::META, &MetaHead::default()));
    }

    #[test]
    fn a_directory_with_a_newer_feature_version_is_refused() {
        let mut state = MetaState::default();
        Arc::make_mut(&mut state.summary).feature_version = features::SUPPORTED + 1;
        let encoded = encode_head(MetaHead::default().map(|_| &state));
        let folder = tempfile::tempdir().unwrap();
        let records = Records::open(folder.path()).unwrap();
        let loaded = load(decode_head(Some(&encoded)).unwrap(), &records.shard(ShardId::META));
        assert!(matches!(loaded, Err(ApplyError::FeatureVersion(_))));
    }
}
