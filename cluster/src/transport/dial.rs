//! Maintains the outbound connections to one peer and sends calls over them.
//!
//! The data connection is the link. A control connection only accompanies it, and ends with it, so
//! that heartbeats cannot keep a leader whose entries no longer arrive.

use std::convert::Infallible;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};
use rand::RngExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::channel::{Channel, Ending};
use super::connect::{ConnectError, Connected, Options, connect};
use super::connection::Session;
use super::frame::Head;
use super::lane_watch::LaneWatch;
use super::outgoing::EnqueueError;
use super::pending::{Pending, Waiting};
use super::rpc::Opcode;
use super::segments::Segments;
use super::tcp::Local;
use super::{CallError, Lane, OWN_KINDS, Request, deadline, pings};
use crate::runtime::random;
use crate::timings::{LOAD_MAX, PROBE_INTERVAL};
use crate::types::NodeId;
use crate::types::address::Address;

/// A single ping that takes this long shows that a nearby link has become slow.
const SLOW_PING: Duration = Duration::from_millis(500);

/// The longest pause between attempts to open a control connection. The peer may have no place.
const CONTROL_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The initial reconnect delay. It doubles after each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The maximum reconnect delay, short enough to notice a healed partition within an election
/// timeout.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A peer and its current connection, if any.
pub(super) struct Link {
    peer: NodeId,
    addresses: watch::Sender<Vec<Address>>,
    live: Mutex<Option<Arc<LiveConnection>>>,
    is_down: AtomicBool,
    /// Notified when the link is shut down.
    given_up: Notify,
}

/// An established outbound connection.
struct LiveConnection {
    address: Address,
    data: Channel,
    control: Mutex<Option<Arc<Channel>>>,
    pending: Arc<Pending>,
}

impl LiveConnection {
    fn new(address: Address) -> Self {
        Self {
            address,
            data: Channel::default(),
            control: Mutex::default(),
            pending: Arc::default(),
        }
    }

