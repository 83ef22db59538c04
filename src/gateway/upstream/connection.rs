//! One connection to an upstream: sends a request, and says what a failure proves about it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::header::{CONNECTION, HOST, TE, USER_AGENT};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use thiserror::Error;
use tokio::runtime;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::backlog::Server;
use super::free_worker::Probe;
use super::health::InFlight;
use super::replica::Replica;
use super::reply::Reply;
use super::reuse::{ClosingServer, is_repeatable, keep_alive};
use super::send_guard::SendGuard;
use super::sender::{Failure, Fault, Sender};
use super::version::RequestKind;
use super::{ConnectError, Upstream};
use crate::net::connection_auth::signs_in_connection;
use crate::net::listener::Tunnel;

/// A connection checked out for one request. It stays in its box, because each request would
/// otherwise copy it about twenty times.
pub(crate) struct Connection {
    pub(super) sender: Sender,
    pub(super) replica: Arc<Replica>,
    pub(super) watch: Arc<SendGuard>,
    /// The runtime that reads and writes its socket.
    pub(super) runtime: runtime::Id,
    /// Which of the replica's addresses it leads to.
    pub(super) address: SocketAddr,
    /// Whether no handshake has shown that the server serves the connection.
    pub(super) is_unverified: bool,
    /// The connection before this one in the accept queue, while the request must wait for it.
    pub(super) probe: Option<Box<Probe>>,
    /// Whether it has been idle, so that the server may have closed it.
    pub(super) pooled: bool,
    /// Resolves when the server closes it. It is taken at the end of the first response.
    pub(super) server_close: Option<oneshot::Receiver<()>>,
    /// The `Host` of its first request, for a test of reuse.
    pub(super) first_host: Option<HeaderValue>,
    /// The task that has taken `server_close`, until the second response.
    pub(super) close_watch: Option<AbortHandle>,
    /// How long it may stay idle after the current response.
    pub(super) keep_alive: Duration,
    /// When it stops getting requests, because the replica's name may have moved.
    pub(super) reuse_until: Option<Instant>,
    /// The socket's permit, which a tunnel takes over.
    pub(super) socket: Arc<OwnedSemaphorePermit>,
    /// `None` while the connection is idle.
    pub(super) checkout: Option<OwnedSemaphorePermit>,
    /// Present from checkout until the request is sent.
    pub(super) request: Option<InFlight>,
}

/// Why a request got no response.
#[derive(Debug, Error)]
pub(crate) enum SendError {
    /// The request was definitely not sent, or the server refused it unprocessed.
    #[error("the upstream connection failed before the request was sent: {source}")]
    Unsent {
        /// The request, if its body is still unread.
        request: Option<Box<Request<Body>>>,
        /// Whether a new connection may succeed: this one was reused or refused the request, or
        /// there are other replicas.
        pooled: bool,
        /// The underlying error.
        source: axum::Error,
    },
    /// The request may have been sent.
    #[error("no response from the upstream: {0}")]
    Lost(axum::Error),
    /// Like `Lost`, but a reused connection ended before any byte of the response. The server may
    /// have been closing it when the request arrived.
    #[error("the upstream closed a reused connection without a response: {0}")]
    LostOnReuse(axum::Error, ClosingServer),
}

