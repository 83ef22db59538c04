//! The HTTP/1.1 and HTTP/2 listener, with optional TLS, used by the gateway and the API.
//!
//! It enforces all connection and header limits; body size limits belong to the handlers. Requests
//! pass [`crate::net::listener::validate`] before they reach the router. A handler panic fails only
//! its own request.

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::header::{CONNECTION, CONTENT_LENGTH, ORIGIN};
use http::request::Parts;
use http::{Extensions, Request, Version};
use hyper::body::Incoming;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{self, Sleep};

use crate::net::read_buffers;
use crate::net::rpc::ErrorFormat;
use crate::net::shutdown::Stop;
use crate::net::tls::{ServerFiles, ServerTls, TlsError};
use crate::problem::{self, Code, Problem};
use accept::{Accepted, accept, backlog, is_client_error};
use body_timeout::TimeoutBody;
pub(crate) use body_timeout::{BodyFault, StreamTimeout};
use detect::HttpVersion;
use handshake::{Connection, Tls, negotiate};
use handshake_queue::HandshakeQueue;
use linger::LingerBody;
pub(crate) use local_response::HeaderProbe;
pub(crate) use pinned::{GLOBAL_QUEUE_INTERVAL, PinnedThreads};
pub(crate) use routes::Routes;
pub(crate) use rules::ClientTimeouts;
use rules::Rules;
use slots::Slots;
pub(crate) use target_escape::escape_target;
pub(crate) use tunnel::Tunnel;

mod accept;
mod body_timeout;
mod detect;
mod framing;
mod handshake;
mod handshake_queue;
mod http1;
mod http1_io;
mod http2;
mod linger;
mod local_response;
mod parse_error;
mod pinned;
pub(crate) mod probe;
mod response_timeout;
mod routes;
mod rules;
mod slots;
mod target_escape;
#[cfg(test)]
mod tests;
mod tunnel;
mod unread;
pub(crate) mod validate;
mod write_timeout;

/// Maximum request head size: twice that of common servers, to allow cookies and signed headers.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of request headers.
const HEADERS_MAX: usize = 128;

/// Timeout for a request head, from its first byte. A head is usually one or two packets.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);

/// Default keep-alive timeout. It exceeds the 60 s of common load balancers, so that they close
/// first and no request is lost on a closing connection.
const IDLE_MAX: Duration = Duration::from_secs(75);

/// The usual maximum of a listener's connections. Further ones wait in the kernel backlog.
pub(crate) const CONNECTIONS_MAX: usize = 8192;

/// Delay after a failed `accept`, typically caused by file descriptor exhaustion.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// How long open connections accept requests after shutdown begins, since one may be in transit.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);

/// The problem detail for a request that parsers could interpret differently.
const AMBIGUOUS: &str = "ambiguous request: multiple or invalid length headers, a line that does \
    not end in CRLF, or a fragment in the target";

/// A listening socket and its optional TLS configuration.
#[derive(Debug)]
pub(crate) struct Port {
    listener: TcpListener,
    tls: Option<ServerTls>,
    connections_max: usize,
    rules: Rules,
    threads: PinnedThreads,
}

impl Port {
    /// Creates a TLS port that reloads `files` when they change.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub(crate) fn with_tls(listener: TcpListener, files: ServerFiles) -> Result<Self, TlsError> {
        Ok(Self { tls: Some(ServerTls::start(files)?), ..listener.into() })
    }

    /// Accepts every request that is safe to forward; see [`validate::check_proxied`].
    pub(crate) fn proxy(self, timeouts: ClientTimeouts) -> Self {
        Self { rules: Rules { proxy: true, timeouts }, ..self }
    }

    /// Sets the maximum number of open connections.
    pub(crate) fn limit_connections(self, connections_max: usize) -> Self {
        Self { connections_max, ..self }
    }

    /// Serves each HTTP/1.1 connection on one of `threads`.
    pub(crate) fn pin_to(self, threads: PinnedThreads) -> Self {
        Self { threads, ..self }
    }
}

/// Creates a plaintext port.
impl From<TcpListener> for Port {
    fn from(listener: TcpListener) -> Self {
        Self {
            listener,
            tls: None,
            connections_max: CONNECTIONS_MAX,
            rules: Rules::default(),
            threads: PinnedThreads::default(),
        }
    }
}

