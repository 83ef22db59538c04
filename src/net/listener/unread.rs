//! Estimates how long a slow client may still need for what it has been sent.
//!
//! The kernels at both ends take data long before the client reads it, and ask for more only when
//! much of their buffers is free. A steady reader therefore looks stalled for minutes.

use std::time::Duration;

use tokio::time::Instant;

/// A client must read this much in each send timeout, which by default is about 2 KiB/s.
pub(super) const BYTES_PER_TIMEOUT: usize = 64 * 1024;

/// The bytes that a client at the slowest allowed rate has yet to read, as a time.
#[derive(Debug)]
pub(super) struct Unread {
    send_timeout: Duration,
    /// Without a bound, a fast download would earn its client hours of silence.
    wait_max: Duration,
    read_by: Instant,
}

impl Unread {
    pub(super) fn new(send_timeout: Duration, wait_max: Duration) -> Self {
        Self { send_timeout, wait_max, read_by: Instant::now() }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        let now = Instant::now();
        let needed = self.send_timeout.mul_f64(bytes as f64 / BYTES_PER_TIMEOUT as f64);
        self.read_by = (self.read_by.max(now) + needed).min(now + self.wait_max);
    }

    /// When the client has read everything. That is never in the past.
    pub(super) fn read_by(&self) -> Instant {
        self.read_by.max(Instant::now())
    }
}
