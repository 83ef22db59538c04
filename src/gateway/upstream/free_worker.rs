//! Holds a protected request back until gunicorn has a worker for it.
//!
//! When gunicorn exits, it resets the connections in its accept queue. A TCP proxy can do the same
//! to a request that it has forwarded, so only a request that was never written is certain not to
//! run. The gateway therefore queues two connections: a *probe*, which it closes for writing at
//! once, and then the request's, which stays empty. The worker that closes the probe accepts the
//! request's connection next, and only then is the request written.

use std::io;
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use http::Version;
use http::uri::Scheme;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::backlog::Server;
use super::replica::{Connected, Replica};
use super::source::Protection;
use super::{ConnectError, Connection, Upstream};
use crate::net::tls::Socket;

/// The probe's lead over the request's connection, so that a proxy keeps them in order.
const HEAD_START: Duration = Duration::from_millis(10);

/// How long a pair of connections waits before it is replaced. If a proxy has swapped them after
/// all, the empty one blocks a worker for that long.
const FIRST_ROUND: Duration = Duration::from_secs(1);

/// Each round is this many times longer, so that a request gets through a long queue too.
const ROUND_GROWTH: u32 = 4;

/// How long a request waits for its turn while the server has free workers.
const TURN_WAIT: Duration = Duration::from_millis(250);

/// A probe occupies a local port for a minute after its end. This rate uses under half of them.
const PROBES_PER_SECOND: NonZeroU32 = NonZeroU32::new(200).expect("it is not zero");
const PROBE_BURST: NonZeroU32 = NonZeroU32::new(1000).expect("it is not zero");

/// How often a waiting request checks that this process has kept running.
const TICK: Duration = Duration::from_millis(100);

/// A request that is not written within this time of a tick, or under its lease, stays unsent.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Paces the probes of one replica.
pub(super) struct ProbePacing {
    /// Keeps the two connections of a request next to each other in the queue.
    turn: Semaphore,
    /// How many probes have found no free worker.
    queued: AtomicUsize,
    rate: DefaultDirectRateLimiter,
}

pub(super) struct Probe {
    socket: Socket<TcpStream>,
    _permit: OwnedSemaphorePermit,
}

impl Default for ProbePacing {
    fn default() -> Self {
        let quota = Quota::per_second(PROBES_PER_SECOND).allow_burst(PROBE_BURST);
        Self {
            turn: Semaphore::new(1),
            queued: AtomicUsize::new(0),
            rate: RateLimiter::direct(quota),
        }
    }
}

impl ProbePacing {
    /// Waits for the turn, unless that would leave workers idle, as it does at a distant server.
    async fn take_turn(&self) -> Option<SemaphorePermit<'_>> {
        let mut turn = pin!(self.turn.acquire());
        loop {
            let queued = self.queued.load(Relaxed);
            match timeout(TURN_WAIT, &mut turn).await {
                Ok(turn) => return turn.ok(),
                Err(_) if self.queued.load(Relaxed) == queued => return None,
                Err(_) => {}
            }
        }
    }
}

impl Probe {
    /// Waits until the server closes the probe. A reset is an error.
    async fn closed(&mut self, replica: &Replica) -> io::Result<()> {
        let result = self.socket.read(&mut [0]).await;
        replica.backlog.closed_empty();
        result.map(drop)
    }
}

impl Upstream {
    /// Whether a new connection to `replica` should wait behind a probe.
    pub(super) fn should_probe(&self, replica: &Replica) -> bool {
        self.protection != Protection::Unprotected
            && replica.backlog.server() == Server::Gunicorn
            && replica.scheme() == Scheme::HTTP
            && replica.versions.choose(self.kind) == Version::HTTP_11
            && replica.probes.rate.check().is_ok()
    }

    /// Opens a connection, which has a probe unless a worker was free at once. The wait behind
    /// other requests ends at `send_by`.
    pub(super) async fn open_behind_probe(
        &self,
        replica: &Arc<Replica>,
        send_by: Instant,
        deadline: Instant,
    ) -> Result<Box<Connection>, ConnectError> {
        let _turn = timeout_at(send_by, replica.probes.take_turn()).await;
        // Requests that each waited for a second socket could block each other.
        if !self.pool.has_spare_sockets() {
            return self.pool.open(replica, self.kind, deadline).await;
        }

        let started = Instant::now();
        let Connected { mut socket, permit, .. } =
            replica.connect(&self.pool, Version::HTTP_11, deadline).await?;
        let round_trip = started.elapsed();
        socket.shutdown().await?;
        let mut probe = Probe { socket, _permit: permit };
        let is_queued = timeout(round_trip + HEAD_START, probe.closed(replica)).await.is_err();
        replica.probes.queued.fetch_add(usize::from(is_queued), Relaxed);
        let probe = is_queued.then(|| Box::new(probe));

        let mut connection = self.pool.open(replica, self.kind, deadline).await?;
        connection.probe = probe;
        Ok(connection)
    }

    /// Waits for the probe of `connection`, and returns the connection to write the request to.
    ///
    /// This wait replaces one in the server's queue, which no lease limits either. It therefore
    /// moves `limit`, the deadline for the first byte, for as long as this process keeps running.
    pub(super) async fn wait_for_worker(
        &self,
        connection: Box<Connection>,
        limit: &mut Duration,
    ) -> Result<Box<Connection>, ConnectError> {
        let mut waiting = pin!(self.follow_probes(connection));
        loop {
            let now = (self.pool.clock)();
            if now >= *limit {
                return Err(ConnectError::Timeout);
            }
            *limit = (*limit).max(now + PAUSE_MAX);
            if let Ok(result) = timeout(TICK, &mut waiting).await {
                return result;
            }
        }
    }

    async fn follow_probes(
        &self,
        mut connection: Box<Connection>,
    ) -> Result<Box<Connection>, ConnectError> {
        let replica = Arc::clone(&connection.replica);
        let checkout = connection.checkout.take();
        let gives_up_at = replica.backlog.silence_deadline();
        let mut round = FIRST_ROUND;

        while let Some(mut probe) = connection.probe.take() {
            let round_ends_at = gives_up_at.min(Instant::now() + round);
            let is_reset = match timeout_at(round_ends_at, probe.closed(&replica)).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => true,
                Err(_) if Instant::now() >= gives_up_at => break,
                Err(_) => false,
            };

            // After the probe's reset, that of the request's connection may still be on its way.
            drop((probe, connection));
            let deadline = Instant::now() + self.pool.timeouts.connect;
            connection = if is_reset {
                self.pool.open(&replica, self.kind, deadline).await?
            } else {
                self.open_behind_probe(&replica, self.send_by(deadline), deadline).await?
            };
            round *= ROUND_GROWTH;
        }
        connection.checkout = checkout;
        Ok(connection)
    }
}