/// The peer of a connection, available as a request extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    /// The remote address.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub secure: bool,
    /// The DNS names (lowercased) and URIs in the verified client certificate, if any.
    pub names: Arc<[String]>,
}

impl Client {
    /// The verified certificate names of a request's client.
    pub(crate) fn names_in(extensions: &Extensions) -> &[String] {
        extensions.get::<Self>().map_or(&[], |client| &client.names)
    }
}

/// Serves `router` on `port` until `stop`, then lets running requests finish for at most `drain`.
///
/// Returns whether all of them finished.
pub(crate) async fn serve(
    port: impl Into<Port>,
    router: Router,
    stop: Stop,
    drain: Duration,
) -> bool {
    serve_routes(port.into(), router.into(), stop, drain).await
}

/// Like [`serve`], for any handler.
pub(crate) async fn serve_routes(
    port: Port,
    router: Routes,
    mut stop: Stop,
    drain: Duration,
) -> bool {
    let Port { listener, tls, connections_max, rules, threads } = port;
    write_timeout::limit_unsent_bytes(&listener);
    let mut slots = Slots::new(connections_max);
    let mut connections = JoinSet::new();
    let queue = HandshakeQueue::new(Handle::current().metrics().num_workers(), connections_max);
    if rules.proxy {
        slots.publish_usage();
    }
    if rules.proxy && tls.is_some() {
        queue.publish_usage();
    }
    let start = |connections: &mut JoinSet<()>, accepted: Accepted, stop: Stop| {
        let runtime = accepted.placement.runtime().clone();
        let tls = tls.as_ref().map(|tls| Tls { config: tls.config(), queue: Arc::clone(&queue) });
        connections.spawn_on(connection(accepted, tls, router.clone(), stop, rules), &runtime);
    };

    loop {
        // The gateway reads or refuses a request's body at once, but a worker's outcome may wait.
        if !rules.proxy
            && let Err(error) = read_buffers::limit_socket(&listener, slots.open())
        {
            tracing::debug!(%error, "cannot limit the receive buffers");
        }

        let accepted = tokio::select! {
            biased;
            () = stop.requested() => break,
            accepted = accept(&listener, &mut slots, &threads) => accepted,
        };
        // Reap finished connection tasks.
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok(accepted) => start(&mut connections, accepted, stop.clone()),
            // The client went away while it waited in the backlog.
            Err(error) if is_client_error(&error) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    for accepted in backlog(listener, &mut slots, &threads) {
        start(&mut connections, accepted, stop.clone());
    }
    let finish = async { while connections.join_next().await.is_some() {} };
    time::timeout(drain, finish).await.is_ok()
}

/// Resolves [`SHUTDOWN_GRACE`] after shutdown is requested.
async fn stopped(stop: &mut Stop) {
    stop.requested().await;
    time::sleep(SHUTDOWN_GRACE).await;
}

/// Negotiates the protocol and serves one connection.
async fn connection(
    accepted: Accepted,
    tls: Option<Tls>,
    router: Routes,
    mut stop: Stop,
    rules: Rules,
) {
    let Accepted { stream, address, slot, placement } = accepted;
    let needs_tls = tls.is_some();
    let negotiated = tokio::select! {
        negotiated = negotiate(stream, address, tls, rules.timeouts) => negotiated,
        () = stopped(&mut stop) => return,
    };
    let Connection { stream, version, client } = match negotiated {
        Ok(negotiated) => negotiated,
        Err(error) => {
            tracing::debug!(%error, "connection ended before its first request");
            return;
        }
    };
    let router = if needs_tls && !client.secure { tls_only(router) } else { router };
    let stop = slot.close_signal(stop, version);
    match version {
        HttpVersion::Http1 => http1::serve(stream, client, router, stop, rules).await,
        // One such connection may carry all the traffic, which a single thread could not serve
        // while it renews leases in time. The set aborts its task if this one is aborted.
        HttpVersion::Http2 => {
            let mut task = JoinSet::new();
            task.spawn_on(http2::serve(stream, client, router, stop, rules), placement.shared());
            task.join_next().await;
        }
    }
}

/// A router that rejects plaintext requests on a TLS port, with the CORS headers of `router`.
fn tls_only(router: Routes) -> Routes {
    let refuse = async |Extension(client), State(router), request: axum::extract::Request| {
        let response = HeaderProbe::reply(&request).unwrap_or_else(|| {
            let problem = Problem::invalid("this port requires TLS; use https");
            let problem = match request.version() {
                Version::HTTP_2 => problem,
                _ => problem.header(CONNECTION, HeaderValue::from_static("close")),
            };
            problem.into_response()
        });
        let origin = request.headers().get(ORIGIN).cloned();
        local_response::with_cors(&router, client, origin, response).await
    };
    Router::new().fallback(refuse).with_state(router).into()
}

/// Serves a request. RPC clients get errors in their own protocol.
///
/// The request is handed over before the future is built, so that the future stays small.
fn respond(
    router: &Routes,
    client: &Client,
    request: Request<Incoming>,
    ambiguous: bool,
    rules: &Rules,
) -> impl Future<Output = Response> + use<> {
    let format = ErrorFormat::of(request.headers());
    let origin = request.headers().get(ORIGIN).cloned();
    let cors = origin.map(|origin| Box::new((router.clone(), client.clone(), origin)));
    let routed = route(router, client, request, ambiguous, rules);
    async move {
        let handled = match routed {
            Ok(response) => AssertUnwindSafe(response).catch_unwind().await.map_err(|_| panicked()),
            Err(local) => Err(local),
        };
        let response = match (handled, cors.map(|cors| *cors)) {
            (Ok(response), _) => response,
            (Err(local), None) => *local,
            (Err(local), Some((router, client, origin))) => {
                Box::pin(local_response::with_cors(&router, client, Some(origin), *local)).await
            }
        };
        match format {
            Some(format) => format.apply(response),
            None => response,
        }
    }
}

/// Validates a request and passes it to the router. The error is the listener's own response.
fn route(
    router: &Routes,
    client: &Client,
    request: Request<Incoming>,
    ambiguous: bool,
    rules: &Rules,
) -> Result<BoxFuture<'static, Response>, Box<Response>> {
    let (mut head, body) = request.into_parts();
    let body = LingerBody::new(body, &head.headers);
    let refused = match ambiguous {
        true => Err(Problem::invalid(AMBIGUOUS)),
        false => check(&head, client.secure, rules),
    };
    if let Err(problem) = refused {
        let mut response = problem.into_response();
        if head.version != Version::HTTP_2 {
            // After an invalid head, the start of the next request is uncertain.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        return Err(Box::new(response));
    }
    let version = head.version;
    http2::unify(&mut head);
    if let Some(page) = problem::page(&head.method, head.uri.path()) {
        return Err(Box::new(page));
    }
    head.extensions.insert(client.clone());
    let body = TimeoutBody::new(body, version, rules.timeouts.body);
    let body = Body::new(body.with_stream_timeout(&mut head, rules.timeouts.websocket));
    Ok(router.call(Request::from_parts(head, body)))
}

fn panicked() -> Box<Response> {
    metrics::counter!(crate::telemetry::metrics::api::PANICS).increment(1);
    tracing::error!("a handler panicked");
    Box::new(Problem::new(Code::Internal, "internal server error").into_response())
}

/// Validates a request head and its size. hyper has already rejected oversized HTTP/1.1 heads.
fn check(head: &Parts, secure: bool, rules: &Rules) -> Result<(), Problem> {
    let bytes = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    if bytes.sum::<usize>() > HEAD_BYTES_MAX {
        let detail = format!("the request's header fields have more than {HEAD_BYTES_MAX} bytes");
        return Err(Problem::new(Code::HeadTooLarge, detail));
    }
    if head.headers.get_all(CONTENT_LENGTH).iter().nth(1).is_some() {
        return Err(Problem::invalid(AMBIGUOUS));
    }
    if head.headers.len() > rules.headers_max() {
        let detail = format!("the request has more than {} header fields", rules.headers_max());
        return Err(Problem::new(Code::HeadTooLarge, detail));
    }
    if rules.proxy { validate::check_proxied(head) } else { validate::check(head, secure) }
}

/// Starts the timer if necessary, and returns an error once it expires.
fn timed_out<T>(
    deadline: &mut Option<Pin<Box<Sleep>>>,
    after: Duration,
    cx: &mut Context<'_>,
    what: &'static str,
) -> Poll<io::Result<T>> {
    let sleep = deadline.get_or_insert_with(|| Box::pin(time::sleep(after)));
    ready!(sleep.as_mut().poll(cx));
    Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, what)))
}
