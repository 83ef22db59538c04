//! Reads the start of a request body that may then be forwarded as a stream.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame, SizeHint};
use tokio::time::Instant;

use super::buffer::next_frame;
use crate::admission::Reservation;
use crate::problem::Problem;

/// Reads a body to its end, or until `find_end` returns a position in the bytes so far. Returns the
/// bytes up to there, or `None` if they exceed `limit`. Also returns the unchanged body.
///
/// # Errors
///
/// If the body fails or times out, or the memory budget is exhausted.
pub(crate) async fn read(
    mut body: Body,
    limit: u64,
    mut reservation: Reservation,
    mut find_end: impl FnMut(&[u8]) -> Option<usize>,
) -> Result<(Option<Bytes>, Body), Problem> {
    let (began, remaining) = (Instant::now(), body.size_hint().exact());
    let (mut start, mut end, mut trailers) = (BytesMut::new(), None, None);
    while end.is_none() && start.len() as u64 <= limit {
        match next_frame(&mut body, began, start.len() as u64).await?.map(Frame::into_data) {
            Some(Ok(data)) => {
                reservation.grow(data.len())?;
                start.extend_from_slice(&data);
                end = find_end(&start);
            }
            Some(Err(frame)) => trailers = Some(frame),
            None => (end, body) = (Some(start.len()), Body::empty()),
        }
    }
    let start = reservation.hold(start.freeze());
    let found = end.filter(|end| *end as u64 <= limit).map(|end| start.slice(..end));
    Ok((found, Body::new(Rejoined { start, trailers, rest: body, remaining })))
}

/// Finds the end of the JSON object or array at the start of a growing body, without validating it.
#[derive(Default)]
pub(crate) struct JsonEnd {
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonEnd {
    /// The position after the document, or 0 if the body starts with anything else.
    pub(crate) fn find(&mut self, body: &[u8]) -> Option<usize> {
        for byte in &body[self.scanned..] {
            self.scanned += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                _ if self.is_in_string => self.is_in_string = *byte != b'"',
                b'{' | b'[' => self.depth += 1,
                // White space, or part of a byte order mark.
                b' ' | b'\t' | b'\r' | b'\n' | 0xef | 0xbb | 0xbf => {}
                _ if self.depth == 0 => return Some(0),
                b'"' => self.is_in_string = true,
                b'}' | b']' if self.depth == 1 => return Some(self.scanned),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

/// A body whose start has already been read.
struct Rejoined {
    start: Bytes,
    trailers: Option<Frame<Bytes>>,
    rest: Body,
    /// What is left of its declared length.
    remaining: Option<u64>,
}

impl http_body::Body for Rejoined {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let start = Some(std::mem::take(&mut self.start)).filter(|it| !it.is_empty());
        let polled = match start.map(Frame::data).or_else(|| self.trailers.take()) {
            Some(frame) => Poll::Ready(Some(Ok(frame))),
            None => Pin::new(&mut self.rest).poll_frame(context),
        };
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            let length = frame.data_ref().map_or(0, Bytes::len) as u64;
            self.remaining = self.remaining.map(|it| it.saturating_sub(length));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.start.is_empty() && self.trailers.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http::HeaderMap;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;
    use crate::admission::BodyMemory;

    #[tokio::test]
    async fn document_is_found_and_the_body_is_unchanged_however_it_is_split() {
        for (text, expected) in [
            (r#" {"a":["}\"\\"]}{"b":1}"#, Some(r#" {"a":["}\"\\"]}"#)),
            ("\u{feff}[1] ", Some("\u{feff}[1]")),
            ("PNG{}", Some("")),
            ("[1,", Some("[1,")),
            ("[1,2,3,4,5,6,7,8,9,10,11,12]", None),
        ] {
            for size in 1..=text.len() {
                let frames = text.as_bytes().chunks(size).map(|it| Frame::data(Bytes::from(it)));
                let frames = frames.chain([Frame::trailers(HeaderMap::new())]);
                let frames: Vec<_> = frames.map(Ok::<_, std::io::Error>).collect();
                let body = Body::new(StreamBody::new(stream::iter(frames)));
                let memory = BodyMemory::new(BodyMemory::DEFAULT).for_new_work();
                let mut json = JsonEnd::default();
                let (found, body) = read(body, 20, memory, |it| json.find(it)).await.unwrap();
                assert_eq!(found, expected.map(Bytes::from), "{text} in frames of {size}");
                assert_eq!(body.size_hint().exact(), None);
                let body = body.collect().await.unwrap();
                assert!(body.trailers().is_some());
                assert_eq!(body.to_bytes(), text);
            }
        }
    }
}
