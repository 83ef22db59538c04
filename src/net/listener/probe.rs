//! Distinguishes a client that closed its connection from one that only finished sending.
//!
//! Both send a FIN, but only a closed socket answers data with a reset, which fails the next write.
//! All responses start with the same bytes, so those can be sent before the response is known.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::task::yield_now;

/// The start of every response: one byte to provoke the reset, and one to observe it.
const PREFIX: &[u8] = b"HT";

/// The time allowed for the reset to arrive.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(250);

/// A request extension with which a handler checks its HTTP/1 connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connection(Arc<Shared>);

/// One task polls both the handler and the connection, so relaxed ordering is enough.
#[derive(Debug, Default)]
struct Shared {
    /// The client has sent a FIN, and the probe has not finished.
    is_in_doubt: AtomicBool,
    /// How many bytes of [`PREFIX`] to send.
    wanted: AtomicUsize,
}

impl Connection {
    /// Returns unless the client is known to be gone, in which case the handler is dropped here.
    /// It waits only if the client has finished sending.
    pub(crate) async fn ensure_open(&self) {
        if !self.0.is_in_doubt.load(Ordering::Relaxed) {
            return;
        }
        self.request(1).await;
        tokio::time::sleep(ROUND_TRIP_MAX).await;
        self.request(2).await;
    }

    async fn request(&self, bytes: usize) {
        self.0.wanted.fetch_max(bytes, Ordering::Relaxed);
        // hyper reads from the connection, which sends the probe, before it polls the handler.
        yield_now().await;
    }
}

/// The I/O side of a [`Connection`].
#[derive(Default)]
pub(super) struct Probe {
    connection: Connection,
    sent: usize,
    /// How many of the sent bytes were since taken off the response.
    skipped: usize,
}

impl Probe {
    pub(super) fn connection(&self) -> Connection {
        self.connection.clone()
    }

    /// Notes a FIN during the connection's last request, and sends what its handler asked for.
    ///
    /// # Errors
    ///
    /// If the client is gone.
    pub(super) fn send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> io::Result<()> {
        let shared = &self.connection.0;
        let wanted = shared.wanted.load(Ordering::Relaxed);
        if self.sent < wanted
            && let Poll::Ready(count) =
                Pin::new(&mut *stream).poll_write(cx, &PREFIX[self.sent..wanted])?
        {
            self.sent += count;
            let _pending = Pin::new(stream).poll_flush(cx)?;
        }
        shared.is_in_doubt.store(self.sent < PREFIX.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Must see every write. Returns how many of its first bytes the probe has already sent.
    pub(super) fn skip(&mut self, response: &[u8]) -> Option<usize> {
        if self.connection.0.wanted.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let count = response.len().min(self.sent - self.skipped);
        self.skipped += count;
        if self.skipped == self.sent {
            // The response has begun, so nothing more may be sent ahead of it.
            self.connection.0.wanted.store(0, Ordering::Relaxed);
        }
        (count > 0).then_some(count)
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use axum::{Extension, Router};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::super::{Accepted, Client, Rules, Slots, accept, http1};
    use super::*;
    use crate::net::shutdown::channel;

    /// Accepts a connection after `finish` has ended it, and serves its request. Returns whether
    /// the handler got past its check, and what `finish` returned.
    async fn serve<T>(finish: impl AsyncFnOnce(TcpStream) -> T) -> (bool, T) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let kept = finish(client).await;
        let passed = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&passed);
        let handler = |Extension(connection): Extension<Connection>| async move {
            connection.ensure_open().await;
            seen.store(true, Ordering::Relaxed);
            "grant"
        };
        let Accepted { stream, address, .. } =
            accept(&listener, &mut Slots::new(1), &Default::default()).await.unwrap();
        let known = Client { address, secure: false, names: Arc::default() };
        let (router, (_stopper, stop)) = (Router::new().route("/", get(handler)), channel());
        http1::serve(stream, known, router.into(), stop, Rules::default()).await;
        (passed.load(Ordering::Relaxed), kept)
    }

    #[tokio::test]
    async fn handler_of_a_closed_connection_is_dropped() {
        assert!(!serve(async |client| drop(client)).await.0);
    }

    #[tokio::test]
    async fn half_closed_connection_gets_an_intact_response() {
        let half_close = async |mut client: TcpStream| client.shutdown().await.map(|()| client);
        let mut response = String::new();
        serve(half_close).await.1.unwrap().read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("grant"));
    }
}
