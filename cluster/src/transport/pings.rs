//! The pings of one outbound connection. They sample the peer's clock, and show how long the
//! connection takes to deliver a frame.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf, Bytes};
use protocol::Timestamp;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use super::connection::Connection;
use super::frame::{self, FrameError, FrameReader, Head};
use super::outgoing::Outgoing;
use crate::clock::{ClockGuard, PingRound};

/// Fills a packet of any usual size, including a jumbo frame. The peer ignores a ping's body.
static PADDING: [u8; 9000] = [0; 9000];

/// How long [`prove`] waits. It allows for a few retransmissions between regions.
const PROOF_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps at most one ping in flight.
#[derive(Default)]
pub(super) struct Pings(Mutex<State>);

#[derive(Default)]
struct State {
    last: u64,
    /// When the unanswered ping was sent, also on the boot clock.
    in_flight: Option<(Instant, Duration)>,
    /// The last two round trips, the newest first.
    round_trips: [Duration; 2],
    shortest: Option<Duration>,
}

impl Pings {
    pub(super) fn send(&self, outgoing: &Outgoing, guard: &ClockGuard) {
        let mut state = self.lock();
        if state.in_flight.is_some() {
            return;
        }

        state.last += 1;
        if outgoing.push(Head::of(frame::PING, state.last), &[]).is_ok() {
            state.in_flight = Some((Instant::now(), guard.boot()));
        }
    }

    /// Returns a sample of the peer's clock, if the pong answers the ping in flight.
    pub(super) fn on_pong(
        &self,
        call: u64,
        mut wall: Bytes,
        guard: &ClockGuard,
    ) -> Option<PingRound> {
        let mut state = self.lock();
        if call != state.last {
            return None;
        }

        let (since, sent_at) = state.in_flight.take()?;
        let took = since.elapsed();
        state.round_trips = [took, state.round_trips[0]];
        state.shortest = Some(state.shortest.map_or(took, |shortest| shortest.min(took)));

        let wall = Timestamp::from_millis(wall.get_u64_le());
        Some(PingRound { sent_at, wall, received_at: guard.boot() })
    }

    /// The last round trip, or the age that the ping in flight had `at` that time if it is longer.
    pub(super) fn delay(&self, at: Instant) -> Duration {
        let state = self.lock();
        let waited = state.in_flight.map_or(Duration::ZERO, |(since, _)| at.duration_since(since));
        waited.max(state.round_trips[0])
    }

    /// The round trip of the last answered ping; zero before the first.
    pub(super) fn latest(&self) -> Duration {
        self.lock().round_trips[0]
    }

    /// The shorter of the last two round trips, which ignores a busy moment.
    pub(super) fn lasting_delay(&self) -> Duration {
        let [last, previous] = self.lock().round_trips;
        last.min(previous)
    }

    /// The round trip without any queue; `None` before the first pong.
    pub(super) fn shortest(&self) -> Option<Duration> {
        self.lock().shortest
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

/// Queues a ping that fills its packets. On a path that drops them, nothing behind it arrives, so
/// the connection stalls before a small claim can make it look healthy.
pub(super) fn send_full_size(outgoing: &Outgoing) {
    // The queue of a new connection is neither full nor closed.
    let _ = outgoing.push(Head::of(frame::PING, frame::NO_CALL), &PADDING);
}

/// Whether an unused connection delivers full-size packets.
pub(super) async fn prove(connection: &mut Connection) -> bool {
    const PROOF: u64 = u64::MAX;

    let exchange = async {
        let mut ping = Vec::new();
        Head::of(frame::PING, PROOF).encode(&PADDING, &mut ping);
        connection.write_all(&ping).await?;
        connection.flush().await?;

        let mut reader = FrameReader::new(connection);
        while reader.fill().await? {
            while let Some(pong) = reader.take()? {
                if pong.head.call == PROOF {
                    return Ok(());
                }
            }
        }
        Err(FrameError::Truncated)
    };
    matches!(timeout(PROOF_TIMEOUT, exchange).await, Ok(Ok(())))
}
