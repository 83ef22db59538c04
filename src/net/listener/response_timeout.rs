//! Drops responses that the client does not read, to free their memory.
//!
//! hyper would buffer a response forever for a client that stops reading or never opens its HTTP/2
//! window. Bodies are therefore sent one chunk at a time, and serving stops when a chunk is still
//! pending one send timeout after a slow client would have read the earlier ones. Time with nothing
//! to send does not count.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Instant, sleep_until};

use super::unread::{BYTES_PER_TIMEOUT, Unread};
use crate::telemetry::log_limit::LogLimit;

const CHUNK_BYTES: usize = BYTES_PER_TIMEOUT;

/// How many earlier chunks a client gets time for. A receive buffer of the usual size, and the
/// buffers of TLS and of the socket, hold about four.
pub(super) const BUFFERED_CHUNKS_MAX: u32 = 7;

/// Tracks the chunk awaiting delivery, if any. Clones share state.
#[derive(Clone)]
pub(super) struct DeliveryTracker(Arc<Mutex<DeliveryState>>);

struct DeliveryState {
    timeout: Duration,
    unread: Unread,
    /// When the pending chunk must have left hyper.
    deadline: Option<Instant>,
    /// The task waiting to send the next chunk.
    next: Option<Waker>,
}

/// A response body that yields one tracked chunk at a time and holds a guard until dropped.
pub(super) struct TrackedBody<G> {
    body: Body,
    /// Data read from `body` but not yet yielded.
    rest: Bytes,
    begun: bool,
    /// A body error deferred until the next poll.
    broken: Option<axum::Error>,
    delivery: DeliveryTracker,
    _guard: G,
}

/// A chunk that hyper drops once it is written to the connection.
struct Chunk {
    bytes: Bytes,
    delivery: DeliveryTracker,
}

impl DeliveryTracker {
    pub(super) fn new(timeout: Duration) -> Self {
        let unread = Unread::new(timeout, timeout * BUFFERED_CHUNKS_MAX);
        Self(Arc::new(Mutex::new(DeliveryState { timeout, unread, deadline: None, next: None })))
    }

    /// Wraps a response to track the delivery of its body.
    pub(super) fn of<G>(&self, response: Response, guard: G) -> http::Response<TrackedBody<G>> {
        let delivery = self.clone();
        response.map(|body| TrackedBody {
            body,
            rest: Bytes::new(),
            begun: false,
            broken: None,
            delivery,
            _guard: guard,
        })
    }

    /// Resolves when a chunk has missed its deadline.
    pub(super) async fn stalled(&self) {
        static LOGGED: LogLimit = LogLimit::new();

        let timeout = self.sent().timeout;
        loop {
            let deadline = self.sent().deadline;
            sleep_until(deadline.unwrap_or_else(|| Instant::now() + timeout)).await;
            if deadline.is_some() && self.sent().deadline == deadline {
                break;
            }
        }

        metrics::counter!(crate::telemetry::metrics::api::LEFT).increment(1);
        if LOGGED.allows() {
            tracing::warn!(
                "a response was cut off, because its client read less than 64 KiB in {}",
                humantime::format_duration(timeout)
            );
        }
    }

    fn send(&self, bytes: Bytes) -> Bytes {
        if bytes.is_empty() {
            return bytes;
        }
        let mut sent = self.sent();
        sent.deadline = Some(sent.unread.read_by() + sent.timeout);
        sent.unread.add(bytes.len());
        Bytes::from_owner(Chunk { bytes, delivery: self.clone() })
    }

    fn is_free(&self) -> bool {
        self.sent().deadline.is_none()
    }

    fn poll_free(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut sent = self.sent();
        if sent.deadline.is_none() {
            return Poll::Ready(());
        }
        sent.next = Some(cx.waker().clone());
        Poll::Pending
    }

    fn sent(&self) -> MutexGuard<'_, DeliveryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let next = {
            let mut sent = self.delivery.sent();
            sent.deadline = None;
            sent.next.take()
        };
        if let Some(next) = next {
            next.wake();
        }
    }
}

