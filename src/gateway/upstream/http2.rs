//! An HTTP/2 connection to an upstream.
//!
//! It carries one request at a time. The socket can then prove that a request was not sent, and a
//! lost connection leaves the outcome of one key unknown instead of a hundred.
//!
//! This uses `h2` directly. hyper can report a GOAWAY for a request that the server has accepted,
//! and takes a stream reset with `NO_ERROR` for the end of a body.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::uri::Scheme;
use http::{HeaderValue, Request, Response, Uri, Version};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use super::empty_frames::EmptyFrames;
use super::keepalive::Keepalive;
use super::send_guard::GuardedSocket;
use super::sender::{BUFFER_BYTES_MAX, Failure, Fault, HEAD_BYTES_MAX};

/// The flow control window, which bounds the unread response data of a connection.
const WINDOW_BYTES: u32 = 256 << 10;

/// `h2` charges up to 255 bytes for each small frame that is still unread, and closes a connection
/// that exceeds this budget. A stream of short messages does so as soon as its client falls behind,
/// so the budget covers whatever the window admits.
const SMALL_FRAME_BUDGET: usize = WINDOW_BYTES as usize * 256;

/// How long a dropped connection may take to cancel its stream and say goodbye.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a server may take to show that its connection is still open.
const PING_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Sender {
    pings: PingPong,
    keepalive: Keepalive,
    empty_frames: EmptyFrames,
    requests: SendRequest<Bytes>,
    scheme: Scheme,
    /// Reads and writes the socket.
    task: JoinHandle<()>,
    /// Sends the rest of a request body after the response has begun.
    upload: JoinSet<Result<(), axum::Error>>,
    /// Dropping it ends `task`.
    _open: oneshot::Sender<()>,
}

impl Sender {
    /// Returns once the server has proved that it speaks HTTP/2. `permit` is held until the socket
    /// closes.
    pub(super) async fn handshake(
        socket: GuardedSocket,
        scheme: Scheme,
        window: Option<u32>,
        permit: impl Send + 'static,
    ) -> Result<Self, h2::Error> {
        let (socket, empty_frames) = EmptyFrames::count(socket);
        let (requests, mut connection) = Builder::new()
            .enable_push(false)
            .initial_window_size(window.unwrap_or(WINDOW_BYTES))
            .initial_connection_window_size(WINDOW_BYTES)
            .data_frame_budget(SMALL_FRAME_BUDGET)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .max_send_buffer_size(BUFFER_BYTES_MAX)
            .handshake(socket)
            .await?;
        let mut pings = connection.ping_pong().expect("it is taken once");
        let (open, dropped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let result = tokio::select! {
                result = &mut connection => result,
                _ = dropped => timeout(CLOSE_TIMEOUT, connection).await.unwrap_or(Ok(())),
            };
            if let Err(error) = result {
                tracing::debug!(%error, "a connection to the upstream ended");
            }
            drop(permit);
        });
        pings.ping(Ping::opaque()).await?;
        let (keepalive, upload) = (Keepalive::default(), JoinSet::new());
        Ok(Self { pings, keepalive, empty_frames, requests, scheme, task, upload, _open: open })
    }

    pub(super) async fn is_ready(&mut self) -> bool {
        // A cancelled upload occupies its stream until the task has ended.
        self.upload.shutdown().await;
        if std::mem::take(&mut self.keepalive).awaits_pong
            && poll_fn(|cx| self.pings.poll_pong(cx)).await.is_err()
        {
            return false;
        }
        poll_fn(|cx| self.requests.poll_ready(cx)).await.is_ok()
    }

    /// Whether the server answers a ping, and has sent no GOAWAY before that answer.
    pub(super) async fn stays_open(&mut self) -> bool {
        let probe =
            async { self.pings.ping(Ping::opaque()).await.is_ok() && self.is_ready().await };
        timeout(PING_TIMEOUT, probe).await.unwrap_or(false)
    }

    /// Whether the server has stopped answering pings. Call it after each poll of the response.
    pub(super) fn is_silent(&mut self, is_waiting: bool, cx: &mut Context<'_>) -> bool {
        if !is_waiting {
            self.keepalive.restart();
        }
        is_waiting && self.keepalive.poll_timeout(&mut self.pings, cx).is_ready()
    }

    /// Whether the connection is unfit for another request.
    pub(super) fn is_closed(&self) -> bool {
        self.task.is_finished() || self.empty_frames.are_many()
    }

    /// Cancels the rest of a request whose response has ended.
    pub(super) fn end_request(&mut self) {
        self.upload.abort_all();
    }

    /// After a failure, nothing more is written to the socket.
    pub(super) async fn send(&mut self, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let is_empty = request.body().is_end_stream();
        let opened = self
            .head(&request)
            .map_err(axum::Error::new)
            .and_then(|head| self.requests.send_request(head, is_empty).map_err(axum::Error::new));
        let (response, stream) = match opened {
            Ok(opened) => opened,
            Err(source) => {
                return Err(Failure { source, fault: Fault::Returned(Box::new(request)) });
            }
        };
        let body = (!is_empty).then(|| request.into_body());
        let result = self.exchange(body, stream, response).await;
        if result.is_err() {
            // The request may still be in the task's write buffer.
            self.task.abort();
            let _ = (&mut self.task).await;
        }
        result
    }

    async fn exchange(
        &mut self,
        body: Option<Body>,
        stream: SendStream<Bytes>,
        mut response: ResponseFuture,
    ) -> Result<Response<Body>, Failure> {
        let mut upload = Box::pin(upload(body, stream));
        let response = tokio::select! {
            biased;
            uploaded = &mut upload => {
                uploaded.map_err(|source| Failure { source, fault: Fault::Client })?;
                response.await
            }
            response = &mut response => {
                self.upload.spawn(upload);
                response
            }
        };
        let (head, stream) = response.map_err(failure)?.into_parts();
        let length = head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
        let remaining = if stream.is_end_stream() { Some(0) } else { length };
        Ok(Response::from_parts(head, Body::new(ResponseBody { stream, remaining })))
    }

    /// Converts a head from its HTTP/1.1 form.
    fn head(&self, request: &Request<Body>) -> Result<Request<()>, http::Error> {
        let host = request.headers().get(HOST).map_or(&[][..], HeaderValue::as_bytes);
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(host).path_and_query(target);
        let head = Request::builder().version(Version::HTTP_2).method(request.method());
        let mut head = head.uri(uri.build()?).body(())?;
        *head.headers_mut() = request.headers().clone();
        for name in [HOST, CONNECTION, TRANSFER_ENCODING] {
            head.headers_mut().remove(name);
        }
        Ok(head)
    }
}

