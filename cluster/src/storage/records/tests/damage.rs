//! Damage to any file of the store is refused or harmless.

use std::os::unix::fs::FileExt;

use lsm_tree::AbstractTree;

use super::crash::write;
use super::migration::Format1;
use super::*;

/// Defers all verification of tables and blob files, as a large store does for most of them.
const UNVERIFIED: Tuning = Tuning { verify_bytes: 0, first_scrub_after: Duration::MAX, ..SMALL };

const BATCHES: u64 = 4;

/// A closed store with a table and a blob file in both the first and the last level.
fn populated() -> (TempDir, PathBuf) {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let records = Records::open(&dir).unwrap();
    for number in 1..=BATCHES {
        write(&records.shard(SHARD), number, [20, 1030][number as usize % 2]);
        if number == BATCHES / 2 {
            records.shard(SHARD).sync().unwrap();
            compact(&records).unwrap();
        }
    }
    (folder, dir)
}

/// A store of format 1 with batches in both a table and the journal.
fn populated_format1() -> (TempDir, PathBuf) {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let old = Format1::create(&dir);
    for number in 1..=BATCHES {
        old.write(number, 20);
        if number == BATCHES / 2 {
            old.flush();
        }
    }
    drop(old);
    // Without its preallocated space, the journal is quick to copy.
    let journal = images::journal(&dir);
    fs::write(&journal, images::content(&journal).0).unwrap();
    (folder, dir)
}

fn compact(records: &Records) -> Result<(), lsm_tree::Error> {
    let trees = records.store.disk().unwrap().trees();
    let mut trees = trees.iter().filter_map(|tree| tree.lsm.get());
    trees.try_for_each(|lsm| lsm.major_compact(SMALL.table_bytes, u64::MAX))
}

/// Everything that a shard holds, through every kind of read.
fn contents(records: &Records) -> Result<String, RecordsError> {
    let shard = records.shard(SHARD);
    let names = (1..=BATCHES).map(|number| format!("own-{number}")).chain(["counter".into()]);
    let found = names.map(|name| shard.get(name.as_bytes())).collect::<Result<Vec<_>, _>>()?;
    let scanned = shard.view()?.chunk(None, usize::MAX)?.entries;
    let (due, tally) = (shard.due(u64::MAX, usize::MAX)?, shard.tally(b"own"));
    Ok(format!("{:?} {found:?} {scanned:?} {due:?} {tally:?}", shard.meta()?))
}

/// All files and directories below `dir`, relative to it.
fn paths(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(paths(&entry.path()).into_iter().map(|path| name.join(path)));
        }
        found.push(name);
    }
    found
}

/// Every `step`th bit of every file below `dir`.
fn bits(dir: &Path, step: usize) -> Vec<(PathBuf, u64)> {
    let files = paths(dir).into_iter().filter(|path| dir.join(path).is_file());
    let bits = files.flat_map(|path| {
        let bits = 0..dir.join(&path).metadata().unwrap().len() * 8;
        bits.step_by(step).map(move |bit| (path.clone(), bit))
    });
    bits.collect()
}

fn flip(path: &Path, bit: u64) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, bit / 8).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << (bit % 8))], bit / 8).unwrap();
}

fn assert_refused(opened: Result<Records, StartError>, case: &str) -> PathBuf {
    match opened.err() {
        Some(StartError::Damaged { file, .. }) => file,
        other => panic!("{case}: {other:?}"),
    }
}

#[test]
fn bit_flip_in_any_file_is_refused_before_anything_is_deleted() {
    let (_folder, dir) = populated();
    let before = paths(&dir);
    for file in ["current", "tables/", "blobs/", "3-0/v"] {
        assert!(before.iter().any(|path| path.to_str().unwrap().contains(file)), "{before:?}");
    }
    // A step below eight and coprime to it meets every byte and every bit position.
    for (path, bit) in bits(&dir, 7) {
        let path = dir.join(path);
        flip(&path, bit);
        let named = assert_refused(Records::open(&dir), &format!("{path:?}, bit {bit}"));
        assert!(named == path || path.ends_with("current"), "{named:?} instead of {path:?}");
        flip(&path, bit);
    }
    assert_eq!(paths(&dir), before);
    assert_eq!(crash::prefix(&Records::open(&dir).unwrap().shard(SHARD)), BATCHES);
}

