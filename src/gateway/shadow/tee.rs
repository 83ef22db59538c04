//! Captures a copy of a body while it is forwarded.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame, SizeHint};
use tokio::sync::oneshot;

use crate::net::body::budget::Reservation;
use crate::net::rpc::trailer_frame;

/// The result of capturing a body.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BodyCopy {
    /// The complete body.
    Whole(Bytes),
    /// The body exceeded the limit.
    TooLarge,
    /// The memory budget was exhausted.
    OutOfMemory,
}

struct Tee {
    body: Body,
    limit: u64,
    length: u64,
    keeps_trailers: bool,
    /// The frames so far, shared with the reader by reference count.
    parts: Vec<Bytes>,
    /// Memory for `parts`; `None` once capture is abandoned.
    reservation: Option<Reservation>,
    /// Receives the result when the body ends. Dropped if the body fails.
    copy: Option<oneshot::Sender<BodyCopy>>,
}

/// Wraps `body` so that `copy` receives it when it ends, if it is at most `limit` bytes.
pub(super) fn tee(
    body: Body,
    limit: u64,
    reservation: Reservation,
    copy: oneshot::Sender<BodyCopy>,
) -> Body {
    Body::new(Tee::new(body, limit, reservation, copy))
}

/// Like [`tee`], but the copy ends with the trailers, as in gRPC-Web.
pub(super) fn tee_grpc(
    body: Body,
    limit: u64,
    reservation: Reservation,
    copy: oneshot::Sender<BodyCopy>,
) -> Body {
    Body::new(Tee { keeps_trailers: true, ..Tee::new(body, limit, reservation, copy) })
}

impl Tee {
    fn new(
        body: Body,
        limit: u64,
        reservation: Reservation,
        copy: oneshot::Sender<BodyCopy>,
    ) -> Self {
        let (parts, reservation, copy) = (Vec::new(), Some(reservation), Some(copy));
        let mut tee =
            Self { body, limit, length: 0, keeps_trailers: false, parts, reservation, copy };
        tee.check_end();
        tee
    }

    fn keep(&mut self, data: &Bytes) {
        self.length += data.len() as u64;
        let fits = self.length <= self.limit;
        let has_capacity = self
            .reservation
            .as_mut()
            .is_some_and(|reservation| reservation.grow(data.len()).is_ok());
        if fits && has_capacity {
            self.parts.push(data.clone());
        } else {
            self.parts = Vec::new();
            self.reservation = None;
        }
    }

    /// Checks for the end eagerly: a reader that knows the length may not poll again.
    fn check_end(&mut self) {
        if self.body.is_end_stream() {
            self.end();
        }
    }

    fn end(&mut self) {
        let Some(copy) = self.copy.take() else { return };
        let parts = std::mem::take(&mut self.parts);
        let copied = match self.reservation.take() {
            _ if self.length > self.limit => BodyCopy::TooLarge,
            None => BodyCopy::OutOfMemory,
            Some(reservation) => BodyCopy::Whole(reservation.hold(joined(parts))),
        };
        // The observer may already have finished.
        let _ = copy.send(copied);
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
            None => self.end(),
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.keep(data);
                }
                if let Some(trailers) = frame.trailers_ref().filter(|_| self.keeps_trailers) {
                    self.keep(&trailer_frame(trailers));
                    self.end();
                }
                self.check_end();
            }
            Some(Err(_)) => self.copy = None,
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
    use crate::net::body::budget::BodyMemory;

    async fn copied(parts: &[&'static str], limit: u64, memory: u64) -> BodyCopy {
        let parts: Vec<_> = parts.iter().map(|part| Ok::<_, Infallible>(*part)).collect();
        let (copy, copied) = oneshot::channel();
        let reservation = BodyMemory::new(ByteSize::b(memory)).for_in_flight_work();
        let body = tee(Body::from_stream(stream::iter(parts.clone())), limit, reservation, copy);
        let passed = body.collect().await.unwrap().to_bytes();
        assert_eq!(passed, parts.into_iter().map(Result::unwrap).collect::<String>());
        copied.await.unwrap()
    }

    #[tokio::test]
    async fn body_passes_whether_or_not_it_can_be_stored() {
        let parts = ["abc", "", "de"];
        assert_eq!(copied(&parts, 5, 5).await, BodyCopy::Whole("abcde".into()));
        assert_eq!(copied(&parts, 4, 5).await, BodyCopy::TooLarge);
        assert_eq!(copied(&parts, 5, 4).await, BodyCopy::OutOfMemory);
        assert_eq!(copied(&[], 0, 0).await, BodyCopy::Whole("".into()));
    }

    #[tokio::test]
    async fn truncated_body_is_not_reported() {
        let (copy, copied) = oneshot::channel();
        let reservation = BodyMemory::new(BodyMemory::DEFAULT).for_new_work();
        drop(tee(
            Body::from_stream(stream::pending::<Result<Bytes, Infallible>>()),
            9,
            reservation,
            copy,
        ));
        assert!(copied.await.is_err());
    }
}
