use super::*;
use crate::compact::tests::{completed, json, name, packed};
use crate::raft::record_index::name_of;
use crate::types::ShardId;

fn replace(records: &ShardRecords, after: Option<&Record>, encoding: Encoding) {
    let mut pending = PendingRecords { encoding, ..PendingRecords::new(records) };
    let before = pending.get(&name()).unwrap();
    pending.replace(&name(), before.as_ref(), after).unwrap();
    pending.commit(vec![1]).unwrap();
    records.sync().unwrap();
}

fn install_own_snapshot(records: &ShardRecords) {
    let chunk = records.view().unwrap().chunk(None, usize::MAX).unwrap();
    let mut installer = records.begin_install().unwrap();
    installer.add(&chunk, derived).unwrap();
    installer.finish(&[1]).unwrap();
}

#[test]
fn record_has_one_index_entry_and_the_same_quota_in_every_form() {
    let folder = tempfile::tempdir().unwrap();
    let store = Records::open(folder.path()).unwrap();
    let records = store.shard(ShardId(0));
    let labels = || records.due(u64::MAX, 10).unwrap().into_iter().map(|(_, label)| label);

    let response = json(&[b'x'; 10_000]);
    let old = (completed(response.clone()), Encoding::Envelope);
    let new = (completed(packed(&response)), Encoding::Compact);
    let released_share = (256 + name().as_bytes().len() + old.0.content_bytes()) as u64;

    for (forms, is_copied) in [([&old, &new], false), ([&new, &old], false), ([&old, &new], true)] {
        for (record, encoding) in forms {
            replace(&records, Some(record), *encoding);
            if is_copied {
                install_own_snapshot(&records);
            }
            assert_eq!(Vec::from_iter(labels().map(name_of)), [name()]);
            assert_eq!(labels().all(|label| label == name().as_bytes()), !record.is_packed());
            assert_eq!(tallies(&store).0, Tally { records: 1, bytes: released_share });
            assert_eq!(
                records.live_bytes() < 500,
                record.is_packed(),
                "compaction needs the real size"
            );
        }

        replace(&records, None, Encoding::Compact);
        assert_eq!(labels().count(), 0);
        assert_eq!(store.tally_over(|_| true), Tally::default());
        assert_eq!(records.live_bytes(), 0);
    }
}
