//! Chooses the TCP segment size of a link's next connection.
//!
//! A tunnel that drops large packets without an ICMP message stalls a connection, although a new
//! one opens at once. That looks like any short outage, so every stall leads to smaller segments.

/// Fits IPv6's minimum MTU of 1,280 bytes, after 40 for IPv6's header and 20 for TCP's, and with
/// that every usual tunnel. It adds about 1% of headers.
const SMALL: u32 = 1280 - 40 - 20;

/// What every IPv4 path carries. It adds about 8%, so it is the last resort.
const SMALLEST: u32 = 536;

#[derive(Default)]
pub(super) struct Segments {
    /// The connections in a row that opened and then stalled.
    stalls: u32,
}

impl Segments {
    /// The limit for the next connection; `None` leaves it to the kernel.
    pub(super) fn limit(&self) -> Option<u32> {
        match self.stalls {
            0 => None,
            // A paused peer stalls handshakes too, so the smallest size only gets a turn.
            stalls if stalls.is_multiple_of(3) => Some(SMALLEST),
            _ => Some(SMALL),
        }
    }

    /// Records that a handshake or the proof after it timed out.
    pub(super) fn attempt_stalled(&mut self) {
        self.stalls = self.stalls.wrapping_add(1);
    }

    /// Records the end of a connection that was in use.
    pub(super) fn connection_ended(&mut self, has_stalled: bool) {
        self.stalls = has_stalled.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_shrink_after_stalls_and_recover_after_an_orderly_close() {
        let mut segments = Segments::default();
        assert_eq!(segments.limit(), None);

        segments.connection_ended(true);
        for expected in [SMALL, SMALL, SMALLEST, SMALL] {
            assert_eq!(segments.limit(), Some(expected));
            segments.attempt_stalled();
        }

        segments.connection_ended(false);
        assert_eq!(segments.limit(), None);
    }
}
