//! Tests of views, chunks and snapshot installation.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::*;
use crate::storage::records::store::KeyValueTree;

/// A test record is its own due time. Even times also go in the index of indeterminate records.
fn indexed(record: &[u8]) -> Result<Vec<(Index, u64)>, CodecError> {
    if record == b"never" {
        return Ok(vec![]);
    }
    let text = std::str::from_utf8(record).map_err(|_| CodecError::Invalid("record"))?;
    let time = text.trim_end().parse().map_err(|_| CodecError::Invalid("record"))?;
    let indeterminate = (time % 2 == 0).then_some((Index::Indeterminate, time));
    Ok([(Index::Due, time)].into_iter().chain(indeterminate).collect())
}

/// Derives index entries and usage, splitting the records between two groups.
fn derived(name: &[u8], record: &[u8]) -> Result<Derived, CodecError> {
    let entries = indexed(record)?.into_iter().map(|(index, time)| (index, time, name.into()));
    Ok(Derived { entries: entries.collect(), share: share(name, record) })
}

fn share(name: &[u8], record: &[u8]) -> Share {
    let group = name.last().map_or(0, |last| last % 2);
    Share { group: vec![group].into(), bytes: record.len() as u64, saved: 0 }
}

/// Writes `count` records, each due at its number times `factor`.
fn fill(shard: &ShardRecords, count: u64, factor: u64, meta: &str) {
    for first in (0..count).step_by(10) {
        commit(shard, |batch| {
            for number in first..count.min(first + 10) {
                let (name, time) = (format!("n-{number:04}"), number * factor);
                let record = time.to_string();
                batch.move_share(None, Some(share(name.as_bytes(), record.as_bytes())));
                batch.put(name.as_bytes(), record.into_bytes());
                for (index, time) in indexed(time.to_string().as_bytes()).unwrap() {
                    batch.put_index(index, time, name.as_bytes());
                }
            }
            batch.set_meta(meta.as_bytes().to_vec());
        });
    }
}

/// Asserts that the shard holds exactly the records written by [`fill`].
fn assert_filled(shard: &ShardRecords, count: u64, factor: u64, meta: &str) {
    assert_eq!(shard.meta().unwrap().unwrap(), meta);
    let entries = all(&shard.view().unwrap(), 1000);
    let expected: Vec<_> = (0..count).map(|n| (format!("n-{n:04}"), n * factor)).collect();
    let found = entries.into_iter().map(|(name, record)| {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        (text(&name), text(&record).parse().unwrap())
    });
    assert_eq!(found.collect::<Vec<_>>(), expected);
    let by_time = expected.into_iter().map(|(name, time)| (time, name)).collect::<BTreeSet<_>>();
    let by_time: Vec<_> = by_time.into_iter().collect();
    assert_eq!(due(shard, u64::MAX, usize::MAX), by_time);
    let even = by_time.into_iter().filter(|(time, _)| time % 2 == 0);
    assert_eq!(list_indeterminate(shard, None, usize::MAX), even.collect::<Vec<_>>());
}

/// Asserts that the usage counters match the records written by [`fill`].
fn assert_tallied(records: &Records, count: u64, factor: u64) {
    let mut expected = [Tally::default(); 2];
    for number in 0..count {
        let group = &mut expected[usize::from(format!("n-{number:04}").as_bytes()[5] % 2)];
        group.records += 1;
        group.bytes += (number * factor).to_string().len() as u64;
    }
    assert_eq!([records.tally(&[0]), records.tally(&[1])], expected);
    let all = records.tally_over(|_| true);
    assert_eq!(all.records, count, "no other group has any");
    assert_eq!(all.bytes, expected[0].bytes + expected[1].bytes);
}

fn chunks(view: &RecordsView, bytes_max: usize) -> Vec<Chunk> {
    let mut chunks: Vec<Chunk> = Vec::new();
    loop {
        let cursor = chunks.last().and_then(|chunk| chunk.next.clone());
        chunks.push(view.chunk(cursor.as_ref(), bytes_max).unwrap());
        if chunks.last().unwrap().next.is_none() {
            return chunks;
        }
    }
}

fn all(view: &RecordsView, bytes_max: usize) -> Vec<(Bytes, Bytes)> {
    chunks(view, bytes_max).into_iter().flat_map(|chunk| chunk.entries).collect()
}

/// Transfers `view` to `shard` as encoded chunks, without finishing the installation.
fn receive(view: &RecordsView, shard: &ShardRecords, bytes_max: usize) -> Installer {
    let mut installer = shard.begin_install().unwrap();
    for chunk in chunks(view, bytes_max) {
        let mut bytes = Vec::new();
        chunk.encode_into(&mut bytes);
        installer.add(&Chunk::decode(&bytes).unwrap(), derived).unwrap();
    }
    installer
}

