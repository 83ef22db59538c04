//! The backup manifest: a sealed [`Manifest`] that is replaced atomically.

pub(crate) mod untagged;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::Bytes;
use protocol::machine::ShardExtension;
use protocol::{Millis, Timestamp};

use super::origin::Origin;
use super::{BackupError, failed, unusable};
use crate::codec;
use crate::codec::sealed::{SealedError, seal, unseal};
use crate::meta::databases::SeenDatabases;
use crate::meta::{Constants, MetaState, PolicyDocument, SealedConstants, ShardSet};
use crate::raft::ShardState;
use crate::types::ShardId;

/// Name of the file.
pub(super) const FILE: &str = "backup";
/// The temporary name of a new manifest.
const TEMPORARY: &str = "backup.tmp";

/// How far the clock of a machine that took or merged a backup may have been behind the cluster.
const CLOCK_TOLERANCE: Millis = Millis::from_secs(10 * 60);

const MAGIC: &[u8; 8] = b"oncegbak";

/// The index of a backup's contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The source cluster.
    pub(super) cluster: String,
    /// The source cluster's shard count.
    pub(super) shard_count: u16,
    /// When the backup finished, in cluster time.
    pub(super) at: Timestamp,
    /// The largest epoch that a restore from this directory has begun.
    pub(super) restored: u8,
    /// The policy that was active.
    pub(super) policy: Option<PolicyDocument>,
    pub(super) shards: BTreeMap<u16, ShardEntry>,
    pub(super) constants: Constants,
    /// The identity of the source cluster, if it is known.
    pub(super) origin: Option<Origin>,
    /// The previous key schemes of `policy`.
    pub(super) namings: Bytes,
    /// The shard sets that `policy` names records into. Empty if they are the
    /// ones that the cluster was created with.
    pub(super) sets: Vec<ShardSet>,
    pub(super) annex: ManifestAnnex,
    /// The databases in which requests with a required journal have run.
    pub(super) databases: SeenDatabases,
}

/// What a backup holds of the metadata's annex.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ManifestAnnex {
    pub(super) sealed: SealedConstants,
    /// The audit log, unless it is empty.
    pub(super) audit: Option<ShardEntry>,
}

/// A shard's records in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShardEntry {
    pub(super) file: String,
    pub(super) state: ShardState,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) sha256: [u8; 32],
    pub(super) extension: ShardExtension,
    /// Unused, but stored manifests have this section.
    pub(super) has_envelopes: bool,
}

protocol::envelope! { struct Manifest {
    cluster, shard_count, at, restored, policy, shards;
    1 @ 8 => constants,
    2 @ 8 => origin,
    3 @ 8 => namings,
    4 @ 8 => sets,
    5 @ 8 => annex,
    6 @ 10 => databases,
}}

protocol::envelope! { struct ManifestAnnex { sealed, audit } }

protocol::envelope! { struct ShardEntry {
    file, state, records, bytes, sha256;
    1 @ 8 => extension,
    2 @ 8 => has_envelopes,
}}

