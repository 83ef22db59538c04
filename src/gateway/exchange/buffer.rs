//! Buffers the body of an upstream response, as far as time and memory allow.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use super::ClientPresence;
use crate::admission::{BodyReader, NoTurn, Reservation, Turn};
use crate::gateway::live_stream::StreamWriter;
use crate::gateway::store_policy::StorePolicy;
use crate::gateway::upstream::Reply;
use crate::net::read_buffers;

/// Minimum wait for a body whose head arrives just before the deadline. A small body follows its
/// head immediately.
const BUFFER_WAIT_MIN: Duration = Duration::from_millis(250);

/// A timer that is this late shows a saturated gateway, in which a body may have arrived unread.
const SATURATED_LAG: Duration = Duration::from_millis(100);

pub(super) enum BufferOutcome {
    Whole(Bytes, Option<Turn>),
    /// The buffered prefix, and whether the remainder can still be read.
    More(Bytes, bool),
    /// The same, for a body that the process had no memory to store in time.
    Unaffordable(Bytes, bool),
}

/// The deadline for buffering a storable body. After it, only the head is stored.
pub(super) struct BodyDeadline<'a> {
    waiting: &'a ClientPresence,
    until: Instant,
    /// The extended deadline if the client has gone and streaming has no benefit. It must precede
    /// the execution timeout, or the outcome would become unknown.
    ends: Instant,
    is_over: bool,
}

impl<'a> BodyDeadline<'a> {
    /// Allows the client's `wait`, if it has one, and otherwise all the time until `ends`.
    pub(super) fn new(waiting: &'a ClientPresence, wait: Option<Duration>, ends: Instant) -> Self {
        let now = Instant::now();
        let ends = ends.max(now + BUFFER_WAIT_MIN);
        let until = wait.map_or(ends, |wait| ends.min(now + wait));
        Self { waiting, until, ends, is_over: false }
    }

    /// The time that a body has waited for memory does not count against the API.
    fn postpone(&mut self, waited: Duration) {
        self.ends = self.ends.max(Instant::now() + waited.min(BUFFER_WAIT_MIN));
        self.allow(waited);
    }

    fn allow(&mut self, more: Duration) {
        self.until = self.ends.min(self.until + more);
    }

    /// Called on expiry. Returns whether the deadline is extended.
    fn goes_on(&mut self) -> bool {
        let lag = self.until.elapsed();
        if lag >= SATURATED_LAG && self.until < self.ends {
            // The next frame takes a pass of the connection's task, and one of this task.
            self.allow(3 * lag);
            return true;
        }

        let goes_on = self.until < self.ends && self.waiting.is_over();
        self.is_over = true;
        self.until = self.ends;
        goes_on
    }
}

/// Memory for the part of a response that exceeds its initial reservation.
pub(super) struct ExtraMemory {
    reserved: u64,
    pub(super) reservation: Reservation,
}

impl ExtraMemory {
    pub(super) fn new(policy: &StorePolicy) -> Self {
        Self { reserved: policy.max_snapshot, reservation: policy.memory.for_in_flight_work() }
    }

    /// Tries to reserve memory for a body that grew from `before` to `now` bytes.
    pub(super) fn has_capacity(&mut self, before: u64, now: u64) -> bool {
        let beyond = |length: u64| length.saturating_sub(self.reserved) as usize;
        let more = beyond(now) - beyond(before);
        self.reservation.grow(more).is_ok()
    }
}

/// The reader of a body of `length` bytes, or else of at most `limit`.
///
/// It waits for memory until some time between `ends` and the execution timeout. That time is
/// random, because the bodies that give up are sent to their clients, and later for a payment.
pub(super) fn reader(
    policy: &StorePolicy,
    length: Option<u64>,
    limit: u64,
    ends: Instant,
) -> BodyReader {
    policy.memory.reader(length, limit, |is_money| {
        let margin = policy.max_execution.to_std() - policy.longest_body();
        let part = rand::random_range(if is_money { 0.35..0.7 } else { 0.0..0.35 });
        ends.max(Instant::now()) + margin.mul_f64(part)
    })
}

/// Buffers a body until it ends, exceeds `limit` or the memory, or reaches its deadline.
pub(super) async fn buffer(
    body: &mut Reply,
    limit: u64,
    policy: &StorePolicy,
    ends: Instant,
    mut body_deadline: Option<BodyDeadline<'_>>,
    stream: Option<&StreamWriter>,
) -> Result<BufferOutcome, axum::Error> {
    let mut bytes = BytesMut::new();
    let size = http_body::Body::size_hint(body);
    if size.lower() > limit {
        return Ok(BufferOutcome::More(bytes.freeze(), true));
    }

    let mut beyond = ExtraMemory::new(policy);
    let mut reader = reader(policy, size.exact(), limit, ends);
    loop {
        let before = bytes.len() as u64;
        let Ok(waited) = reader.wait(before).await else {
            return Ok(BufferOutcome::Unaffordable(bytes.freeze(), true));
        };
        if let Some(body_deadline) = body_deadline.as_mut().filter(|_| !waited.is_zero()) {
            body_deadline.postpone(waited);
        }

        let frame = reader.read(body.frame());
        let frame = match &mut body_deadline {
            None => frame.await,
            Some(body_deadline) => match timeout_at(body_deadline.until, frame).await {
                Ok(Some(Err(_))) if body_deadline.is_over => {
                    return Ok(BufferOutcome::More(bytes.freeze(), false));
                }
                Ok(frame) => frame,
                Err(_) if body_deadline.goes_on() => continue,
                Err(_) => return Ok(BufferOutcome::More(bytes.freeze(), true)),
            },
        };
        let Some(frame) = frame else { break };

        if let Ok(data) = frame?.into_data() {
            // Doubling could take twice the memory that is reserved.
            bytes.reserve(size.lower().saturating_sub(before) as usize);
            bytes.extend_from_slice(&data);
            if let Some(stream) = stream {
                stream.write(&data);
            }
            if let Some(body_deadline) = &mut body_deadline {
                body_deadline.allow(read_buffers::delay_of(data.len()));
            }
        }

        let length = bytes.len() as u64;
        if length > limit {
            return Ok(BufferOutcome::More(bytes.freeze(), true));
        } else if !beyond.has_capacity(before, length) {
            return Ok(BufferOutcome::Unaffordable(bytes.freeze(), true));
        }
    }

    Ok(match reader.finish(bytes.len() as u64).await {
        Ok(turn) => BufferOutcome::Whole(beyond.reservation.hold(bytes.freeze()), turn),
        Err(NoTurn) => BufferOutcome::Unaffordable(bytes.freeze(), false),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_gateways_own_lag_extends_a_clients_wait() {
        let (_client, waiting) = ClientPresence::new();
        let wait = Duration::from_secs(5);
        let mut deadline = BodyDeadline::new(&waiting, Some(wait), Instant::now() + 12 * wait);

        tokio::time::sleep(wait + Duration::from_secs(1)).await;
        assert!(deadline.goes_on());
        tokio::time::sleep_until(deadline.until).await;
        assert!(!deadline.goes_on());
    }
}
