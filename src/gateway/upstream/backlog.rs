//! Keeps requests from being lost in the accept queue of a server that is shutting down.
//!
//! The workers of gunicorn and uvicorn share a listening socket. While they drain, the kernel still
//! completes connections, and it resets them when the last worker exits. That looks like a crash
//! unless the server shows which connections it serves. Each has a way that needs no extra request:
//!
//! - gunicorn sends `100 Continue` before it calls the application.
//! - uvicorn does so only if the handler reads the body, which proves nothing. But it closes an
//!   empty connection at once, and by then it has accepted the earlier ones. This cannot work with
//!   gunicorn, whose worker blocks on the earlier connection.
//!
//! TLS and HTTP/2 need neither, because the server takes part in their handshakes.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use http::header::{CONNECTION, EXPECT, SERVER, VIA};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Body as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::keepalive::SILENCE;
use super::send_guard::{Expectation, SendGuard};
use super::sender::{Failure, Fault, Sender};

/// How long after a request a reset can come from the accept queue. It ends before the first TCP
/// probe, which a rebooted host would answer with a reset too.
const QUEUED_MAX: Duration = SILENCE.saturating_sub(Duration::from_secs(1));

/// gunicorn reads 8 KiB at a time. This leaves room for the rest of the request line.
const ONE_READ_BYTES_MAX: u64 = 8000;

const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an unused connection waits. If uvicorn has been replaced by a server that blocks on it,
/// no request would get through to show that.
const UNUSED_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long empty connections may stay open before a TCP proxy is assumed to hide their end.
const UNCONFIRMED_SILENCE_MAX: Duration = Duration::from_secs(3);

/// The same, once the replica has closed one. It outlasts the usual grace periods.
const CONFIRMED_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The wait after that, which finds out whether the replica closes them again.
const ACCEPT_WAIT_MIN: Duration = Duration::from_millis(50);

/// The workers of a server begin to shut down within this time of each other.
const SHUTDOWN_SPREAD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Server {
    #[default]
    Other,
    Gunicorn,
    Uvicorn,
}

/// What is known about the server of one replica.
#[derive(Default)]
pub(super) struct Backlog(Mutex<Known>);

#[derive(Default)]
struct Known {
    server: Server,
    /// Whether the server has behaved as its name suggests.
    is_confirmed: bool,
    rejects_expect: bool,
    /// When the first empty connection was opened since the server last closed one.
    silent_since: Option<Instant>,
    /// When the server was last seen to have closed an idle connection.
    closed_idle_at: Option<Instant>,
}

impl Server {
    /// Returns `None` for an error page without a name, which the known servers send too.
    pub(super) fn of<B>(response: &Response<B>) -> Option<Self> {
        let headers = response.headers();
        let Some(name) = headers.get(SERVER).map(HeaderValue::as_bytes) else {
            return response.status().is_success().then_some(Self::Other);
        };
        Some(match name.strip_prefix(b"gunicorn") {
            _ if headers.contains_key(VIA) => Self::Other,
            // Its WSGI workers always send `Connection`, which a proxy does not forward.
            Some([] | [b'/', b'0'..=b'9', ..]) if headers.contains_key(CONNECTION) => {
                Self::Gunicorn
            }
            _ if name == b"uvicorn" => Self::Uvicorn,
            _ => Self::Other,
        })
    }
}

impl Backlog {
    pub(super) fn observe<B>(&self, response: &Response<B>) {
        let (server, mut known) = (Server::of(response), self.known());
        if let Some(server) = server.filter(|it| *it != known.server && !known.rejects_expect) {
            *known = Known { server, ..Known::default() };
        }
    }

    pub(super) fn server(&self) -> Server {
        self.known().server
    }

    pub(super) fn closed_idle(&self) {
        self.known().closed_idle_at = Some(Instant::now());
    }

