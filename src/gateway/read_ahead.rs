//! Keeps a client that has stopped reading from holding up the API.
//!
//! A slow client behind large buffers looks stalled for minutes, so the listener is patient. But a
//! handler that cannot write its response may be killed before it commits. After a short pause,
//! the rest of the response is therefore read into memory. If it does not fit, the client is cut
//! off, and the body's own destructor drains it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// For how long the API may have to wait for a client.
const PAUSE_MAX: Duration = Duration::from_secs(30);

const REST_BYTES_MAX: usize = 2 << 20;

/// One permit for each response whose rest is in memory.
static RESTS: Semaphore = Semaphore::const_new(8);

type Next = Result<Frame<Bytes>, axum::Error>;

/// The frames that a task has read.
struct ReadAhead {
    frames: mpsc::Receiver<Next>,
    /// The length of what remains, if the API has announced it.
    length: Option<u64>,
}

pub(super) fn read_ahead(body: Body) -> Body {
    let (client, frames) = mpsc::channel(1);
    let length = body.size_hint().exact();
    tokio::spawn(async move {
        let relayed = tokio::select! {
            () = client.closed() => return,
            relayed = relay(body, &client) => relayed,
        };
        if let Err(error) = relayed {
            let _ = client.send(Err(error)).await;
        }
    });
    Body::new(ReadAhead { frames, length })
}

async fn relay(mut body: Body, client: &mpsc::Sender<Next>) -> Result<(), axum::Error> {
    while let Ok(place) = timeout(PAUSE_MAX, client.reserve()).await {
        let Ok(place) = place else { return Ok(()) };
        let Some(frame) = body.frame().await else { return Ok(()) };
        place.send(Ok(frame?));
    }

    let _memory = RESTS.try_acquire().map_err(axum::Error::new)?;
    let rest = timeout(PAUSE_MAX, Limited::new(body, REST_BYTES_MAX).collect()).await;
    let mut rest = rest.map_err(axum::Error::new)?.map_err(axum::Error::new)?;
    while let Some(Ok(frame)) = rest.frame().await {
        client.send(Ok(frame)).await.map_err(axum::Error::new)?;
    }
    Ok(())
}

impl HttpBody for ReadAhead {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Next>> {
        let next = ready!(self.frames.poll_recv(cx));
        let data = next.as_ref().and_then(|next| next.as_ref().ok()?.data_ref());
        let bytes = data.map_or(0, |data| data.len() as u64);
        self.length = self.length.map(|length| length.saturating_sub(bytes));
        Poll::Ready(next)
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use futures_util::{StreamExt, stream};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_client_frees_the_api_and_keeps_only_a_short_rest() {
        const CHUNK_BYTES: usize = 64 << 10;
        for (chunks, is_whole) in [(24, true), (400, false)] {
            let api = Arc::new(());
            let held = Arc::clone(&api);
            let response = stream::iter(0..chunks).map(move |_| {
                let _held = &held;
                Ok::<_, Infallible>(vec![0; CHUNK_BYTES])
            });
            let body = read_ahead(Body::from_stream(response));

            sleep(PAUSE_MAX / 2).await;
            assert_eq!(Arc::strong_count(&api), 2);
            sleep(PAUSE_MAX).await;
            assert_eq!(Arc::strong_count(&api), 1);

            let length = body.collect().await.ok().map(|it| it.to_bytes().len());
            assert_eq!(length, is_whole.then_some(chunks * CHUNK_BYTES));
        }
    }
}
