//! Chooses a replica for each request, and fails over until a connection is ready.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use protocol::Millis;
use protocol::lease::send_window;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::backup::Deadlines;
use super::connection::Connection;
use super::dial::{ConnectError, race};
use super::failures::Failures;
use super::health::Reach;
use super::health_check;
use super::pool::Pool;
use super::replica::Replica;
use super::source::{Protection, Source};
use super::version::RequestKind;
use crate::config::process::upstream::UpstreamSettings;

/// How long a replica may take to connect before the next is tried as well.
const FAILOVER_DELAY: Duration = Duration::from_millis(750);

/// How long health checks must time out before a replica counts as frozen. Those of a server that
/// is busy or draining time out too, but not for long.
const FROZEN_AFTER: Duration = Duration::from_secs(10);

const FROZEN_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The replicas of one API. Clones share their state.
#[derive(Clone)]
pub(crate) struct Upstream {
    pub(super) replicas: Arc<[Arc<Replica>]>,
    pub(super) pool: Arc<Pool>,
    pub(super) failures: Arc<Failures>,
    /// The requests that this handle opens connections for.
    pub(super) kind: RequestKind,
    pub(super) source: Source,
    pub(super) protection: Protection,
    /// How long a request is kept out of the accept queue of a server that may only be busy.
    pub(super) accept_wait: Duration,
    /// Whether its route had already failed when this handle's request got its grant.
    pub(super) follows_failure: bool,
    /// Whether that request's own probe got 503. Only a request that may be refused has this flag.
    pub(super) has_failed_probe: Option<Arc<AtomicBool>>,
    /// Whether its request's timeout has been counted. Only a request that listens has this flag.
    pub(super) has_timed_out: Option<Arc<AtomicBool>>,
    /// The replica that had the previous attempt of this handle's request.
    avoided: Option<Arc<Replica>>,
    /// Whether that replica should get the next attempt too.
    stays: bool,
    /// How often each replica has lacked the request's journal or database; empty until one has.
    declined: Vec<u32>,
    /// Whether the request can run in only one database, which a backup may have as well.
    seeks_database: bool,
}

impl Upstream {
    /// Creates an upstream and starts its health checks, if it has any.
    pub(super) fn start(service: &str, settings: &UpstreamSettings, pool: &Arc<Pool>) -> Self {
        let replicas = (0..settings.all_urls().count()).map(|index| {
            let replica = Arc::new(Replica::new(service, index, settings));
            if let Some(check) = settings.health_check.clone() {
                let pool = Arc::downgrade(pool);
                tokio::spawn(health_check::run(
                    service.to_owned(),
                    check,
                    Arc::clone(&replica),
                    pool,
                ));
            }
            replica
        });
        Self {
            replicas: replicas.collect(),
            pool: Arc::clone(pool),
            failures: Arc::new(Failures::new(service)),
            kind: RequestKind::Plain,
            source: Source::default(),
            protection: Protection::Unprotected,
            accept_wait: pool.timeouts.connect * 4 / 5,
            follows_failure: false,
            has_failed_probe: None,
            has_timed_out: None,
            avoided: None,
            stays: false,
            declined: Vec::new(),
            seeks_database: false,
        }
    }

    /// A handle whose connections suit a request with these upstream headers.
    pub(crate) fn for_request(&self, headers: &HeaderMap) -> Self {
        Self { kind: RequestKind::of(headers), ..self.clone() }
    }

    /// Like [`Self::for_request`], from the headers of the client. Its offer of an upgrade is not
    /// forwarded with a protected request.
    pub(crate) fn for_protected(&self, headers: &HeaderMap) -> Self {
        Self { kind: RequestKind::of_body(headers), ..self.clone() }
    }

    /// Sets whose failures this handle's request counts as, and is judged by.
    pub(crate) fn with_source(self, source: Source, protection: Protection) -> Self {
        Self { source, protection, ..self }
    }

    /// The digest of the caller in this handle's source.
    pub(crate) fn caller(&self) -> u64 {
        self.source.caller()
    }

    /// Makes this handle connect early enough for its request to be sent under this lease.
    pub(crate) fn within_lease(self, lease: Millis) -> Self {
        Self { accept_wait: self.accept_wait.min(send_window(lease).to_std() / 2), ..self }
    }

