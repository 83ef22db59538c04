//! Detects unresponsive peers long before TCP times out.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::{MissedTickBehavior, interval};

use crate::timings::{SILENT_TICKS_MAX, TICK};

/// Whether the peer has been active since the last check.
#[derive(Debug, Default)]
pub(super) struct PeerActivity(AtomicBool);

impl PeerActivity {
    /// Records activity from the peer.
    pub(super) fn seen(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Resolves when the peer has been inactive for too long. Calls `tick` once a second.
    ///
    /// Counts ticks instead of elapsed time, so that a process resuming from a pause does not
    /// disconnect all its peers.
    pub(super) async fn silent(&self, mut tick: impl FnMut()) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut silent = 0;
        self.seen();
        while silent < SILENT_TICKS_MAX {
            ticks.tick().await;
            silent = if self.0.swap(false, Ordering::Relaxed) { 0 } else { silent + 1 };
            tick();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_without_sign_of_life_is_silent_after_three_ticks() {
        let started = Instant::now();
        let mut ticks = 0;
        PeerActivity::default().silent(|| ticks += 1).await;
        assert_eq!(started.elapsed(), TICK * 3);
        assert_eq!(ticks, 4, "one at once, then one a second");
    }

    #[tokio::test(start_paused = true)]
    async fn any_sign_of_life_starts_the_count_anew() {
        let signs = PeerActivity::default();
        let started = Instant::now();
        let mut ticks = 0;
        let respond_nine_times = || {
            ticks += 1;
            if ticks < 10 {
                signs.seen();
            }
        };
        signs.silent(respond_nine_times).await;
        assert_eq!(started.elapsed(), TICK * 12);
    }

    #[tokio::test(start_paused = true)]
    async fn local_pause_does_not_count_as_peer_silence() {
        let signs = PeerActivity::default();
        let mut silent = std::pin::pin!(signs.silent(|| {}));
        for _ in 0..2 {
            // A whole minute passes between two polls, as when this process is stopped.
            assert!(silent.as_mut().now_or_never().is_none());
            advance(Duration::from_secs(60)).await;
        }
        assert!(silent.as_mut().now_or_never().is_none());
    }
}