impl Manifest {
    /// Reads the manifest in `dir`, if there is one.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, BackupError> {
        let path = dir.join(FILE);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("read", &path)(error)),
        };
        let manifest = Self::decode(&bytes).map(Self::without_placeholders).map(Self::in_the_past);
        manifest.map(Some).map_err(|error| match error {
            SealedError::Value(error) => unusable(dir, format!("made by another release: {error}")),
            SealedError::Magic | SealedError::Checksum => {
                unusable(dir, format!("the file {FILE:?} is damaged"))
            }
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SealedError> {
        match bytes.get(MAGIC.len()) {
            Some(&codec::ENVELOPE) => unseal(MAGIC, codec::ENVELOPE, bytes),
            _ => untagged::decode(bytes),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal(MAGIC, codec::ENVELOPE, self)
    }

    /// The untagged encoding, if `dir` has the same records in that format. A restore only notes
    /// its epoch there, and the release that took the backup must still read it for a way back.
    fn encode_as_stored(&self, dir: &Path) -> Option<Vec<u8>> {
        let stored = untagged::decode(&fs::read(dir.join(FILE)).ok()?).ok()?;
        let has_same_records = stored.without_placeholders().in_the_past().shards == self.shards;
        let bytes = untagged::encode(self);
        let is_whole = untagged::decode(&bytes).is_ok_and(|decoded| decoded == *self);
        (has_same_records && is_whole).then_some(bytes)
    }

    /// Drops the empty entries that earlier releases of `recover` wrote for shards that the node
    /// had no replica of, so that those shards count as missing.
    fn without_placeholders(mut self) -> Self {
        self.shards.retain(|_, shard| !shard.state.is_blank());
        self
    }

    /// Drops the future times that earlier releases reported after a clock step.
    fn in_the_past(mut self) -> Self {
        let latest = self.at.plus(CLOCK_TOLERANCE);
        self.shards.values_mut().for_each(|it| it.state = it.state.without_future_time(latest));
        self
    }

    /// The naming version of the policy.
    pub(super) fn naming(&self) -> u64 {
        self.policy.as_ref().map_or(0, |policy| policy.naming)
    }

    /// Replaces the constants and the databases with the cluster's.
    pub(super) fn set_constants(&mut self, state: &MetaState) {
        self.constants = state.summary.extension.constants.clone();
        self.annex.sealed = state.summary.annex.sealed.clone();
        self.databases = state.summary.databases.seen.clone();
    }

    /// Adds the constants that are missing. A sealed one replaces its plain form.
    pub(super) fn add_constants(&mut self, constants: &Constants, sealed: &SealedConstants) {
        for (name, value) in constants {
            self.constants.entry(name.clone()).or_insert(*value);
        }
        for (name, envelope) in sealed {
            self.annex.sealed.entry(name.clone()).or_insert_with(|| envelope.clone());
        }
        self.constants.retain(|name, _| !self.annex.sealed.contains_key(name));
    }

    /// The files that the manifest lists.
    pub(super) fn files(&self) -> impl Iterator<Item = &ShardEntry> {
        self.shards.values().chain(&self.annex.audit)
    }

    /// The shards that a complete backup has, in order.
    pub(super) fn shard_ids(&self) -> BTreeSet<ShardId> {
        match self.sets.is_empty() {
            true => (0..self.shard_count).map(ShardId).collect(),
            false => self.sets.iter().flat_map(|set| set.shards.iter().copied()).collect(),
        }
    }

    /// Stores the shard sets, and forgets the shards of those that have drained.
    pub(super) fn set_sets(&mut self, mut sets: Vec<ShardSet>) {
        // The counts change while the records in the backup do not.
        sets.iter_mut().for_each(|set| set.remaining = None);
        self.sets = sets;
        let ids = self.shard_ids();
        self.shard_count = ids.len() as u16;
        self.shards.retain(|id, _| ids.contains(&ShardId(*id)));
    }

    /// Replaces the policy, its previous key schemes and its shard sets if `policy` was applied
    /// later. Versions only break ties, because they start again in a restored cluster. Under one
    /// policy, sets only disappear.
    pub(super) fn adopt_newer_policy(
        &mut self,
        policy: Option<&PolicyDocument>,
        namings: &Bytes,
        sets: &[ShardSet],
    ) {
        let applied = |policy: &PolicyDocument| (policy.at, policy.version);
        let (theirs, ours) = (policy.map(applied), self.policy.as_ref().map(applied));
        if theirs > ours {
            (self.policy, self.namings) = (policy.cloned(), namings.clone());
        }
        if theirs > ours || (theirs == ours && (1..self.sets.len()).contains(&sets.len())) {
            self.set_sets(sets.to_vec());
        }
    }

    /// Checks that [`Self::write`] is permitted. The caller holds the directory's lock.
    pub(super) fn check_writable(dir: &Path) -> Result<(), BackupError> {
        let temporary = dir.join(TEMPORARY);
        create(&temporary)?;
        fs::remove_file(&temporary).map_err(failed("remove", &temporary))
    }

    /// Replaces the manifest in `dir` atomically and durably.
    pub(super) fn write(&self, dir: &Path) -> Result<(), BackupError> {
        let (temporary, path) = (dir.join(TEMPORARY), dir.join(FILE));
        let bytes = self.encode_as_stored(dir).unwrap_or_else(|| self.encode());
        let mut file = create(&temporary)?;
        let written = file.write_all(&bytes).and_then(|()| file.sync_all());
        written.map_err(failed("write", &temporary))?;
        fs::rename(&temporary, &path).map_err(failed("rename to", &path))?;
        sync(dir)
    }
}

/// Creates or truncates a file. It is private to its owner because backups contain responses.
pub(super) fn create(path: &Path) -> Result<File, BackupError> {
    let mut new = File::options();
    new.write(true).create(true).truncate(true).mode(0o600);
    new.open(path).map_err(failed("create", path))
}

/// Makes the names in a directory durable.
pub(super) fn sync(dir: &Path) -> Result<(), BackupError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("sync", dir))
}
