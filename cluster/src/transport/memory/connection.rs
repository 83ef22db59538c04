//! One connection, with both of its lanes, of the in-process network.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use protocol::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, interval, sleep, timeout_at};

use super::super::frame::{BODY_BYTES_MAX, frame_bytes};
use super::super::inflight::InflightRequests;
use super::super::outgoing::WAITING_BYTES_MAX;
use super::super::pending::{Pending, Waiting};
use super::super::processes::Seat;
use super::super::{CallError, Caller, Lane, Reply, Request, Response, Route, share_of};
use super::{Member, MemoryNetwork};
use crate::clock::PingRound;
use crate::timings::TICK;
use crate::types::NodeId;

/// How long a call outlives the loss of its request or response. TCP loses no single frame, so
/// callers rely on the end of a connection that has stopped delivering.
const LOSS_NOTICED_AFTER: Duration = Duration::from_secs(2);

/// A connection from one node to another.
pub(super) struct Connection {
    network: MemoryNetwork,
    dialer: Member,
    dialed: Member,
    caller: Caller,
    /// The seat that each [`Direction`] has given to the other end, until the connection closes.
    seats: Mutex<Option<[Seat; 2]>>,
    pending: Arc<Pending>,
    serving: InflightRequests,
    requests: Pipe,
    responses: Pipe,
    closed: AtomicBool,
}

#[derive(Clone, Copy)]
enum Direction {
    Dialer,
    Dialed,
}

enum Packet {
    Request { lane: Lane, call: u64, request: Request, until: Instant },
    Reply { call: u64, response: Response },
    Ping { sent_at: Duration },
    Pong { sent_at: Duration, wall: Timestamp },
}

/// The way back for the responses of one lane.
struct ReturnPath(Arc<Connection>, Lane);

/// The packets of one direction, in the order of their arrival.
#[derive(Default)]
struct Pipe {
    queue: Mutex<Queue>,
    changed: Notify,
}

impl Pipe {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nothing panics while it holds a pipe")
    }
}

#[derive(Default)]
struct Queue {
    parcels: VecDeque<(Instant, usize, Packet)>,
    bytes: usize,
    /// The last arrival in each lane, which no later packet of that lane precedes.
    last: [Option<Instant>; 2],
}

impl Connection {
    /// Connects two nodes and starts the tasks that carry frames between them.
    pub(super) fn open(
        network: &MemoryNetwork,
        caller: Caller,
        dialer: Member,
        dialed: Member,
        seats: [Seat; 2],
    ) -> Arc<Self> {
        let [at_dialer, at_dialed] = seats.each_ref().map(Seat::revoked);
        let connection = Arc::new(Self {
            network: network.clone(),
            dialer,
            dialed,
            caller,
            seats: Mutex::new(Some(seats)),
            pending: Arc::default(),
            serving: InflightRequests::default(),
            requests: Pipe::default(),
            responses: Pipe::default(),
            closed: AtomicBool::new(false),
        });
        let shared = || connection.clone();
        connection.dialed.spawn(shared().run_until(at_dialed, shared().run_requests()));
        connection.dialer.spawn(shared().run_until(at_dialer, shared().run_responses()));
        connection.dialer.spawn(shared().run_pings());
        connection
    }

    /// The node that was dialed.
    pub(super) fn peer(&self) -> NodeId {
        self.dialed.node
    }

    /// Does the `work` of one end, and dials again if that end revokes its seat.
    async fn run_until(
        self: Arc<Self>,
        revoked: impl Future<Output = ()>,
        work: impl Future<Output = ()>,
    ) {
        tokio::select! {
            biased;
            () = revoked => {}
            () = work => {}
        }
        if !self.is_closed() {
            self.network.close_where(|from, to| from == self.dialer.host && to == self.dialed.host);
            self.network.connect_all();
        }
    }

