//! The protocol's records over the node's record store.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use foldhash::fast::RandomState;
use protocol::machine::LogEntry;
use protocol::{Command, Record, RecordName, RecordStore};

use super::indeterminate::Transitions;
use super::record_index::IndexEntry;
use crate::codec::{self, CodecError, Encoding, Enveloped};
use crate::meta::AuditId;
use crate::storage::records::{
    Derived, Probe, Records, RecordsError, ShardRecords, Share, Slice, Tally, WriteBatch, joined,
};

/// Why records could not be read or written. It stops the replica.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error("record store: {0}")]
    Records(#[from] RecordsError),
    #[error("stored record: {0}")]
    Codec(#[from] CodecError),
    #[error("the cluster uses feature version {0}; upgrade this node's oncegate binary")]
    FeatureVersion(u16),
    #[error("storage task: {0}")]
    Task(#[from] tokio::task::JoinError),
}

/// The records of one shard as they will be once the entries of one `apply` call are written.
///
/// Buffers changes, so that they and the resulting log position are written in one batch.
pub(super) struct PendingRecords {
    records: ShardRecords,
    /// The encoded records that were changed or preloaded; `None` if absent.
    known: HashMap<RecordName, Option<Slice>, RandomState>,
    batch: WriteBatch,
    bytes: usize,
    pub(super) transitions: Transitions,
    /// Whether a command may have erased or forgotten a response.
    pub(super) erases: bool,
    /// That of the entry being applied, so that every replica stores the same bytes.
    encoding: Encoding,
    /// Where each record is encoded, before it moves to an allocation of its own size.
    scratch: Vec<u8>,
}

impl PendingRecords {
    pub(super) fn new(records: &ShardRecords) -> Self {
        let (batch, transitions) = (records.batch(), Transitions::default());
        let (records, known) = (records.clone(), HashMap::default());
        Self {
            records,
            known,
            batch,
            bytes: 0,
            transitions,
            erases: false,
            encoding: Encoding::Untagged,
            scratch: Vec::with_capacity(1024),
        }
    }

    /// Decodes the entry that is applied next.
    pub(super) fn begin_entry(&mut self, bytes: &[u8]) -> Result<LogEntry, CodecError> {
        let entry = LogEntry::decode(bytes)?;
        let erases = |it: &Command| matches!(it, Command::Forget { .. } | Command::Erase { .. });
        self.erases |= entry.batch.commands.iter().any(erases);
        self.encoding = Encoding::of(bytes);
        Ok(entry)
    }

    /// Loads the records of `commands` from memory. Returns `false` if one needs a disk read.
    pub(super) fn preload(&mut self, commands: &[Command]) -> bool {
        self.known.reserve(commands.len());
        self.batch.reserve(commands.len());
        for name in commands.iter().map(Command::name).filter(|name| !name.is_too_long()) {
            if let Entry::Vacant(entry) = self.known.entry(name.clone()) {
                let Probe::Known(record) = self.records.probe(name.as_bytes()) else {
                    return false;
                };
                entry.insert(record);
            }
        }
        true
    }

    /// The records as they would be written, without writing them; `None`: removed.
    pub(super) fn into_changes(self) -> BTreeMap<Bytes, Option<Bytes>> {
        let bytes = |name: RecordName| Bytes::copy_from_slice(name.as_bytes());
        let known = self.known.into_iter();
        known.map(|(name, record)| (bytes(name), record.map(Bytes::from_owner))).collect()
    }

    /// Stores a new policy chunk of the meta group.
    pub(super) fn put_chunk(&mut self, id: &[u8], chunk: &Bytes) {
        self.bytes += chunk.len();
        self.batch.put(id, codec::encode(codec::POLICY_CHUNK, chunk));
        self.batch.move_share(None, Some(chunk_share()));
    }

    /// Removes a stored policy chunk.
    pub(super) fn remove_chunk(&mut self, id: &[u8]) {
        self.batch.remove(id);
        self.batch.move_share(Some(chunk_share()), None);
    }

    /// Stores or removes an entry of the meta group's audit log. Entries are not tallied.
    pub(super) fn set_audit_entry(&mut self, id: AuditId, entry: Option<&Bytes>) {
        let stored = entry.map(|entry| Slice::from(codec::encode(codec::AUDIT_ENTRY, entry)));
        self.write(&RecordName::from_bytes(id.name()), stored);
    }

    fn write(&mut self, name: &RecordName, stored: Option<Slice>) {
        match &stored {
            Some(bytes) => {
                self.bytes += bytes.len();
                self.batch.put(name.as_bytes(), bytes.clone());
            }
            None => self.batch.remove(name.as_bytes()),
        }
        match self.known.get_mut(name) {
            Some(known) => *known = stored,
            None => drop(self.known.insert(name.clone(), stored)),
        }
    }

    /// The names of the records that have changed.
    pub(super) fn changed(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.batch.names()
    }

    /// Bytes of records gathered so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Writes all changes and the shard's new position atomically.
    pub(super) fn commit(mut self, meta: Vec<u8>) -> Result<(), RecordsError> {
        self.batch.set_meta(meta);
        self.batch.commit()
    }
}

impl RecordStore for PendingRecords {
    type Error = ApplyError;

    fn get(&self, name: &RecordName) -> Result<Option<Record>, ApplyError> {
        match self.known.get(name) {
            Some(stored) => decode(stored.as_deref()),
            None => read(&self.records, name),
        }
    }

    fn replace(
        &mut self,
        name: &RecordName,
        before: Option<&Record>,
        after: Option<&Record>,
    ) -> Result<(), ApplyError> {
        self.transitions.observe(name, before, after);
        let entries = |record| Option::into_iter(record).flat_map(IndexEntry::all_of);
        for old in entries(before).filter(|old| entries(after).all(|new| new != *old)) {
            self.batch.remove_index(old.index, old.value, &old.label(name));
        }
        for new in entries(after).filter(|new| entries(before).all(|old| old != *new)) {
            self.batch.put_index(new.index, new.value, &new.label(name));
        }
        let share = |record: Option<&Record>| record.map(|record| share(name, record));
        self.batch.move_share(share(before), share(after));
        let stored = after.map(|record| {
            self.scratch.clear();
            record.encode_as_into(self.encoding, &mut self.scratch);
            Slice::new(&self.scratch)
        });
        self.write(name, stored);
        Ok(())
    }
}

/// The record of `name` as the store has it. May block on the disk.
pub(super) fn read(
    records: &ShardRecords,
    name: &RecordName,
) -> Result<Option<Record>, ApplyError> {
    decode(records.get(name.as_bytes())?.as_deref())
}

pub(super) fn decode(stored: Option<&[u8]>) -> Result<Option<Record>, ApplyError> {
    Ok(stored.map(Record::decode).transpose()?)
}

/// The approximate fixed overhead of a record and its index entries. Changing it would invalidate
/// stored tallies.
const RECORD_BYTES: usize = 256;

/// Likewise on disk, for a record with a packed response. Quotas do not use it.
const PACKED_RECORD_BYTES: usize = 128;

/// The prefix of live record groups, followed by the tenant.
const LIVE: &[u8] = &[1];
/// The group of tombstones.
const TOMBSTONES: &[u8] = &[2];
/// The group of policy chunks.
const CHUNKS: &[u8] = &[3];
/// A group whose tally is never read.
const UNUSED: &[u8] = &[4];

/// Rebuilds a record's index entries and tally share when installing a snapshot.
pub(super) fn derived(name: &[u8], bytes: &[u8]) -> Result<Derived, CodecError> {
    let unindexed = |share| Ok(Derived { entries: Vec::new(), share });
    match codec::version_of(bytes) {
        Some(codec::POLICY_CHUNK) => return unindexed(chunk_share()),
        Some(codec::AUDIT_ENTRY) => {
            return unindexed(Share { group: UNUSED.into(), bytes: 0, saved: 0 });
        }
        _ => {}
    }
    let record: Record = Record::decode(bytes)?;
    let name = RecordName::from_bytes(name.to_vec());
    let entries = IndexEntry::all_of(&record);
    let entries = entries.map(|entry| (entry.index, entry.value, Slice::new(&entry.label(&name))));
    Ok(Derived { entries: entries.collect(), share: share(&name, &record) })
}

/// A record's share of its group's tally. Live records are grouped by tenant. Tombstones form one
/// group, because tenants do not control their number.
fn share(name: &RecordName, record: &Record) -> Share {
    let group = match record.generation() {
        Some(_) => live(name.tenant().unwrap_or_default()),
        None => TOMBSTONES.into(),
    };
    let original = RECORD_BYTES + record.original_bytes();
    let stored =
        if record.is_packed() { PACKED_RECORD_BYTES + record.content_bytes() } else { original };
    let bytes = name.as_bytes().len() + original;
    Share { group, bytes: bytes as u64, saved: original.saturating_sub(stored) as u64 }
}

fn chunk_share() -> Share {
    Share { group: CHUNKS.into(), bytes: RECORD_BYTES as u64, saved: 0 }
}

/// The group of a tenant's live records.
fn live(tenant: &str) -> Slice {
    joined(&[LIVE, tenant.as_bytes()], Slice::new)
}

/// The tally of a tenant's live records on this node.
pub(crate) fn tenant_tally(records: &Records, tenant: &str) -> Tally {
    records.tally(&live(tenant))
}

/// The tally of each tenant's live records on this node.
pub(crate) fn tenant_tallies(records: &Records) -> impl Iterator<Item = (String, Tally)> {
    records.tallies().filter_map(|(group, tally)| {
        Some((String::from_utf8_lossy(group.strip_prefix(LIVE)?).into_owned(), tally))
    })
}

/// The tally of a tenant's live records in one shard.
pub(super) fn tenant_tally_in(records: &ShardRecords, tenant: &str) -> Tally {
    records.tally(&live(tenant))
}

/// The tallies of this node's live records and tombstones.
pub(crate) fn tallies(records: &Records) -> (Tally, Tally) {
    (records.tally_over(|kind| kind == LIVE), records.tally(TOMBSTONES))
}

#[cfg(test)]
mod tests;
