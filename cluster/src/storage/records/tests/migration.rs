//! Stores of format 1 are migrated whole, in whatever state they were left.

use fjall::{AbstractTree, Database, Keyspace, PersistMode};

use super::crash::{prefix, write};
use super::images::{self, Tear};
use super::*;
use crate::codec;

/// Writes a store of format 1. Without workers it is never compacted.
pub(super) struct Format1 {
    keyspace: Keyspace,
    database: Database,
}

const GENERATION: u32 = 2;

impl Format1 {
    pub(super) fn create(dir: &Path) -> Self {
        let builder = Database::builder(dir).manual_journal_persist(true);
        let database = builder.worker_threads_unchecked(0).open().unwrap();
        Self { keyspace: database.keyspace("shards", Default::default).unwrap(), database }
    }

    /// Writes the same batch as [`write`], and the next record in two obsolete generations.
    pub(super) fn write(&self, number: u64, bytes: usize) {
        let (mut batch, counter) = (self.database.batch(), number.to_be_bytes());
        let mut put = |tag: u8, generation: u32, rest: &[u8], value: Vec<u8>| {
            let key = [&[tag, 0, 3][..], &generation.to_be_bytes(), rest].concat();
            batch.insert(&self.keyspace, key, value);
        };
        put(b'r', GENERATION, format!("own-{number}").as_bytes(), vec![0xAB; bytes]);
        put(b'r', GENERATION, b"counter", counter.to_vec());
        put(b'd', GENERATION, &[&counter[..], b"x"].concat(), vec![]);
        put(b'u', GENERATION, &[&counter[..], b"y"].concat(), vec![]);
        put(b't', GENERATION, b"own", Tally { records: number, bytes: 3 * number }.encode());
        put(b't', GENERATION, b"counter", Tally { records: 1, bytes: 8 }.encode());
        for obsolete in [GENERATION - 1, GENERATION + 1] {
            put(b'r', obsolete, format!("own-{}", number + 1).as_bytes(), vec![1]);
        }
        let head = shared_keyspace::Head { generation: GENERATION, meta: counter.to_vec().into() };
        batch.insert(&self.keyspace, [b'h', 0, 3], codec::encode(codec::RECORDS_HEAD, &head));
        batch.commit().unwrap();
    }

    fn sync(&self) {
        self.database.persist(PersistMode::SyncAll).unwrap();
    }

    pub(super) fn flush(&self) {
        self.keyspace.tree.flush_active_memtable(0).unwrap();
    }
}

#[test]
fn a_store_that_halted_at_30_level0_runs_opens_and_accepts_writes() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let old = Format1::create(&dir);
    for number in 1..=30 {
        old.write(number, 60_000);
        old.flush();
    }
    assert_eq!(old.keyspace.tree.l0_run_count(), 30, "fjall blocks the next write");
    drop(old);
    let fixture = Fixture { records: Records::open(&dir).unwrap(), folder };
    assert_eq!(prefix(&fixture.shard()), 30);
    assert_eq!(get(&fixture.shard(), "own-7").unwrap(), [0xAB; 60_000]);
    assert_eq!(list_indeterminate(&fixture.shard(), None, 99).len(), 30);
    write(&fixture.shard(), 31, 60_000);
    let fixture = fixture.reopened();
    assert_eq!(prefix(&fixture.shard()), 31);
    drop(fixture.records);
    assert!(!dir.join("keyspaces").exists() && !dir.join("0.jnl").exists());
    assert!(Database::builder(&dir).open().is_err(), "an older release must not start empty");
}

