//! Backup directory validation.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use protocol::record::{Record, Tombstone, Watermark};
use protocol::{RecordName, Timestamp};

use super::directory::Backup;
use super::manifest::Manifest;
use super::origin::Origin;
use super::{BackupError, Fill};
use crate::clock::SystemClock;
use crate::codec;
use crate::raft::{LogPosition, ShardState};
use crate::storage::records::Chunk;
use crate::types::ShardId;

fn state(index: u64) -> ShardState {
    ShardState {
        position: LogPosition { epoch: 0, term: 1, index },
        grants: index,
        time: Timestamp::from_millis(index),
        known_until: Timestamp::from_millis(index),
        in_quarantine: false,
        is_filling: false,
    }
}

fn record(millis: u64) -> Record {
    let time = Timestamp::from_millis(millis);
    let watermark = Watermark { index: 1, time };
    Record::Tombstone(Tombstone { watermark, keep_until: time, history: Vec::new() })
}

/// Writes and commits a shard with `records` records.
fn keep(backup: &mut Backup, shard: u16, records: u64) {
    let mut file = backup.write(ShardId(shard)).unwrap();
    for number in 0..records {
        let name = Bytes::from(number.to_be_bytes().to_vec());
        let entries = vec![(name, Bytes::from(codec::encode(codec::ENVELOPE, &record(number))))];
        let mut bytes = Vec::new();
        Chunk { entries: entries.clone(), next: None }.encode_into(&mut bytes);
        file.add(&bytes, &entries).unwrap();
    }
    let kept = file.finish(state(records)).unwrap();
    let mut manifest: Manifest = backup.manifest.clone();
    manifest.shards.insert(shard, kept);
    backup.keep(manifest).unwrap();
}

fn files(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("shard-")).collect();
    names.sort();
    names
}

fn refused(dir: &Path, words: &str) {
    let refusal = Backup::open(dir).map(drop).unwrap_err().to_string();
    assert!(refusal.contains(words), "{refusal}");
}

#[test]
fn incomplete_backup_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("new/backup");
    let mut backup = Backup::create(&dir, "payments", 2).unwrap();
    keep(&mut backup, 0, 3);
    assert!(matches!(Backup::open(&dir), Err(BackupError::Unusable { .. })), "it is in use");
    drop(backup);
    refused(&dir, "shards 1 are missing");
    let mut backup = Backup::create(&dir, "payments", 2).unwrap();
    keep(&mut backup, 1, 2);
    drop(backup);
    let backup = Backup::open(&dir).unwrap();
    assert_eq!(backup.records(), 5);
    for entry in fs::read_dir(&dir).unwrap().map(Result::unwrap) {
        let is_records = entry.file_name().to_string_lossy().starts_with("shard-");
        let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
        assert!(mode == 0o600 || !is_records, "others can read {entry:?}");
    }
    let mut chunks = backup.chunks(&backup.manifest.shards[&0]).unwrap();
    let mut found = Vec::new();
    while let Some(records) = chunks.next().unwrap() {
        found.extend(records);
    }
    let name = |number: u64| RecordName::from_bytes(number.to_be_bytes().to_vec());
    assert_eq!(found, (0..3).map(|number| (name(number), record(number))).collect::<Vec<_>>());
}

#[test]
fn backup_files_are_content_addressed_and_removed_with_their_backup() {
    let folder = tempfile::tempdir().unwrap();
    let mut backup = Backup::create(folder.path(), "payments", 1).unwrap();
    keep(&mut backup, 0, 3);
    let before = files(folder.path());
    keep(&mut backup, 0, 3);
    assert_eq!(files(folder.path()), before, "the same records are the same file");
    // The next backup removes unfinished files.
    backup.write(ShardId(7)).unwrap().add(b"a part", &[]).unwrap();
    keep(&mut backup, 0, 4);
    let after = files(folder.path());
    assert!(after.len() == 1 && after != before, "{after:?}");
}

#[test]
fn damage_anywhere_is_found_before_anything_is_restored() {
    let folder = tempfile::tempdir().unwrap();
    let mut backup = Backup::create(folder.path(), "payments", 1).unwrap();
    keep(&mut backup, 0, 2);
    drop(backup);
    let name = &files(folder.path())[0];
    for file in [name.as_str(), "backup"] {
        let path = folder.path().join(file);
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            fs::write(&path, &damaged).unwrap();
            assert!(Backup::open(folder.path()).is_err(), "{file}: byte {at}");
        }
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert!(Backup::open(folder.path()).is_err(), "{file}: {length} bytes");
        }
        fs::write(&path, &whole).unwrap();
    }
    assert!(Backup::open(folder.path()).is_ok());
}

