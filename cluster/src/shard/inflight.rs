//! Limits and paces the in-flight log entries of a shard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout_at;

use crate::clock;

/// The in-flight limit. At one entry per [`GATHER_MAX`], it covers any cross-region round trip.
const MOST: u32 = 32;

/// The maximum batching delay while an entry is in flight. Throughput depends on batch size, so
/// with nearby peers each entry waits for the previous one: allowing two in flight cut batches from
/// 2.4 to 1.7 commands at 64 connections. The cap avoids an extra round trip between regions.
const GATHER_MAX: Duration = Duration::from_millis(20);

/// Tracks the in-flight entries of one shard.
pub(super) struct InflightEntries {
    permits: Arc<Semaphore>,
    last: Instant,
    /// Whether the latest wait for other entries timed out.
    is_majority_distant: bool,
}

/// Permission to propose one entry, which counts as in flight until this is dropped.
pub(super) struct ProposalPermit {
    _permit: OwnedSemaphorePermit,
}

impl InflightEntries {
    pub(super) fn new() -> Self {
        let permits = Arc::new(Semaphore::new(MOST as usize));
        Self { permits, last: clock::now(), is_majority_distant: false }
    }

    /// Waits until no entry is in flight, or there is capacity and the batching delay has elapsed.
    ///
    /// If the majority is distant, the second entry is not delayed. After an early response, the
    /// client's next claim closely follows its own completion.
    pub(super) async fn permit(&mut self) -> ProposalPermit {
        let permit = self.permits.clone().acquire_owned().await;
        let permit = ProposalPermit { _permit: permit.expect(NEVER_CLOSED) };
        let others = MOST as usize - 1 - self.permits.available_permits();
        if others > usize::from(self.is_majority_distant) {
            let until = (self.last + gather_max()).into();
            let timed_out = timeout_at(until, self.others_end(&permit)).await.is_err();
            self.is_majority_distant = timed_out;
        }
        permit
    }

    /// Waits until no other entry is in flight, blocking new ones meanwhile.
    pub(super) async fn others_end(&self, _permit: &ProposalPermit) -> SemaphorePermit<'_> {
        self.permits.acquire_many(MOST - 1).await.expect(NEVER_CLOSED)
    }

    /// Records the time of a proposal.
    pub(super) fn begin(&mut self) {
        self.last = clock::now();
    }
}

const NEVER_CLOSED: &str = "the actor never closes its own semaphore";

/// The batching delay. Zero under the injected bug that needs overlapping entries.
fn gather_max() -> Duration {
    #[cfg(feature = "testing")]
    if crate::runtime::failpoint::is_planted(crate::runtime::failpoint::Bug::EntriesOutOfOrder) {
        return Duration::ZERO;
    }
    GATHER_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_entry_waits_for_the_last_one_but_not_for_a_distant_majority() {
        let mut entries = InflightEntries::new();
        let begun = tokio::time::Instant::now();
        let first = entries.permit().await;
        entries.begin();
        assert_eq!(begun.elapsed(), Duration::ZERO);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(2)).await;
            drop(first);
        });
        let _second = entries.permit().await;
        entries.begin();
        assert_eq!(begun.elapsed(), Duration::from_millis(2));
        let third = entries.permit().await;
        assert_eq!(begun.elapsed(), Duration::from_millis(2) + GATHER_MAX);
        let others = entries.others_end(&third);
        assert!(tokio::time::timeout(Duration::from_secs(9), others).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_entry_is_not_delayed_while_the_majority_is_distant() {
        let mut entries = InflightEntries::new();
        let mut propose = async |count| {
            let (begun, mut permits) = (tokio::time::Instant::now(), Vec::new());
            for _ in 0..count {
                permits.push(entries.permit().await);
                entries.begin();
            }
            begun.elapsed()
        };
        assert_eq!(propose(2).await, GATHER_MAX);
        assert_eq!(propose(2).await, Duration::ZERO);
        assert_eq!(propose(4).await, 2 * GATHER_MAX);
    }
}