/// A separate store with `count` records.
fn source(count: u64, factor: u64) -> Fixture {
    let fixture = Fixture::new();
    fill(&fixture.shard(), count, factor, "sent");
    fixture
}

impl Fixture {
    fn view(&self) -> RecordsView {
        self.shard().view().unwrap()
    }
}

/// Keys of records and of the due index in the whole store, obsolete generations included.
fn stored_keys(records: &Records) -> usize {
    let shards: Vec<_> = records.shards.lock().unwrap().values().cloned().collect();
    shards.iter().for_each(|shard| shard.flush().unwrap());
    let trees = records.store.disk().unwrap().trees();
    let count = |kind: keys::Kind| trees.iter().flat_map(|tree| tree.range(kind.range())).count();
    count(keys::Kind::Record) + count(keys::Kind::Index(Index::Due))
}

/// Sweeps until `keys` are left. The compactor may hold a tree for a moment.
fn sweep_to(records: &Records, keys: usize) {
    eventually("obsolete generations are deleted", || {
        while records.sweep().unwrap() {}
        stored_keys(records) == keys
    });
}

fn refused(result: Result<(), RecordsError>, says: &str) {
    let Err(error) = result else { panic!("not refused: {says}") };
    assert!(error.to_string().contains(says), "{error}");
}

#[test]
fn chunks_are_bounded_and_a_large_record_gets_its_own() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    commit(&shard, |batch| {
        for number in 0..100 {
            batch.put(format!("a-{number:03}").as_bytes(), [1; 95].to_vec());
        }
        batch.put(b"b", vec![2; 1 << 20]);
        batch.put(b"c", b"3".to_vec());
    });
    let sizes: Vec<_> =
        chunks(&fixture.view(), 1000).iter().map(|chunk| chunk.entries.len()).collect();
    assert_eq!(sizes, [vec![10; 10], vec![1, 1]].concat());
    assert_eq!(chunks(&fixture.view(), 8 << 20).len(), 1);
    assert_eq!(chunks(&fixture.view(), 0).len(), 102);
    let names = all(&fixture.view(), 1000);
    assert!(names.is_sorted() && names.len() == 102);

    let empty = fixture.records.shard(ShardId(9)).view().unwrap();
    assert_eq!(empty.chunk(None, 1000).unwrap(), Chunk { entries: vec![], next: None });
    assert_eq!(empty.meta(), None);
}

#[test]
fn a_view_does_not_change() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    fill(&shard, 50, 2, "before");
    let (view, started) = (fixture.view(), fixture.view());
    let first = started.chunk(None, 100).unwrap();
    let before = all(&fixture.view(), 100);
    fill(&shard, 60, 3, "after");
    commit(&shard, |batch| (0..60).for_each(|n| batch.remove(format!("n-{n:04}").as_bytes())));
    fixture.flush_to_tables();
    assert_eq!(view.meta(), Some(&b"before"[..]));
    let (second, rest) = (Fixture::new(), started.chunk(first.next.as_ref(), 1 << 20).unwrap());
    assert_eq!([first.entries, rest.entries].concat(), before);
    receive(&view, &second.shard(), 100).finish(b"before").unwrap();
    assert_filled(&second.shard(), 50, 2, "before");
}

#[test]
fn a_damaged_chunk_is_refused() {
    let source = source(5, 1);
    for (bytes_max, chunks_expected) in [(1000, 1), (14, 3)] {
        let chunks = chunks(&source.view(), bytes_max);
        assert_eq!(chunks.len(), chunks_expected);
        for chunk in chunks {
            let mut bytes = b"head".to_vec();
            chunk.encode_into(&mut bytes);
            assert_eq!(Chunk::decode(&bytes[4..]).unwrap(), chunk);
            for bit in 0..(bytes.len() - 4) * 8 {
                let mut damaged = bytes[4..].to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(matches!(Chunk::decode(&damaged), Err(RecordsError::Chunk(_))), "{bit}");
            }
            for cut in 4..bytes.len() {
                assert!(Chunk::decode(&bytes[4..cut]).is_err(), "cut at {cut}");
            }
        }
    }
}

#[test]
fn hostile_bytes_with_a_good_checksum_are_refused() {
    let sealed = |body: &[u8]| [body, &crc32fast::hash(body).to_le_bytes()].concat();
    let mut rng = StdRng::seed_from_u64(11);
    let huge = [&[codec_version(), 253][..], &[0xFF; 8], &[1; 40]].concat();
    assert!(Chunk::decode(&sealed(&huge)).is_err());
    assert!(Chunk::decode(&sealed(&[codec_version(), 0, 0])).is_err(), "empty, and more to come");
    for _ in 0..2000 {
        let mut body: Vec<u8> = (0..rng.random_range(0..60)).map(|_| rng.random()).collect();
        body.insert(0, codec_version());
        if let Ok(chunk) = Chunk::decode(&sealed(&body)) {
            let mut again = Vec::new();
            chunk.encode_into(&mut again);
            assert_eq!(Chunk::decode(&again).unwrap(), chunk);
        }
    }
}