#[test]
fn directory_with_foreign_files_is_not_modified() {
    let folder = tempfile::tempdir().unwrap();
    refused(folder.path(), "contains no backup");
    let mut backup = Backup::create(folder.path(), "payments", 1).unwrap();
    keep(&mut backup, 0, 1);
    drop(backup);
    let other = Backup::create(folder.path(), "refunds", 1).map(drop).unwrap_err().to_string();
    assert!(other.contains("a backup of cluster \"payments\""), "{other}");
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("letter"), "dear").unwrap();
    let foreign = Backup::create(folder.path(), "payments", 1).map(drop).unwrap_err().to_string();
    assert!(foreign.contains("letter"), "{foreign}");
}

/// A backup in which shard `i` has `records[i]` records, and is known until that millisecond.
fn backup_of(cluster: &str, records: &[u64]) -> (tempfile::TempDir, Backup) {
    let folder = tempfile::tempdir().unwrap();
    let mut backup = Backup::create(folder.path(), cluster, records.len() as u16).unwrap();
    for (shard, records) in (0..).zip(records) {
        keep(&mut backup, shard, *records);
    }
    drop(backup);
    let backup = Backup::open_partial(folder.path()).unwrap();
    (folder, backup)
}

#[test]
fn placeholder_shards_of_earlier_releases_count_as_missing() {
    let (folder, backup) = backup_of("payments", &[0, 3, 0]);
    assert_eq!(backup.coverage().missing(), [ShardId(0), ShardId(2)]);
    assert_eq!(backup.coverage().known_until(), None);
    drop(backup);
    refused(folder.path(), "shards 0, 2 are missing");
}

#[test]
fn a_fill_takes_missing_and_newer_shards_and_is_idempotent() {
    let (folder, mut target) = backup_of("payments", &[0, 2, 9]);
    let (source_folder, mut source) = backup_of("payments", &[4, 5, 6]);
    source.manifest.restored = 3;
    let fill = Fill::plan(&mut target, &source).unwrap();
    assert_eq!(fill.shards(), [ShardId(0), ShardId(1)]);
    fill.apply(&SystemClock).unwrap();
    target.manifest.at = Timestamp::from_millis(1);
    Fill::plan(&mut target, &source).unwrap().apply(&SystemClock).unwrap();
    assert_eq!(target.at(), Timestamp::from_millis(1));
    drop((target, source, source_folder));
    let filled = Backup::open(folder.path()).unwrap();
    assert_eq!((filled.records(), filled.manifest.restored), (4 + 5 + 9, 3));
    assert_eq!(filled.coverage().known_until(), Some(Timestamp::from_millis(4)));
}

#[test]
fn a_fill_keeps_recent_writes_over_a_longer_but_older_log() {
    let (_folder, mut target) = backup_of("payments", &[9]);
    let (_source_folder, mut source) = backup_of("payments", &[4]);
    source.manifest.shards.get_mut(&0).unwrap().state.position.term = 7;
    assert_eq!(Fill::plan(&mut target, &source).unwrap().shards(), []);
}

#[test]
fn a_fill_refuses_another_cluster_name_or_shard_count() {
    let (_folder, mut target) = backup_of("payments", &[0, 2]);
    for (_folder, source) in [backup_of("refunds", &[1, 1]), backup_of("payments", &[1])] {
        let error = Fill::plan(&mut target, &source).map(drop).unwrap_err().to_string();
        assert!(error.contains("use one of cluster \"payments\" with 2 shards"), "{error}");
    }
}

#[test]
fn fill_source_must_be_of_the_same_cluster_or_the_one_restored_from() {
    let (_folder, mut target) = backup_of("payments", &[0, 2]);
    // Each shard is empty in one of the two, so their contents prove nothing.
    let (_source_folder, mut source) = backup_of("payments", &[3, 0]);
    let of = |id, restored_from| Some(Origin { cluster: [id; 16], restored_from });
    let other_backup = Some(Timestamp::from_millis(1));
    for (own, other, by_default, if_assumed) in [
        (of(1, None), of(1, None), true, true),
        (of(1, None), of(2, None), false, false),
        (of(1, other_backup), of(2, None), false, false),
        (of(1, Some(source.at())), of(2, None), true, true),
        (of(1, Some(source.at())), None, true, true),
        (of(1, None), None, false, true),
        (None, of(1, None), false, true),
        (None, None, false, true),
    ] {
        (target.manifest.origin, source.manifest.origin) = (own, other);
        let planned = Fill::plan(&mut target, &source).is_ok();
        let assumed = Fill::plan_assuming_same_cluster(&mut target, &source).is_ok();
        assert_eq!((planned, assumed), (by_default, if_assumed), "{own:?} from {other:?}");
    }
}

#[test]
fn record_copied_by_a_restore_does_not_identify_a_cluster() {
    let (_folder, mut target) = backup_of("payments", &[2]);
    let (_source_folder, source) = backup_of("payments", &[3]);
    assert!(Fill::plan(&mut target, &source).is_ok());
    target.manifest.shards.get_mut(&0).unwrap().state.position.epoch = 1;
    assert!(Fill::plan(&mut target, &source).is_err());
}
