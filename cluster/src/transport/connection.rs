//! The plaintext or TLS stream underneath the peer handshake.
//!
//! TLS provides confidentiality and integrity. The [`handshake`](super::handshake) still
//! authenticates the peers, and its proof is bound to the TLS session, so a man in the middle with
//! a misissued certificate cannot relay it.
//!
//! A process without certificates uses [`anonymous`] TLS. Plaintext remains only for earlier
//! releases, which must reach the handshake to be upgraded or sidelined.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::ConnectionCommon;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use super::anonymous;
use super::handshake::HandshakeError;
use super::processes::{Seat, SuspectId};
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

/// What the handshake needs from a stream, beside its bytes.
pub(super) trait Session {
    /// The channel binding; `None` for plaintext.
    fn session(&self) -> Option<SessionId> {
        None
    }

    /// Whether others on the network can read it.
    fn is_exposed(&self) -> bool {
        false
    }

    /// The peer's IP address.
    fn source(&self) -> Option<IpAddr> {
        None
    }

    /// Keeps the seat of the accepted peer for as long as the stream is open.
    fn occupy(&mut self, _seat: Seat) {}
}

/// How a dialer protects a connection, from the strongest to the weakest.
#[derive(Clone, Copy)]
pub(super) enum Protection<'a> {
    Certificates(&'a PeerTls),
    Anonymous,
    Plaintext,
}

impl Protection<'_> {
    /// What to try after the TLS handshake has failed with `error`.
    pub(super) fn fallback(self, error: &io::Error) -> Option<Self> {
        match self {
            // `InvalidData` means that the peer has certificates too, and that one is wrong.
            Self::Certificates(tls) => {
                let is_wrong = error.kind() == io::ErrorKind::InvalidData;
                (tls.allows_plaintext() && !is_wrong).then_some(Self::Anonymous)
            }
            Self::Anonymous => Some(Self::Plaintext),
            Self::Plaintext => None,
        }
    }
}

/// A connection to a peer. Clones share it, so that its reader, its writer and its tuner can use it
/// in turn.
#[derive(Clone)]
pub(super) struct Connection {
    shared: Arc<Mutex<Shared>>,
    session: Option<SessionId>,
    /// `None` until the handshake has succeeded.
    seat: Option<Seat>,
}

struct Shared {
    stream: Box<dyn Stream>,
    /// How many more bytes may be written; `None` leaves that to the kernel.
    credit: Option<usize>,
    /// The writer, while it waits for credit.
    writer: Option<Waker>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn socket(&self) -> &TcpStream;
}

impl Connection {
    /// Wraps an outbound stream. With certificates, the peer's must be valid for the host name or
    /// IP address in `address`.
    ///
    /// # Errors
    /// If the TLS handshake fails or times out.
    pub(super) async fn dialed(
        stream: TcpStream,
        address: &Address,
        protection: Protection<'_>,
    ) -> Result<Self, HandshakeError> {
        let (config, name) = match protection {
            Protection::Certificates(tls) => {
                let invalid = || io::Error::other("invalid host name");
                (tls.certificates().client, address.server_name().ok_or_else(invalid)?)
            }
            Protection::Anonymous => {
                (anonymous::CERTIFICATES.client.clone(), stream.peer_addr()?.ip().into())
            }
            Protection::Plaintext => return Ok(Self::in_clear(stream)),
        };
        let shaken = timeout(TLS_TIMEOUT, TlsConnector::from(config).connect(name, stream));
        let stream =
            shaken.await.map_err(|_| HandshakeError::TimedOut)?.map_err(HandshakeError::Tls)?;

        // In TLS 1.3, a dialer would learn only later that its missing certificate is rejected.
        let tls = stream.get_ref().1;
        if matches!(protection, Protection::Anonymous) && tls.alpn_protocol().is_none() {
            return Err(HandshakeError::Tls(io::Error::other("the peer requires a certificate")));
        }
        let session = session(tls)?;
        Ok(Self::new(TlsStream::from(stream), Some(session)))
    }

