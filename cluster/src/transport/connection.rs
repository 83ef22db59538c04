//! The plaintext or TLS stream underneath the peer handshake.
//!
//! TLS provides confidentiality and integrity. The [`handshake`](super::handshake) still
//! authenticates the peers, and its proof is bound to the TLS session, so a man in the middle with
//! a misissued certificate cannot relay it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::ConnectionCommon;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::handshake::HandshakeError;
use crate::config::PeerTls;
use crate::types::address::Address;

/// The TLS handshake timeout. Allows several slow round trips to the most distant peer.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);

/// The first byte of a TLS connection. A plaintext one starts with the length of its opening, 56.
const TLS_HANDSHAKE_RECORD: u8 = 22;

/// The keying material exporter label (RFC 5705).
const LABEL: &[u8] = b"EXPORTER-oncegate peer handshake 1";

/// A channel binding: unique to a TLS session and known only to its endpoints.
pub(super) type SessionId = [u8; 32];

pub(super) type Reading = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type Writing = Box<dyn AsyncWrite + Send + Unpin>;

/// A stream that may use TLS.
pub(super) trait Session {
    /// The channel binding; `None` for plaintext.
    fn session(&self) -> Option<SessionId> {
        None
    }
}

/// A connection to a peer.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    session: Option<SessionId>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Splits the stream into independent read and write halves.
    fn halves(self: Box<Self>) -> (Reading, Writing);
}

impl Connection {
    /// Wraps an outbound stream, with TLS if configured. The peer's certificate must be valid for
    /// the host name or IP address in `address`.
    ///
    /// # Errors
    /// If the TLS handshake fails or times out.
    pub(super) async fn dialed(
        stream: TcpStream,
        address: &Address,
        tls: Option<&PeerTls>,
    ) -> Result<Self, HandshakeError> {
        let Some(tls) = tls else { return Ok(Self::in_clear(stream)) };
        let name = address.server_name().ok_or_else(|| io::Error::other("invalid host name"))?;
        let connector = TlsConnector::from(tls.certificates().client);
        let shaken = timeout(TLS_TIMEOUT, connector.connect(name, stream));
        let stream =
            shaken.await.map_err(|_| HandshakeError::TimedOut)?.map_err(HandshakeError::Tls)?;
        let session = session(stream.get_ref().1)?;
        Ok(Self { stream: Box::new(TlsStream::from(stream)), session: Some(session) })
    }

    /// Wraps an inbound stream, with TLS if configured. The peer's certificate may have any name.
    ///
    /// # Errors
    /// If the TLS handshake fails or times out.
    pub(super) async fn accepted(
        stream: TcpStream,
        tls: Option<&PeerTls>,
    ) -> Result<Self, HandshakeError> {
        let Some(tls) = tls else { return Ok(Self::in_clear(stream)) };
        if tls.allows_plaintext() {
            let mut first = [0];
            let peeked = timeout(TLS_TIMEOUT, stream.peek(&mut first)).await;
            peeked.map_err(|_| HandshakeError::TimedOut)??;
            if first != [TLS_HANDSHAKE_RECORD] {
                return Ok(Self::in_clear(stream));
            }
        }
        let acceptor = TlsAcceptor::from(tls.certificates().server);
        let shaken = timeout(TLS_TIMEOUT, acceptor.accept(stream));
        let stream =
            shaken.await.map_err(|_| HandshakeError::TimedOut)?.map_err(HandshakeError::Tls)?;
        let session = session(stream.get_ref().1)?;
        Ok(Self { stream: Box::new(TlsStream::from(stream)), session: Some(session) })
    }

    fn in_clear(stream: TcpStream) -> Self {
        Self { stream: Box::new(stream), session: None }
    }

    /// Splits the stream into independent read and write halves.
    pub(super) fn into_split(self) -> (Reading, Writing) {
        self.stream.halves()
    }
}

fn session<D>(connection: &ConnectionCommon<D>) -> Result<SessionId, HandshakeError> {
    let secret = connection.export_keying_material(SessionId::default(), LABEL, None);
    secret.map_err(|error| HandshakeError::Tls(io::Error::other(error)))
}

impl Session for Connection {
    fn session(&self) -> Option<SessionId> {
        self.session
    }
}

impl Session for TcpStream {}

#[cfg(test)]
impl Session for tokio::io::DuplexStream {}

impl Stream for TcpStream {
    fn halves(self: Box<Self>) -> (Reading, Writing) {
        let (read, write) = self.into_split();
        (Box::new(read), Box::new(write))
    }
}

impl Stream for TlsStream<TcpStream> {
    fn halves(self: Box<Self>) -> (Reading, Writing) {
        let (read, write) = tokio::io::split(*self);
        (Box::new(read), Box::new(write))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
