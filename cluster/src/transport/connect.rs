//! Opens one authenticated connection to a peer, trying each of its addresses and each secret.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, select_all};
use futures_util::{FutureExt, StreamExt};
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::Lane;
use super::connection::{Connection, Protection};
use super::handshake::HandshakeError;
use super::tcp::Local;
use crate::types::NodeId;
use crate::types::address::Address;

/// Allows for one SYN retransmission, which happens after one second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The head start of each address over the next, as in Happy Eyeballs (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// One IP address of a peer.
struct Target<'a> {
    peer: NodeId,
    /// What `socket` was resolved from. The peer's certificate must be valid for it.
    address: &'a Address,
    socket: SocketAddr,
    options: Options,
}

/// The kind of connection to open.
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) lane: Lane,
    /// The largest TCP segment, in both directions.
    pub(super) segment_limit: Option<u32>,
}

pub(super) struct Connected {
    pub(super) stream: Connection,
    pub(super) addr: SocketAddr,
    /// What `addr` was resolved from.
    pub(super) address: Address,
}

/// Why there is no connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectError {
    /// Nothing listens at any of its addresses.
    Down,
    /// It accepted a connection, but the handshake timed out.
    Stalled,
    Unreachable,
}

/// Resolves `addresses` and returns the first connection that authenticates. Reports each failure.
///
/// TCP connections race, but handshakes do not: a second one would replace the first at the peer.
pub(super) async fn connect(
    local: &Local,
    peer: NodeId,
    addresses: &[Address],
    options: Options,
) -> Result<Connected, ConnectError> {
    let mut attempts = Vec::new();
    for (rank, address) in addresses.iter().enumerate() {
        let resolved = async move {
            wait_for_turn(rank).await;
            let sockets = address.resolve().await.unwrap_or_else(|error| {
                local.refusals.unresolved(peer, address, &error);
                Vec::new()
            });
            let attempt = move |(rank, socket)| async move {
                wait_for_turn(rank).await;
                (Target { peer, address, socket, options }, open(socket, options).await)
            };
            sockets.into_iter().enumerate().map(attempt).collect::<FuturesUnordered<_>>()
        };
        attempts.push(resolved.flatten_stream().boxed());
    }
    let mut attempts = select_all(attempts);
    let mut all_refused = None;
    let mut has_stalled = false;
    while let Some((target, stream)) = attempts.next().await {
        *all_refused.get_or_insert(true) &= matches!(
            &stream,
            Err(HandshakeError::Io(error)) if error.kind() == io::ErrorKind::ConnectionRefused
        );
        let is_open = stream.is_ok();
        match async { target.authenticate(stream?, local).await }.await {
            Ok(connected) => return Ok(connected),
            Err(error) => {
                has_stalled |= is_open && matches!(error, HandshakeError::TimedOut);
                local.report(error, target.socket, Some(peer));
            }
        }
    }

    Err(match all_refused {
        Some(true) => ConnectError::Down,
        _ if has_stalled => ConnectError::Stalled,
        _ => ConnectError::Unreachable,
    })
}

async fn wait_for_turn(rank: usize) {
    if rank > 0 {
        sleep(ATTEMPT_DELAY * rank as u32).await;
    }
}

async fn open(addr: SocketAddr, options: Options) -> Result<TcpStream, HandshakeError> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(limit) = options.segment_limit
        && let Err(error) = SockRef::from(&socket).set_tcp_mss(limit)
    {
        tracing::debug!(%error, "cannot limit the segment size of a peer connection");
    }

    let connected = timeout(CONNECT_TIMEOUT, socket.connect(addr)).await;
    let stream = connected.map_err(|_| HandshakeError::TimedOut)??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Target<'_> {
    /// Performs the handshakes. A peer that lacks the offered protection or secret closes the
    /// connection, so each fallback opens a new one.
    async fn authenticate(
        &self,
        mut stream: TcpStream,
        local: &Local,
    ) -> Result<Connected, HandshakeError> {
        let Local { identity, guard, service, .. } = local;
        let mut protection =
            local.tls.as_ref().map_or(Protection::Anonymous, Protection::Certificates);
        let mut secret = 0;
        loop {
            match Connection::dialed(stream, self.address, protection).await {
                Err(HandshakeError::Tls(error)) => {
                    protection = protection.fallback(&error).ok_or(HandshakeError::Tls(error))?;
                }
                Err(error) => return Err(error),
                Ok(mut connection) => {
                    let lane = self.options.lane;
                    let dial =
                        identity.dial(&mut connection, self.peer, lane, secret, guard, &**service);
                    match dial.await {
                        Ok(_) => {
                            return Ok(Connected {
                                stream: connection,
                                addr: self.socket,
                                address: self.address.clone(),
                            });
                        }
                        Err(HandshakeError::Spurned) if secret + 1 < identity.secrets() => {
                            secret += 1;
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
            stream = open(self.socket, self.options).await?;
        }
    }
}
