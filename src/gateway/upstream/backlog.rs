//! Keeps requests from being lost in the accept queue of a server that is shutting down.
//!
//! The workers of gunicorn and uvicorn share a listening socket. While they drain, the kernel still
//! completes connections, and it resets them when the last worker exits. That looks like a crash
//! unless the server shows which connections it serves. Each has a way that needs no extra request:
//!
//! - uvicorn closes an empty connection at once, and by then it has accepted the earlier ones.
//! - gunicorn's worker would block on the earlier connection, so there the empty one goes
//!   [first](super::free_worker).
//!
//! Both only delay the first byte, so a server under a false name cannot cause a second execution.
//! TLS and HTTP/2 need neither, because the server takes part in their handshakes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::{CONNECTION, SERVER, VIA};
use http::{HeaderValue, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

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
    closes_empty_connections: bool,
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
        if let Some(server) = server.filter(|server| *server != known.server) {
            *known = Known { server, ..Known::default() };
        }
    }

    pub(super) fn server(&self) -> Server {
        self.known().server
    }

    pub(super) fn closed_idle(&self) {
        self.known().closed_idle_at = Some(Instant::now());
    }

    pub(super) fn closed_empty(&self) {
        let mut known = self.known();
        known.closes_empty_connections = true;
        known.silent_since = None;
    }

    /// Notes that an empty connection is open, and returns when to stop waiting for its end.
    pub(super) fn silence_deadline(&self) -> Instant {
        let mut known = self.known();
        let limit = if known.closes_empty_connections {
            CONFIRMED_SILENCE_MAX
        } else {
            UNCONFIRMED_SILENCE_MAX
        };
        *known.silent_since.get_or_insert_with(Instant::now) + limit
    }

    fn is_draining(&self) -> bool {
        let known = self.known();
        let times = known.closed_idle_at.zip(known.silent_since);
        times.is_some_and(|(closed_at, silent_since)| closed_at + SHUTDOWN_SPREAD >= silent_since)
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
        let until = self.silence_deadline();
        let until = if self.is_draining() { until } else { until.min(send_by) };
        let until = until.max(Instant::now() + ACCEPT_WAIT_MIN);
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
            self.closed_empty();
        }
        Ok(unused)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
