//! An upstream response body that owns its connection.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;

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
    connection: Option<(Connection, Upstream)>,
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
    pub(super) fn new(body: axum::body::Body, connection: (Connection, Upstream)) -> Self {
        let (trailers, connection) = (Trailers::Dropped, Some(connection));
        let mut reply = Self { body, peeked: Bytes::new(), trailers, connection };
        if reply.body.is_end_stream() {
            reply.ended();
        }
        reply
    }

    /// Passes trailers on, for a response that is not stored.
    pub(crate) fn with_trailers(self) -> Self {
        Self { trailers: Trailers::Kept, ..self }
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

    fn ended(&mut self) {
        if let Some((connection, upstream)) = self.connection.take() {
            connection.return_to_pool(&upstream);
        }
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
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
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
