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
use futures_util::FutureExt;
use http::header::{CONNECTION, EXPECT, SERVER, VIA};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body::Body as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::keepalive::SILENCE;
use super::send_guard::{Expectation, SendGuard};
use super::sender::{Failure, Fault, Sender};

/// How long a body waits for `100 Continue`. It ends before the first TCP probe, which a rebooted
/// host would answer with a reset.
const HOLD_MAX: Duration = SILENCE.saturating_sub(Duration::from_secs(1));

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

    /// Waits until uvicorn accepts connections. Returns `unused`, which has then left the accept
    /// queue, unless the wait was so long that it was closed.
    pub(super) async fn wait_until_accepted<C>(
        &self,
        address: SocketAddr,
        unused: C,
    ) -> io::Result<Option<C>> {
        let mut empty = TcpStream::connect(address).await?;
        empty.shutdown().await?;
        let until = {
            let (mut known, now) = (self.known(), Instant::now());
            let limit =
                if known.is_confirmed { CONFIRMED_SILENCE_MAX } else { UNCONFIRMED_SILENCE_MAX };
            (*known.silent_since.get_or_insert(now) + limit).max(now + ACCEPT_WAIT_MIN)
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

    /// Sends a request to gunicorn, and holds its body back until a worker has taken it.
    ///
    /// The request counts as refused only if all of these hold:
    ///
    /// 1. No byte has arrived, and the body has not left.
    /// 2. The connection was reset. A process that dies after reading all data closes it normally.
    /// 3. The listener is gone, so the reset is not that of a proxy that has forwarded the head.
    pub(super) async fn send_when_served(
        &self,
        sender: &mut Sender,
        guard: &SendGuard,
        address: SocketAddr,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let (is_held, until) = (self.known().is_confirmed, Instant::now() + HOLD_MAX);
        let (hold, released) = oneshot::channel::<()>();
        request.headers_mut().insert(EXPECT, HeaderValue::from_static("100-continue"));
        if is_held && !request.body().is_end_stream() {
            request = request.map(|body| {
                Body::from_stream(released.map(|_| body.into_data_stream()).flatten_stream())
            });
        }
        guard.expect_continue();
        let mut response = pin!(sender.send(request));
        let mut result = tokio::select! {
            biased;
            _ = timeout_at(until, guard.first_bytes()) => {
                self.known().is_confirmed = guard.expectation() == Expectation::Continued;
                drop(hold);
                response.await
            }
            result = &mut response => result,
        };
        match (&mut result, guard.expectation()) {
            (Ok(it), Expectation::None) if it.status() == StatusCode::EXPECTATION_FAILED => {
                *self.known() = Known { rejects_expect: true, ..Known::default() };
            }
            (Err(Failure { fault: fault @ Fault::Upstream, .. }), Expectation::Reset) => {
                let was_held = is_held && Instant::now() < until;
                if was_held && refuses_connections(address).await {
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

async fn refuses_connections(address: SocketAddr) -> bool {
    let result = timeout(REFUSAL_TIMEOUT, TcpStream::connect(address)).await;
    matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests;