    fn control(&self) -> MutexGuard<'_, Option<Arc<Channel>>> {
        self.control.lock().expect("no holder panics")
    }

    /// How much longer a ping takes behind the queued data than beside it.
    fn backlog(&self) -> Duration {
        // A ping that waits while the peer is silent shows an outage, not a queue.
        let Some(at) = self.pending.active_at() else { return Duration::ZERO };
        let control = self.control().as_ref().map(|control| control.pings.delay(at));
        let unqueued = control.max(self.data.pings.shortest());
        unqueued.map_or(Duration::ZERO, |delay| self.data.pings.delay(at).saturating_sub(delay))
    }

    /// Pings both lanes at the same moments, so that their delays can be compared.
    async fn probe(&self, peer: NodeId, local: &Local) -> Infallible {
        let mut data_watch = LaneWatch::default();
        let mut control_watch = LaneWatch::default();
        loop {
            sleep(PROBE_INTERVAL).await;
            let of_data = self.data.probe(local);
            let Some(control) = self.control().clone() else {
                data_watch = LaneWatch::default();
                control_watch = LaneWatch::default();
                continue;
            };
            let of_control = control.probe(local);

            // Within a region, silence usually means a busy peer that has stopped reading.
            if data_watch.is_dead(of_data, of_control) && local.is_distant(peer) {
                self.data.give_up();
            }
            if control_watch.is_dead(of_control, of_data) {
                control.give_up();
            }
        }
    }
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
        lane: Lane,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let (deadline, timeout) = deadline(timeout);
        match self.send(lane, request, timeout) {
            Ok(waiting) => Box::pin(waiting.until(deadline)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn send(&self, lane: Lane, request: Request, timeout: Duration) -> Result<Waiting, CallError> {
        assert!(request.kind < OWN_KINDS, "the kinds from {OWN_KINDS} are the transport's own");
        let live = self.lock().clone().ok_or(CallError::NotSent)?;
        let control = if lane == Lane::Control { live.control().clone() } else { None };
        let lane = if control.is_some() { Lane::Control } else { Lane::Data };

        let mut waiting = live.pending.begin(lane, request.kind)?;
        let head = Head {
            call: waiting.call(),
            kind: request.kind,
            shard: request.shard,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        };

        let outgoing = &control.as_deref().unwrap_or(&live.data).outgoing;
        if Opcode::from_wire(request.kind).is_some_and(Opcode::is_cancellable) {
            waiting.cancel_in(outgoing.clone());
        }
        match outgoing.push(head, &request.body) {
            Ok(()) => Ok(waiting),
            Err(EnqueueError::Full) => Err(CallError::Full),
            Err(EnqueueError::Closed) => Err(CallError::NotSent),
        }
    }

    /// Whether the peer can be called.
    pub(super) fn is_connected(&self) -> bool {
        self.lock().is_some()
    }

    /// The address that the current connection was opened to.
    pub(super) fn connected_address(&self) -> Option<Address> {
        self.lock().as_ref().map(|live| live.address.clone())
    }

    /// See [`Transport::is_down`](super::Transport::is_down).
    pub(super) fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// See [`Transport::silence`](super::Transport::silence).
    pub(super) fn silence(&self) -> Duration {
        self.lock().as_ref().map_or(Duration::ZERO, |live| live.pending.silence())
    }

    /// See [`Delivery::backlog`](super::Delivery::backlog).
    pub(super) fn backlog(&self) -> Duration {
        self.lock().as_ref().map_or(Duration::ZERO, |live| live.backlog())
    }

    /// Waits until all queued requests are written to the socket.
    pub(super) async fn flushed(&self) {
        let live = self.lock().clone();
        if let Some(live) = live {
            live.data.outgoing.flushed().await;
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
        let mut segments = Segments::default();
        let mut addresses = self.addresses.subscribe();
        loop {
            addresses.mark_unchanged();
            let options = Options { lane: Lane::Data, segment_limit: segments.limit() };
            let connected = tokio::select! {
                biased;
                connected = self.open(local, options) => connected,
                _ = addresses.changed() => continue,
            };

            self.is_down.store(matches!(connected, Err(ConnectError::Down)), Ordering::Relaxed);
            match connected {
                Ok(connected) => {
                    local.refusals.admitted(self.peer);
                    backoff = Backoff::default();
                    let ending = self.converse(connected, options, local).await;
                    segments.connection_ended(matches!(ending, Ending::Stalled));
                }
                Err(ConnectError::Stalled) => segments.attempt_stalled(),
                Err(ConnectError::Down) => segments = Segments::default(),
                Err(ConnectError::Unreachable) => {}
            }
            sleep(backoff.next()).await;
        }
    }

    async fn open(&self, local: &Local, options: Options) -> Result<Connected, ConnectError> {
        let addresses = self.addresses.borrow().clone();
        let mut connected = connect(local, self.peer, &addresses, options).await?;

        // After a stall, the link stays broken until it carries full packets. A control connection
        // is in doubt because a peer without a place for it closes it after the handshake.
        let is_in_doubt = options.segment_limit.is_some() || options.lane == Lane::Control;
        if is_in_doubt && !pings::prove(&mut connected.stream).await {
            return Err(ConnectError::Stalled);
        }
        Ok(connected)
    }

    /// Sends requests and reads responses until the data connection ends.
    async fn converse(&self, connected: Connected, options: Options, local: &Local) -> Ending {
        let Connected { stream, addr, address } = connected;
        let live = Arc::new(LiveConnection::new(address));
        if options.segment_limit.is_none() {
            pings::send_full_size(&live.data.outgoing);
        }
        let _up = ConnectionGuard::new(self, live.clone());

        let node = self.peer.0;
        let tls = stream.session().is_some();
        let segment_limit = options.segment_limit;
        tracing::info!(node, %addr, tls, segment_limit, "connected to peer");

        let accompany = async {
            self.until_distant_or_slow(&live, local).await;
            join(live.probe(self.peer, local), self.keep_control(&live, options, local)).await.0
        };
        let ending = tokio::select! {
            biased;
            ending = live.data.run(stream, self.peer, &live.pending, local) => ending,
            never = accompany => match never {},
        };

        match &ending {
            Ending::Closed => tracing::info!(node, "peer closed the connection"),
            Ending::Failed(error) => {
                tracing::warn!(node, %error, "outbound peer connection failed")
            }
            Ending::Displaced => tracing::info!(node, "a process was replaced; reconnecting"),
            Ending::Stalled => tracing::warn!(node, "peer timed out; reconnecting"),
        }
        ending
    }

    /// Within a region, one connection and one ping a second are normally enough.
    async fn until_distant_or_slow(&self, live: &LiveConnection, local: &Local) {
        let pings = &live.data.pings;
        loop {
            // The handshake alone may have met a busy moment.
            sleep(PROBE_INTERVAL).await;
            let is_slow =
                pings.lasting_delay() >= LOAD_MAX || pings.delay(Instant::now()) >= SLOW_PING;
            if is_slow || local.is_distant(self.peer) {
                return;
            }
        }
    }

    /// Keeps a control connection open. Without one, its requests use the data connection.
    async fn keep_control(&self, live: &LiveConnection, options: Options, local: &Local) {
        let options = Options { lane: Lane::Control, ..options };
        let mut pause = PROBE_INTERVAL;
        loop {
            if let Some(_place) = local.places.for_control(local.identity.id().is_gateway())
                && let Ok(connected) = self.open(local, options).await
            {
                let control = live.control().insert(Arc::default()).clone();
                let ending = control.run(connected.stream, self.peer, &live.pending, local).await;
                tracing::debug!(node = self.peer.0, ?ending, "control connection ended");

                live.control().take();
                control.outgoing.close();
                live.pending.lose_control();
                pause = PROBE_INTERVAL;
            }

            sleep(pause).await;
            pause = (2 * pause).min(CONTROL_PAUSE_MAX);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<LiveConnection>>> {
        self.live.lock().expect("nothing panics while it holds the link")
    }
}

/// Makes a connection available for calls. Dropping it fails all pending calls.
struct ConnectionGuard<'a> {
    link: &'a Link,
    live: Arc<LiveConnection>,
}

impl<'a> ConnectionGuard<'a> {
    fn new(link: &'a Link, live: Arc<LiveConnection>) -> Self {
        *link.lock() = Some(live.clone());
        Self { link, live }
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        *self.link.lock() = None;
        self.live.data.outgoing.close();
        self.live.pending.close();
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
