//! Accepts, authenticates and serves inbound peer connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::AsyncRead;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::dial::Backoff;
use super::frame::{self, Frame, FrameError, FrameReader, Head};
use super::handshake::HandshakeError;
use super::inflight::InflightRequests;
use super::keepalive::PeerActivity;
use super::outgoing::{EnqueueError, Outgoing};
use super::tcp::{Local, Tasks};
use super::{Caller, Lane, OWN_KINDS, PeerHello, Reply, Request, Response, Route, Service};
use crate::timings::PROBE_INTERVAL;
use crate::types::NodeId;

/// A read of this size, about one full packet, may be part of a long upload.
const UPLOAD_BYTES_MIN: usize = 512;

/// The limit on connected stateless gateways. Each can have as much in flight as a node, so this
/// bounds memory. Nodes decide every claim, so many more gateways than nodes add little throughput.
const GATEWAYS_MAX: usize = 64;

/// Accepts connections until [`ConnectionSlots::finish`] is called.
pub(super) async fn accept_all(
    listener: TcpListener,
    local: Arc<Local>,
    slots: Arc<ConnectionSlots>,
    tasks: Weak<Tasks>,
) {
    let mut backoff = Backoff::default();
    loop {
        let accepted = tokio::select! {
            biased;
            () = slots.finishing.notified() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept peer connection");
                sleep(backoff.next()).await;
                continue;
            }
        };
        backoff = Backoff::default();
        let Some(place) = local.places.for_handshake() else {
            local.refusals.stranger(from, "too many without proof");
            continue;
        };
        let Some(tasks) = tasks.upgrade() else { return };
        let (local, slots) = (local.clone(), slots.clone());
        tasks.spawn(async move { welcome(stream, from, place, &local, &slots).await });
    }
}

async fn welcome(
    stream: TcpStream,
    from: SocketAddr,
    place: OwnedSemaphorePermit,
    local: &Arc<Local>,
    slots: &Arc<ConnectionSlots>,
) {
    let acceptor = Acceptor::new(local, slots);
    let (stream, peer) = match shake(stream, local, &acceptor).await {
        Ok(proven) => proven,
        Err(error) => return local.report(error, from, None),
    };
    drop(place);
    if let Some(suspect) = stream.suspect() {
        // Slots of its own keep it from replacing the connections of the accepted process.
        let mut slot = ConnectionSlot::take(&Arc::default(), peer, local).await;
        slot.caller.suspect = Some(suspect);
        return serve(stream, &slot).await;
    }
    local.refusals.admitted(peer.node);

    if peer.lane == Lane::Data {
        let slot = ConnectionSlot::take(slots, peer, local).await;
        tracing::info!(node = peer.node.0, %from, "peer connected");
        serve(stream, &slot).await;
    } else if let Some(_place) = local.places.for_control(peer.node.is_gateway()) {
        serve(stream, &ConnectionSlot::take(slots, peer, local).await).await;
    }
}

async fn shake(
    stream: TcpStream,
    local: &Arc<Local>,
    acceptor: &Acceptor,
) -> Result<(Connection, PeerHello), HandshakeError> {
    // Moves the socket from the I/O driver of the accepting thread to that of this one.
    let stream = TcpStream::from_std(stream.into_std()?)?;
    stream.set_nodelay(true)?;
    let mut stream = Connection::accepted(stream, local.tls.as_ref()).await?;
    let peer = local.identity.accept(&mut stream, &local.guard, acceptor).await?;
    Ok((stream, peer))
}

/// Adds the gateway limit to the service's admission check. Rejecting during the handshake gives
/// the gateway a reason and makes it back off.
struct Acceptor {
    service: Arc<dyn Service>,
    slots: Arc<ConnectionSlots>,
    /// Counts towards the limit from admission until the connection ends.
    permit: OnceLock<GatewayPermit>,
}

/// Shared by the connections of one gateway, which overlap when it reconnects.
type GatewayPermit = Arc<()>;

impl Acceptor {
    fn new(local: &Local, slots: &Arc<ConnectionSlots>) -> Self {
        Self { service: local.service.clone(), slots: slots.clone(), permit: OnceLock::new() }
    }
}