    /// Resolves once the replica of `connection` has stopped responding to health checks, and
    /// another is healthy. That shows nothing about a request on the connection.
    pub(crate) fn frozen(
        &self,
        connection: &Connection,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (health, replicas) =
            (Arc::clone(&connection.replica.health), Arc::clone(&self.replicas));
        async move {
            let can_move = || replicas.iter().any(|replica| replica.health.is_healthy());
            sleep(FROZEN_AFTER).await;
            while !(health.is_silent_for(FROZEN_AFTER) && can_move()) {
                sleep(FROZEN_POLL_INTERVAL).await;
            }
        }
    }

    /// Makes this handle prefer every other healthy replica to that of `connection`.
    pub(crate) fn avoid(&mut self, connection: &Connection) {
        self.avoided = Some(Arc::clone(&connection.replica));
        self.stays = false;
    }

    /// Sends the next attempt to the replica of the previous one, if that accepts a connection.
    pub(crate) fn stay(&mut self) {
        self.stays = true;
    }

    /// Notes that the replica of the previous attempt cannot run this request, so that all others
    /// come first. Returns whether every replica that could have it has now declined.
    pub(crate) fn note_declined(&mut self) -> bool {
        self.declined.resize(self.replicas.len(), 0);
        let Some(replica) = &self.avoided else { return !self.declined.contains(&0) };
        self.declined[replica.index] += 1;
        if self.seeks_database {
            return !self.declined.contains(&0);
        }
        self.peers_of(replica).all(|peer| self.declined[peer.index] > 0)
    }

    /// Makes this handle treat backups like ordinary replicas. That is safe once its request has
    /// begun in a database, because every replica with another one declines it.
    pub(crate) fn seek_database(&mut self) {
        self.seeks_database = true;
    }

    /// Whether the previous attempt went to a backup in that search.
    pub(crate) fn has_searched_backup(&self) -> bool {
        self.seeks_database && self.avoided.as_ref().is_some_and(|replica| replica.is_backup)
    }

    /// A single replica with its own pool.
    #[cfg(test)]
    pub(crate) fn new(
        url: &http::Uri,
        tls: Option<&crate::net::tls::ClientTls>,
        clock: crate::store::BootClock,
    ) -> Self {
        let pool = Arc::new(Pool::new(Default::default(), 1024, 0, clock));
        Self::start("", &UpstreamSettings::single(url, tls), &pool)
    }

    /// Number of idle connections.
    #[cfg(test)]
    pub(crate) fn idle(&self) -> usize {
        self.pool.idle_count()
    }

