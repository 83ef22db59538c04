//! Behaviour at volume, with sizes scaled down so that trees grow as deep as in the soak.

use lsm_tree::AbstractTree;

use super::*;

impl Fixture {
    fn small(folder: TempDir) -> Self {
        Self { records: Records::open_with(&folder.path().join("records"), SMALL).unwrap(), folder }
    }

    /// The number of non-empty levels below level 0 in the deepest tree.
    fn levels(&self) -> usize {
        let trees = self.records.store.disk().unwrap().trees();
        let levels = trees
            .iter()
            .filter_map(|tree| tree.lsm.get())
            .map(|lsm| (1..7).filter(|level| lsm.level_table_count(*level).unwrap() > 0).count());
        levels.max().unwrap_or(0)
    }

    fn set_free_bytes(&self, bytes: Option<u64>) {
        *self.records.store.disk().unwrap().free_bytes.lock().unwrap() = bytes;
    }

    /// The size of the shard's tables and blob files, as the file system reports it.
    fn file_bytes(&self) -> u64 {
        let tree = self.folder.path().join("records/shards/3-0");
        let files = ["tables", "blobs"].map(|name| fs::read_dir(tree.join(name)).unwrap());
        files.into_iter().flatten().map(|it| it.unwrap().metadata().map_or(0, |it| it.len())).sum()
    }
}

fn name(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

/// Every eighth record is large enough for a blob file.
fn record(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(if number.is_multiple_of(8) { 250 } else { 50 })
}

fn usage(number: u64) -> Option<Share> {
    Some(Share { group: "all".into(), bytes: record(number).len() as u64 + 100, saved: 0 })
}

fn insert(shard: &ShardRecords, numbers: impl Iterator<Item = u64>) {
    for number in numbers {
        commit(shard, |batch| {
            batch.put(name(number).as_bytes(), record(number));
            batch.put_index(Index::Due, number, name(number).as_bytes());
            batch.move_share(None, usage(number));
        });
        shard.flush().unwrap();
    }
}

fn expire(shard: &ShardRecords, numbers: impl Iterator<Item = u64>) {
    commit(shard, |batch| {
        for number in numbers {
            batch.remove(name(number).as_bytes());
            batch.remove_index(Index::Due, number, name(number).as_bytes());
            batch.move_share(usage(number), None);
        }
    });
    shard.flush().unwrap();
}

fn assert_holds(shard: &ShardRecords, count: u64, is_live: impl Fn(u64) -> bool) {
    for number in 0..count {
        let expected = is_live(number).then(|| record(number));
        assert_eq!(get(shard, &name(number)), expected, "record {number}");
    }
    let indexed = due(shard, u64::MAX, usize::MAX).into_iter().map(|(number, _)| number);
    assert!(indexed.eq((0..count).filter(|number| is_live(*number))));
}

#[test]
fn writes_continue_until_the_tree_is_four_levels_deep() {
    let fixture = Fixture::small(TempDir::new().unwrap());
    let mut count = 0;
    while fixture.levels() < 4 {
        assert!(count < 20_000, "only {} levels", fixture.levels());
        insert(&fixture.shard(), count..count + 250);
        count += 250;
    }
    eventually("level 0 drains without writes", || fixture.records.stats().level0_runs < 10);
    assert_holds(&fixture.reopened().shard(), count, |_| true);
}

#[test]
fn back_pressure_bounds_level0_and_ends_without_further_writes() {
    let fixture = Fixture::small(TempDir::new().unwrap());
    let shard = fixture.shard();
    let tree = fixture.records.store.disk().unwrap().trees().remove(0);
    tree.state().busy = true;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| insert(&shard, 0..3000));
        eventually("the writer waits", || {
            let stats = fixture.records.stats();
            stats.level0_runs >= 48 && stats.stalled_for > Duration::from_millis(500)
        });
        let waiting = (writer.is_finished(), fixture.records.stats().level0_runs);
        tree.state().busy = false;
        assert_eq!(waiting, (false, 48));
    });
    assert_eq!(fixture.records.stats().stalled_for, Duration::ZERO);
    assert_holds(&shard, 3000, |_| true);
}

/// The permanent records are spread over all blob files and must not pin them.
#[test]
fn disk_use_levels_off_when_records_expire_as_fast_as_they_arrive() {
    let mut fixture = Fixture::small(TempDir::new().unwrap());
    let permanent = |number: u64| number.is_multiple_of(32);
    insert(&fixture.shard(), 0..400);
    for first in (400..4000).step_by(200) {
        insert(&fixture.shard(), first..first + 200);
        expire(&fixture.shard(), (first - 400..first - 200).filter(|it| !permanent(*it)));
        let live = fixture.records.tally(b"all").bytes;
        eventually("garbage is freed", || fixture.file_bytes() < 2 * live);
        if first % 1000 == 0 {
            drop(fixture.records);
            fixture = Fixture::small(fixture.folder);
        }
    }
    assert_holds(&fixture.shard(), 4000, |number| permanent(number) || number >= 3600);
}

