//! Lookups that use only memory.

use super::*;

#[test]
fn only_records_in_tables_need_the_disk() {
    let fixture = Fixture::new();
    let (shard, known) = (fixture.shard(), Probe::Known(Some("record".into())));
    commit(&shard, |batch| batch.put(b"a", b"record".to_vec()));
    assert_eq!(shard.probe(b"a"), known, "in the write buffer");
    shard.flush().unwrap();
    assert_eq!(shard.probe(b"a"), known, "in the memtable");
    shard.sync().unwrap();
    assert_eq!(shard.probe(b"a"), Probe::NeedsDisk);
    commit(&shard, |batch| batch.remove(b"a"));
    shard.flush().unwrap();
    assert_eq!(shard.probe(b"a"), Probe::Known(None), "a deletion hides the table's record");
}

#[test]
fn record_from_a_table_does_not_keep_its_block() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    commit(&shard, |batch| batch.put(b"a", vec![0; 100]));
    shard.sync().unwrap();
    assert!(shard.get(b"a").unwrap().unwrap().is_unique());
    assert!(shard.view().unwrap().chunk(None, 1000).unwrap().entries[0].1.is_unique());
}

#[test]
fn flushes_compactions_and_restarts_never_hide_a_record() {
    let folder = TempDir::new().unwrap();
    let records = Records::open_with(&folder.path().join("records"), SMALL).unwrap();
    let fixture = Fixture { folder, records };
    let name = |number: u32| crc32fast::hash(&number.to_le_bytes()).to_be_bytes();
    let is_absent = |shard: &ShardRecords, number| shard.probe(&name(number)) == Probe::Known(None);
    let shard = fixture.shard();
    for end in (200..=4000).step_by(200) {
        commit(&shard, |batch| (end - 200..end).for_each(|it| batch.put(&name(it), vec![0; 100])));
        std::thread::scope(|scope| {
            let sync = scope.spawn(|| shard.sync().unwrap());
            while !sync.is_finished() {
                assert!(!(0..end).any(|number| is_absent(&shard, number)));
            }
        });
    }
    drop(shard);
    let fixture = fixture.reopened();
    let shard = fixture.shard();
    assert!(!(0..4000).any(|number| is_absent(&shard, number)));
    let absent = (4000..8000).filter(|number| is_absent(&shard, *number)).count();
    assert!(absent > 3600, "only {absent} of 4,000 new keys avoid the disk");
}

/// The storage engine holds this lock across the syncs that end a flush or a compaction.
#[test]
fn table_reads_do_not_wait_for_the_manifest() {
    let fixture = Fixture::new();
    let shard = fixture.shard();
    commit(&shard, |batch| [b"a", b"b"].iter().for_each(|it| batch.put(*it, b"old".to_vec())));
    shard.sync().unwrap();
    commit(&shard, |batch| batch.put(b"a", b"new".to_vec()));
    commit(&shard, |batch| batch.remove(b"b"));
    shard.sync().unwrap();
    let tree = fixture.records.store.disk().unwrap().trees().remove(0);
    let _manifest = lsm_tree::AbstractTree::get_version_history_lock(tree.lsm.get().unwrap());
    let (report, found) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || report.send([b"a", b"b"].map(|it| shard.get(it).unwrap())));
    let found = found.recv_timeout(std::time::Duration::from_secs(30));
    assert_eq!(found, Ok([Some("new".into()), None]));
}