fn codec_version() -> u8 {
    crate::codec::SNAPSHOT_RECORDS
}

#[test]
fn installed_records_take_the_place_of_the_old_ones() {
    let mut fixture = Fixture::new();
    fill(&fixture.shard(), 80, 7, "old");
    fixture.flush_to_tables();
    fill(&fixture.records.shard(ShardId(4)), 10, 1, "beside");
    let source = source(50, 3);
    let installer = receive(&source.view(), &fixture.shard(), 64);
    assert_filled(&fixture.shard(), 80, 7, "old");
    installer.finish(source.view().meta().unwrap()).unwrap();
    for restart in 0..2 {
        assert_filled(&fixture.shard(), 50, 3, "sent");
        assert_filled(&fixture.records.shard(ShardId(4)), 10, 1, "beside");
        if restart == 0 {
            fixture = fixture.reopened();
        }
    }
    assert_eq!(stored_keys(&fixture.records), 2 * (80 + 50 + 10), "the old ones are still there");
    sweep_to(&fixture.records, 2 * (50 + 10));
    assert_filled(&fixture.shard(), 50, 3, "sent");
}

#[test]
fn an_installation_without_an_end_changes_nothing_and_is_swept() {
    let mut fixture = Fixture::new();
    fill(&fixture.shard(), 20, 7, "old");
    let source = source(50, 3);
    receive(&source.view(), &fixture.shard(), 64).abort();
    assert_eq!(stored_keys(&fixture.records), 2 * (20 + 50));
    sweep_to(&fixture.records, 2 * 20);

    // A crash runs no destructors, so recovery must find the partial tree.
    std::mem::forget(receive(&source.view(), &fixture.shard(), 64));
    fixture.shard().sync().unwrap();
    let image = images::image(&fixture.folder.path().join("records"));
    let crashed = Records::open(&image.path().join("records")).unwrap();
    assert_filled(&crashed.shard(SHARD), 20, 7, "old");
    assert_tallied(&crashed, 20, 7);
    let installer = receive(&source.view(), &crashed.shard(SHARD), 64);
    sweep_to(&crashed, 2 * (20 + 50));
    assert_tallied(&crashed, 20, 7);
    installer.finish(b"sent").unwrap();
    assert_tallied(&crashed, 50, 3);
    sweep_to(&crashed, 2 * 50);
    assert_filled(&crashed.shard(SHARD), 50, 3, "sent");
    fixture = Fixture { folder: image, records: crashed }.reopened();
    assert_filled(&fixture.shard(), 50, 3, "sent");
    assert_tallied(&fixture.records, 50, 3);
}

#[test]
fn a_crash_at_any_moment_leaves_the_old_records_or_the_new() {
    let fixture = Fixture::new();
    let dir = fixture.folder.path().join("records");
    fill(&fixture.shard(), 20, 7, "old");
    let crash = |count: u64, factor: u64, meta: &str| {
        fixture.records.store.disk().unwrap().trees().iter().for_each(|tree| tree.sync().unwrap());
        let image = images::image(&dir);
        let records = Records::open(&image.path().join("records")).unwrap();
        assert_filled(&records.shard(SHARD), count, factor, meta);
        assert_tallied(&records, count, factor);
        sweep_to(&records, 2 * count as usize);
    };
    fixture.shard().sync().unwrap();
    let mut installer = fixture.shard().begin_install().unwrap();
    for chunk in chunks(&source(30, 3).view(), 100) {
        installer.add(&chunk, derived).unwrap();
        crash(20, 7, "old");
    }
    installer.finish(b"sent").unwrap();
    crash(30, 3, "sent");
    sweep_to(&fixture.records, 2 * 30);
    crash(30, 3, "sent");
}

#[test]
fn operations_begun_before_an_installation_end_with_it() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    fill(&shard, 5, 7, "old");
    let source = source(30, 3);
    let mut stale = shard.batch();
    stale.put(b"n-0000", b"0".to_vec());
    stale.move_share(None, Some(share(b"n-0000", b"0")));
    stale.set_meta(b"stale".to_vec());
    let mut first = receive(&source.view(), &shard, 64);
    let second = receive(&source.view(), &shard, 64);
    refused(first.add(&Chunk { entries: vec![], next: None }, derived), "after the final chunk");
    refused(first.finish(b"first"), "replaced");
    second.finish(b"sent").unwrap();
    refused(stale.commit(), "replaced");
    assert_filled(&shard, 30, 3, "sent");
    assert_tallied(&fixture.records, 30, 3);
    sweep_to(&fixture.records, 2 * 30);
}