impl Connection {
    /// Sends a request and waits for the response head. Nothing is sent unless the first byte is
    /// written before `limit` on the boot clock. The connection returns to the pool once the
    /// response body is fully read. A 101 response has a [`Tunnel`] extension instead.
    pub(crate) async fn send(
        mut self: Box<Self>,
        upstream: &Upstream,
        mut request: Request<Body>,
        mut limit: Option<Duration>,
    ) -> Result<Response<Reply>, SendError> {
        let in_flight = self.request.take().expect("the connection is checked out");
        if let (Some(_), Some(limit)) = (&self.probe, &mut limit) {
            self = match Box::pin(upstream.wait_for_worker(self, limit)).await {
                Ok(connection) => connection,
                Err(error) => {
                    let request = Some(Box::new(request));
                    let source = axum::Error::new(error);
                    return Err(SendError::Unsent { request, pooled: true, source });
                }
            };
            self.pooled = true;
        }
        let target = request.uri().clone();
        let host = request.headers().get(HOST).cloned();
        let is_repeatable = is_repeatable(&request);
        // The next request could be another caller's, and would be served as this one.
        let idle_max = match signs_in_connection(request.headers()) {
            true => Duration::ZERO,
            false => upstream.pool.timeouts.idle,
        };
        self.replica.rewrite.request(&mut request);
        self.watch.arm(limit);
        if upstream.kind == RequestKind::Grpc {
            // gRPC servers require it, to detect proxies that drop trailers.
            request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
            request.headers_mut().insert(CONNECTION, HeaderValue::from_static("te"));
        }
        if limit.is_some() && self.peer_if(Server::Gunicorn).is_some() {
            self.watch.reset_if_abandoned();
        }
        let Failure { source, fault } = match self.sender.send(request).await {
            Ok(mut response) => {
                self.watch.on_response();
                self.replica.backlog.observe(&response);
                in_flight.succeeded();
                self.note_reuse();
                self.keep_alive = keep_alive(&response).min(idle_max);
                self.replica.rewrite.response(response.headers_mut(), host.as_ref());
                self.first_host = host.filter(|_| self.server_close.is_some());
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    let mut tunnel = Tunnel::new(hyper::upgrade::on(&mut response));
                    tunnel.hold((self.checkout.take(), Arc::clone(&self.socket)));
                    response.extensions_mut().insert(tunnel);
                }
                let connection = (self, upstream.clone());
                return Ok(response.map(|body| Reply::new(body, connection, limit.is_some())));
            }
            Err(failure) => failure,
        };
        let is_refused = self.has_wrong_version() || matches!(fault, Fault::Refused);
        let pooled = is_refused || self.pooled || upstream.can_fail_over();
        let mut request = match fault {
            Fault::Returned(request) => Some(request),
            // The request may have been only buffered, which the send guard can tell.
            _ if is_refused || !self.watch.touched() => None,
            Fault::Client => return Err(SendError::Lost(source)),
            Fault::Closed if self.is_reused() && !self.watch.has_received() => {
                if !is_repeatable {
                    in_flight.failed(&source);
                }
                return Err(SendError::LostOnReuse(source, self.server(upstream)));
            }
            Fault::Closed | Fault::Reset | Fault::Refused => {
                in_flight.failed(&source);
                return Err(SendError::Lost(source));
            }
        };
        if is_refused || request.is_some() {
            self.replica.health.closed_idle();
        }
        if let Some(request) = &mut request {
            // Undo the rewrite, because the next replica applies its own.
            *request.uri_mut() = target;
            request.headers_mut().remove(HOST);
            request.headers_mut().extend(host.map(|host| (HOST, host)));
        }
        Err(SendError::Unsent { request, pooled, source })
    }

    /// Whether it has served a request before.
    pub(crate) fn is_reused(&self) -> bool {
        self.server_close.is_none()
    }

    /// A response on a reused connection shows that the server keeps its connections open.
    fn note_reuse(&mut self) {
        if let Some(watch) = self.close_watch.take() {
            watch.abort();
        }
        if self.is_reused() {
            self.replica.early_closes.served_again();
        }
    }

    /// Whether the server responds to a second request, which is one that has no effect.
    async fn answers_again(mut self: Box<Self>) -> bool {
        let mut request = Request::new(Body::empty());
        *request.method_mut() = Method::OPTIONS;
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("oncegate-reuse-check"));
        request.headers_mut().extend(self.first_host.take().map(|host| (HOST, host)));
        self.replica.rewrite.request(&mut request);
        self.watch.arm(None);
        self.sender.is_ready().await && self.sender.send(request).await.is_ok()
    }

    /// The server at its other end, to which a lost request may go again.
    pub(crate) fn server(&self, upstream: &Upstream) -> ClosingServer {
        ClosingServer {
            replica: Arc::clone(&self.replica),
            address: self.address,
            pool: Arc::clone(&upstream.pool),
            version: self.sender.version(),
        }
    }

    /// Whether its replica has responded lately, and has not failed since.
    pub(crate) fn is_known_up(&self) -> bool {
        self.replica.health.is_known_up()
    }

    pub(super) fn peer_if(&self, server: Server) -> Option<SocketAddr> {
        (self.is_unverified && self.replica.backlog.server() == server).then_some(self.address)
    }

    /// Checks whether an HTTP/2 server has answered HTTP/1.1, which it cannot have executed, and
    /// remembers that for the next connection.
    pub(super) fn has_wrong_version(&self) -> bool {
        let version = self.sender.version();
        let is_wrong =
            version == Version::HTTP_11 && self.watch.server_version() == Some(Version::HTTP_2);
        if is_wrong {
            tracing::warn!("{}", ConnectError::WrongVersion(version));
            self.replica.versions.rejected(version);
        }
        is_wrong
    }

    pub(super) fn return_to_pool(mut self: Box<Self>, upstream: &Upstream) {
        self.sender.end_request();
        if self.keep_alive.is_zero() {
            return;
        }
        if let Some(server_close) = self.server_close.take() {
            let closes = Arc::clone(&self.replica.early_closes);
            if !closes.allow_reuse() {
                self.checkout = None;
                closes.test(server_close, self.answers_again());
                return;
            }
            self.close_watch = Some(closes.watch(server_close, self.keep_alive));
        }

        let is_wanted = !upstream.can_fail_over() || self.replica.health.is_healthy();
        if is_wanted && !self.sender.is_closed() {
            upstream.pool.check_in(self);
        }
    }
}