#[test]
fn a_migration_survives_a_crash_before_and_after_its_commit() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let old = Format1::create(&dir);
    (1..=5).for_each(|number| old.write(number, 1000));
    drop(old);
    let images = [images::image(&dir), images::image(&dir)];
    let [before, after] = images.each_ref().map(|image| image.path().join("records"));
    drop(Records::open(&dir).unwrap());
    fs::create_dir_all(before.join("shards/3-0/tables")).unwrap();
    images::copy(&dir.join("shards"), &after.join("shards"));
    fs::copy(dir.join("version"), after.join("version")).unwrap();
    for crashed in [before, after] {
        assert_eq!(prefix(&Records::open(&crashed).unwrap().shard(SHARD)), 5);
        assert!(!crashed.join("keyspaces").exists());
    }
}

fn bytes_of(number: u64) -> usize {
    if number.is_multiple_of(7) { 20_000 } else { 100 }
}

#[test]
fn a_torn_journal_leaves_a_prefix_with_everything_synced() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let old = Format1::create(&dir);
    (1..=20).for_each(|number| old.write(number, bytes_of(number)));
    old.sync();
    let synced = images::journal_bytes(&dir);
    (21..=60).for_each(|number| old.write(number, bytes_of(number)));
    drop(old);
    let end = images::journal_bytes(&dir);
    assert!(synced > 0 && end > synced);

    let mut rng = StdRng::seed_from_u64(7);
    let (mut least, mut most) = (60, 20);
    for round in 0..20 {
        // Holes are page-aligned and must not overlap synced data.
        let at = rng.random_range(synced..end);
        let tear = match round % 4 {
            0 => Tear::Zeros(at),
            1 => Tear::End(at),
            2 => Tear::Hole(at.max(synced.next_multiple_of(4096))),
            _ => Tear::Flip(at),
        };
        let image = images::image(&dir);
        let torn = image.path().join("records");
        tear.apply(&torn);
        let records = Records::open(&torn).unwrap_or_else(|error| panic!("{tear:?}: {error}"));
        let last = prefix(&records.shard(SHARD));
        assert_eq!(records.tally(b"own"), Tally { records: last, bytes: 3 * last }, "{tear:?}");
        assert!(last >= 20, "{tear:?}: batch 20 was synced, and {last} is the last");
        (least, most) = (least.min(last), most.max(last));
    }
    assert!(least < 40 && most > 40, "the tears are all alike: {least} to {most}");
}

#[test]
fn journal_that_the_engine_would_reject_is_repaired() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let old = Format1::create(&dir);
    old.write(1, 10);
    old.write(2, 100_000);
    old.write(3, 10);
    drop(old);
    let (journal, _) = images::content(&images::journal(&dir));
    let value = journal.windows(16).position(|bytes| bytes == [0xAB; 16].as_slice());
    let inside = value.unwrap() + 50_000;
    for tear in [Tear::Hole(inside), Tear::Flip(inside)] {
        let image = images::image(&dir);
        let torn = image.path().join("records");
        tear.apply(&torn);
        assert!(
            Database::builder(&torn).open().is_err(),
            "{tear:?}: mending is not needed any more"
        );
        let records = Records::open(&torn).unwrap();
        assert_eq!(prefix(&records.shard(SHARD)), 1);
    }
}

#[test]
fn tables_ahead_of_the_journal_leave_a_prefix() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("records");
    let old = Format1::create(&dir);
    (1..=30).for_each(|number| old.write(number, bytes_of(number)));
    old.flush();
    (31..=60).for_each(|number| old.write(number, bytes_of(number)));
    drop(old);
    let end = images::journal_bytes(&dir);
    for at in [0, end / 4, end - 1] {
        let image = images::image(&dir);
        let torn = image.path().join("records");
        Tear::End(at).apply(&torn);
        let records = Records::open(&torn).unwrap();
        let last = prefix(&records.shard(SHARD));
        assert!(last >= 30 && (at > 0 || last == 30), "cut at {at}: {last}");
        write(&records.shard(SHARD), last + 1, 10);
        drop(records);
        let records = Records::open(&torn).unwrap();
        assert_eq!(prefix(&records.shard(SHARD)), last + 1, "a new batch is older than the tables");
    }
}