#[test]
fn bit_flip_in_an_unverified_file_never_yields_a_wrong_value() {
    let (_folder, dir) = populated();
    let expected = contents(&Records::open(&dir).unwrap()).unwrap();
    let (mut failed_reads, mut harmless) = (0, 0);
    for (path, bit) in bits(&dir, 61) {
        let case = format!("{path:?}, bit {bit}");
        let image = images::image(&dir);
        let dir = image.path().join("records");
        flip(&dir.join(path), bit);
        let records = match Records::open_with(&dir, UNVERIFIED) {
            Ok(records) => records,
            refused => {
                assert_refused(refused, &case);
                continue;
            }
        };
        if let Ok(found) = contents(&records) {
            assert_eq!(found, expected, "{case}");
            harmless += 1;
        } else {
            assert!(records.store.check().is_err(), "{case}: the store keeps running");
            drop(records);
            assert_refused(Records::open_with(&dir, UNVERIFIED), &case);
            failed_reads += 1;
        }
    }
    assert!(failed_reads > 20 && harmless > 5, "{failed_reads} failed, {harmless} harmless");
}

#[test]
fn compaction_does_not_copy_a_damaged_block() {
    let (_folder, dir) = populated();
    let records = Records::open_with(&dir, UNVERIFIED).unwrap();
    let table = paths(&dir).into_iter().find(|path| path.parent().unwrap().ends_with("tables"));
    flip(&dir.join(table.unwrap()), 50 * 8);
    assert!(compact(&records).is_err());
}

#[tokio::test]
async fn scrubber_finds_damage_that_nothing_reads_and_the_store_stays_refused() {
    let (_folder, dir) = populated();
    let blobs = dir.join("shards/3-0/blobs/0");
    flip(&blobs, 300 * 8);
    let records = Records::open_with(&dir, Tuning { verify_bytes: 0, ..SMALL }).unwrap();
    let failure = tokio::time::timeout(Duration::from_secs(60), records.failed()).await.unwrap();
    assert!(failure.to_string().contains("blobs/0: damaged"), "{failure}");
    drop(records);
    for _ in 0..2 {
        assert_eq!(assert_refused(Records::open_with(&dir, UNVERIFIED), "restart"), blobs);
    }
    flip(&blobs, 300 * 8);
    assert_eq!(crash::prefix(&Records::open(&dir).unwrap().shard(SHARD)), BATCHES);
    assert!(!dir.join("shards/3-0/suspect").exists());
}

/// The store may come back as an earlier state, from which the log is applied again.
fn assert_refused_or_prefix(dir: &Path, case: &str) -> Option<u64> {
    match Records::open(dir) {
        Ok(records) => Some(crash::prefix(&records.shard(SHARD))),
        refused => {
            assert_refused(refused, case);
            None
        }
    }
}

#[test]
fn missing_file_or_directory_is_refused_or_leaves_a_prefix() {
    for (_folder, dir) in [populated(), populated_format1()] {
        for path in paths(&dir) {
            let image = images::image(&dir);
            let dir = image.path().join("records");
            fs::rename(dir.join(&path), image.path().join("lost")).unwrap();
            let case = path.to_str().unwrap();
            let may_lose_batches = ["shards", "shards/3-0", "0.jnl"].contains(&case);
            let batches = assert_refused_or_prefix(&dir, case);
            assert!(may_lose_batches || batches.is_none_or(|it| it == BATCHES), "{case}");
        }
    }
}

#[test]
fn bit_flip_in_a_format1_store_is_refused_or_leaves_a_prefix() {
    let (_folder, dir) = populated_format1();
    for (path, bit) in bits(&dir, 211) {
        let image = images::image(&dir);
        let dir = image.path().join("records");
        flip(&dir.join(&path), bit);
        let case = format!("{path:?}, bit {bit}");
        let batches = assert_refused_or_prefix(&dir, &case);
        assert!(path.ends_with("0.jnl") || batches.is_none_or(|it| it == BATCHES), "{case}");
    }
}

#[test]
fn changed_sequence_number_in_a_format1_journal_loses_no_batch() {
    let (_folder, dir) = populated_format1();
    let journal = fs::read(images::journal(&dir)).unwrap();
    let batch_bytes = journal.len() / BATCHES as usize;
    // As after a rotation, the journal starts with the first batch that no table has.
    fs::write(images::journal(&dir), &journal[batch_bytes * BATCHES as usize / 2..]).unwrap();
    let mut refused = 0;
    for (batch, bit) in [0, 1].into_iter().flat_map(|batch| (0..8).map(move |bit| (batch, bit))) {
        let image = images::image(&dir);
        let dir = image.path().join("records");
        flip(&images::journal(&dir), (batch * batch_bytes as u64 + 5) * 8 + bit);
        let batches = assert_refused_or_prefix(&dir, &format!("batch {batch}, bit {bit}"));
        assert!(batches.is_none_or(|it| it == BATCHES), "batch {batch}, bit {bit}");
        refused += usize::from(batches.is_none());
    }
    assert!(refused > 0);
}
