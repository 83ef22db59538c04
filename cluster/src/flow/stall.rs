//! Keeps a short stall from being taken for a lack of capacity.
//!
//! Suppose that a disk hangs for two seconds, and then syncs its whole queue at once. Meanwhile the
//! path has measured a rate of zero. A window that followed that rate would keep refusing keys
//! after the disk has recovered.
//!
//! A narrow path also has a long queue, but drains it gradually. So if a path has decided nothing
//! for a while, and its whole queue then goes at once, the low rate says nothing about what it can
//! carry.

use std::time::{Duration, Instant};

/// A shorter silence is the usual gap between two batches.
const STALL_MIN: Duration = Duration::from_millis(600);

/// How soon after a stall its queue must have gone.
const DRAINED_WITHIN: Duration = Duration::from_millis(1500);

/// A queue that returns this soon refutes the restored rate, which is then not tried for a while.
const PROVEN_AFTER: Duration = Duration::from_secs(4);
const REFUTED_FOR: Duration = Duration::from_secs(30);

/// What a path did in one interval.
#[derive(Clone, Copy)]
pub(super) enum Progress {
    /// It decided no command.
    None,
    Late,
    Prompt,
}

/// The state of a window before a stall.
#[derive(Clone, Copy)]
pub(super) struct Earlier {
    pub(super) rate: f64,
    pub(super) was_limited: bool,
}

#[derive(Default)]
pub(super) struct Stalls {
    current: Option<Stall>,
    restored_at: Option<Instant>,
    refuted_at: Option<Instant>,
}

struct Stall {
    earlier: Earlier,
    silent_for: Duration,
    draining_for: Duration,
}

impl Stalls {
    /// Takes an interval and the window `before` it. Returns what to restore if a stall has ended.
    pub(super) fn observe(
        &mut self,
        progress: Progress,
        length: Duration,
        before: Earlier,
        now: Instant,
    ) -> Option<Earlier> {
        self.restored_at.take_if(|at| now > *at + PROVEN_AFTER);
        self.refuted_at.take_if(|at| now > *at + REFUTED_FOR);

        let new =
            Stall { earlier: before, silent_for: Duration::ZERO, draining_for: Duration::ZERO };
        match progress {
            Progress::None => self.current.get_or_insert(new).silent_for += length,
            Progress::Late => {
                self.current.as_mut()?.draining_for += length;
                self.current.take_if(|stall| stall.draining_for > DRAINED_WITHIN);
            }
            Progress::Prompt => {
                let stall = self.current.take()?;
                if stall.silent_for >= STALL_MIN && self.refuted_at.is_none() {
                    self.restored_at = Some(now);
                    return Some(stall.earlier);
                }
            }
        }
        None
    }

    pub(super) fn note_queue(&mut self, now: Instant) {
        if self.restored_at.take().is_some() {
            self.refuted_at = Some(now);
        }
    }

    /// Whether a restored rate has yet to prove itself.
    pub(super) fn is_on_trial(&self) -> bool {
        self.restored_at.is_some()
    }
}
