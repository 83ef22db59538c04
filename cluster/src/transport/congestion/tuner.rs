//! Samples one connection, selects its congestion control and enforces its bound in flight.

use std::sync::Mutex;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::flight::Flight;
use super::tcp_info::TcpInfo;
use crate::timings::{PROBE_INTERVAL, TICK, is_distant, without_load};
use crate::transport::Delivery;
use crate::transport::connection::Connection;

/// The most that the kernel holds beyond what is in flight. The rest waits in our own queue, from
/// which a cancelled frame can still be taken.
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// How often a bounded connection learns what the peer has acknowledged.
const CREDIT_INTERVAL: Duration = Duration::from_millis(15);

/// A single retransmission may have been a needless probe. Two within this time are loss.
const LOSSES_WITHIN: Duration = Duration::from_secs(10);

/// How long a connection keeps BBR after its last loss.
const BBR_FOR: Duration = Duration::from_secs(6);

/// Returns if the connection cannot be tuned any further.
pub(super) async fn run(stream: &Connection, is_known_distant: bool, delivery: &Mutex<Delivery>) {
    let Ok(usual) = stream.with_socket(|socket| SockRef::from(socket).tcp_congestion()) else {
        return;
    };
    let Ok(mut previous) = stream.with_socket(TcpInfo::of) else {
        if is_known_distant {
            stream.with_socket(shorten_waits);
            stream.with_socket(|socket| select(socket, b"bbr"));
        }
        return;
    };

    let mut losses = Losses::default();
    let mut flight = Flight::new(Instant::now());
    let mut has_short_waits = false;
    let mut has_bbr = false;
    loop {
        let is_wide_area =
            is_distant(without_load(previous.round_trip, previous.shortest_round_trip));
        if is_wide_area && !std::mem::replace(&mut has_short_waits, true) {
            stream.with_socket(shorten_waits);
        }
        let interval = if is_wide_area { PROBE_INTERVAL } else { TICK };
        let bounded_round_trip = enforce(stream, flight.bound(), interval).await;

        let Ok(info) = stream.with_socket(TcpInfo::of) else { continue };
        let resent = info.resent.wrapping_sub(previous.resent);
        let is_held_back = previous.is_held_back() && info.is_held_back();
        let needs_bbr = losses.observe(resent, is_held_back, Instant::now()) && is_wide_area;
        flight.adapt(&info, bounded_round_trip, Instant::now());

        // A refusal is tried again, so that a corrected host setting needs no restart.
        let algorithm = if needs_bbr { b"bbr" } else { &usual[..] };
        if needs_bbr != has_bbr && stream.with_socket(|socket| select(socket, algorithm)) {
            has_bbr = needs_bbr;
        }

        let mut delivery = delivery.lock().expect("no holder panics");
        delivery.sent += u64::from(info.sent.wrapping_sub(previous.sent));
        delivery.resent += u64::from(resent);
        if needs_bbr {
            delivery.lacks_bbr = !has_bbr && !usual.starts_with(b"bbr");
        }
        previous = info;
    }
}

/// Keeps the bytes in flight within `bound` for one `interval`. If they reached it, returns the
/// shortest round trip meanwhile, which leaves out the bursts of the other direction.
async fn enforce(
    stream: &Connection,
    bound: Option<usize>,
    interval: Duration,
) -> Option<Duration> {
    let Some(bound) = bound else {
        stream.set_credit(None);
        sleep(interval).await;
        return None;
    };

    let until = Instant::now() + interval;
    let mut was_reached = false;
    let mut shortest = Duration::MAX;
    while Instant::now() < until {
        let info = stream.with_socket(TcpInfo::of).ok();
        was_reached |= stream.set_credit(info.map(|info| bound.saturating_sub(info.held as usize)));
        shortest = info.map_or(shortest, |info| shortest.min(info.round_trip));
        sleep(CREDIT_INTERVAL).await;
    }
    was_reached.then_some(shortest)
}

/// Returns whether the host allows this congestion control algorithm.
fn select(socket: &TcpStream, algorithm: &[u8]) -> bool {
    SockRef::from(socket).set_tcp_congestion(algorithm).is_ok()
}

fn shorten_waits(socket: &TcpStream) {
    let socket = SockRef::from(socket);
    if let Err(error) = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::debug!(%error, "cannot limit the unsent bytes of a peer connection");
    }
    // With exponential backoff, a heartbeat that is lost twice would outlast its leader's lease.
    if let Err(error) = socket.set_tcp_thin_linear_timeouts(true) {
        tracing::debug!(%error, "cannot shorten the retransmissions of a peer connection");
    }
}

/// The recent losses of a connection.
#[derive(Default)]
struct Losses {
    resent_at: Option<Instant>,
    seen_at: Option<Instant>,
}

impl Losses {
    /// Takes the packets resent since the last call, and returns whether BBR is needed. A window
    /// that `is_held_back` by earlier losses would take CUBIC many seconds to regain.
    fn observe(&mut self, resent: u32, is_held_back: bool, now: Instant) -> bool {
        let resent_before = self.resent_at.is_some_and(|at| now < at + LOSSES_WITHIN);
        let loses_packets = resent > 1 || (resent == 1 && resent_before);
        if resent > 0 {
            self.resent_at = Some(now);
        }

        if loses_packets || is_held_back {
            self.seen_at = Some(now);
        }
        self.seen_at.is_some_and(|at| now < at + BBR_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bbr_is_needed_for_a_while_after_repeated_loss() {
        let mut losses = Losses::default();
        let start = Instant::now();
        let mut needs_bbr =
            |second, resent| losses.observe(resent, false, start + Duration::from_secs(second));

        assert!(!needs_bbr(0, 1));
        assert!(!needs_bbr(20, 1));
        assert!(needs_bbr(25, 1));
        assert!(needs_bbr(30, 0));
        assert!(!needs_bbr(35, 0));
    }
}
