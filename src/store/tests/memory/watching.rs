//! Lets a test follow the commands and the record of a request that runs in another task.

use std::time::Duration;

use protocol::{Record, RecordName};
use tokio::time::timeout;

use super::MemoryBackend;
use crate::store::tests::Kind;

/// How long a test waits for what should happen at once.
const TIMEOUT: Duration = Duration::from_secs(10);

impl MemoryBackend {
    /// The kinds of the submitted commands, in order.
    pub(crate) fn kinds(&self) -> Vec<Kind> {
        self.state().log.clone()
    }

    /// The number of submissions of this kind.
    pub(crate) fn submitted(&self, kind: Kind) -> usize {
        self.kinds().iter().filter(|&&submitted| submitted == kind).count()
    }

    /// Waits for `times` submissions of this kind.
    pub(crate) async fn until(&self, kind: Kind, times: usize) {
        let is_met = self.waits_for(|| self.submitted(kind) >= times).await;
        assert!(is_met, "no {kind:?}: {:?}", self.kinds());
    }

    /// Waits until the sole record satisfies `wanted`.
    pub(crate) async fn until_record(&self, wanted: impl Fn(&Record) -> bool) {
        let is_met = self.waits_for(|| self.record().as_ref().is_some_and(&wanted)).await;
        assert!(is_met, "the record is {:?}", self.record());
    }

    /// The sole record.
    pub(crate) fn record(&self) -> Option<Record> {
        let mut records: Vec<_> =
            self.with_shard(|shard| shard.records.iter().map(|(_, it)| it.clone()).collect());
        assert!(records.len() <= 1, "more than one record");
        records.pop()
    }

    /// The name of the sole record.
    pub(crate) fn name(&self) -> Option<RecordName> {
        self.with_shard(|shard| shard.records.iter().map(|(name, _)| name.clone()).next())
    }

    /// Tests `condition` after each submission, and returns whether it has held in time.
    async fn waits_for(&self, condition: impl Fn() -> bool) -> bool {
        let mut progress = self.progress.subscribe();
        let met = async {
            while !condition() {
                progress.changed().await.unwrap();
            }
        };
        timeout(TIMEOUT, met).await.is_ok()
    }
}