impl Service for Acceptor {
    fn admit(&self, hello: &PeerHello) -> Result<(), String> {
        self.service.admit(hello)?;
        if !hello.node.is_gateway() {
            return Ok(());
        }
        if let Some(permit) = self.slots.reserve(hello.node) {
            self.permit.get_or_init(|| permit);
            return Ok(());
        }
        Err(format!(
            "limit of {GATEWAYS_MAX} gateways per node reached; stop some or run gateways in nodes"
        ))
    }

    fn is_outdated(&self, hello: &PeerHello) -> bool {
        self.service.is_outdated(hello)
    }

    fn serve(&self, from: Caller, request: Request, reply: Reply) {
        self.service.serve(from, request, reply);
    }

    fn closed(&self, from: Caller) {
        self.service.closed(from);
    }
}

/// Serves requests until the connection fails or a newer one from the same peer replaces it.
async fn serve(stream: Connection, slot: &ConnectionSlot) {
    let node = slot.caller.node.0;
    let read = stream.clone();
    let mut write = stream.clone();
    let signs = PeerActivity::default();
    tokio::select! {
        biased;
        () = slot.leave.notified() => tracing::info!(node, "peer reconnected"),
        () = stream.displaced() => {}
        end = read_requests(FrameReader::new(read), slot, &signs) => match end {
            _ if slot.inbound.outgoing.is_finishing() => {}
            Ok(()) => tracing::info!(node, "peer disconnected"),
            Err(error) => tracing::warn!(node, %error, "inbound peer connection failed"),
        },
        Err(error) = slot.inbound.outgoing.write_to(&mut write, &signs) => {
            tracing::warn!(node, %error, "inbound peer connection failed");
        }
        () = signs.silent(|| {}) => tracing::warn!(node, "peer timed out; closing connection"),
        never = slot.local.tune(&stream, slot.caller.node) => match never {},
    }
}

async fn read_requests(
    mut reader: FrameReader<impl AsyncRead + Unpin>,
    slot: &ConnectionSlot,
    signs: &PeerActivity,
) -> Result<(), FrameError> {
    let inbound = &slot.inbound;
    let pong = |call| {
        let wall = slot.local.guard.wall().as_millis().to_le_bytes();
        inbound.push_word(Head::of(frame::PONG, call), &wall);
    };

    let mut acknowledged = Instant::now();
    while reader.fill().await? {
        signs.seen();
        let received = Instant::now();

        // The peer's ping waits behind its upload, so it needs another sign that its bytes arrive.
        if reader.buffered() >= UPLOAD_BYTES_MIN && received >= acknowledged + PROBE_INTERVAL {
            acknowledged = received;
            pong(frame::NO_CALL);
        }

        while let Some(Frame { head, body }) = reader.take()? {
            match head.kind {
                frame::PING => pong(head.call),
                kind if kind >= OWN_KINDS => return Err(FrameError::Kind(kind)),
                kind if inbound.serving.begin(kind, body.len()).await => {
                    let until = received + Duration::from_millis(head.timeout_ms.into());
                    let reply = Reply::new(inbound.clone(), head.call, body.len(), until);
                    let request = Request { kind, shard: head.shard, body };
                    slot.local.service.serve(slot.caller, request, reply);
                }
                _ => inbound.push_word(Head::of(frame::REFUSED, head.call), &[]),
            }
        }
    }
    Ok(())
}

/// The response path of an inbound connection.
#[derive(Default)]
pub(super) struct Inbound {
    outgoing: Outgoing,
    serving: InflightRequests,
}

impl Inbound {
    /// Queues a control frame that must not be dropped. If even these overflow the buffer, the peer
    /// is not reading responses, and the connection is closed.
    fn push_word(&self, head: Head, body: &[u8]) {
        if self.outgoing.push(head, body) == Err(EnqueueError::Full) {
            self.outgoing.close();
        }
    }
}

