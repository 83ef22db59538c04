//! The summary of indeterminate records.

use super::*;

#[test]
fn backlog_follows_commits_and_survives_a_restart() {
    let fixture = Fixture::new();
    let mut batch = fixture.shard().batch();
    for (time_ms, name) in [(1100, b"a"), (1200, b"b"), (5300, b"c")] {
        batch.put_index(Index::Indeterminate, time_ms, name);
    }
    batch.put_index(Index::Due, 10, b"d");
    batch.commit().unwrap();
    let expected = Backlog { records: 3, oldest_ms: Some(1000), latest_ms: 5300 };
    assert_eq!(fixture.shard().backlog(), expected);

    fixture.flush_to_tables();
    let fixture = fixture.reopened();
    assert_eq!(fixture.shard().backlog(), expected);
    for (time_ms, name, records, oldest_ms) in
        [(1100, b"a", 2, Some(1000)), (1200, b"b", 1, Some(5000)), (5300, b"c", 0, None)]
    {
        let mut batch = fixture.shard().batch();
        batch.remove_index(Index::Indeterminate, time_ms, name);
        batch.commit().unwrap();
        assert_eq!(fixture.shard().backlog(), Backlog { records, oldest_ms, latest_ms: 5300 });
    }
}

#[test]
fn snapshot_replaces_the_backlog() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    let mut batch = shard.batch();
    batch.put_index(Index::Indeterminate, 1000, b"old");
    batch.commit().unwrap();

    let entries = ["a", "b"].map(|name| (Bytes::from(name), Bytes::from("record"))).into();
    let derive = |name: &[u8], _: &[u8]| {
        let share = Share { group: "group".into(), bytes: 1, saved: 0 };
        Ok(Derived { entries: vec![(Index::Indeterminate, 7000, name.into())], share })
    };
    let mut installer = shard.begin_install().unwrap();
    installer.add(&Chunk { entries, next: None }, derive).unwrap();
    assert_eq!(shard.backlog().records, 1);
    installer.finish(b"meta").unwrap();
    assert_eq!(shard.backlog(), Backlog { records: 2, oldest_ms: Some(7000), latest_ms: 7000 });
}
