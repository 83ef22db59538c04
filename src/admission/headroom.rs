//! How much more a process can take before it reaches its memory limit.
//!
//! The body budget counts bodies, but connections, the store and the allocator's free lists take
//! as much again, in amounts that depend on the traffic. So this measures what the process holds.
//! It predicts no response's size, because `intake` reads responses only as memory allows.

use super::shares::Weight;
use super::usage::Usage;
use super::{Meter, Resource};

/// What no [`Meter`] sees: the executable's pages and the kernel's own structures. A process that
/// has to evict its code stalls.
pub(crate) const CODE_BYTES: u64 = 32 << 20;

/// What a response adds to its connection's buffers while it waits to be read.
const WAITING_BYTES: u64 = 32 << 10;

/// Until it is stored, a response is also an outcome, a command, a log entry and a message.
const RESPONSE_COPIES: u64 = 5;

#[derive(Debug)]
pub(crate) struct Headroom {
    pub(super) limit: u64,
    /// Whether it may refuse requests. Otherwise the budget decides that alone.
    may_refuse: bool,
    pub(super) meter: Meter,
}

impl Headroom {
    pub(crate) fn new(limit: u64, may_refuse: bool, meter: Meter) -> Self {
        Self { limit, may_refuse, meter }
    }

    /// Whether a request may join `executions` others, which have `reserved` body memory.
    pub(super) fn admits(
        &self,
        executions: usize,
        reserved: usize,
        weight: impl FnOnce() -> Weight,
    ) -> bool {
        if self.admits_any(reserved) {
            return true;
        }

        // Each step is larger than the store's usual fluctuation.
        let waiting = executions as u64 * WAITING_BYTES;
        let mark = match weight() {
            Weight::BusyCaller => self.percent(88).saturating_sub(waiting),
            Weight::BusyRoute => self.percent(93).saturating_sub(waiting),
            Weight::Light => self.percent(98).saturating_sub(waiting / 2),
        };
        self.meter.bytes() <= mark
    }

    /// Whether an upload may grow beside the `reserved` body memory of other requests. It stops
    /// well below their marks, because it has yet to be parsed.
    pub(super) fn admits_upload(&self, reserved: usize) -> bool {
        self.admits_any(reserved) || self.meter.bytes() <= self.percent(60)
    }

    /// Some requests always run. Memory that they do not hold may never be returned, and refusing
    /// them all would then last for ever.
    fn admits_any(&self, reserved: usize) -> bool {
        !self.may_refuse || (reserved as u64) < self.limit / 32
    }

    /// How many bytes of responses may be on their way to the store. `None` if any more could get
    /// the process killed.
    pub(super) fn window(&self, reserved: usize) -> Option<u64> {
        let used = self.meter.bytes();
        let is_held_by_requests = reserved as u64 >= self.limit / 16;
        if used > self.percent(100) && is_held_by_requests {
            return None;
        }

        // A stored response frees its request's memory, so a full process must keep storing.
        let spare = self.percent(80).saturating_sub(used);
        Some((spare / RESPONSE_COPIES).max(self.limit / 256))
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::new(Resource::MemoryLimit.name(), self.meter.bytes(), self.limit)
    }

    fn percent(&self, percent: u64) -> u64 {
        self.limit.saturating_sub(CODE_BYTES) / 100 * percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEIGHTS: [Weight; 3] = [Weight::Light, Weight::BusyRoute, Weight::BusyCaller];

    fn admitted(headroom: &Headroom, mebibytes: u64, executions: usize) -> [bool; 3] {
        headroom.meter.pretend(mebibytes << 20);
        WEIGHTS.map(|weight| headroom.admits(executions, executions << 16, || weight))
    }

    #[test]
    fn busy_holders_are_refused_first_and_only_while_memory_is_short() {
        let headroom = Headroom::new(256 << 20, true, Meter::new(None));
        assert_eq!(admitted(&headroom, 170, 1000), [true, true, false]);
        assert_eq!(admitted(&headroom, 190, 1000), [true, false, false]);
        assert_eq!(admitted(&headroom, 210, 1000), [false; 3]);
        assert_eq!(admitted(&headroom, 150, 1000), [true; 3]);
    }

    #[test]
    fn uploads_stop_before_other_requests_but_one_always_runs() {
        let headroom = Headroom::new(256 << 20, true, Meter::new(None));
        assert_eq!(admitted(&headroom, 130, 1000), [true; 3]);
        assert!(headroom.admits_upload(1000 << 16));
        assert_eq!(admitted(&headroom, 150, 1000), [true; 3]);
        assert!(!headroom.admits_upload(1000 << 16));
        assert!(headroom.admits_upload(0));
    }

    #[test]
    fn full_process_still_runs_and_stores_a_few_requests() {
        let headroom = Headroom::new(256 << 20, true, Meter::new(None));
        assert_eq!(admitted(&headroom, 250, 100), [true; 3]);
        assert_eq!(headroom.window(100 << 16), Some(1 << 20));
        assert_eq!(headroom.window(1000 << 16), None);
    }
}
