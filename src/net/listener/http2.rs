//! Serves an HTTP/2 connection.
//!
//! Validation and size limits are the same as for HTTP/1.1, and RST_STREAM does not cancel an
//! execution. Frames delimit requests, so no framing checks are needed.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::header::{COOKIE, HOST};
use http::request::Parts;
use http::{HeaderValue, Version};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::response_timeout::DeliveryTracker;
use super::unread::Unread;
use super::{Client, HEAD_BYTES_MAX, Routes, Rules, respond};
use crate::net::shutdown::Stop;
use wire::{Sent, Wire};

mod heads;
mod wire;

/// Maximum concurrent streams. A gRPC channel carries all its calls on one connection.
const STREAMS_MAX: u32 = 1000;

/// How long a connection may stay at [`STREAMS_MAX`] before it gets GOAWAY. Its streams continue,
/// and the client opens another connection for the calls that it would otherwise keep queued.
const FULL_MAX: Duration = Duration::from_secs(1);

/// Per-stream flow control window.
const STREAM_WINDOW: u32 = 64 * 1024;

/// Per-connection flow control window, large enough that one unread stream does not block others.
///
/// It also sets the limit of `h2` on small frames, which hyper does not expose. Each unread one
/// costs up to 255 bytes, out of half the window, so at least 8,192 short messages can wait.
const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;

/// Per-stream send buffer limit.
const SEND_BYTES_MAX: usize = 64 * 1024;

/// Header list limit for hyper, which rejects larger lists with a bare status or a reset. It covers
/// the most that browsers send, so that oversized headers normally get a problem response.
const HEAD_BYTES_READ: u32 = 4 * HEAD_BYTES_MAX as u32;

/// Keepalive interval. Pings detect a client that is lost while its requests run.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// Keepalive timeout. A ping waits behind the responses in the client's receive buffer, which grows
/// to 6 MiB on Linux. A client that reads 32 kB/s needs 197 s for those.
const PING_WAIT: Duration = Duration::from_secs(220);

/// How long a closing connection without requests waits for one that has crossed its GOAWAY.
const GOAWAY_WAIT: Duration = Duration::from_secs(2);

/// Serves one connection. On shutdown, closes it after the in-flight requests.
pub(super) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Client,
    router: Routes,
    mut stop: Stop,
    rules: Rules,
) {
    let (open, count) = watch::channel(0_usize);
    let open = Arc::new(open);
    let service = service_fn(move |request: Request<Incoming>| {
        let guard = Open::new(Arc::clone(&open));
        let response = respond(&router, &client, request, false, &rules);
        async move {
            let response = response.await;
            Ok::<_, Infallible>(TAKING.with(|delivery| delivery.of(response, guard)))
        }
    });
    let mut server = http2::Builder::new(Streams { send_timeout: rules.timeouts.send });
    server
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_READ)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(SEND_BYTES_MAX)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_WAIT);
    let wire = Wire::new(stream, Unread::new(rules.timeouts.send, PING_WAIT));
    let sent = wire.sent();
    let mut served = pin!(server.serve_connection(TokioIo::new(wire), service));
    let result = tokio::select! {
        result = served.as_mut() => result,
        () = async { tokio::select! {
            () = stop.requested() => {}
            () = stays_at(count.clone(), 0, rules.timeouts.idle) => {}
            () = stays_at(count.clone(), STREAMS_MAX as usize, FULL_MAX) => {}
        } } => {
            served.as_mut().graceful_shutdown();
            // hyper would wait for the answer to a ping, and some clients read nothing while idle.
            tokio::select! {
                biased;
                result = served => result,
                () = finished(count, sent) => Ok(()),
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "connection ended");
    }
}

tokio::task_local! {
    /// Tracks delivery of the response served by this task.
    static TAKING: DeliveryTracker;
}

/// Runs each stream in its own task, which ends if the client stops reading the response. That
/// resets the stream but keeps the connection open.
#[derive(Clone, Copy)]
struct Streams {
    send_timeout: Duration,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let delivery = DeliveryTracker::new(self.send_timeout);
        tokio::spawn(async move {
            tokio::select! {
                () = TAKING.scope(delivery.clone(), stream) => {}
                () = delivery.stalled() => {}
            }
        });
    }
}

/// Normalizes a head to HTTP/1.1 form for later layers: copies the authority to `Host` and
/// joins the split cookies of HTTP/2 (RFC 9113, 8.2.3).
pub(super) fn unify(head: &mut Parts) {
    if let Some(authority) = head.uri.authority()
        && (head.version == Version::HTTP_2 || !head.headers.contains_key(HOST))
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        head.headers.insert(HOST, host);
    }
    let mut cookies = head.headers.get_all(COOKIE).iter();
    if head.version == Version::HTTP_2 && cookies.next().is_some() && cookies.next().is_some() {
        let crumbs: Vec<&[u8]> =
            head.headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(whole) = HeaderValue::from_bytes(&crumbs.join(&b"; "[..])) {
            head.headers.insert(COOKIE, whole);
        }
    }
}

/// Resolves once the number of open requests has been `level` for `limit`.
async fn stays_at(mut count: watch::Receiver<usize>, level: usize, limit: Duration) {
    loop {
        // Fails only when the connection is gone, which also drops this future.
        let _ = count.wait_for(|open| *open == level).await;
        if timeout(limit, count.wait_for(|open| *open != level)).await.is_err() {
            return;
        }
    }
}

/// Resolves once no request is open, and even a slow client has read its responses.
async fn finished(count: watch::Receiver<usize>, sent: Sent) {
    loop {
        stays_at(count.clone(), 0, GOAWAY_WAIT).await;
        if sent.read_by() <= Instant::now() {
            return;
        }
    }
}

/// Counts a request as open until its response is sent or dropped.
struct Open(Arc<watch::Sender<usize>>);

impl Open {
    fn new(count: Arc<watch::Sender<usize>>) -> Self {
        count.send_modify(|open| *open += 1);
        Self(count)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.send_modify(|open| *open -= 1);
    }
}

#[cfg(test)]
mod tests;
