//! Discards request data that arrives after the response (lingering close).
//!
//! Many clients send the whole body before they read. Closing after an early response, such as a
//! 401 or 413, would give them a connection error instead. The rest of the body is therefore
//! drained for a bounded time, which also allows connection reuse. A connection with broken framing
//! is drained the same way before it closes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use http::HeaderMap;
use http::header::EXPECT;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep, timeout};

/// Maximum time spent draining.
const LINGER_MAX: Duration = Duration::from_secs(10);

/// Idle timeout while draining.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A request body that is drained in the background when dropped.
pub(super) struct LingerBody {
    body: Option<Incoming>,
    /// Whether the inner body reported end of stream when it finished.
    ended: bool,
    /// Whether the client is waiting for `100 Continue`, which the first poll sends.
    held_back: bool,
}

impl LingerBody {
    /// Wraps the body of a request with these headers.
    pub(super) fn new(body: Incoming, headers: &HeaderMap) -> Self {
        Self { body: Some(body), ended: true, held_back: headers.contains_key(EXPECT) }
    }
}

impl Body for LingerBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.held_back = false;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(&mut *body).poll_frame(cx);
        if matches!(frame, Poll::Ready(None | Some(Err(_)))) {
            self.ended = body.is_end_stream();
            self.body = None;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().map_or(self.ended, Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for LingerBody {
    fn drop(&mut self) {
        if self.held_back || self.is_end_stream() {
            return;
        }
        // A small body has usually arrived with its head, and then needs no task.
        drop(self.frame().now_or_never());
        if self.is_end_stream() {
            return;
        }
        if let (Some(body), Ok(runtime)) = (self.body.take(), Handle::try_current()) {
            runtime.spawn(timeout(LINGER_MAX, read_rest(body)));
        }
    }
}

async fn read_rest(mut body: Incoming) {
    while let Ok(Some(Ok(_dropped))) = timeout(PAUSE_MAX, body.frame()).await {}
}

/// Drains a connection after its last response.
#[derive(Default)]
pub(super) struct Drain {
    end: Option<Pin<Box<Sleep>>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Drain {
    /// Discards input until EOF or a timeout.
    pub(super) fn poll_dropped(
        &mut self,
        mut stream: impl AsyncRead + Unpin,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let end = self.end.get_or_insert_with(|| Box::pin(sleep(LINGER_MAX)));
        while end.as_mut().poll(cx).is_pending() {
            let mut dropped = [0; 4096];
            let mut dropped = ReadBuf::new(&mut dropped);
            match Pin::new(&mut stream).poll_read(cx, &mut dropped) {
                Poll::Ready(Ok(())) if !dropped.filled().is_empty() => self.pause = None,
                Poll::Ready(_closed) => return Poll::Ready(()),
                Poll::Pending => {
                    let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(PAUSE_MAX)));
                    ready!(pause.as_mut().poll(cx));
                    return Poll::Ready(());
                }
            }
        }
        Poll::Ready(())
    }
}
