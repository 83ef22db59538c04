//! Tracks the calls awaiting a response from one peer, in either lane.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::outgoing::Outgoing;
use super::{CallError, Lane, Response, share_of};

/// The limit on pending calls per peer. The bulk share holds about 100 ms of individual calls at
/// the highest measured rate, 250,000 commands per second.
pub(super) const PENDING_MAX: usize = 1 << 15;

/// The table of pending calls.
#[derive(Default)]
pub(super) struct Pending {
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    /// Each with the lane of the connection that carries it.
    waiting: BTreeMap<u64, (Lane, oneshot::Sender<Response>)>,
    last: u64,
    closed: bool,
    /// The time of the first call since the peer last responded.
    silent_since: Option<Instant>,
    /// When the peer last showed activity other than a response.
    active_at: Option<Instant>,
}

/// A pending call. Dropping it removes the call from the table.
pub(super) struct Waiting {
    pending: Arc<Pending>,
    call: u64,
    response: oneshot::Receiver<Response>,
    /// The queue that the request leaves if the call ends without a response.
    queue: Option<Arc<Outgoing>>,
}

impl Pending {
    /// Registers a call.
    ///
    /// # Errors
    /// [`CallError::NotSent`] if the connection is closed; [`CallError::Full`] at the limit.
    pub(super) fn begin(self: &Arc<Self>, lane: Lane, kind: u8) -> Result<Waiting, CallError> {
        let (sender, response) = oneshot::channel();
        let mut calls = self.lock();
        if calls.closed {
            return Err(CallError::NotSent);
        }
        if calls.waiting.len() >= share_of(kind, PENDING_MAX) {
            return Err(CallError::Full);
        }
        calls.last += 1;
        let call = calls.last;
        calls.waiting.insert(call, (lane, sender));
        calls.silent_since.get_or_insert_with(Instant::now);
        drop(calls);
        Ok(Waiting { pending: self.clone(), call, response, queue: None })
    }

    /// Completes a call. Ignores responses to abandoned calls.
    pub(super) fn respond(&self, call: u64, response: Response) {
        let waiting = {
            let mut calls = self.lock();
            calls.silent_since = None;
            calls.waiting.remove(&call)
        };
        if let Some((_, waiting)) = waiting {
            // The caller may have just been cancelled.
            let _ = waiting.send(response);
        }
    }

    /// Fails a call as lost, without any sign of the peer.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn lose(&self, call: u64) {
        self.lock().waiting.remove(&call);
    }

    /// Records peer activity other than a response.
    pub(super) fn record_activity(&self) {
        let mut calls = self.lock();
        calls.silent_since = None;
        calls.active_at = Some(Instant::now());
    }

    /// When [`Pending::record_activity`] was last called.
    pub(super) fn active_at(&self) -> Option<Instant> {
        self.lock().active_at
    }

    /// The time since the first call made after the peer last responded; zero if there is none.
    pub(super) fn silence(&self) -> Duration {
        self.lock().silent_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Fails the calls of a control connection that has ended.
    pub(super) fn lose_control(&self) {
        self.lock().waiting.retain(|_, (lane, _)| *lane != Lane::Control);
    }

    /// Fails all pending and future calls.
    pub(super) fn close(&self) {
        let mut calls = self.lock();
        calls.closed = true;
        let waiting = std::mem::take(&mut calls.waiting);
        drop(calls);
        drop(waiting);
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().expect("nothing panics while it holds the table of calls")
    }
}

impl Waiting {
    /// The call ID.
    pub(super) fn call(&self) -> u64 {
        self.call
    }

    /// Lets a timeout or a drop take the request out of `queue`.
    pub(super) fn cancel_in(&mut self, queue: Arc<Outgoing>) {
        self.queue = Some(queue);
    }

    fn withdraw(&mut self) -> bool {
        self.queue.take().is_some_and(|queue| queue.withdraw(self.call))
    }

    /// Waits for the response until `deadline`.
    pub(super) async fn until(mut self, deadline: Instant) -> Result<Bytes, CallError> {
        let response = timeout_at(deadline, &mut self.response).await;
        match response {
            Ok(Ok(Response::Body(body))) => Ok(body),
            Ok(Ok(Response::Refused)) => Err(CallError::Refused),
            Ok(Ok(Response::Lost) | Err(_)) => Err(CallError::Lost),
            Err(_) if self.withdraw() => Err(CallError::Expired),
            Err(_) => Err(CallError::TimedOut),
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let is_unanswered = self.pending.lock().waiting.remove(&self.call).is_some();
        if is_unanswered {
            self.withdraw();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    #[tokio::test(start_paused = true)]
    async fn responses_match_their_calls_in_any_order() {
        let pending = Arc::new(Pending::default());
        let calls: Vec<_> = (0..3).map(|_| pending.begin(Lane::Data, 1).unwrap()).collect();
        let ids: Vec<_> = calls.iter().map(Waiting::call).collect();
        pending.respond(ids[2], Response::Body("third".into()));
        pending.respond(ids[0], Response::Refused);
        pending.respond(ids[1], Response::Lost);
        pending.respond(99, Response::Refused);
        let mut responses = Vec::new();
        for call in calls {
            responses.push(call.until(soon()).await);
        }
        assert_eq!(responses, [Err(CallError::Refused), Err(CallError::Lost), Ok("third".into())]);
    }

    #[tokio::test(start_paused = true)]
    async fn closing_fails_pending_and_later_calls() {
        let pending = Arc::new(Pending::default());
        let call = pending.begin(Lane::Data, 1).unwrap();
        pending.close();
        let started = Instant::now();
        assert_eq!(call.until(soon()).await, Err(CallError::Lost));
        assert_eq!(started.elapsed(), Duration::ZERO);
        assert!(matches!(pending.begin(Lane::Data, 1), Err(CallError::NotSent)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_timed_out_or_was_dropped_leaves_the_table() {
        let pending = Arc::new(Pending::default());
        drop(pending.begin(Lane::Data, 1).unwrap());
        let call = pending.begin(Lane::Data, 1).unwrap();
        assert_eq!(call.until(soon()).await, Err(CallError::TimedOut));
        assert!(pending.lock().waiting.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn peer_silence_starts_at_the_first_call_without_a_response() {
        let pending = Arc::new(Pending::default());
        let second = Duration::from_secs(1);
        advance(second).await;
        assert_eq!(pending.silence(), Duration::ZERO, "nobody has asked it anything");
        let calls = [pending.begin(Lane::Data, 1).unwrap(), pending.begin(Lane::Data, 1).unwrap()];
        advance(second).await;
        assert_eq!(pending.silence(), second);
        // Any response resets the timer, as does other activity.
        pending.respond(calls[0].call(), Response::Refused);
        assert_eq!(pending.silence(), Duration::ZERO);
        let _call = pending.begin(Lane::Data, 1).unwrap();
        advance(second).await;
        pending.record_activity();
        assert_eq!(pending.silence(), Duration::ZERO);
    }

    #[test]
    fn full_table_rejects_calls_and_bulk_cannot_fill_it() {
        let pending = Arc::new(Pending::default());
        let fill = |kind| -> Vec<Waiting> {
            (0..).map_while(|_| pending.begin(Lane::Data, kind).ok()).collect()
        };
        let bulk = fill(16);
        let rest = fill(15);
        assert_eq!((bulk.len(), rest.len()), (PENDING_MAX / 4 * 3, PENDING_MAX / 4));
        assert!(matches!(pending.begin(Lane::Data, 1), Err(CallError::Full)));
        drop(bulk);
        assert!(pending.begin(Lane::Data, 16).is_ok());
    }
}
