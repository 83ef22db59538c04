//! A backup directory: its lock and its shard files.
//!
//! A shard file is a sequence of chunks. Each has a 32-bit little-endian length prefix and ends
//! with a checksum. The file name ends with a prefix of the file's digest.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use protocol::{Record, RecordName, Timestamp};
use ring::digest::{Context, SHA256};
use tokio::sync::watch;

use super::coverage::Coverage;
use super::manifest::{FILE, Manifest, ShardEntry, create, sync};
use super::{BackupError, ObjectStore, Progress, failed, unusable};
use crate::codec::{self, Enveloped};
use crate::meta::{PolicyDocument, PolicyTerms, ShardSet};
use crate::raft::ShardState;
use crate::storage::identity::LOST_AND_FOUND;
use crate::storage::records::Chunk;
use crate::types::ShardId;

/// The name prefix of shard files.
const PREFIX: &str = "shard-";

/// The longest chunk: a page with one large record.
const CHUNK_BYTES_MAX: usize = codec::BYTES_MAX + (2 << 20);

/// A backup directory, locked until this value is dropped.
pub struct Backup {
    pub(super) dir: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) progress: watch::Sender<Progress>,
    /// Where it was downloaded from.
    pub(super) source: Option<Arc<dyn ObjectStore>>,
    _lock: File,
}

impl Backup {
    /// Opens and verifies a complete backup. Blocks while it reads every file.
    ///
    /// # Errors
    /// [`BackupError::Unusable`] if the backup is missing, incomplete or damaged.
    pub fn open(dir: &Path) -> Result<Self, BackupError> {
        let backup = Self::open_partial(dir)?;
        let missing: Vec<_> = backup.coverage().missing().iter().map(ShardId::to_string).collect();
        if !missing.is_empty() {
            let why = format!(
                "shards {} are missing: recover them from other nodes into the same directory",
                missing.join(", ")
            );
            return Err(unusable(dir, why));
        }
        Ok(backup)
    }

    /// Like [`Backup::open`], but accepts missing shards; see [`Backup::coverage`]. After a restore
    /// of such a backup, their keys execute again once the quarantine ends.
    ///
    /// # Errors
    /// [`BackupError::Unusable`] when there is no backup or it is damaged.
    pub fn open_partial(dir: &Path) -> Result<Self, BackupError> {
        reject_url(dir)?;
        let lock = lock(dir)?;
        let manifest = Manifest::read(dir)?
            .ok_or_else(|| unusable(dir, "the directory contains no backup"))?;
        let backup = Self {
            dir: dir.to_path_buf(),
            manifest,
            progress: watch::Sender::default(),
            source: None,
            _lock: lock,
        };
        backup.verify()?;
        Ok(backup)
    }

    /// Opens a directory for a backup of `cluster`, which may hold an older one. `shard_count`
    /// applies until the cluster or a node reports its own.
    ///
    /// # Errors
    /// [`BackupError::Unusable`] when it holds anything else.
    pub fn create(dir: &Path, cluster: &str, shard_count: u16) -> Result<Self, BackupError> {
        reject_url(dir)?;
        fs::create_dir_all(dir).map_err(failed("create", dir))?;
        let lock = lock(dir)?;
        let manifest = match Manifest::read(dir)? {
            Some(manifest) if manifest.cluster == cluster => manifest,
            Some(manifest) => {
                let why = format!("contains a backup of cluster {:?}", manifest.cluster);
                return Err(unusable(dir, why));
            }
            None => {
                for entry in fs::read_dir(dir).map_err(failed("list", dir))? {
                    let name = entry.map_err(failed("list", dir))?.file_name();
                    let ours = |name: &str| name.starts_with(PREFIX) || name.starts_with(FILE);
                    if name != LOST_AND_FOUND && !name.to_str().is_some_and(ours) {
                        return Err(unusable(dir, format!("contains {name:?} and no backup")));
                    }
                }
                Manifest { cluster: cluster.to_owned(), shard_count, ..Manifest::default() }
            }
        };
        Ok(Self {
            dir: dir.to_path_buf(),
            manifest,
            progress: watch::Sender::default(),
            source: None,
            _lock: lock,
        })
    }

    /// Reads every file to its end, as a restore will. Blocks.
    fn verify(&self) -> Result<(), BackupError> {
        self.manifest.files().try_for_each(|file| self.check(file))
    }

    /// The [sealed constants](crate::Client::stored_constant), by name.
    pub fn sealed_constants(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.manifest.annex.sealed.iter().map(|(name, sealed)| (name.as_str(), &sealed[..]))
    }

    /// When the backup finished, by the clock of the process that took it.
    pub fn at(&self) -> Timestamp {
        self.manifest.at
    }

    /// Which shards it holds, and up to what time.
    pub fn coverage(&self) -> Coverage {
        Coverage::of(&self.manifest)
    }