    /// Waits until uvicorn accepts connections. Returns `unused`, which has then left the accept
    /// queue, unless the wait was so long that it was closed.
    ///
    /// A busy server accepts nothing either, but only a draining one closes its idle connections.
    /// Without that sign, the wait ends at `send_by`, and the request takes its place in the queue.
    pub(super) async fn wait_until_accepted<C>(
        &self,
        address: SocketAddr,
        unused: C,
        send_by: Instant,
    ) -> io::Result<Option<C>> {
        let mut empty = TcpStream::connect(address).await?;
        empty.shutdown().await?;
        let until = {
            let (mut known, now) = (self.known(), Instant::now());
            let limit =
                if known.is_confirmed { CONFIRMED_SILENCE_MAX } else { UNCONFIRMED_SILENCE_MAX };
            let silent_since = *known.silent_since.get_or_insert(now);
            let is_draining =
                known.closed_idle_at.is_some_and(|at| at + SHUTDOWN_SPREAD >= silent_since);
            let until = silent_since + limit;
            let until = if is_draining { until } else { until.min(send_by) };
            until.max(now + ACCEPT_WAIT_MIN)
        };
        // A reset of the queue reaches the earlier connections too, which then send nothing.
        let mut closed = pin!(async { timeout_at(until, empty.read(&mut [0])).await.is_ok() });
        let (unused, is_closed) = match timeout(UNUSED_WAIT_MAX, &mut closed).await {
            Ok(is_closed) => (Some(unused), is_closed),
            Err(_) => {
                drop(unused);
                (None, closed.await)
            }
        };
        if is_closed {
            let mut known = self.known();
            known.is_confirmed |= known.server == Server::Uvicorn;
            known.silent_since = None;
        }
        Ok(unused)
    }

    /// Sends a request to gunicorn, and asks it to report when a worker has taken it.
    ///
    /// The body does not wait for that report. If this process died meanwhile, a TCP proxy would
    /// close its own connection normally, and gunicorn would run the handler without the body.
    ///
    /// The request counts as refused only if all of these hold:
    ///
    /// 1. No byte has arrived, although the server has sent `100 Continue` for the last request.
    /// 2. The connection was reset. A worker would have read the whole request at once, and a
    ///    process that dies after reading all data closes normally.
    /// 3. The listener is gone, so the reset is not that of a proxy that has forwarded the request.
    pub(super) async fn send_to_gunicorn(
        &self,
        sender: &mut Sender,
        guard: &SendGuard,
        address: SocketAddr,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
        let is_provable = self.known().is_confirmed && is_read_at_once(&request);
        let sent_at = Instant::now();

        guard.expect_continue();
        let mut response = pin!(sender.send(request));
        let mut result = tokio::select! {
            biased;
            () = guard.first_bytes() => {
                self.known().is_confirmed = guard.expectation() == Expectation::Continued;
                response.await
            }
            result = &mut response => result,
        };
        match (&mut result, guard.expectation()) {
            (Ok(it), Expectation::None) if it.status() == StatusCode::EXPECTATION_FAILED => {
                *self.known() = Known { rejects_expect: true, ..Known::default() };
            }
            (Err(Failure { fault: fault @ Fault::Upstream, .. }), Expectation::Reset) => {
                let may_be_queued = is_provable && sent_at.elapsed() < QUEUED_MAX;
                if may_be_queued && refuses_connections(address).await {
                    *fault = Fault::Refused;
                }
            }
            _ => {}
        }
        result
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_read_at_once(request: &Request<Body>) -> bool {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let lines = request.headers().iter();
    let lines = lines.map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    let head = (target + lines.sum::<usize>()) as u64;
    request.body().size_hint().exact().is_some_and(|body| head + body <= ONE_READ_BYTES_MAX)
}

async fn refuses_connections(address: SocketAddr) -> bool {
    let result = timeout(REFUSAL_TIMEOUT, TcpStream::connect(address)).await;
    matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests;
