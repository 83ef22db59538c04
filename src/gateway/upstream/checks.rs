//! The recent results of a replica's health checks, which gateways compare with each other.

use std::time::Duration;

use tokio::time::Instant;

/// How long a replica must pass its checks before it attracts the traffic of another gateway.
const STEADY_AFTER: Duration = Duration::from_secs(3);

/// The current run of equal results.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum CheckRun {
    /// The replica has no health check, or the first one is still running.
    #[default]
    Unchecked,
    /// The times are those at which the checks began, when the replica was certainly up.
    Passing { first: Instant, latest: Instant },
    /// The time is that at which the first check ended, when it was certainly down.
    Failing { first: Instant },
}

impl CheckRun {
    /// Adds the result of a check that began at `started`, and has just ended.
    pub(super) fn add(&mut self, started: Instant, has_passed: bool) {
        *self = match (*self, has_passed) {
            (Self::Passing { first, .. }, true) => Self::Passing { first, latest: started },
            (_, true) => Self::Passing { first: started, latest: started },
            (Self::Failing { first }, false) => Self::Failing { first },
            (_, false) => Self::Failing { first: Instant::now() },
        };
    }

    /// The age of the latest check, if all have passed for some time.
    pub(super) fn steady_pass(self) -> Option<Duration> {
        let Self::Passing { first, latest } = self else { return None };
        (first.elapsed() >= STEADY_AFTER).then(|| latest.elapsed())
    }

    /// For how long all checks have failed.
    pub(super) fn outage(self) -> Option<Duration> {
        let Self::Failing { first } = self else { return None };
        Some(first.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn flapping_replica_is_neither_steady_nor_down_for_long() {
        let second = Duration::from_secs(1);
        let mut run = CheckRun::default();
        for has_passed in [true, true, false, true, false, true, true] {
            run.add(Instant::now(), has_passed);
            advance(second).await;
            assert_eq!(run.steady_pass(), None);
            assert_eq!(run.outage(), (!has_passed).then_some(second));
        }

        run.add(Instant::now(), true);
        advance(second).await;
        assert_eq!(run.steady_pass(), Some(second));
    }
}