    /// Subscribes to the progress of a running backup or restore, for display. Unchanged shards
    /// count as done, and records count again if their shard is retried.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// How many records it holds.
    pub fn records(&self) -> u64 {
        self.manifest.shards.values().map(|shard| shard.records).sum()
    }

    /// The text of the policy that was active.
    pub fn policy(&self) -> Option<&str> {
        self.manifest.policy.as_ref().map(|policy| policy.text.as_str())
    }

    /// The terms that were stored with that policy.
    pub fn policy_terms(&self) -> Option<&PolicyTerms> {
        self.manifest.policy.as_ref().map(|policy| &policy.terms)
    }

    /// The policy that was active, as the cluster stored it.
    pub fn policy_document(&self) -> Option<&PolicyDocument> {
        self.manifest.policy.as_ref()
    }

    /// The previous key schemes of that policy.
    pub fn former_namings(&self) -> bytes::Bytes {
        self.manifest.namings.clone()
    }

    /// The shard sets that its records are named into. Empty if they are the ones that a cluster is
    /// created with: one for each home of its policy, and one for the other tenants.
    pub fn shard_sets(&self) -> &[ShardSet] {
        &self.manifest.sets
    }

    /// Calls `visit` with each record of a shard, in its stored form. Blocks.
    ///
    /// # Errors
    /// If the shard's file cannot be read.
    pub fn visit_records(
        &self,
        shard: ShardId,
        mut visit: impl FnMut(&RecordName, &Record),
    ) -> Result<(), BackupError> {
        let Some(entry) = self.manifest.shards.get(&shard.0) else { return Ok(()) };
        let visit = |name: &RecordName, record: &Record| {
            visit(name, record);
            false
        };
        self.any_record(entry, visit).map(drop)
    }

