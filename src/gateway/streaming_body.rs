//! Streams an upstream response body that is not stored.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use protocol::Millis;
use protocol::response::BodySummary;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::body_digest::BodyDigester;
use super::read_ahead::read_ahead;
use super::upstream::Reply;

/// A buffered prefix followed by the rest of the upstream body.
///
/// If the client disconnects, the rest is drained for up to the execution timeout, so that an
/// upstream that works while it responds is not interrupted.
pub(crate) struct StreamingBody {
    buffered: Bytes,
    reply: Option<Reply>,
    /// How long to drain after the client disconnects.
    read_timeout: Millis,
    digester: BodyDigester,
}

impl StreamingBody {
    /// `reply` is `None` for a truncated body, which never produces a summary.
    pub(crate) fn new(buffered: Bytes, reply: Option<Reply>, read_timeout: Millis) -> Self {
        let mut digester = BodyDigester::default();
        digester.add(&buffered);
        Self { buffered, reply, read_timeout, digester }
    }

    /// Returns a receiver for the length and digest of the complete body.
    pub(crate) fn measure(&mut self) -> oneshot::Receiver<BodySummary> {
        self.digester.measure()
    }

    /// Converts to a response body without the buffered prefix.
    pub(crate) fn into_unbuffered(mut self) -> Body {
        self.buffered = Bytes::new();
        self.into_body()
    }

    /// Converts to a response body.
    pub(crate) fn into_body(self) -> Body {
        if self.reply.is_some() { read_ahead(Body::new(self)) } else { Body::new(self) }
    }
}

impl HttpBody for StreamingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if !this.buffered.is_empty() {
            let buffered = std::mem::take(&mut this.buffered);
            return Poll::Ready(Some(Ok(Frame::data(buffered))));
        }
        let Some(reply) = &mut this.reply else { return Poll::Ready(None) };
        let frame = std::task::ready!(Pin::new(&mut *reply).poll_frame(cx));
        see(&frame, reply, &mut this.digester);
        if !matches!(frame, Some(Ok(_))) {
            this.reply = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let rest_ended = self.reply.as_ref().is_none_or(HttpBody::is_end_stream);
        self.buffered.is_empty() && rest_ended
    }

    fn size_hint(&self) -> SizeHint {
        let buffered = self.buffered.len() as u64;
        let ended = SizeHint::with_exact(0);
        let rest = self.reply.as_ref().map_or(ended, HttpBody::size_hint);
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower() + buffered);
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper + buffered);
        }
        hint
    }
}

impl Drop for StreamingBody {
    fn drop(&mut self) {
        let Some(mut reply) = self.reply.take().filter(|reply| !reply.is_end_stream()) else {
            return;
        };
        let mut digester = std::mem::take(&mut self.digester);
        let read_timeout = self.read_timeout.to_std();
        // Without a runtime the process is exiting, so there is no need to drain.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(timeout(read_timeout, async move {
                loop {
                    let frame = reply.frame().await;
                    see(&frame, &reply, &mut digester);
                    if !matches!(frame, Some(Ok(_))) {
                        return;
                    }
                }
            }));
        }
    }
}

/// Digests a frame and checks for the end eagerly: a reader that knows the length may not poll
/// again.
fn see(
    frame: &Option<Result<Frame<Bytes>, axum::Error>>,
    reply: &Reply,
    digester: &mut BodyDigester,
) {
    match frame {
        Some(Ok(frame)) => {
            frame.data_ref().into_iter().for_each(|data| digester.add(data));
            if reply.is_end_stream() {
                digester.finish();
            }
        }
        Some(Err(_)) => {}
        None => digester.finish(),
    }
}