impl Route for Inbound {
    fn respond(&self, call: u64, request_bytes: usize, response: Response) {
        self.serving.end(request_bytes);
        let word = match response {
            Response::Body(body) => {
                match self.outgoing.push(Head::of(frame::RESPONSE, call), &body) {
                    Ok(()) | Err(EnqueueError::Closed) => return,
                    Err(EnqueueError::Full) => frame::LOST,
                }
            }
            Response::Refused => frame::REFUSED,
            Response::Lost => frame::LOST,
        };
        self.push_word(Head::of(word, call), &[]);
    }

    fn is_closed(&self) -> bool {
        self.outgoing.is_closed()
    }
}

/// The active inbound connections, at most one per peer and lane.
#[derive(Default)]
pub(super) struct ConnectionSlots {
    taken: Mutex<BTreeMap<(NodeId, Lane), SlotOwner>>,
    gateways: Mutex<BTreeMap<NodeId, GatewayPermit>>,
    last_connection: AtomicU64,
    finishing: Notify,
}

struct SlotOwner {
    connection: u64,
    inbound: Arc<Inbound>,
    leave: Arc<Notify>,
    left: oneshot::Receiver<()>,
}

impl ConnectionSlots {
    /// Stops accepting connections, and waits until the peers have read all queued responses.
    pub(super) async fn finish(&self) {
        self.finishing.notify_one();
        let inbound: Vec<_> = self.lock().values().map(|sitter| sitter.inbound.clone()).collect();
        join_all(inbound.iter().map(|inbound| inbound.outgoing.finish())).await;
    }

    /// Reserves capacity for a gateway. One that is already connected always gets it.
    fn reserve(&self, gateway: NodeId) -> Option<GatewayPermit> {
        let mut permits = self.gateways.lock().expect("gateway permits lock is not poisoned");
        permits.retain(|_, permit| Arc::strong_count(permit) > 1);
        let fits = permits.len() < GATEWAYS_MAX || permits.contains_key(&gateway);
        fits.then(|| permits.entry(gateway).or_default().clone())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NodeId, Lane), SlotOwner>> {
        self.taken.lock().expect("connection slots lock is not poisoned")
    }
}

/// Registers a connection as its peer's active one, until dropped.
struct ConnectionSlot {
    caller: Caller,
    lane: Lane,
    inbound: Arc<Inbound>,
    leave: Arc<Notify>,
    slots: Arc<ConnectionSlots>,
    local: Arc<Local>,
    /// Whether the service may have seen this connection and must be notified when it closes.
    served: bool,
    /// Dropped last, which unblocks the connection that replaces this one.
    _left: oneshot::Sender<()>,
}

impl ConnectionSlot {
    /// Takes the slot of `peer`, closing any previous connection and waiting for it to finish.
    async fn take(slots: &Arc<ConnectionSlots>, peer: PeerHello, local: &Arc<Local>) -> Self {
        let PeerHello { node, version, lane, .. } = peer;
        let connection = slots.last_connection.fetch_add(1, Ordering::Relaxed) + 1;
        let (left_sender, left) = oneshot::channel();
        let mut slot = Self {
            caller: Caller { node, connection, version, suspect: None },
            lane,
            inbound: Arc::default(),
            leave: Arc::default(),
            slots: slots.clone(),
            local: local.clone(),
            served: false,
            _left: left_sender,
        };
        let (inbound, leave) = (slot.inbound.clone(), slot.leave.clone());
        let sitter = SlotOwner { connection, inbound, leave, left };
        let replaced = {
            // A new data connection also ends the control connection of the previous one.
            let mut taken = slots.lock();
            [taken.remove(&(node, Lane::Control)), taken.insert((node, lane), sitter)]
        };
        for former in replaced.into_iter().flatten() {
            former.leave.notify_one();
            // The sender is only ever dropped, so an error is the expected result.
            let _ = former.left.await;
        }
        slot.served = true;
        slot
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.inbound.outgoing.close();
        if self.served {
            self.local.service.closed(self.caller);
        }
        let mut taken = self.slots.lock();
        let key = (self.caller.node, self.lane);
        let ours = taken.get(&key);
        if ours.is_some_and(|sitter| sitter.connection == self.caller.connection) {
            taken.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests;