    /// Reads a shard's records until `predicate` accepts one.
    pub(super) fn any_record(
        &self,
        shard: &ShardEntry,
        mut predicate: impl FnMut(&RecordName, &Record) -> bool,
    ) -> Result<bool, BackupError> {
        let mut chunks = self.chunks(shard)?;
        while let Some(records) = chunks.next()? {
            if records.iter().any(|(name, record)| predicate(name, record)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Commits `manifest` and removes the shard files that it does not list.
    pub(super) fn keep(&mut self, manifest: Manifest) -> Result<(), BackupError> {
        manifest.write(&self.dir)?;
        self.manifest = manifest;
        for entry in fs::read_dir(&self.dir).map_err(failed("list", &self.dir))? {
            let entry = entry.map_err(failed("list", &self.dir))?;
            let name = entry.file_name();
            let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else {
                continue;
            };
            if !self.manifest.files().any(|shard| shard.file == name) {
                fs::remove_file(entry.path()).map_err(failed("remove", &entry.path()))?;
            }
        }
        Ok(())
    }

    /// Creates a temporary shard file.
    pub(super) fn write(&self, shard: ShardId) -> Result<ShardFile, BackupError> {
        let path = self.dir.join(format!("{PREFIX}{shard}.part"));
        let file = create(&path)?;
        let file = BufWriter::new(file);
        Ok(ShardFile { path, file, digest: Context::new(&SHA256), records: 0, bytes: 0 })
    }

    /// Durably copies a shard's file from another backup, and verifies the copy.
    pub(super) fn copy_file(
        &self,
        source: &Self,
        shard: ShardId,
        entry: &ShardEntry,
    ) -> Result<(), BackupError> {
        let path = source.dir.join(&entry.file);
        let mut original = BufReader::new(File::open(&path).map_err(failed("open", &path))?);
        let mut copy = self.write(shard)?;
        loop {
            let bytes = original.fill_buf().map_err(failed("read", &path))?;
            let length = bytes.len();
            if length == 0 {
                break;
            }
            copy.append(bytes)?;
            original.consume(length);
        }
        let copy = copy.finish(entry.state)?;
        if (&copy.file, copy.sha256) != (&entry.file, entry.sha256) {
            return Err(unusable(
                &source.dir,
                format!("{:?} does not match its digest", entry.file),
            ));
        }
        Ok(())
    }

    /// The chunks of a shard's records.
    pub(super) fn chunks(&self, shard: &ShardEntry) -> Result<Chunks, BackupError> {
        let path = self.dir.join(&shard.file);
        let file = File::open(&path).map_err(failed("open", &path))?;
        Ok(Chunks { path, file: BufReader::new(file), digest: None })
    }

    fn check(&self, shard: &ShardEntry) -> Result<(), BackupError> {
        let mut chunks = Chunks { digest: Some(Context::new(&SHA256)), ..self.chunks(shard)? };
        let length = chunks.file.get_ref().metadata().map_err(failed("read", &chunks.path))?.len();
        let mut records = 0;
        let is_audit_log = self.manifest.annex.audit.as_ref() == Some(shard);
        while let Some(chunk) = chunks.next_stored()? {
            records += chunk.len() as u64;
            if !is_audit_log {
                chunks.decode(chunk)?;
            }
        }
        let digest = chunks.digest.map(finished);
        if (length, records, digest) != (shard.bytes, shard.records, Some(shard.sha256)) {
            return Err(unusable(&self.dir, format!("{:?} does not match its digest", shard.file)));
        }
        Ok(())
    }
}

/// A shard file being written.
pub(super) struct ShardFile {
    path: PathBuf,
    file: BufWriter<File>,
    digest: Context,
    records: u64,
    bytes: u64,
}

impl ShardFile {
    /// Appends an encoded chunk that holds `records`.
    pub(super) fn add(
        &mut self,
        chunk: &[u8],
        records: &[(Bytes, Bytes)],
    ) -> Result<(), BackupError> {
        self.append(&(chunk.len() as u32).to_le_bytes())?;
        self.append(chunk)?;
        self.records += records.len() as u64;
        Ok(())
    }

    /// Appends stored records, in chunks of about 1 MiB.
    pub(super) fn add_entries(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), BackupError> {
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let (mut chunk, mut size) = (Chunk { entries: Vec::new(), next: None }, 0);
            while let Some(entry) = entries.next_if(|_| size < 1 << 20) {
                size += entry.0.len() + entry.1.len();
                chunk.entries.push(entry);
            }
            let mut encoded = Vec::with_capacity(size);
            chunk.encode_into(&mut encoded);
            self.add(&encoded, &chunk.entries)?;
        }
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.file.write_all(bytes).map_err(failed("write", &self.path))?;
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the file and renames it to its final name.
    pub(super) fn finish(self, state: ShardState) -> Result<ShardEntry, BackupError> {
        let Self { path, file, digest, records, bytes } = self;
        let file = file.into_inner().map_err(io::IntoInnerError::into_error);
        file.and_then(|file| file.sync_all()).map_err(failed("write", &path))?;
        let sha256 = finished(digest);
        let named = path.with_extension(hex::encode(&sha256[..8]));
        fs::rename(&path, &named).map_err(failed("rename to", &named))?;
        let dir = named.parent().unwrap_or(Path::new("."));
        sync(dir)?;
        let file = named.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(ShardEntry {
            file,
            state,
            records,
            bytes,
            sha256,
            extension: Default::default(),
            has_envelopes: false,
        })
    }
}

/// Reads the records of a shard, chunk by chunk.
pub(super) struct Chunks {
    path: PathBuf,
    file: BufReader<File>,
    /// Set only to verify the file. Other readers rely on the checksum of each chunk.
    digest: Option<Context>,
}

impl Chunks {
    /// The records of the next chunk; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Vec<(RecordName, Record)>>, BackupError> {
        self.next_stored()?.map(|entries| self.decode(entries)).transpose()
    }

    /// Like [`Self::next`], without decoding the records.
    pub(super) fn next_stored(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>, BackupError> {
        let mut length = [0; 4];
        match self.file.read_exact(&mut length) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(failed("read", &self.path)(error)),
        }
        let bytes = u32::from_le_bytes(length) as usize;
        if bytes > CHUNK_BYTES_MAX {
            return Err(self.damaged(&"a chunk exceeds the size limit"));
        }
        let mut chunk = vec![0; bytes];
        self.file.read_exact(&mut chunk).map_err(failed("read", &self.path))?;
        if let Some(digest) = &mut self.digest {
            digest.update(&length);
            digest.update(&chunk);
        }
        Chunk::decode(&chunk).map(|chunk| Some(chunk.entries)).map_err(|it| self.damaged(&it))
    }

    fn decode(
        &self,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<(RecordName, Record)>, BackupError> {
        let records = entries.into_iter().map(|(name, record)| {
            let record = self.record(&record)?;
            Ok((RecordName::from_bytes(name.to_vec()), record))
        });
        records.collect()
    }

    /// Decodes one of this file's records.
    pub(super) fn record(&self, stored: &[u8]) -> Result<Record, BackupError> {
        Record::decode(stored).map_err(|error| self.damaged(&error))
    }

    fn damaged(&self, why: &dyn std::fmt::Display) -> BackupError {
        unusable(&self.path, format!("the file is damaged: {why}"))
    }
}

fn finished(digest: Context) -> [u8; 32] {
    *digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

/// A URL is also a valid relative path, so a backup "to" a bucket would stay on the local disk.
fn reject_url(dir: &Path) -> Result<(), BackupError> {
    let is_scheme = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.chars().all(|it| it.is_ascii_alphanumeric() || "+-.".contains(it))
    };
    if dir.to_string_lossy().split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme)) {
        let why = "this must be a local directory, not a URL";
        return Err(unusable(dir, why));
    }
    Ok(())
}

fn lock(dir: &Path) -> Result<File, BackupError> {
    let file = File::open(dir).map_err(failed("open", dir))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(unusable(dir, "in use by another process")),
        Err(TryLockError::Error(error)) => Err(failed("lock", dir)(error)),
    }
}