    /// Wraps an inbound stream in what its dialer has chosen, if `tls` allows that. The peer's
    /// certificate may have any name.
    ///
    /// # Errors
    /// If the TLS handshake fails or times out.
    pub(super) async fn accepted(
        stream: TcpStream,
        tls: Option<&PeerTls>,
    ) -> Result<Self, HandshakeError> {
        let shaken = timeout(TLS_TIMEOUT, Self::negotiate(stream, tls));
        shaken.await.map_err(|_| HandshakeError::TimedOut)?
    }

    async fn negotiate(stream: TcpStream, tls: Option<&PeerTls>) -> Result<Self, HandshakeError> {
        let needs_certificate = tls.is_some_and(|tls| !tls.allows_plaintext());
        if !needs_certificate {
            let mut first = [0];
            stream.peek(&mut first).await?;
            if first != [TLS_HANDSHAKE_RECORD] {
                return Ok(Self::in_clear(stream));
            }
        }

        let start = LazyConfigAcceptor::new(Acceptor::default(), stream);
        let start = start.await.map_err(HandshakeError::Tls)?;
        let is_anonymous = start
            .client_hello()
            .alpn()
            .is_some_and(|mut offered| offered.any(|protocol| protocol == anonymous::PROTOCOL));
        let config = match tls {
            _ if is_anonymous && !needs_certificate => anonymous::CERTIFICATES.server.clone(),
            Some(tls) => tls.certificates().server,
            // Closing without an alert lets the dialer fall back, if it may.
            None => return Err(HandshakeError::Stranger("certificate expected")),
        };
        let stream = start.into_stream(config).await.map_err(HandshakeError::Tls)?;
        let session = session(stream.get_ref().1)?;
        Ok(Self::new(TlsStream::from(stream), Some(session)))
    }

    fn in_clear(stream: TcpStream) -> Self {
        Self::new(stream, None)
    }

    fn new(stream: impl Stream + 'static, session: Option<SessionId>) -> Self {
        let shared = Shared { stream: Box::new(stream), credit: None, writer: None };
        Self { shared: Arc::new(Mutex::new(shared)), session, seat: None }
    }

    /// Resolves when another process has taken the place of either end.
    pub(super) async fn displaced(&self) {
        match &self.seat {
            Some(seat) => seat.revoked().await,
            None => std::future::pending().await,
        }
    }

    /// The peer, if this connection serves only to examine it.
    pub(super) fn suspect(&self) -> Option<SuspectId> {
        self.seat.as_ref()?.suspect()
    }

    /// Sets how many more bytes may be written, and returns whether the writer had run out.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux is tuned"))]
    pub(super) fn set_credit(&self, credit: Option<usize>) -> bool {
        let mut shared = self.lock();
        shared.credit = credit;
        shared.writer.take().map(Waker::wake).is_some()
    }

    /// Gives access to the socket's addresses and options.
    pub(super) fn with_socket<T>(&self, access: impl FnOnce(&TcpStream) -> T) -> T {
        access(self.lock().stream.socket())
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("no holder panics")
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

    fn is_exposed(&self) -> bool {
        self.session.is_none()
    }

    fn source(&self) -> Option<IpAddr> {
        Some(self.with_socket(TcpStream::peer_addr).ok()?.ip().to_canonical())
    }

    fn occupy(&mut self, seat: Seat) {
        self.seat = Some(seat);
    }
}

impl Session for TcpStream {}

#[cfg(test)]
impl Session for tokio::io::DuplexStream {}

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Stream for TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        match ready!(Pin::new(&mut self.lock().stream).poll_read(cx, buf)) {
            // A process that exits sends no `close_notify`. Frames show a truncation themselves.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            result => result?,
        }
        if let Some(seat) = self.seat.as_ref().filter(|_| buf.filled().len() > before) {
            seat.note_received();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.lock();
        if shared.credit == Some(0) {
            shared.writer = Some(cx.waker().clone());
            // TLS may still hold bytes that the last credit has paid for.
            ready!(Pin::new(&mut shared.stream).poll_flush(cx))?;
            return Poll::Pending;
        }

        let allowed = shared.credit.map_or(buf.len(), |credit| credit.min(buf.len()));
        let written = ready!(Pin::new(&mut shared.stream).poll_write(cx, &buf[..allowed]))?;
        shared.credit = shared.credit.map(|credit| credit - written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_shutdown(cx)
    }
}
