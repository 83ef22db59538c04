//! The upstream connection pool.
//!
//! A request that may have been sent must never be resent. General-purpose pools retry on a dead
//! keep-alive connection, some *because* the request has an idempotency key. This pool sends each
//! request once and reports whether a failure definitely sent nothing.
//!
//! It uses HTTP/1.1 or HTTP/2 with optional TLS, and handles neither redirects nor cookies. An
//! upstream that fails certificate verification counts as unreachable.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use http::Version;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::backlog::Server;
use super::replica::{Connected, Replica};
use super::send_guard::GuardedSocket;
use super::sender::Sender;
use super::version::RequestKind;
use super::{ConnectError, Connection};
use crate::config::process::upstream::UpstreamTimeouts;
use crate::net::read_buffers;
use crate::net::resolver::reuse_deadline;
use crate::net::tls::Socket;
use crate::store::BootClock;

/// Maximum idle connections. Requests leave the cluster in batches, so a smaller pool would
/// close and reopen connections just when the gateway is busiest.
const IDLE_MAX: usize = 2048;

/// How many of the newest idle connections [`Pool::remove_closed`] checks.
const CHECKED_MAX: usize = 256;

/// For how long an idle connection of the request's own runtime is preferred to a newer one. No
/// server's keep-alive timeout is this short.
const LOCAL_IDLE_MAX: Duration = Duration::from_millis(20);

/// How long to wait for a pooled connection to be ready. Only a closing connection is not.
const READY_WAIT: Duration = Duration::from_millis(100);

/// The connections to all replicas of all upstreams.
pub(super) struct Pool {
    pub(super) timeouts: UpstreamTimeouts,
    pub(super) clock: BootClock,
    idle: Mutex<IdleList>,
    /// One permit per connection in use. Requests queue here before they look for an idle
    /// connection, so a waiting request reuses the connection that the previous one returned.
    checkouts: Arc<Semaphore>,
    /// One permit per open socket, whether it is in use, idle or still closing.
    sockets: Arc<Semaphore>,
    pub(super) sockets_max: usize,
    /// One permit per WebSocket tunnel.
    pub(super) tunnels: Arc<Semaphore>,
}

#[derive(Default)]
struct IdleList {
    /// Oldest first.
    entries: VecDeque<Idle>,
    /// Whether the sweep task is running. It exits when the list is empty.
    swept: bool,
}

struct Idle {
    connection: Box<Connection>,
    since: Instant,
    expires: Instant,
}

impl Pool {
    /// [`Connection::send`] checks its deadline against `clock`.
    pub(super) fn new(
        timeouts: UpstreamTimeouts,
        connections: usize,
        tunnels: usize,
        clock: BootClock,
    ) -> Self {
        let [checkouts, sockets, tunnels] =
            [connections, connections, tunnels].map(|permits| Arc::new(Semaphore::new(permits)));
        Self {
            timeouts,
            clock,
            idle: Mutex::default(),
            checkouts,
            sockets,
            sockets_max: connections,
            tunnels,
        }
    }

    pub(super) fn open_sockets(&self) -> usize {
        self.sockets_max - self.sockets.available_permits()
    }

    /// Whether more than half of the sockets are free.
    pub(super) fn has_spare_sockets(&self) -> bool {
        self.sockets.available_permits() > self.sockets_max.div_ceil(2)
    }

