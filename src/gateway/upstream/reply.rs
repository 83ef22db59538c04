//! An upstream response body that owns its connection.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::time::Instant;

use super::sender::Sender;
use super::version::RequestKind;
use super::{Connection, Upstream};

/// An upstream response body.
///
/// Reading it to the end returns the connection to the pool. Dropping it earlier closes the
/// connection, because unread data prevents reuse.
pub(crate) struct Reply {
    body: axum::body::Body,
    /// Data that was read ahead.
    peeked: Bytes,
    trailers: Trailers,
    connection: Option<(Box<Connection>, Upstream)>,
    /// Whether the connection returns to the pool only on drop, so that it can still be probed.
    is_held: bool,
    has_ended: bool,
    /// When the request's last bytes before the response's head were written.
    request_end: Instant,
}

#[derive(Clone, Copy)]
enum Trailers {
    /// The default: clients must not depend on data that replays lack.
    Dropped,
    Kept,
    /// Encoded as the end of the data.
    Appended(fn(&HeaderMap) -> Bytes),
}

impl Reply {
    pub(super) fn new(
        body: axum::body::Body,
        connection: (Box<Connection>, Upstream),
        is_held: bool,
    ) -> Self {
        let request_end = connection.0.watch.last_write();
        let (trailers, connection) = (Trailers::Dropped, Some(connection));
        let mut reply = Self {
            body,
            peeked: Bytes::new(),
            trailers,
            connection,
            is_held,
            has_ended: false,
            request_end,
        };
        if reply.body.is_end_stream() {
            reply.ended();
        }
        reply
    }

    /// How long the server has had the request.
    pub(crate) fn since_request(&self) -> Duration {
        self.request_end.elapsed()
    }

    /// Passes trailers on, for a response that is not stored.
    pub(crate) fn with_trailers(mut self) -> Self {
        self.trailers = Trailers::Kept;
        self
    }

    /// Makes the trailers part of the data.
    pub(crate) fn append_trailers(&mut self, encode: fn(&HeaderMap) -> Bytes) {
        self.trailers = Trailers::Appended(encode);
    }

    /// Waits for the next byte without consuming it.
    pub(crate) async fn peek(&mut self) -> Result<Option<u8>, axum::Error> {
        while self.peeked.is_empty() {
            let Some(frame) = self.frame().await else { break };
            self.peeked = frame?.into_data().unwrap_or_default();
        }
        Ok(self.peeked.first().copied())
    }

    /// Whether the server may be closing the HTTP/2 connection that served a protected request.
    pub(crate) async fn may_be_closing(&mut self) -> bool {
        let Some((connection, upstream)) = &mut self.connection else { return true };
        match &mut connection.sender {
            // gRPC uses HTTP/1.1 only to reach a bridge, which hides the server's connection.
            Sender::Http1(_) => upstream.kind == RequestKind::Grpc,
            Sender::Http2(sender) => {
                let is_closing = !Box::pin(sender.stays_open()).await;
                self.connection.take_if(|_| is_closing).is_some()
            }
        }
    }

    /// Returns the connection as soon as the body ends, because it will not be probed.
    pub(crate) fn released_at_end(mut self) -> Self {
        self.release();
        self
    }

    /// A protected response is not probed: it has `max_execution`, and a pause of the server must
    /// not make its outcome unknown.
    fn poll_body(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if !self.is_held
            && let Some((connection, _)) = &mut self.connection
            && let Sender::Http2(sender) = &mut connection.sender
            && sender.is_silent(polled.is_pending(), cx)
        {
            return Poll::Ready(Some(Err(axum::Error::new("the upstream does not answer pings"))));
        }
        polled
    }

    fn ended(&mut self) {
        self.has_ended = true;
        if !self.is_held {
            self.release();
        }
    }

    fn release(&mut self) {
        self.is_held = false;
        if let Some((connection, upstream)) = self.connection.take_if(|_| self.has_ended) {
            connection.return_to_pool(&upstream);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.release();
    }
}

impl Body for Reply {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if !self.peeked.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.peeked)))));
        }
        loop {
            let Some(frame) = ready!(self.poll_body(cx)) else {
                self.ended();
                return Poll::Ready(None);
            };
            let frame = frame.inspect_err(|_| self.connection = None)?;
            if self.body.is_end_stream() {
                self.ended();
            }
            match (frame.trailers_ref(), self.trailers) {
                (None, _) | (_, Trailers::Kept) => return Poll::Ready(Some(Ok(frame))),
                (Some(trailers), Trailers::Appended(encode)) => {
                    return Poll::Ready(Some(Ok(Frame::data(encode(trailers)))));
                }
                (Some(_), Trailers::Dropped) => {}
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, peeked) = (self.body.size_hint(), self.peeked.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower().saturating_add(peeked));
        if let (Some(upper), Trailers::Dropped | Trailers::Kept) = (rest.upper(), self.trailers) {
            hint.set_upper(upper.saturating_add(peeked));
        }
        hint
    }
}
