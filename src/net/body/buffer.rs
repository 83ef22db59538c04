//! Buffers request bodies.

use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use crate::admission::{BodyMemory, BodyReader, Reservation};
use crate::net::body::decompress::TooLarge;
use crate::net::listener::BodyFault;
use crate::problem::{Code, Problem};

/// A buffered body holds shared memory, so it may not trickle in forever. It gets this long, and
/// more for each byte that has arrived. The listener limits the pauses.
const GRACE: Duration = Duration::from_secs(120);

/// Allows an average of 1 kB/s.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// How long a worker's outcome waits for memory. The worker then sends it again, which costs more.
const OUTCOME_WAIT: Duration = Duration::from_secs(10);

/// Buffers a body of at most `limit` bytes. The returned bytes keep their reservation until
/// dropped.
///
/// An oversized `Content-Length` is rejected before `100 Continue` is sent; a body of unknown
/// length is rejected once it exceeds the limit. Memory is reserved as data arrives, so declaring a
/// length consumes none.
///
/// # Errors
///
/// Fails if the body is too large, times out or is malformed, or if the budget is exhausted.
pub(crate) async fn read(
    body: Body,
    limit: u64,
    reservation: Reservation,
) -> Result<Bytes, Problem> {
    collect(body, limit, reservation, BodyReader::default()).await
}

/// Like [`read`], for a call that may carry the response of finished work. It can use the whole
/// budget, and waits until the process has the memory to store it.
pub(crate) async fn read_outcome(
    body: Body,
    limit: u64,
    memory: &BodyMemory,
) -> Result<Bytes, Problem> {
    let length = http_body::Body::size_hint(&body).exact();
    let reader = memory.reader(length, limit, |_| Instant::now() + OUTCOME_WAIT);
    collect(body, limit, memory.for_in_flight_work(), reader).await
}

async fn collect(
    mut body: Body,
    limit: u64,
    mut reservation: Reservation,
    mut reader: BodyReader,
) -> Result<Bytes, Problem> {
    let announced = http_body::Body::size_hint(&body).lower();
    if announced > limit {
        return Err(TooLarge { limit }.into());
    }

    // Most bodies are a single frame and need no copy.
    let mut first = Bytes::new();
    let mut rest = Vec::new();
    let length_max = http_body::Body::size_hint(&body).exact().unwrap_or(limit);
    let mut length: u64 = 0;
    let began = Instant::now();
    loop {
        reader.wait(length).await?;
        let frame = pin!(next_frame(&mut body, began, length));
        let Some(frame) = reader.read(frame).await? else { break };
        let Ok(data) = frame.into_data() else { continue };
        length += data.len() as u64;
        if length > limit {
            return Err(TooLarge { limit }.into());
        }
        reservation.grow(data.len())?;
        if first.is_empty() {
            first = data;
        } else {
            if length > rest.capacity() as u64 {
                // Doubling alone could take twice the memory that is reserved.
                let capacity = (2 * length).min(length_max).max(length);
                rest.reserve_exact(capacity as usize - rest.len());
            }
            if rest.is_empty() {
                rest.extend_from_slice(&first);
            }
            rest.extend_from_slice(&data);
        }
    }

    let turn = reader.finish(length).await?;
    Ok(reservation.with_turn(turn).hold(if rest.is_empty() { first } else { rest.into() }))
}

/// The next frame of a body of which `length` bytes have been buffered since `began`.
pub(super) async fn next_frame(
    body: &mut Body,
    began: Instant,
    length: u64,
) -> Result<Option<Frame<Bytes>>, Problem> {
    let deadline = began + GRACE + TIME_PER_BYTE * u32::try_from(length).unwrap_or(u32::MAX);
    let frame = timeout_at(deadline, body.frame()).await.map_err(|_| too_slow())?;
    frame.transpose().map_err(|error| match BodyFault::behind(&error) {
        Some(BodyFault::Late) => too_slow(),
        _ => Problem::invalid("the body is truncated or malformed"),
    })
}

fn too_slow() -> Problem {
    Problem::new(Code::BodyTimeout, "the request body timed out; nothing was executed")
}

#[cfg(test)]
mod tests {
    use bytesize::ByteSize;
    use futures_util::{FutureExt, StreamExt, stream};
    use tokio::time::sleep;

    use super::*;

    /// A body of unknown length made of `frames`.
    fn frames(frames: Vec<Result<&'static str, std::io::Error>>) -> Body {
        Body::from_stream(stream::iter(frames))
    }

    async fn whole_body(body: Body, limit: u64) -> Result<Bytes, Problem> {
        read(body, limit, BodyMemory::new(BodyMemory::DEFAULT).for_new_work()).await
    }

    /// A body of `count` frames of `bytes` bytes, each after a pause of `seconds`.
    fn slow(count: usize, bytes: usize, seconds: u64) -> Body {
        Body::from_stream(stream::iter(0..count).then(move |_| async move {
            sleep(Duration::from_secs(seconds)).await;
            Ok::<_, std::io::Error>("x".repeat(bytes))
        }))
    }

    #[tokio::test]
    async fn a_body_is_read_whole_up_to_its_limit() {
        let long = "x".repeat(10);
        assert_eq!(whole_body(Body::from(long.clone()), 10).await.unwrap(), long);
        assert_eq!(whole_body(Body::empty(), 0).await.unwrap(), "");
        let parts = frames(vec![Ok("ab"), Ok(""), Ok("cd"), Ok("e")]);
        assert_eq!(whole_body(parts, 5).await.unwrap(), "abcde");
        for over in [Body::from(long), frames(vec![Ok("abcde"), Ok("abcde")])] {
            assert_eq!(whole_body(over, 9).await.unwrap_err().code(), Code::BodyTooLarge);
        }
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_refused() {
        let broken = frames(vec![Ok("ab"), Err(std::io::Error::other("reset"))]);
        assert_eq!(whole_body(broken, 9).await.unwrap_err().code(), Code::InvalidRequest);
    }

    #[tokio::test(start_paused = true)]
    async fn trickling_body_times_out() {
        let began = Instant::now();
        let refused = whole_body(slow(1000, 1, 1), 1 << 20).await.unwrap_err();
        assert_eq!(
            (refused.code(), began.elapsed().as_secs()),
            (Code::BodyTimeout, GRACE.as_secs())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn steady_upload_may_take_long() {
        for (count, bytes, seconds) in [(36, 25_000, 1), (20, 45_000, 40)] {
            let body = whole_body(slow(count, bytes, seconds), 1 << 20).await.unwrap();
            assert_eq!(body.len(), 900_000);
        }
    }

    #[test]
    fn announced_body_over_the_limit_is_refused_unread() {
        let refused = whole_body(Body::from("x".repeat(10)), 9).now_or_never().unwrap();
        assert_eq!(refused.unwrap_err().code(), Code::BodyTooLarge);
    }

    #[tokio::test]
    async fn body_reserves_its_budget_before_buffering_and_holds_it() {
        let memory = BodyMemory::new(ByteSize::b(16));
        let read = |body: Body| read(body, 100, memory.for_new_work());
        let held = read(frames(vec![Ok("abcde"), Ok("fgh")])).await.unwrap();
        assert_eq!(memory.taken(), 8);
        let refused = read(frames(vec![Ok("abcde"), Ok("fgh")])).await.unwrap_err();
        assert_eq!((refused.code(), memory.taken()), (Code::ShardUnavailable, 8));
        drop(held);
        assert_eq!(read(Body::from("abcdefgh")).await.unwrap(), "abcdefgh");
        assert_eq!(memory.taken(), 0);
    }
}