#[test]
fn an_idle_store_frees_expired_records_once_no_view_reads_them() {
    let fixture = Fixture::small(TempDir::new().unwrap());
    insert(&fixture.shard(), 0..1000);
    let (view, full) = (fixture.shard().view().unwrap(), fixture.records.stats());
    assert!(full.disk_bytes > 500_000 && full.reserve_bytes >= full.disk_bytes, "{full:?}");
    expire(&fixture.shard(), 0..1000);
    eventually("the tree is compacted", || fixture.records.stats().disk_bytes < 40_000);
    let found = view.chunks(10_000).flat_map(|chunk| chunk.unwrap().entries);
    let expected = (0..1000).map(|it| (Bytes::from(name(it)), Bytes::from(record(it))));
    assert!(found.eq(expected.collect::<BTreeMap<_, _>>()));
    drop(view);
    eventually("the files are deleted", || fixture.file_bytes() < 40_000);
}

#[test]
fn a_flush_waits_for_disk_space_but_does_not_block_shutdown() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    let blocked_sync = |number: u64| {
        insert(&shard, number..=number);
        fixture.set_free_bytes(Some(0));
        let shard = shard.clone();
        let sync = std::thread::spawn(move || shard.sync());
        eventually("the flush waits", || fixture.records.stats().stalled_for.as_millis() > 300);
        sync
    };
    let sync = blocked_sync(0);
    fixture.set_free_bytes(None);
    sync.join().unwrap().unwrap();
    let sync = blocked_sync(1);
    drop(fixture.records);
    assert!(matches!(sync.join().unwrap(), Err(RecordsError::Stopped)));
}

#[tokio::test]
async fn a_failed_compaction_stops_the_store_and_names_the_cause() {
    let fixture = Fixture::new();
    let tree = fixture.folder.path().join("records/shards/3-0");
    let shard = fixture.shard();
    let disk_tree = fixture.records.store.disk().unwrap().trees().remove(0);
    // The compaction waits until level 0 has reached any threshold that the tree may have drawn.
    disk_tree.state().busy = true;
    for number in 0..10 {
        insert(&shard, number..=number);
        fixture.flush_to_tables();
        if number == 0 {
            let table = fs::read_dir(tree.join("tables")).unwrap().next().unwrap().unwrap();
            fs::remove_file(table.path()).unwrap();
        }
    }
    disk_tree.state().busy = false;
    let error = fixture.records.failed().await.to_string();
    assert!(error.contains("shards/3-0: damaged") && error.contains("No such file"), "{error}");
}

#[test]
fn a_store_that_is_short_of_space_frees_even_a_little_garbage() {
    let fixture = Fixture::new();
    insert(&fixture.shard(), 0..1000);
    fixture.flush_to_tables();
    expire(&fixture.shard(), 0..1000);
    assert!(fixture.file_bytes() > 500_000);
    fixture.records.set_short(true);
    eventually("the files are deleted", || fixture.file_bytes() < 40_000);
}

#[test]
fn a_wipe_removes_single_values_from_tables_and_blob_files_once_no_view_reads_them() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    let tree = fixture.folder.path().join("records/shards/3-0");
    let file_with = |number: u64| {
        let value = record(number);
        let files = ["tables", "blobs"].map(|name| fs::read_dir(tree.join(name)).unwrap());
        files.into_iter().flatten().map(|entry| entry.unwrap().path()).find(|path| {
            fs::read(path).unwrap_or_default().windows(value.len()).any(|bytes| bytes == value)
        })
    };
    for numbers in [0..200, 200..400] {
        insert(&shard, numbers);
        fixture.flush_to_tables();
    }
    let clean_blob_file = file_with(8).unwrap();
    let erased = [207, 208];
    let view = shard.view().unwrap();
    expire(&shard, erased.into_iter());

    shard.begin_wipe().unwrap();
    eventually("the tree is compacted", || {
        let stats = fixture.records.stats();
        stats.level0_runs == 0 && stats.compacting_bytes == 0
    });
    assert!(!shard.is_wiped() && erased.iter().all(|number| file_with(*number).is_some()));
    drop(view);
    eventually("the files are deleted", || shard.is_wiped());
    assert_eq!(erased.map(file_with), [None, None]);
    assert_eq!(file_with(8), Some(clean_blob_file), "it is not copied");

    drop(shard);
    assert_holds(&fixture.reopened().shard(), 400, |number| !erased.contains(&number));
}

#[test]
fn level0_has_room_for_the_writes_during_a_full_compaction() {
    let fixture = Fixture::small(TempDir::new().unwrap());
    let shard = fixture.shard();
    insert(&shard, 0..600);
    shard.begin_wipe().unwrap();
    eventually("the tree is compacted", || shard.is_wiped());

    // To a flush, this looks as if that compaction were still running.
    let tree = fixture.records.store.disk().unwrap().trees().remove(0);
    eventually("the tree is idle", || !std::mem::replace(&mut tree.state().busy, true));
    let writer = std::thread::spawn(move || {
        for number in 600..652 {
            insert(&shard, number..=number);
            shard.sync().unwrap();
        }
    });
    eventually("no flush waits", || writer.is_finished());
    assert_eq!(fixture.records.stats().level0_runs, 52);
}
