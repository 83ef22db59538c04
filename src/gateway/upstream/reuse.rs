//! What HTTP says about sending another request on a connection, and what a loss on one shows.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::header::CONNECTION;
use http::{HeaderName, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::backlog::Server;
use super::pool::Pool;
use super::replica::{Connected, Replica};
use super::{ConnectError, Connection};
use crate::gateway::headers::elements;

static KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// How long a process that has closed its connections may take to close its listener too.
const EXIT_TIME: Duration = Duration::from_millis(100);

/// The server that has closed a connection instead of responding.
pub(crate) struct ClosingServer {
    pub(super) replica: Arc<Replica>,
    pub(super) address: SocketAddr,
    pub(super) pool: Arc<Pool>,
    pub(super) version: Version,
}

impl ClosingServer {
    /// Whether it still accepts connections, and so has not crashed as a whole. Sends no request.
    pub(crate) async fn is_still_up(&self) -> bool {
        sleep(EXIT_TIME).await;
        let deadline = Instant::now() + self.pool.timeouts.connect;
        matches!(timeout_at(deadline, self.connect(deadline)).await, Ok(Ok(_)))
    }

    /// A new connection for the request that it has lost. No other server may get that request,
    /// because it may have crashed this one.
    pub(crate) async fn reconnect(&self) -> Result<Box<Connection>, ConnectError> {
        let deadline = Instant::now() + self.pool.timeouts.connect;
        let checkout = self.pool.checkout_permit(deadline).await?;
        let request = self.replica.health.begin();
        let opening = async {
            let connected = self.connect(deadline).await?;
            self.pool.handshake(&self.replica, self.version, connected).await
        };
        let opened = timeout_at(deadline, opening).await;

        let mut connection = opened.unwrap_or(Err(ConnectError::Timeout))?;
        connection.checkout = Some(checkout);
        connection.request = Some(request);
        Ok(connection)
    }

    async fn connect(&self, deadline: Instant) -> Result<Connected, ConnectError> {
        self.replica.connect_to(&[self.address], &self.pool, self.version, deadline).await
    }
}

impl std::fmt::Debug for ClosingServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClosingServer").field("replica", &self.replica.index).finish()
    }
}

/// Whether a request can be sent again after it may have arrived (RFC 9110, 9.2.2). A `PUT` or a
/// `DELETE` is left out, because APIs often give those an effect that must not happen twice.
pub(crate) fn is_repeatable(request: &Request<Body>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD) && request.body().is_end_stream()
}

/// How long the connection can safely stay idle after this response, according to the server.
pub(super) fn keep_alive<B>(response: &Response<B>) -> Duration {
    let headers = response.headers();
    // After an unhandled exception, uvicorn sends the error, logs it, and closes without notice.
    // It may run behind any `Server` name, and the application can choose another 5xx.
    let may_close = response.status() == StatusCode::INTERNAL_SERVER_ERROR
        || (response.status().is_server_error() && Server::of(response) == Some(Server::Uvicorn));
    // After an HTTP/1.0 response, hyper would downgrade the next request and omit a body of unknown
    // length.
    if response.version() == Version::HTTP_10
        || (response.version() == Version::HTTP_11 && may_close)
        || response.status().is_informational()
        || elements(headers, &CONNECTION).any(|option| option.eq_ignore_ascii_case(b"close"))
    {
        return Duration::ZERO;
    }
    let seconds = elements(headers, &KEEP_ALIVE)
        .find_map(|it| str::from_utf8(it.strip_prefix(b"timeout=")?).ok()?.parse().ok());
    seconds.map_or(Duration::MAX, |seconds| Duration::from_secs(seconds) / 2)
}
