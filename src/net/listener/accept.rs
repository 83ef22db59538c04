//! Takes connections from the kernel's accept queue, and gives each a slot and a thread.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};

use super::CONNECTIONS_MAX;
use super::pinned::{PinnedThreads, Placement};
use super::slots::{Slot, Slots};

/// A connection from which nothing has been read.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) address: SocketAddr,
    pub(super) slot: Slot,
    pub(super) placement: Placement,
}

/// Waits for a free slot, then accepts a connection.
pub(super) async fn accept(
    listener: &TcpListener,
    slots: &mut Slots,
    threads: &PinnedThreads,
) -> io::Result<Accepted> {
    slots.available().await;
    let (stream, address) = listener.accept().await?;
    let slot = slots.take().expect("a slot was available");
    register(stream.into_std()?, address, slot, threads.place())
}

/// Closes the listener and returns the connections in its backlog, which would otherwise be reset
/// and lose their requests.
pub(super) fn backlog(
    listener: TcpListener,
    slots: &mut Slots,
    threads: &PinnedThreads,
) -> impl Iterator<Item = Accepted> {
    let listener = listener.into_std().ok();
    let taken = std::iter::from_fn(move || {
        let (stream, address) = listener.as_ref()?.accept().ok()?;
        Some(register(stream, address, slots.take()?, threads.place()))
    });
    taken.take(CONNECTIONS_MAX).flatten()
}

/// Whether the client caused an `accept` error.
pub(super) fn is_client_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, InvalidInput, NotConnected};
    // A reset before the options are set shows as an invalid argument on some systems.
    matches!(error.kind(), ConnectionAborted | ConnectionReset | InvalidInput | NotConnected)
}

/// Registers a socket so that its first read waits for the reactor, whose event also reports a FIN.
///
/// Tokio reads an accepted socket at once. A busy process could then serve a request from its
/// backlog, and send a grant, without noticing that the client has left.
fn register(
    stream: std::net::TcpStream,
    address: SocketAddr,
    slot: Slot,
    placement: Placement,
) -> io::Result<Accepted> {
    stream.set_nonblocking(true)?;
    // Claim responses are small and must not be delayed by Nagle's algorithm.
    stream.set_nodelay(true)?;
    let stream = {
        let _runtime = placement.runtime().enter();
        TcpStream::from_std(stream)?
    };
    Ok(Accepted { stream, address: canonical(address), slot, placement })
}

/// A listener for both families reports an IPv4 client as `::ffff:192.0.2.1`, which would match no
/// allow list of the upstream.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
