//! The log indexes that a follower must have applied before it may serve a read.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::timings::AGE_MAX;

/// The read indexes reported by a shard's leader.
#[derive(Default)]
pub(super) struct ReadIndexes(Mutex<Samples>);

/// The last two samples: under load a replica lags the newest one.
#[derive(Clone, Copy, Default)]
struct Samples {
    newest: Option<Sample>,
    before: Option<Sample>,
}

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) index: u64,
    /// A lower bound on the time of the quorum confirmation.
    pub(super) moment: Instant,
}

impl ReadIndexes {
    pub(super) fn add(&self, sample: Sample) {
        let mut samples = self.lock();
        samples.before = samples.newest.replace(sample);
    }

    /// The age of the newest read index that `applied` covers, unless it is too old.
    pub(super) fn covers(&self, applied: u64, now: Instant) -> Option<Duration> {
        let Samples { newest, before } = *self.lock();
        let mut known = [newest, before].into_iter().flatten();
        let newest = known.find(|sample| applied >= sample.index)?;
        Some(now.saturating_duration_since(newest.moment)).filter(|age| *age <= AGE_MAX)
    }

    /// The leader's newest applied index, unless it is older than [`AGE_MAX`].
    pub(super) fn newest(&self, now: Instant) -> Option<u64> {
        let newest = self.lock().newest?;
        (now.saturating_duration_since(newest.moment) <= AGE_MAX).then_some(newest.index)
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.0.lock().expect("nothing panics while it holds the samples")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn replica_serves_only_applied_entries_within_the_freshness_limit() {
        let known = ReadIndexes::default();
        let moment = Instant::now();
        let covers = |applied, now| known.covers(applied, now).is_some();
        assert!(!covers(u64::MAX, moment), "nobody has said anything yet");
        known.add(Sample { index: 10, moment });
        assert!(!covers(9, moment));
        assert!(covers(10, moment + AGE_MAX));
        assert!(!covers(10, moment + AGE_MAX + Duration::from_millis(1)));
        // The newest is not applied here yet; the one before is still recent enough.
        let later = moment + Duration::from_millis(300);
        known.add(Sample { index: 20, moment: later });
        assert!(covers(10, moment + AGE_MAX));
        assert!(!covers(10, later + AGE_MAX));
        assert!(covers(20, later + AGE_MAX));
    }
}
