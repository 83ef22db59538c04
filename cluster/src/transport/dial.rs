//! Maintains the outbound connection to one peer and sends calls over it.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use protocol::Timestamp;
use rand::RngExt;
use tokio::io::AsyncRead;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::connect::{ConnectError, connect};
use super::connection::{Connection, Session};
use super::frame::{self, Frame, FrameError, FrameReader, Head};
use super::keepalive::PeerActivity;
use super::outgoing::{EnqueueError, Outgoing};
use super::pending::{Pending, Waiting};
use super::tcp::Local;
use super::{CallError, OWN_KINDS, Request, Response, deadline};
use crate::clock::PingRound;
use crate::runtime::random;
use crate::types::NodeId;
use crate::types::address::Address;

/// The initial reconnect delay. It doubles after each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The maximum reconnect delay, short enough to notice a healed partition within an election
/// timeout.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A peer and its current connection, if any.
pub(super) struct Link {
    peer: NodeId,
    addresses: watch::Sender<Vec<Address>>,
    live: Mutex<Option<LiveConnection>>,
    is_down: AtomicBool,
    /// Notified when the link is shut down.
    given_up: Notify,
}

/// An established outbound connection.
#[derive(Clone, Default)]
struct LiveConnection {
    outgoing: Arc<Outgoing>,
    pending: Arc<Pending>,
}

impl Link {
    pub(super) fn new(peer: NodeId, addresses: Vec<Address>) -> Self {
        let addresses = watch::Sender::new(addresses);
        let (live, is_down) = (Mutex::default(), AtomicBool::new(false));
        Self { peer, addresses, live, is_down, given_up: Notify::new() }
    }