    fn seats(&self) -> MutexGuard<'_, Option<[Seat; 2]>> {
        self.seats.lock().expect("no holder panics")
    }

    fn hear(&self, at: Direction) {
        self.seats().iter().for_each(|seats| seats[at as usize].note_received());
    }

    /// Sends a request.
    pub(super) fn call(
        &self,
        lane: Lane,
        request: Request,
        until: Instant,
    ) -> Result<Waiting, CallError> {
        let waiting = self.pending.begin(lane, request.kind)?;
        if self.network.lock().is_withheld(self.dialer.host, self.dialed.host, &request) {
            self.reply(lane, waiting.call(), Response::Lost);
            return Ok(waiting);
        }

        let bound = share_of(request.kind, WAITING_BYTES_MAX);
        let bytes = request.body.len();
        let packet = Packet::Request { lane, call: waiting.call(), request, until };
        if bytes > BODY_BYTES_MAX || !self.send(Direction::Dialed, lane, packet, bytes, bound) {
            return Err(CallError::Full);
        }
        Ok(waiting)
    }

    /// The time since the first call made after the peer last responded; zero if there is none.
    pub(super) fn silence(&self) -> Duration {
        self.pending.silence()
    }

    /// Queues a packet. Returns `false` if more than `bound` bytes would be in flight.
    fn send(
        &self,
        towards: Direction,
        lane: Lane,
        packet: Packet,
        bytes: usize,
        bound: usize,
    ) -> bool {
        let (dialer, dialed) = (self.dialer.host, self.dialed.host);
        let (pipe, from, to) = match towards {
            Direction::Dialed => (&self.requests, dialer, dialed),
            Direction::Dialer => (&self.responses, dialed, dialer),
        };
        let bytes = frame_bytes(bytes);
        if pipe.lock().bytes + bytes > bound {
            return false;
        }

        let arrival = self.network.lock().arrival(from, to, lane, bytes);
        let Some(arrival) = arrival else {
            self.lose(&packet);
            return true;
        };

        let mut queue = pipe.lock();
        let last = &mut queue.last[lane as usize];
        let arrival = *last.insert(last.map_or(arrival, |last| last.max(arrival)));
        let position = queue.parcels.partition_point(|(due, ..)| *due <= arrival);
        queue.bytes += bytes;
        queue.parcels.insert(position, (arrival, bytes, packet));
        drop(queue);
        pipe.changed.notify_one();
        true
    }

    fn lose(&self, packet: &Packet) {
        let (Packet::Request { call, .. } | Packet::Reply { call, .. }) = *packet else { return };
        let pending = self.pending.clone();
        self.dialer.spawn(async move {
            sleep(LOSS_NOTICED_AFTER).await;
            pending.lose(call);
        });
    }

    /// Waits for the next packet; `None` once the connection is closed.
    async fn receive(&self, pipe: &Pipe) -> Option<Packet> {
        while !self.closed.load(Ordering::SeqCst) {
            let due = pipe.lock().parcels.front().map(|(due, ..)| *due);
            match due {
                None => pipe.changed.notified().await,
                Some(due) if Instant::now() < due => {
                    // A packet of the other lane may overtake this one.
                    let _ = timeout_at(due, pipe.changed.notified()).await;
                }
                Some(_) => {
                    let mut queue = pipe.lock();
                    let (_, bytes, packet) = queue.parcels.pop_front()?;
                    queue.bytes -= bytes;
                    return Some(packet);
                }
            }
        }
        None
    }

    async fn run_requests(self: Arc<Self>) {
        while let Some(packet) = self.receive(&self.requests).await {
            if self.network.lock().is_cut(self.dialer.host, self.dialed.host) {
                self.lose(&packet);
                continue;
            }
            self.hear(Direction::Dialed);
            match packet {
                Packet::Request { lane, call, request, until } => {
                    let bytes = request.body.len();
                    if !self.serving.begin(request.kind, bytes).await {
                        self.reply(lane, call, Response::Refused);
                    } else if !self.is_closed() {
                        let path = Arc::new(ReturnPath(self.clone(), lane));
                        let reply = Reply::new(path, call, bytes, until);
                        self.dialed.service.serve(self.caller, request, reply);
                    }
                }
                Packet::Ping { sent_at } => {
                    let pong = Packet::Pong { sent_at, wall: self.dialed.guard.wall() };
                    self.send(Direction::Dialer, Lane::Control, pong, 8, usize::MAX);
                }
                Packet::Reply { .. } | Packet::Pong { .. } => unreachable!("goes the other way"),
            }
        }
    }

    async fn run_responses(self: Arc<Self>) {
        while let Some(packet) = self.receive(&self.responses).await {
            if self.network.lock().is_cut(self.dialed.host, self.dialer.host) {
                self.lose(&packet);
                continue;
            }
            self.hear(Direction::Dialer);
            match packet {
                Packet::Reply { call, response } => self.pending.respond(call, response),
                Packet::Pong { sent_at, wall } => {
                    self.pending.record_activity();
                    let guard = &self.dialer.guard;
                    guard.sample(
                        self.dialed.node,
                        PingRound { sent_at, wall, received_at: guard.boot() },
                    );
                }
                Packet::Request { .. } | Packet::Ping { .. } => unreachable!("goes the other way"),
            }
        }
    }

    async fn run_pings(self: Arc<Self>) {
        let mut ticks = interval(TICK);
        while !self.is_closed() {
            ticks.tick().await;
            let ping = Packet::Ping { sent_at: self.dialer.guard.boot() };
            self.send(Direction::Dialed, Lane::Control, ping, 0, usize::MAX);
        }
    }

    fn reply(&self, lane: Lane, call: u64, response: Response) {
        let bytes = if let Response::Body(body) = &response { body.len() } else { 0 };
        let fits = bytes <= BODY_BYTES_MAX;
        let packet = Packet::Reply { call, response };
        if !fits || !self.send(Direction::Dialer, lane, packet, bytes, WAITING_BYTES_MAX) {
            let lost = Packet::Reply { call, response: Response::Lost };
            self.send(Direction::Dialer, lane, lost, 0, usize::MAX);
        }
    }

    /// Closes the connection, but keeps its seats for as long as TCP takes to notice a dead peer.
    pub(super) fn abandon(&self) {
        let seats = self.seats().take();
        tokio::spawn(async move {
            sleep(LOSS_NOTICED_AFTER).await;
            drop(seats);
        });
        self.close();
    }

    /// Fails pending calls and notifies the service. Packets in flight are lost.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.seats().take();
        self.pending.close();
        self.requests.changed.notify_one();
        self.responses.changed.notify_one();
        self.dialed.service.closed(self.caller);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }
}

impl Route for ReturnPath {
    fn respond(&self, call: u64, request_bytes: usize, response: Response) {
        let Self(connection, lane) = self;
        connection.serving.end(request_bytes);
        if !connection.is_closed() {
            connection.reply(*lane, call, response);
        }
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}
