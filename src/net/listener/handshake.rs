//! Connection setup: the TLS handshake, if configured, then HTTP version detection.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use super::detect::{self, HttpVersion, PrefixedStream};
use super::handshake_queue::HandshakeQueue;
use super::write_timeout::{WriteTimeout, with_write_timeout};
use super::{Client, ClientTimeouts};
use crate::net::tls::{HTTP_2, Socket, names};

/// TLS handshake timeout. A pending handshake counts against the connection limit.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);

/// The TLS handshake record type (RFC 8446, 5.1). No HTTP request starts with this byte.
const HANDSHAKE: u8 = 22;

/// The record type with which a client may announce that it gives up.
const ALERT: u8 = 21;

/// What a listener's connections need for TLS.
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    pub(super) queue: Arc<HandshakeQueue>,
}

/// The transport stack below HTTP.
pub(super) type Stream = PrefixedStream<Socket<WriteTimeout<TcpStream>>>;

/// An established connection.
pub(super) struct Connection {
    pub(super) stream: Stream,
    pub(super) version: HttpVersion,
    pub(super) client: Client,
}

/// Negotiates TLS and determines the HTTP version.
///
/// # Errors
///
/// Fails on an I/O error, a failed handshake or a timeout.
pub(super) async fn negotiate(
    stream: TcpStream,
    address: SocketAddr,
    tls: Option<Tls>,
    timeouts: ClientTimeouts,
) -> io::Result<Connection> {
    let socket = match tls {
        None => Socket::Clear(with_write_timeout(stream, timeouts.send)),
        Some(tls) => {
            let shaken = timeout(HANDSHAKE_TIME_MAX, tls_handshake(stream, tls, timeouts)).await;
            shaken.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|_| {
                metrics::counter!(crate::telemetry::metrics::api::TLS_FAILED).increment(1);
            })?
        }
    };
    let mut client = Client { address, secure: false, names: Arc::default() };
    let mut agreed = None;
    if let Socket::Tls(stream) = &socket {
        let session = stream.get_ref().1;
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        client.secure = true;
        client.names = certificate.map(names).unwrap_or_default().into();
        agreed = session.alpn_protocol().map(|protocol| match protocol {
            HTTP_2 => HttpVersion::Http2,
            _ => HttpVersion::Http1,
        });
    }
    let (begun_with, stream) = detect::detect(socket, timeouts.idle).await?;
    // ALPN takes precedence. Input in the other version is rejected as malformed.
    Ok(Connection { stream, version: agreed.unwrap_or(begun_with), client })
}

/// Performs the TLS handshake, or returns a plaintext socket if the client does not start one.
async fn tls_handshake(
    stream: TcpStream,
    tls: Tls,
    timeouts: ClientTimeouts,
) -> io::Result<Socket<WriteTimeout<TcpStream>>> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let stream = with_write_timeout(stream, timeouts.send);
    if first != [HANDSHAKE] {
        return Ok(Socket::Clear(stream));
    }

    // Reading the hello takes no cryptography, and a client that sends it slowly holds no turn.
    let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let turn = tokio::select! {
        biased;
        () = abandoned(hello.io.get_ref()) => return Err(io::ErrorKind::UnexpectedEof.into()),
        turn = tls.queue.turn() => turn.ok_or(io::ErrorKind::ResourceBusy)?,
    };
    let (stream, ()) = tokio::join!(hello.into_stream(tls.config), turn.end());
    Ok(Socket::Tls(Box::new(stream?.into())))
}

/// Resolves if a client gives up while it waits for the answer to its hello.
async fn abandoned(stream: &TcpStream) {
    let mut next = [0];
    if matches!(stream.peek(&mut next).await, Ok(1)) && next != [ALERT] {
        pending::<()>().await;
    }
}

#[cfg(test)]
mod tests;
