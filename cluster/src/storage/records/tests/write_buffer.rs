//! Buffered changes are as visible as those in the tree.

use futures_util::FutureExt;

use super::*;
use crate::storage::records::write_buffer::{Change, WriteBuffer};

fn put(name: &'static str, record: &'static str) -> Change {
    Change::Record(name.into(), Some(record.into()))
}

fn due_change(time_ms: u64, there: bool) -> Change {
    Change::Entry(Index::Due, time_ms, keys::index(Index::Due, time_ms, b"x"), there)
}

/// Newer changes shadow those being flushed.
#[test]
fn the_newest_change_counts() {
    let mut buffer = WriteBuffer::default();
    assert!(buffer.begin_flush().is_none(), "there is nothing to hand on");
    buffer.add([put("a", "1"), put("b", "1"), due_change(1, true), due_change(2, true)]);
    buffer.add([Change::Meta("first".into())]);
    assert!(buffer.begin_flush().is_some());
    assert_eq!(buffer.bytes(), 0);
    buffer.add([put("a", "2"), Change::Record("b".into(), None), due_change(1, false)]);
    buffer.add([due_change(3, true)]);
    assert_eq!(buffer.record(b"a"), Some(Some("2".into())));
    assert_eq!(buffer.record(b"b"), Some(None));
    assert_eq!(buffer.record(b"c"), None);
    assert_eq!(buffer.meta().unwrap(), "first");
    let due: Vec<_> = buffer
        .entries(Index::Due, (0, b""), 2)
        .into_iter()
        .map(|(key, there)| (keys::index_parts(&key).unwrap().0, there))
        .collect();
    assert_eq!(due, [(1, false), (2, true)]);
    assert!(buffer.earliest_due().unwrap() <= 2);
    buffer.end_flush();
    assert_eq!(buffer.record(b"a"), Some(Some("2".into())));
    assert_eq!(buffer.meta(), None, "the engine has it");
    assert_eq!(buffer.earliest_due(), Some(3));
}

#[test]
fn byte_count_matches_retained_changes() {
    let mut buffer = WriteBuffer::default();
    buffer.add([put("a", "12345"), due_change(1, true)]);
    let once = buffer.bytes();
    for _ in 0..5 {
        buffer.add([put("a", "1"), put("a", "12345"), due_change(1, false), due_change(1, true)]);
    }
    assert_eq!(buffer.bytes(), once);
    buffer.add([Change::Record("a".into(), None)]);
    assert_eq!(buffer.bytes(), once - 5);
    buffer.clear();
    assert_eq!(buffer.bytes(), 0);
}

#[test]
fn an_index_entry_needs_a_tombstone_only_if_the_tree_has_it() {
    let mut buffer = WriteBuffer::default();
    buffer.add([due_change(1, true), due_change(1, false)]);
    buffer.add([due_change(2, false), due_change(2, true), due_change(2, false)]);
    let changes: Vec<_> = buffer.entries(Index::Due, (0, b""), 9).into_iter().collect();
    assert_eq!(changes, [(keys::index(Index::Due, 2, b"x"), false)]);
}

#[test]
fn changes_are_seen_at_every_moment_of_a_flush() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    std::thread::scope(|scope| {
        // Each flush starts just before a round of commits. The commits continue until it ends.
        let mut number = 0_u64;
        for _ in 0..20 {
            let flush = scope.spawn(|| shard.flush().unwrap());
            let last = number + 100;
            while number < last || !flush.is_finished() {
                number += 1;
                commit(&shard, |batch| {
                    batch.put(b"counter", number.to_be_bytes().to_vec());
                    batch.put_index(Index::Due, number, b"x");
                    batch.remove_index(Index::Due, number - 1, b"x");
                    batch.set_meta(number.to_be_bytes().to_vec());
                });
                assert_eq!(get(&shard, "counter").unwrap(), number.to_be_bytes());
                assert_eq!(shard.meta().unwrap().unwrap(), number.to_be_bytes()[..]);
                assert_eq!(due(&shard, u64::MAX, 10), [(number, "x".to_owned())]);
            }
        }
    });
}

#[test]
fn an_entry_that_is_due_later_than_a_search_looks_is_found_by_a_later_one() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    commit(&shard, |batch| batch.put_index(Index::Due, 90, b"stored"));
    shard.flush().unwrap();
    commit(&shard, |batch| batch.put_index(Index::Due, 60, b"recent"));
    assert_eq!(due(&shard, 50, 10), []);
    assert_eq!(due(&shard, 50, 0), []);
    assert_eq!(due(&shard, 70, 10), [(60, "recent".to_owned())]);
}

#[test]
fn views_and_syncs_include_earlier_commits() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    let put = |name: &str, meta: &str| {
        commit(&shard, |batch| {
            batch.put(name.as_bytes(), b"1".to_vec());
            batch.set_meta(meta.as_bytes().to_vec());
        });
    };
    put("a", "first");
    let view = shard.view().unwrap();
    put("b", "second");
    assert_eq!(view.meta().unwrap(), b"first");
    assert_eq!(view.chunk(None, 1000).unwrap().entries.len(), 1);
    shard.sync().unwrap();
    let image = images::image(&fixture.folder.path().join("records"));
    let crashed = Records::open(&image.path().join("records")).unwrap();
    assert_eq!(crashed.shard(SHARD).meta().unwrap().unwrap(), "second");
    assert_eq!(get(&crashed.shard(SHARD), "b").unwrap(), b"1");
}

/// A large buffer is flushed out of turn.
#[tokio::test]
async fn large_commits_wait_for_a_flush() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    let inner = fixture.records.shards.lock().unwrap()[&SHARD].clone();
    let held_up = inner.generations();
    // The lock blocks flushes.
    commit(&shard, |batch| batch.put(b"a", vec![1; 2 << 20]));
    assert!(shard.wait_for_capacity().now_or_never().is_none());
    drop(held_up);
    shard.wait_for_capacity().await;
}

/// This includes shards whose own flush would have succeeded.
#[tokio::test]
async fn failed_flush_rejects_commits_and_wakes_waiters() {
    let fixture = Fixture::new();
    let (shard, other) = (fixture.shard(), fixture.records.shard(ShardId(9)));
    let inner = fixture.records.shards.lock().unwrap()[&SHARD].clone();
    commit(&other, |batch| batch.put(b"a", vec![1; 2 << 20]));
    inner.give_up();
    assert!(matches!(*fixture.records.failed().await, RecordsError::Stopped));
    for shard in [shard, other] {
        let mut batch = shard.batch();
        batch.put(b"a", vec![1; 2 << 20]);
        assert!(matches!(batch.commit(), Err(RecordsError::Stopped)));
        shard.wait_for_capacity().await;
        assert!(matches!(shard.sync(), Err(RecordsError::Stopped)));
    }
}
