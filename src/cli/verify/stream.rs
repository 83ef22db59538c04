//! Reads a response, and passes a slow one on as it arrives, so that the gateway sees its timing.

use std::io;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::Response;
use http_body_util::BodyExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// A body that is complete this soon after its head is no stream.
const WHOLE_WITHIN: Duration = Duration::from_millis(100);

/// An extension of a request whose response may reach the gateway before it has ended.
#[derive(Clone)]
pub(super) struct Outlet(pub(super) mpsc::Sender<Response<Body>>);

/// Returns the whole response, or `None` if it breaks off.
pub(super) async fn read(
    response: Response<Body>,
    mut outlet: Option<Outlet>,
) -> Option<Response<Bytes>> {
    let (head, mut body) = response.into_parts();
    let deadline = Instant::now() + WHOLE_WITHIN;
    let mut whole = BytesMut::new();
    let mut live: Option<Chunks> = None;
    loop {
        let frame = match outlet {
            Some(_) => timeout_at(deadline, body.frame()).await,
            None => Ok(body.frame().await),
        };
        let Ok(frame) = frame else {
            let (chunks, rest) = Chunks::open();
            chunks.send(Some(whole.clone().freeze())).await;
            drop(outlet.take()?.0.try_send(Response::from_parts(head.clone(), rest)));
            live = Some(chunks);
            continue;
        };

        let chunk = frame.transpose().ok()?.map(|frame| frame.into_data().unwrap_or_default());
        if let Some(live) = &live {
            live.send(chunk.clone()).await;
        }
        match chunk {
            Some(chunk) => whole.extend_from_slice(&chunk),
            None => return Some(Response::from_parts(head, whole.freeze())),
        }
    }
}

/// Writes a body. `None` ends it, and dropping the writer before that breaks it off.
struct Chunks(mpsc::Sender<Option<Bytes>>);

impl Chunks {
    fn open() -> (Self, Body) {
        let (sender, mut chunks) = mpsc::channel::<Option<Bytes>>(1);
        let body = stream::poll_fn(move |context| {
            chunks.poll_recv(context).map(|received| match received {
                Some(chunk) => chunk.map(Ok),
                None => Some(Err(io::Error::from(io::ErrorKind::UnexpectedEof))),
            })
        });
        (Self(sender), Body::from_stream(body))
    }

    async fn send(&self, chunk: Option<Bytes>) {
        // The scenario needs the whole response even if the gateway has stopped reading.
        drop(self.0.send(chunk).await);
    }
}
