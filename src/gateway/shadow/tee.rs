//! Captures a copy of a body while it is forwarded.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame, SizeHint};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::admission::Reservation;
use crate::net::rpc::trailer_frame;

/// A body, or as much of it as was captured.
pub(super) struct BodyCopy {
    pub(super) bytes: Bytes,
    pub(super) end: End,
    /// When its first bytes arrived.
    pub(super) began: Option<Instant>,
    pub(super) ended: Instant,
}

/// Why capturing ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Complete,
    /// The bytes so far exceed the limit.
    TooLarge,
    /// The sender broke off.
    Failed,
    /// The reader stopped, or the memory budget was exhausted.
    Abandoned,
}

/// A body that is captured as it is read.
pub(super) struct Tee {
    body: Body,
    limit: u64,
    length: u64,
    keeps_trailers: bool,
    began: Option<Instant>,
    /// The frames so far, shared with the reader by reference count.
    parts: Vec<Bytes>,
    /// The memory for `parts`, and who gets them; `None` once capturing has ended.
    capture: Option<(Reservation, oneshot::Sender<BodyCopy>)>,
}

impl Tee {
    pub(super) fn new(
        body: Body,
        limit: u64,
        reservation: Reservation,
    ) -> (Self, oneshot::Receiver<BodyCopy>) {
        let (copy, copied) = oneshot::channel();
        let (parts, capture) = (Vec::new(), Some((reservation, copy)));
        let mut tee =
            Self { body, limit, length: 0, keeps_trailers: false, began: None, parts, capture };
        tee.check_end();
        (tee, copied)
    }

    /// Makes the copy end with the trailers, as in gRPC-Web.
    pub(super) fn keeping_trailers(mut self, keeps_trailers: bool) -> Self {
        self.keeps_trailers = keeps_trailers;
        self
    }

    fn keep(&mut self, data: &Bytes) {
        let Some((reservation, copy)) = &mut self.capture else { return };
        if copy.is_closed() || reservation.grow(data.len()).is_err() {
            return self.end(End::Abandoned);
        }
        self.began.get_or_insert_with(Instant::now);
        self.parts.push(data.clone());
        self.length += data.len() as u64;
        if self.length > self.limit {
            self.end(End::TooLarge);
        }
    }

    /// Checks for the end eagerly: a reader that knows the length may not poll again.
    fn check_end(&mut self) {
        if self.body.is_end_stream() {
            self.end(End::Complete);
        }
    }

    fn end(&mut self, end: End) {
        let Some((reservation, copy)) = self.capture.take() else { return };
        let bytes = reservation.hold(joined(std::mem::take(&mut self.parts)));
        // The observer may already have finished.
        let _ = copy.send(BodyCopy { bytes, end, began: self.began, ended: Instant::now() });
    }
}

impl Drop for Tee {
    fn drop(&mut self) {
        self.end(End::Abandoned);
    }
}

/// Concatenates `parts`, without copying in the common single-frame case.
fn joined(mut parts: Vec<Bytes>) -> Bytes {
    if parts.len() < 2 {
        return parts.pop().unwrap_or_default();
    }
    let mut whole = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
    parts.iter().for_each(|part| whole.extend_from_slice(part));
    whole.freeze()
}

impl http_body::Body for Tee {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &frame {
            None => self.end(End::Complete),
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.keep(data);
                }
                if let Some(trailers) = frame.trailers_ref().filter(|_| self.keeps_trailers) {
                    self.keep(&trailer_frame(trailers));
                    self.end(End::Complete);
                }
                self.check_end();
            }
            Some(Err(_)) => self.end(End::Failed),
        }
        Poll::Ready(frame)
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

    use bytesize::ByteSize;
    use futures_util::stream;
    use http_body_util::BodyExt;

    use super::*;
    use crate::admission::BodyMemory;

    async fn copied(parts: &[&'static str], limit: u64, memory: u64) -> (Bytes, End) {
        let parts: Vec<_> = parts.iter().map(|part| Ok::<_, Infallible>(*part)).collect();
        let reservation = BodyMemory::new(ByteSize::b(memory)).for_in_flight_work();
        let (body, copied) =
            Tee::new(Body::from_stream(stream::iter(parts.clone())), limit, reservation);
        let passed = body.collect().await.unwrap().to_bytes();
        assert_eq!(passed, parts.into_iter().map(Result::unwrap).collect::<String>());
        copied.await.map(|it| (it.bytes, it.end)).unwrap()
    }

    #[tokio::test]
    async fn body_passes_whether_or_not_it_can_be_stored() {
        let parts = ["abc", "", "de"];
        assert_eq!(copied(&parts, 5, 5).await, ("abcde".into(), End::Complete));
        assert_eq!(copied(&parts, 4, 5).await, ("abcde".into(), End::TooLarge));
        assert_eq!(copied(&parts, 5, 4).await, ("abc".into(), End::Abandoned));
        assert_eq!(copied(&[], 0, 0).await, ("".into(), End::Complete));
    }

    #[tokio::test]
    async fn truncated_body_is_not_reported_as_complete() {
        let reservation = BodyMemory::new(BodyMemory::DEFAULT).for_new_work();
        let body = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        let (_, copied) = Tee::new(body, 9, reservation);
        assert_eq!(copied.await.unwrap().end, End::Abandoned);
    }
}