#[test]
fn chunks_that_do_not_follow_each_other_are_refused() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    let source = source(30, 3);
    let chunks = chunks(&source.view(), 64);
    let mut installer = shard.begin_install().unwrap();
    installer.add(&chunks[0], derived).unwrap();
    installer.add(&chunks[1], derived).unwrap();
    refused(installer.add(&chunks[1], derived), "out of order");
    refused(installer.add(&chunks[0], derived), "out of order");
    let entries = |names: &[&'static str], record: &'static str| {
        let entry = |name: &&'static str| (Bytes::from(*name), Bytes::from(record));
        Chunk { entries: names.iter().map(entry).collect(), next: None }
    };
    refused(installer.add(&entries(&["z", "y"], "1"), derived), "out of order");
    refused(installer.add(&entries(&["z"], "no record"), derived), "record is not valid");
    let long = Bytes::from(vec![b'z'; keys::NAME_BYTES_MAX + 1]);
    let long = Chunk { entries: vec![(long, Bytes::from("1"))], next: None };
    refused(installer.add(&long, derived), "out of order");
    for chunk in &chunks[2..] {
        installer.add(chunk, derived).unwrap();
    }
    installer.finish(b"sent").unwrap();
    assert_filled(&shard, 30, 3, "sent");

    let mut half = shard.begin_install().unwrap();
    half.add(&chunks[0], derived).unwrap();
    refused(half.finish(b"half"), "final chunk is missing");
    assert_filled(&shard, 30, 3, "sent");
}

#[test]
fn a_record_that_is_never_due_has_no_index_entry() {
    let fixture = Fixture::new();
    let mut installer = fixture.shard().begin_install().unwrap();
    let entries = vec![(Bytes::from("a"), Bytes::from("never")), (Bytes::from("b"), "7".into())];
    installer.add(&Chunk { entries, next: None }, derived).unwrap();
    installer.finish(b"").unwrap();
    assert_eq!(due(&fixture.shard(), u64::MAX, 10), [(7, "b".to_owned())]);
}

#[test]
fn readers_find_a_record_that_is_in_the_old_and_the_new_records_at_all_times() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    fill(&shard, 20, 1, "sent");
    let done = AtomicBool::new(false);
    let started = std::sync::Barrier::new(3);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                started.wait();
                while !done.load(Ordering::Relaxed) {
                    assert_eq!(get(&shard, "n-0007").unwrap(), b"7");
                    assert!(due(&shard, 30, 3).len() <= 3);
                }
            });
        }
        started.wait();
        for _ in 0..20 {
            let view = shard.view().unwrap();
            receive(&view, &shard, 64).finish(view.meta().unwrap()).unwrap();
            fixture.records.sweep().unwrap();
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_filled(&shard, 20, 1, "sent");
    sweep_to(&fixture.records, 2 * 20);
}

#[test]
fn a_replaced_generation_is_deleted_after_its_last_reader() {
    let fixture = Fixture::new();
    fill(&fixture.shard(), 25, 1, "old");
    fixture.flush_to_tables();
    let (reader, old) = (fixture.view(), fixture.folder.path().join("records/shards/3-0"));
    receive(&source(0, 1).view(), &fixture.shard(), 64).finish(b"empty").unwrap();
    assert!(!fixture.records.sweep().unwrap() && old.exists());
    assert_eq!(all(&reader, 64).len(), 25);
    drop(reader);
    sweep_to(&fixture.records, 0);
    assert!(!old.exists());
}

#[test]
fn a_view_refuses_to_skip_or_repeat_records() {
    let source = source(30, 3);
    let reader = source.view();
    let first = reader.chunk(None, 64).unwrap();
    refused(reader.chunk(None, 64).map(drop), "out of order");
    let rest = reader.chunk(first.next.as_ref(), 1 << 20).unwrap();
    assert_eq!(first.entries.len() + rest.entries.len(), 30);
    refused(reader.chunk(first.next.as_ref(), 64).map(drop), "out of order");
}

#[test]
fn a_snapshot_that_does_not_fit_on_the_disk_is_refused() {
    let (fixture, source) = (Fixture::new(), source(5, 1));
    *fixture.records.store.disk().unwrap().free_bytes.lock().unwrap() = Some(32 << 20);
    let mut installer = fixture.shard().begin_install().unwrap();
    refused(installer.add(&chunks(&source.view(), 64)[0], derived), "not enough disk space");
}
