//! Fills a data directory for `bench/run.sh search`, far faster than requests could.

use std::path::PathBuf;

use protocol::{Record, RecordName, RecordStore};

use crate::raft::record_store::{PendingRecords, decode};
use crate::storage::records::Records;
use crate::types::ShardId;

const BATCH: u64 = 2000;

/// Adds copies of the first record of shard 0, each with a random key and random search terms.
#[tokio::test]
#[ignore = "prepares a benchmark: bench/run.sh search runs it"]
async fn fill_a_stopped_node() {
    let variable = |name| std::env::var_os(name).unwrap();
    let count: u64 = variable("RECORDS").to_str().unwrap().parse().unwrap();
    let store = Records::open(&PathBuf::from(variable("DATA_DIR")).join("records")).unwrap();
    let shard = store.shard(ShardId(0));
    let meta = shard.meta().unwrap().unwrap();
    let (name, stored) = shard.view().unwrap().chunk(None, 1).unwrap().entries.remove(0);
    let Some(Record::Live(mut generation)) = decode(Some(&stored)).unwrap() else { panic!() };
    let terms = generation.search_terms.len();
    for batch in 0..count / BATCH {
        shard.wait_for_capacity().await;
        let mut pending = PendingRecords::new(&shard);
        for _ in 0..BATCH {
            let key = format!("{:016x}", rand::random::<u64>());
            let name = RecordName::from_bytes([&name[..name.len() - 16], key.as_bytes()].concat());
            generation.search_terms = (0..terms).map(|_| rand::random()).collect();
            pending.replace(&name, None, Some(&Record::Live(generation.clone()))).unwrap();
        }
        pending.commit(meta.to_vec()).unwrap();
        if batch % 25 == 0 {
            shard.sync().unwrap();
        }
    }
    shard.sync().unwrap();
}