    /// See [`Transport::call`](super::Transport::call).
    pub(super) fn call(
        &self,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let (deadline, timeout) = deadline(timeout);
        match self.send(request, timeout) {
            Ok(waiting) => Box::pin(waiting.until(deadline)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn send(&self, request: Request, timeout: Duration) -> Result<Waiting, CallError> {
        assert!(request.kind < OWN_KINDS, "the kinds from {OWN_KINDS} are the transport's own");
        let live = self.lock().clone().ok_or(CallError::NotSent)?;
        let waiting = live.pending.begin(request.kind)?;
        let head = Head {
            call: waiting.call(),
            kind: request.kind,
            shard: request.shard,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        };
        match live.outgoing.push(head, &request.body) {
            Ok(()) => Ok(waiting),
            Err(EnqueueError::Full) => Err(CallError::Full),
            Err(EnqueueError::Closed) => Err(CallError::NotSent),
        }
    }

    /// Whether the peer can be called.
    pub(super) fn is_connected(&self) -> bool {
        self.lock().is_some()
    }

    /// See [`Transport::is_down`](super::Transport::is_down).
    pub(super) fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// See [`Transport::silence`](super::Transport::silence).
    pub(super) fn silence(&self) -> Duration {
        self.lock().as_ref().map_or(Duration::ZERO, |live| live.pending.silence())
    }

    /// Waits until all queued requests are written to the socket.
    pub(super) async fn flushed(&self) {
        let live = self.lock().clone();
        if let Some(live) = live {
            live.outgoing.flushed().await;
        }
    }

    /// Sets the addresses for the next connection. An established one stays open, so that a wrong
    /// address cannot cost the cluster the quorum that correcting it needs.
    pub(super) fn set_addresses(&self, addresses: &[Address]) {
        self.addresses.send_if_modified(|own| std::mem::replace(own, addresses.to_vec()) != *own);
    }

    /// Closes the connection and stops reconnecting.
    pub(super) fn give_up(&self) {
        self.given_up.notify_one();
    }

    /// Keeps the peer connected until [`Link::give_up`] is called.
    pub(super) async fn keep_up(&self, local: &Local) {
        tokio::select! {
            biased;
            () = self.given_up.notified() => {}
            () = self.dial_for_ever(local) => {}
        }
    }

    async fn dial_for_ever(&self, local: &Local) {
        let mut backoff = Backoff::default();
        let mut addresses = self.addresses.subscribe();
        loop {
            let current = addresses.borrow_and_update().clone();
            let connected = tokio::select! {
                biased;
                connected = connect(local, self.peer, &current) => connected,
                _ = addresses.changed() => continue,
            };
            self.is_down.store(matches!(connected, Err(ConnectError::Down)), Ordering::Relaxed);
            if let Ok((stream, addr)) = connected {
                local.refusals.admitted(self.peer);
                backoff = Backoff::default();
                self.converse(stream, addr, local).await;
            }
            sleep(backoff.next()).await;
        }
    }

    /// Sends requests and reads responses until the connection fails.
    async fn converse(&self, stream: Connection, addr: SocketAddr, local: &Local) {
        let live = LiveConnection::default();
        let _up = ConnectionGuard::new(self, live.clone());
        let node = self.peer.0;
        tracing::info!(node, %addr, tls = stream.session().is_some(), "connected to peer");
        let (read, mut write) = stream.into_split();
        let signs = PeerActivity::default();
        let pings = Pings { peer: self.peer, local, pending: Mutex::default() };
        tokio::select! {
            biased;
            end = read_replies(FrameReader::new(read), &live.pending, &pings, &signs) => match end {
                Ok(()) => tracing::info!(node, "peer closed the connection"),
                Err(error) => tracing::warn!(node, %error, "outbound peer connection failed"),
            },
            Err(error) = live.outgoing.write_to(&mut write, &signs) => {
                tracing::warn!(node, %error, "outbound peer connection failed");
            }
            () = signs.silent(|| pings.send(&live.outgoing)) => {
                tracing::warn!(node, "peer timed out; reconnecting");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<LiveConnection>> {
        self.live.lock().expect("nothing panics while it holds the link")
    }
}

/// Makes a connection available for calls. Dropping it fails all pending calls.
struct ConnectionGuard<'a> {
    link: &'a Link,
    live: LiveConnection,
}

impl<'a> ConnectionGuard<'a> {
    fn new(link: &'a Link, live: LiveConnection) -> Self {
        *link.lock() = Some(live.clone());
        Self { link, live }
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        *self.link.lock() = None;
        self.live.outgoing.close();
        self.live.pending.close();
    }
}

async fn read_replies(
    mut reader: FrameReader<impl AsyncRead + Unpin>,
    pending: &Pending,
    pings: &Pings<'_>,
    signs: &PeerActivity,
) -> Result<(), FrameError> {
    while reader.fill().await? {
        signs.seen();
        while let Some(Frame { head, body }) = reader.take()? {
            match head.kind {
                frame::RESPONSE => pending.respond(head.call, Response::Body(body)),
                frame::REFUSED => pending.respond(head.call, Response::Refused),
                frame::LOST => pending.respond(head.call, Response::Lost),
                frame::PONG if body.len() == 8 => {
                    pending.record_activity();
                    pings.on_pong(head.call, body);
                }
                kind => return Err(FrameError::Kind(kind)),
            }
        }
    }
    Ok(())
}

/// Samples the peer's wall clock, with at most one ping in flight.
struct Pings<'a> {
    peer: NodeId,
    local: &'a Local,
    pending: Mutex<PendingPing>,
}

#[derive(Default)]
struct PendingPing {
    last: u64,
    at: Option<Duration>,
}

impl Pings<'_> {
    fn send(&self, outgoing: &Outgoing) {
        let mut ping = self.lock();
        if ping.at.is_some() {
            return;
        }
        ping.last += 1;
        ping.at = Some(self.local.guard.boot());
        if outgoing.push(Head::of(frame::PING, ping.last), &[]).is_err() {
            ping.at = None;
        }
    }

    fn on_pong(&self, call: u64, mut wall: Bytes) {
        let mut ping = self.lock();
        if call != ping.last {
            return;
        }
        let Some(at) = ping.at.take() else { return };
        drop(ping);
        let wall = Timestamp::from_millis(wall.get_u64_le());
        let received_at = self.local.guard.boot();
        self.local.guard.sample(self.peer, PingRound { sent_at: at, wall, received_at });
    }

    fn lock(&self) -> MutexGuard<'_, PendingPing> {
        self.pending.lock().expect("ping lock is not poisoned")
    }
}

/// Exponential backoff, with jitter so that nodes do not reconnect in lockstep.
pub(super) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(BACKOFF_MIN)
    }
}

impl Backoff {
    pub(super) fn next(&mut self) -> Duration {
        let least = self.0;
        let most = (least * 2).min(BACKOFF_MAX);
        self.0 = most.min(BACKOFF_MAX / 2);
        random::rng().random_range(least..=most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_from_fifty_milliseconds_to_a_second() {
        let mut backoff = Backoff::default();
        let mut bounds = (BACKOFF_MIN, BACKOFF_MIN * 2);
        for _ in 0..20 {
            let wait = backoff.next();
            assert!(bounds.0 <= wait && wait <= bounds.1, "{wait:?} not in {bounds:?}");
            let least = bounds.1.min(BACKOFF_MAX / 2);
            bounds = (least, (least * 2).min(BACKOFF_MAX));
        }
        assert_eq!(bounds, (BACKOFF_MAX / 2, BACKOFF_MAX));
    }
}