    pub(super) async fn checkout_permit(
        &self,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, ConnectError> {
        acquire(&self.checkouts, deadline).await
    }

    /// At the limit, closes the oldest idle connection, whichever replica it belongs to.
    pub(super) async fn socket_permit(
        &self,
        deadline: Instant,
    ) -> Result<OwnedSemaphorePermit, ConnectError> {
        if let Ok(permit) = Arc::clone(&self.sockets).try_acquire_owned() {
            return Ok(permit);
        }
        self.idle().entries.pop_front();
        acquire(&self.sockets, deadline).await
    }

    /// Opens a connection for a `kind` of request, with the other HTTP version if necessary.
    pub(super) async fn open(
        &self,
        replica: &Arc<Replica>,
        kind: RequestKind,
        deadline: Instant,
    ) -> Result<Box<Connection>, ConnectError> {
        let version = replica.versions.choose(kind);
        let result = self.open_with(replica, version, deadline).await;
        if !matches!(result, Err(ConnectError::WrongVersion(_))) {
            return result;
        }
        replica.versions.rejected(version);
        match replica.versions.choose(kind) {
            other if other != version => self.open_with(replica, other, deadline).await,
            _ => result,
        }
    }

    /// Like [`Self::open`], but also waits until the server has accepted, if it can show that.
    /// The wait for a server that may only be busy ends at `send_by`.
    pub(super) async fn open_accepted(
        &self,
        replica: &Arc<Replica>,
        kind: RequestKind,
        send_by: Instant,
        deadline: Instant,
    ) -> Result<Box<Connection>, ConnectError> {
        let mut connection = self.open(replica, kind, deadline).await?;
        // Connections that each waited for a second permit could block each other.
        if let Some(address) = connection.peer_if(Server::Uvicorn)
            && let Ok(permit) = self.sockets.try_acquire()
        {
            let accepted =
                replica.backlog.wait_until_accepted(address, connection, send_by).await?;
            drop(permit);
            connection = match accepted {
                Some(connection) => connection,
                None => self.open(replica, kind, deadline).await?,
            };
            connection.pooled = true;
        }
        Ok(connection)
    }

    async fn open_with(
        &self,
        replica: &Arc<Replica>,
        version: Version,
        deadline: Instant,
    ) -> Result<Box<Connection>, ConnectError> {
        let connected = replica.connect(self, version, deadline).await?;
        self.handshake(replica, version, connected).await
    }

    /// Starts HTTP on a new socket.
    pub(super) async fn handshake(
        &self,
        replica: &Arc<Replica>,
        version: Version,
        Connected { socket, address, permit }: Connected,
    ) -> Result<Box<Connection>, ConnectError> {
        let is_unverified = matches!(socket, Socket::Clear(_)) && version == Version::HTTP_11;
        let (mut wire, watch) = GuardedSocket::new(socket, version, self.clock.clone());
        let server_close = Some(wire.server_close());
        let socket = Arc::new(permit);
        let window = read_buffers::unread_bytes_max(self.open_sockets());
        let sender =
            Sender::handshake(wire, version, replica.scheme(), window, Arc::clone(&socket));
        // A connection that closes in silence shows nothing: the server may be starting.
        let sender = sender.await.map_err(|error| match watch.server_version() {
            Some(found) if found != version => ConnectError::WrongVersion(version),
            _ => ConnectError::Handshake(error),
        })?;
        Ok(Box::new(Connection {
            sender,
            replica: Arc::clone(replica),
            watch,
            runtime: Handle::current().id(),
            address,
            is_unverified,
            probe: None,
            pooled: false,
            server_close,
            first_host: None,
            close_watch: None,
            keep_alive: Duration::ZERO,
            reuse_until: reuse_deadline(&replica.host.name),
            socket,
            checkout: None,
            request: None,
        }))
    }

    /// Returns a ready idle connection to `replica`, if there is one.
    pub(super) async fn reuse(
        &self,
        replica: &Arc<Replica>,
        kind: RequestKind,
    ) -> Option<Box<Connection>> {
        if !replica.early_closes.allow_reuse() {
            return None;
        }
        let version = replica.versions.choose(kind);
        loop {
            let mut connection = self.take_idle(replica, version)?;
            if matches!(timeout(READY_WAIT, connection.sender.is_ready()).await, Ok(true)) {
                return Some(connection);
            }
            replica.backlog.closed_idle();
        }
    }

    /// Removes the idle connections that replicas have closed, and updates their health.
    pub(super) fn remove_closed(&self) {
        let entries = &mut self.idle().entries;
        for index in (0..entries.len()).rev().take(CHECKED_MAX) {
            let connection = &entries[index].connection;
            if connection.sender.is_closed() {
                connection.replica.health.closed_idle();
                connection.replica.backlog.closed_idle();
                entries.remove(index);
            }
        }
    }

    pub(super) fn close_idle(&self, replica: &Arc<Replica>) {
        self.idle().entries.retain(|idle| !Arc::ptr_eq(&idle.connection.replica, replica));
    }

    #[cfg(test)]
    pub(super) fn idle_count(&self) -> usize {
        self.idle().entries.len()
    }

    /// Takes the most recently used connection, which is the least likely to be stale. Among those
    /// that have only just become idle, it prefers one that needs no other thread.
    ///
    /// Any thread may take any connection. Otherwise, one would open a connection that a server
    /// with few workers cannot accept until it has closed another thread's idle one.
    fn take_idle(&self, replica: &Arc<Replica>, version: Version) -> Option<Box<Connection>> {
        let runtime = Handle::current().id();
        let (mut idle, now) = (self.idle(), Instant::now());
        let fits = |Idle { connection, expires, .. }: &Idle| {
            Arc::ptr_eq(&connection.replica, replica)
                && connection.sender.version() == version
                && now < *expires
        };

        let newest_first = idle.entries.iter().enumerate().rev();
        let mut fitting = newest_first.clone().filter(|(_, idle)| fits(idle));
        let local = newest_first
            .take_while(|(_, idle)| now - idle.since < LOCAL_IDLE_MAX)
            .find(|(_, idle)| idle.connection.runtime == runtime && fits(idle));
        let (index, _) = local.or_else(|| fitting.next())?;
        idle.entries.remove(index).map(|idle| idle.connection)
    }

    pub(super) fn check_in(self: &Arc<Self>, mut connection: Box<Connection>) {
        // Released only after the connection is in the pool, where the next request finds it.
        let _checkout = connection.checkout.take();
        connection.pooled = true;
        connection.probe = None;
        let mut idle = self.idle();
        if idle.entries.len() >= IDLE_MAX {
            idle.entries.pop_front();
        }
        let since = Instant::now();
        let idle_until = since + connection.keep_alive;
        let expires = connection.reuse_until.map_or(idle_until, |until| until.min(idle_until));
        idle.entries.push_back(Idle { connection, since, expires });
        if !std::mem::replace(&mut idle.swept, true) {
            tokio::spawn(sweep(Arc::downgrade(self)));
        }
    }

    /// Drops expired connections and returns the next expiry, if any.
    fn remove_expired(&self) -> Option<Instant> {
        let (mut idle, now) = (self.idle(), Instant::now());
        idle.entries.retain(|idle| now < idle.expires);
        idle.swept = !idle.entries.is_empty();
        idle.entries.iter().map(|idle| idle.expires).min()
    }

    fn idle(&self) -> MutexGuard<'_, IdleList> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn acquire(
    permits: &Arc<Semaphore>,
    deadline: Instant,
) -> Result<OwnedSemaphorePermit, ConnectError> {
    let permit = timeout_at(deadline, Arc::clone(permits).acquire_owned()).await;
    permit.ok().and_then(Result::ok).ok_or(ConnectError::Exhausted)
}

/// Closes expired idle connections until the pool is empty.
async fn sweep(pool: Weak<Pool>) {
    while let Some(next) = pool.upgrade().and_then(|pool| pool.remove_expired()) {
        tokio::time::sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests;
