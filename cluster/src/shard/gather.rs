//! Lets a busy shard's next entry fill while other threads wait for the CPU.
//!
//! Each command wakes the engine, which then preempts the HTTP thread that is about to submit more.
//! On saturated cores, the engines would spend most of the CPU on entries of a few commands. A
//! timer would cost an idle core a millisecond, whereas a yield returns at once.

use crate::runtime::engine;

/// A shard is busy while its recent entries have had this many commands.
const BUSY_BATCH: usize = 4;

/// Beyond this many commands, the fixed cost of an entry hardly matters.
const FULL_BATCH: usize = 32;

const YIELDS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Gatherer {
    /// A decaying maximum of the batch sizes.
    recent: usize,
}

impl Gatherer {
    /// Returns when it is time to propose. `queued` counts the commands that have arrived.
    pub(super) async fn gather(&mut self, queued: impl Fn() -> usize) {
        for _ in 0..YIELDS_MAX {
            if self.recent < BUSY_BATCH || queued() >= FULL_BATCH {
                break;
            }
            engine::yield_core().await;
        }
        self.recent = queued().max(self.recent * 3 / 4);
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::pin::pin;

    use futures_util::poll;

    use super::*;
    use crate::runtime::engine::EngineThreads;

    #[tokio::test]
    async fn only_a_busy_shard_with_a_small_batch_waits() {
        let threads = EngineThreads::start(NonZeroUsize::MIN).unwrap();
        let waits = threads.engines().get(0).spawn(async {
            let (mut gatherer, mut waits) = (Gatherer::default(), Vec::new());
            for batch in [1, BUSY_BATCH, 1, 1, BUSY_BATCH, FULL_BATCH] {
                let mut gathering = pin!(gatherer.gather(|| batch));
                waits.push(poll!(&mut gathering).is_pending());
                if waits.ends_with(&[true]) {
                    gathering.await;
                }
            }
            waits
        });
        assert_eq!(waits.await.unwrap(), [false, false, true, false, false, false]);
    }
}