impl<G: Unpin> HttpBody for TrackedBody<G> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        ready!(self.delivery.poll_free(cx));
        if let Some(error) = self.broken.take() {
            return Poll::Ready(Some(Err(error)));
        }
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                // On a body error hyper discards unflushed output, including the head. A client
                // that receives nothing may assume its request was never read and resend it, so
                // yield once to let hyper flush. This is best effort in HTTP/2, where another task
                // writes, but there the reset code does not mark the request as unprocessed.
                Some(Err(error)) => {
                    self.broken = Some(error);
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                None => return Poll::Ready(None),
            }
        }
        self.begun = true;
        let length = self.rest.len().min(CHUNK_BYTES);
        let piece = self.rest.split_to(length);
        Poll::Ready(Some(Ok(Frame::data(self.delivery.send(piece)))))
    }

    /// False until the last chunk is delivered, because an ended response cannot be aborted.
    fn is_end_stream(&self) -> bool {
        let sent = self.rest.is_empty() && self.broken.is_none() && self.body.is_end_stream();
        sent && (!self.begun || self.delivery.is_free())
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        let body = self.body.size_hint();
        let mut hint = SizeHint::new();
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint.set_lower(body.lower() + rest);
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::BodyExt;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::net::listener::write_timeout::STALL_MAX;

    fn tracked_body(bytes: usize) -> (DeliveryTracker, TrackedBody<()>) {
        let delivery = DeliveryTracker::new(STALL_MAX);
        let response = delivery.of(Response::new(Body::from(vec![b'x'; bytes])), ());
        (delivery, response.into_body())
    }

    #[tokio::test]
    async fn a_piece_follows_when_the_one_before_has_left() {
        let (_, mut body) = tracked_body(CHUNK_BYTES + 1);
        assert_eq!(body.size_hint().exact(), Some(CHUNK_BYTES as u64 + 1));
        let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!((first.len(), body.size_hint().exact()), (CHUNK_BYTES, Some(1)));
        assert!(futures_util::poll!(std::pin::pin!(body.frame())).is_pending());
        let next = tokio::spawn(async move { (body.frame().await.unwrap().unwrap(), body) });
        drop(first);
        let (last, mut body) = next.await.unwrap();
        assert!(!body.is_end_stream(), "it is on its way");
        drop(last);
        assert!(body.is_end_stream() && body.frame().await.is_none());
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_lets_its_head_leave_first() {
        let broken = futures_util::stream::once(async { Err::<Bytes, _>("broken") });
        let response = Response::new(Body::from_stream(broken));
        let mut body = DeliveryTracker::new(STALL_MAX).of(response, ()).into_body();
        assert!(futures_util::poll!(std::pin::pin!(body.frame())).is_pending());
        assert!(!body.is_end_stream());
        assert!(body.frame().await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_time_that_a_piece_waits_counts() {
        let (delivery, mut body) = tracked_body(3 * CHUNK_BYTES);
        let stalled = delivery.stalled();
        let mut stalled = std::pin::pin!(stalled);
        assert!(
            timeout(STALL_MAX * 3, stalled.as_mut()).await.is_err(),
            "request not sent to the upstream"
        );
        for _ in 0..2 {
            let piece = body.frame().await;
            let almost = STALL_MAX - Duration::from_secs(1);
            assert!(timeout(almost, stalled.as_mut()).await.is_err(), "it is slow");
            drop(piece);
            sleep(Duration::from_secs(7)).await;
        }
        let (_left, began) = (body.frame().await, Instant::now());
        stalled.await;
        assert_eq!(began.elapsed().as_secs(), STALL_MAX.as_secs());
    }

    /// The buffers take three chunks at once, and a client at 3 kB/s empties them in 66 s.
    #[tokio::test(start_paused = true)]
    async fn a_steady_reader_behind_large_buffers_is_not_cut_off() {
        let (delivery, mut body) = tracked_body(24 * CHUNK_BYTES);
        let read = async {
            for number in 1..=24 {
                let _piece = body.frame().await;
                if number % 3 == 0 {
                    sleep(Duration::from_secs(66)).await;
                }
            }
        };
        tokio::select! {
            () = delivery.stalled() => panic!("it was cut off"),
            () = read => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_start_earns_a_bounded_pause() {
        let (delivery, mut body) = tracked_body(101 * CHUNK_BYTES);
        for _ in 0..100 {
            drop(body.frame().await);
        }
        let _pending = body.frame().await;
        let began = Instant::now();
        delivery.stalled().await;
        assert_eq!(began.elapsed().as_secs(), 240);
    }
}
