//! Detects stalled and cancelled request bodies.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Version;
use http::request::Parts;
use http_body::{Body, Frame, SizeHint};
use thiserror::Error;
use tokio::time::{Sleep, sleep};

use crate::net::rpc::RpcProtocol;

/// Default idle timeout for a request body.
pub(super) const STALL_MAX: Duration = Duration::from_secs(45);

/// A body whose next frame must arrive within `timeout` of being polled. Time spent under
/// upstream backpressure does not count.
pub(super) struct TimeoutBody<B> {
    body: B,
    /// Whether `is_end_stream` confirms a complete body, as it does in HTTP/2. hyper otherwise
    /// reports a stream reset with `NO_ERROR` as a normal end.
    says_end: bool,
    timeout: Duration,
    /// Replaces `timeout` once it is enabled.
    stream_timeout: Option<(StreamTimeout, Duration)>,
    deadline: Option<Pin<Box<Sleep>>>,
}

/// A request extension that lets the body of a streaming RPC be idle for as long as a WebSocket.
#[derive(Clone, Default)]
pub(crate) struct StreamTimeout(Arc<AtomicBool>);

impl StreamTimeout {
    /// Only for a body that is forwarded as it arrives; a buffered one holds shared memory.
    pub(crate) fn enable(head: &Parts) {
        if let Some(Self(is_on)) = head.extensions.get() {
            is_on.store(true, Ordering::Relaxed);
        }
    }
}

/// Why a request body is incomplete.
#[derive(Debug, Error)]
pub(super) enum BodyError<E> {
    /// The body is truncated or malformed.
    #[error(transparent)]
    Broken(E),
    /// The client reset the stream.
    #[error("the client cancelled the request body")]
    GivenUp,
    /// The idle timeout expired.
    #[error("the request body timed out")]
    Stalled,
}

/// How a client failed to send the body of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyFault {
    /// The body was truncated, cancelled or malformed.
    Broken,
    /// The body timed out.
    Late,
}

impl BodyFault {
    /// Finds a client fault in the source chain of `error`.
    pub(crate) fn behind(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut causes = std::iter::successors(Some(error), |error| error.source());
        causes.find_map(|cause| match cause.downcast_ref::<BodyError<hyper::Error>>()? {
            BodyError::Broken(_) | BodyError::GivenUp => Some(Self::Broken),
            BodyError::Stalled => Some(Self::Late),
        })
    }
}

impl<B> TimeoutBody<B> {
    /// Wraps a body received over HTTP `version`.
    pub(super) fn new(body: B, version: Version, timeout: Duration) -> Self {
        Self {
            body,
            says_end: version == Version::HTTP_2,
            timeout,
            stream_timeout: None,
            deadline: None,
        }
    }

    /// Adds a [`StreamTimeout`] to `head` if the request may be a streaming RPC.
    pub(super) fn with_stream_timeout(mut self, head: &mut Parts, timeout: Duration) -> Self {
        if RpcProtocol::of_body(&head.headers).is_some_and(RpcProtocol::allows_request_streams) {
            let switch = head.extensions.get_or_insert_default::<StreamTimeout>();
            self.stream_timeout = Some((switch.clone(), timeout));
        }
        self
    }
}

impl<B: Body + Unpin> Body for TimeoutBody<B> {
    type Data = B::Data;
    type Error = BodyError<B::Error>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Self::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            self.deadline = None;
            if frame.is_none() && self.says_end && !self.body.is_end_stream() {
                return Poll::Ready(Some(Err(BodyError::GivenUp)));
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(BodyError::Broken)));
        }
        let timeout = match &self.stream_timeout {
            Some((StreamTimeout(is_on), timeout)) if is_on.load(Ordering::Relaxed) => *timeout,
            _ => self.timeout,
        };
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Some(Err(BodyError::Stalled)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use futures_util::stream;
    use http_body_util::{BodyExt, StreamBody};
    use tokio::time::Instant;

    use super::*;

    /// A body that yields a frame after each delay in `waits` (seconds).
    fn parts(waits: Vec<u64>) -> impl Body<Data = Bytes, Error = Infallible> + Unpin {
        let parts = stream::unfold(waits.into_iter(), |mut waits| async move {
            sleep(Duration::from_secs(waits.next()?)).await;
            Some((Ok(Frame::data(Bytes::from_static(b"x"))), waits))
        });
        StreamBody::new(Box::pin(parts))
    }

    #[tokio::test(start_paused = true)]
    async fn slow_body_passes_and_a_stalled_one_times_out() {
        let slow = TimeoutBody::new(parts(vec![40, 40, 40, 40]), Version::HTTP_11, STALL_MAX);
        assert_eq!(slow.collect().await.unwrap().to_bytes(), "xxxx");
        let began = Instant::now();
        let still =
            TimeoutBody::new(parts(vec![1, 3600]), Version::HTTP_11, STALL_MAX).collect().await;
        assert!(matches!(still, Err(BodyError::Stalled)));
        assert_eq!(began.elapsed().as_secs(), 1 + STALL_MAX.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn unpolled_time_does_not_count() {
        let mut body = TimeoutBody::new(parts(vec![1, 1]), Version::HTTP_11, STALL_MAX);
        assert!(body.frame().await.is_some());
        sleep(STALL_MAX * 2).await;
        assert!(matches!(body.frame().await, Some(Ok(_))));
    }
}