    /// The hosts by which the replicas know themselves.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &HeaderValue> {
        self.replicas.iter().map(|replica| replica.rewrite.host())
    }

    /// The timeout for the response head of an unprotected request.
    pub(crate) fn response_timeout(&self) -> Duration {
        self.pool.timeouts.response
    }

    /// Reserves capacity for a WebSocket tunnel, if any is left.
    pub(crate) fn tunnel_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.pool.tunnels).try_acquire_owned().ok()
    }

    /// Returns a ready idle connection, or opens a new one.
    pub(crate) async fn connection(&self) -> Result<Box<Connection>, ConnectError> {
        self.check_out(false).await
    }

    /// A new connection.
    pub(crate) async fn fresh_connection(&self) -> Result<Box<Connection>, ConnectError> {
        self.check_out(true).await
    }

    pub(super) fn can_fail_over(&self) -> bool {
        self.replicas.len() > 1
    }

    /// How many connections the gateway may have to all its services.
    pub(crate) fn connections_max(&self) -> usize {
        self.pool.sockets_max
    }

    pub(super) fn ranked(&self) -> Vec<Arc<Replica>> {
        self.rank(self.replicas.to_vec())
    }

    /// Unhealthy and ejected replicas come last rather than never, because they may have recovered.
    pub(super) fn rank(&self, mut ranked: Vec<Arc<Replica>>) -> Vec<Arc<Replica>> {
        ranked.sort_by_cached_key(|replica| {
            let rank @ (fails_checks, ..) = replica.health.rank();
            let avoided = self.avoided.as_ref();
            let resend = avoided.map(|it| (!replica.health.is_healthy(), Arc::ptr_eq(it, replica)));
            (fails_checks, self.is_ejected(replica), resend, rank)
        });
        if let Some(previous) = &self.avoided {
            // The only replica with a request's database may be the one that has just failed.
            ranked.sort_by_key(|replica| {
                let is_chosen = self.stays && Arc::ptr_eq(previous, replica);
                (!is_chosen, self.declined.get(replica.index))
            });
        }
        if let [first, _, ..] = &ranked[..] {
            first.health.begin_trial(self.source, self.protection);
        }
        ranked
    }

    async fn check_out(&self, fresh: bool) -> Result<Box<Connection>, ConnectError> {
        let deadline = Instant::now() + self.pool.timeouts.connect;
        let permit = self.pool.checkout_permit(deadline).await?;
        if self.can_fail_over() {
            self.pool.remove_closed();
        }

        let deadlines = Deadlines { send_by: self.send_by(deadline), connect_by: deadline };
        let mut connection = if self.has_backups() && !self.seeks_database {
            Box::pin(self.connect_in_turns(fresh, deadlines)).await?
        } else {
            self.connect_to_any(&self.ranked(), fresh, deadlines).await?
        };
        connection.checkout = Some(permit);
        Ok(connection)
    }

    /// Tries the replicas in their order, until one has a connection ready.
    pub(super) async fn connect_to_any(
        &self,
        ranked: &[Arc<Replica>],
        fresh: bool,
        deadlines: Deadlines,
    ) -> Result<Box<Connection>, ConnectError> {
        let started = Instant::now();
        let attempt = |index: usize| self.connect(&ranked[index], fresh, deadlines);
        // Another replica gets its chance before a silent one is taken to be busy.
        let delay = FAILOVER_DELAY.min(self.accept_wait / 2);
        let result = race(ranked.len(), delay, deadlines.connect_by, attempt).await;
        let was_too_slow = |replica: &&Arc<Replica>| match &result {
            Ok(winner) => !Arc::ptr_eq(replica, &winner.replica),
            Err(error) => matches!(error, ConnectError::Timeout),
        };
        for replica in ranked.iter().take_while(was_too_slow) {
            // No effect if the attempt has already reported its own failure.
            replica.health.failed(started, &ConnectError::Timeout);
            if result.is_err() {
                replica.health.note_reach(Reach::Silent);
            }
        }
        result
    }

    /// When a request that must connect by `deadline` stops waiting outside the accept queue.
    pub(super) fn send_by(&self, deadline: Instant) -> Instant {
        deadline - (self.pool.timeouts.connect - self.accept_wait)
    }

    async fn connect(
        &self,
        replica: &Arc<Replica>,
        fresh: bool,
        Deadlines { send_by, connect_by: deadline }: Deadlines,
    ) -> Result<Box<Connection>, ConnectError> {
        let request = replica.health.begin();
        let fresh = fresh || (request.reconnect && self.can_fail_over());
        let idle = if fresh { None } else { self.pool.reuse(replica, self.kind).await };
        let is_new = idle.is_none();
        let result = match idle {
            Some(connection) => Ok(connection),
            // Boxed, so that reusing a connection does not copy the state of a TLS handshake.
            None if self.should_probe(replica) => {
                Box::pin(self.open_behind_probe(replica, send_by, deadline)).await
            }
            None => Box::pin(self.pool.open_accepted(replica, self.kind, send_by, deadline)).await,
        };
        match &result {
            Ok(_) if is_new => replica.health.note_reach(Reach::Connects),
            Ok(_) | Err(ConnectError::Exhausted) => {}
            Err(ConnectError::Timeout) => replica.health.note_reach(Reach::Silent),
            Err(_) => replica.health.note_reach(Reach::Refuses),
        }
        let mut connection = result.inspect_err(|error| match error {
            ConnectError::Exhausted => {}
            ConnectError::Connect(error) if error.kind() == ErrorKind::ConnectionRefused => {
                replica.health.refused();
                // A draining server waits for these before it exits.
                self.pool.close_idle(replica);
            }
            error => request.failed(error),
        })?;
        connection.request = Some(request);
        Ok(connection)
    }
}

#[cfg(test)]
mod tests;
