//! Sends requests over an established connection of either HTTP version.

use std::sync::Arc;

use axum::body::Body;
use http::uri::Scheme;
use http::{Request, Response, Version};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::sync::OwnedSemaphorePermit;

use super::http2;
use super::send_guard::GuardedSocket;
use crate::net::http1_sender::{Http1Error, Http1Sender, NoResponse};

/// Maximum size of a response head or of its trailers, matching common servers.
pub(super) const HEAD_BYTES_MAX: usize = 64 << 10;

/// Maximum number of response headers in HTTP/1.1.
const HEAD_LINES_MAX: usize = 1024;

/// Maximum buffer size per connection.
pub(super) const BUFFER_BYTES_MAX: usize = 128 << 10;

pub(super) enum Sender {
    Http1(Http1Sender<Body>),
    Http2(http2::Sender),
}

/// Why a request got no response.
pub(super) struct Failure {
    pub(super) source: axum::Error,
    pub(super) fault: Fault,
}

pub(super) enum Fault {
    /// The connection did not take the request.
    Returned(Box<Request<Body>>),
    /// The server has shown that it has not processed the request.
    Refused,
    /// The request body failed.
    Client,
    /// The connection failed.
    Closed,
    /// The stream failed.
    Reset,
}

impl Sender {
    /// `window` replaces the flow control window of HTTP/2. `permit` is held
    /// until the socket closes.
    pub(super) async fn handshake(
        socket: GuardedSocket,
        version: Version,
        scheme: Scheme,
        window: Option<u32>,
        permit: Arc<OwnedSemaphorePermit>,
    ) -> Result<Self, axum::Error> {
        if version == Version::HTTP_2 {
            let sender = http2::Sender::handshake(socket, scheme, window, permit).await;
            return sender.map(Self::Http2).map_err(axum::Error::new);
        }
        let (requests, connection) = http1::Builder::new()
            // nginx sends a value on two lines if its configuration has it so (RFC 9112, 5.2).
            .allow_obsolete_multiline_headers_in_responses(true)
            .max_headers(HEAD_LINES_MAX)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(axum::Error::new)?;
        let mut sender = Http1Sender::spawn(requests, async move {
            // Any in-flight request receives this error too.
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "a connection to the upstream ended");
            }
            drop(permit);
        });
        sender.ready().await.map_err(axum::Error::new)?;
        Ok(Self::Http1(sender))
    }

    pub(super) fn version(&self) -> Version {
        match self {
            Self::Http1(_) => Version::HTTP_11,
            Self::Http2(_) => Version::HTTP_2,
        }
    }

    pub(super) async fn is_ready(&mut self) -> bool {
        match self {
            Self::Http1(sender) => sender.ready().await.is_ok(),
            Self::Http2(sender) => sender.is_ready().await,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }

    /// Called when the response has ended.
    pub(super) fn end_request(&mut self) {
        if let Self::Http2(sender) = self {
            sender.end_request();
        }
    }

    /// Sends a request in its HTTP/1.1 form, and waits for the response head.
    pub(super) async fn send(&mut self, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let NoResponse { error, unsent } = match self {
            // Boxed to keep the future of HTTP/1.1 requests small.
            Self::Http2(sender) => return Box::pin(sender.send(request)).await,
            Self::Http1(sender) => match sender.send(request).await {
                Ok(response) => return Ok(response.map(Body::new)),
                Err(failure) => failure,
            },
        };
        let fault = match (unsent, &error) {
            (Some(request), _) => Fault::Returned(request),
            (None, Http1Error::Hyper(error)) if error.is_user() => Fault::Client,
            (None, _) => Fault::Closed,
        };
        Err(Failure { source: axum::Error::new(error), fault })
    }
}