/// A server has not processed a stream that comes after the last one named in its GOAWAY (RFC 9113,
/// 8.7). `h2` reports a GOAWAY only to those streams.
///
/// The RFC promises the same for `REFUSED_STREAM`, but HAProxy sends that code when its own server
/// dies during a request. It therefore counts like any other reset.
fn failure(error: h2::Error) -> Failure {
    let fault = if error.is_remote() && error.is_go_away() {
        Fault::Refused
    } else if error.is_io() {
        Fault::Closed
    } else {
        Fault::Reset
    };
    Failure { source: axum::Error::new(error), fault }
}

/// Sends a request body without its trailers, as HTTP/1.1 does. Fails only if the body does; the
/// response reports errors of the stream.
async fn upload(body: Option<Body>, mut stream: SendStream<Bytes>) -> Result<(), axum::Error> {
    let Some(mut body) = body else { return Ok(()) };
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Ok(()),
        };
        let frame = frame.transpose().inspect_err(|_| stream.send_reset(Reason::CANCEL))?;
        let is_last = frame.is_none() || body.is_end_stream();
        let data = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        // Servers count empty frames as a flood.
        if data.is_empty() && !is_last {
            continue;
        }
        stream.reserve_capacity(data.len());
        while !data.is_empty() && stream.capacity() == 0 {
            if !matches!(poll_fn(|cx| stream.poll_capacity(cx)).await, Some(Ok(_))) {
                return Ok(());
            }
        }
        if stream.send_data(data, is_last).is_err() || is_last {
            return Ok(());
        }
    }
}

struct ResponseBody {
    stream: RecvStream,
    /// What is left of `Content-Length`, which `h2` enforces.
    remaining: Option<u64>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    /// Hides the reset code, which hyper would otherwise pass on to the client.
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = match ready!(self.stream.poll_data(cx)) {
            Some(data) => Some(data.map(|data| {
                // Fails only if the stream has ended.
                let _ = self.stream.flow_control().release_capacity(data.len());
                self.remaining = self.remaining.map(|it| it.saturating_sub(data.len() as u64));
                Frame::data(data)
            })),
            None => {
                ready!(self.stream.poll_trailers(cx)).transpose().map(|it| it.map(Frame::trailers))
            }
        };
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests;
