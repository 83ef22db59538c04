//! Tower middleware. The server applies the gateway's rules; this module relays its decisions.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use serde_json::{Value, json};
use tower::{Layer, Service};
use tracing::Instrument;

use crate::lease::Lease;
use crate::message::{self, Body};
use crate::protocol::{self, Claimed, Protocol};
use crate::{BoxError, Client, Error, unsent};

const JOURNAL: &str = "idempotency-journal";

type Caller = dyn Fn(&Parts) -> Option<String> + Send + Sync;
type ResponseFuture<E> = BoxFuture<'static, Result<Response<Body>, E>>;
/// One call of the inner service.
type Next<E> = Box<dyn FnOnce(Request<Body>) -> ResponseFuture<E> + Send>;

/// Executes `POST` and `PATCH` requests once per caller and idempotency key.
///
/// Handlers find the [`Grant`](crate::Grant) in the request's extensions, and release the key with
/// [`NothingSent`](crate::NothingSent). In axum, prefer the outermost router: inside nested ones,
/// routes that the policy does not list share their keys if their paths end alike.
#[derive(Clone)]
pub struct IdempotencyLayer {
    protocol: Protocol,
    caller: Arc<Caller>,
}

/// The service that [`IdempotencyLayer`] creates.
#[derive(Clone, Debug)]
pub struct Idempotency<S> {
    layer: IdempotencyLayer,
    inner: S,
}

impl IdempotencyLayer {
    /// `caller` returns the authenticated user's stable ID, or `None` for an anonymous request.
    /// Replays do not reach the inner service, so it must rely only on verified credentials.
    pub fn new(
        client: Client,
        caller: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        Self { protocol: Protocol { prefix: "/http", ..client.protocol }, caller: Arc::new(caller) }
    }

    async fn protect<E>(self, request: Request<Body>, next: Next<E>) -> Result<Response<Body>, E> {
        let (mut head, body) = request.into_parts();
        let Ok((content, body)) = message::describe(&head.headers, body).await else {
            return Ok(message::problem(StatusCode::BAD_REQUEST));
        };
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let name = json!({
            "caller": (self.caller)(&head),
            "method": head.method.as_str(),
            "target": message::latin1(target.as_bytes()),
        });
        let mut tag = DefaultHasher::new();
        match head.headers.get("idempotency-key") {
            Some(key) => key.hash(&mut tag),
            None => content["body_base64"].as_str().hash(&mut tag),
        }
        let mut request = protocol::Request::new(name, tag.finish());
        request.route_path = whole_path(&head).filter(|it| *it != head.uri.path()).map(Into::into);
        // Sent apart from the headers, so that the server also looks for a record without a host.
        request.authority =
            head.uri.host().filter(|_| !head.headers.contains_key(HOST)).map(Into::into);
        match self.protocol.claim(request, content).await {
            Ok(Claimed::Granted(lease, granted)) => {
                head.headers.extend(message::headers(&granted));
                set_journal(&mut head.headers, &granted);
                head.extensions.insert(lease.grant.clone());
                execute(lease, Request::from_parts(head, body), next).await
            }
            Ok(Claimed::Answered(decision)) if decision["state"] == "pass" => {
                set_journal(&mut head.headers, &decision);
                pass(next(Request::from_parts(head, body)), message::headers(&decision)).await
            }
            Ok(Claimed::Answered(decision)) => {
                Ok(respond(&decision, StatusCode::INTERNAL_SERVER_ERROR))
            }
            Err(error) => Ok(failure(&error, StatusCode::SERVICE_UNAVAILABLE)),
        }
    }
}

/// Replaces the journal header, which the client may have forged, with the cluster's.
fn set_journal(headers: &mut HeaderMap, decision: &Value) {
    headers.remove(JOURNAL);
    if let Some(journal) = decision["journal"].as_str().and_then(|it| it.parse().ok()) {
        headers.insert(JOURNAL, journal);
    }
}

/// After an attempt has begun, only its journal knows whether anything was sent.
fn is_unsent(response: &Response<Body>) -> bool {
    unsent::is_marked(response) && !response.headers().contains_key(JOURNAL)
}

/// The path before a nested router removed its prefix.
#[cfg(feature = "axum")]
fn whole_path(head: &Parts) -> Option<&str> {
    head.extensions.get::<axum::extract::OriginalUri>().map(|original| original.0.path())
}

#[cfg(not(feature = "axum"))]
fn whole_path(_: &Parts) -> Option<&str> {
    None
}

/// Protects a request in its own task, so that a client that disconnects does not cancel it.
fn detached<E: Send + 'static>(
    layer: IdempotencyLayer,
    request: Request<Body>,
    next: Next<E>,
) -> ResponseFuture<E> {
    let next: Next<E> =
        Box::new(move |request| next(request).map(|it| it.or_else(unsent::recover)).boxed());
    let in_flight = layer.protocol.in_flight.clone();
    let admitted = in_flight.track(layer.protect(request, next)).map(FutureExt::boxed);
    Box::pin(async move {
        let execution = match admitted {
            Ok(execution) => execution,
            Err(error) => return Ok(failure(&error, StatusCode::SERVICE_UNAVAILABLE)),
        };
        let result = tokio::spawn(execution.in_current_span()).await;
        result.unwrap_or_else(|_| Ok(message::problem(StatusCode::INTERNAL_SERVER_ERROR)))
    })
}

async fn pass<E>(response: ResponseFuture<E>, added: HeaderMap) -> Result<Response<Body>, E> {
    let mut response = response.await?;
    response.headers_mut().extend(added);
    Ok(response)
}

/// Calls the inner service and withholds its response until that is durable.
async fn execute<E>(
    lease: Box<Lease>,
    request: Request<Body>,
    next: Next<E>,
) -> Result<Response<Body>, E> {
    let mut description = Value::Null;
    let buffered = async {
        let response = next(request).await?;
        if is_unsent(&response) {
            return Ok(Some(response));
        }
        let (head, body) = response.into_parts();
        let Ok((content, body)) = message::describe(&head.headers, body).await else {
            return Ok(None);
        };
        description = content;
        description["status"] = head.status.as_u16().into();
        Ok::<_, E>(Some(Response::from_parts(head, body)))
    };
    let own = match AssertUnwindSafe(buffered).catch_unwind().await.unwrap_or(Ok(None)) {
        Ok(Some(response)) if is_unsent(&response) => {
            lease.release().await;
            return Ok(response);
        }
        own => own,
    };
    let decision = lease.complete(json!({ "response": description })).await;
    Ok(match (own?, decision) {
        (Some(mut own), Ok(decision)) if decision["state"] == "pass" => {
            *own.headers_mut() = message::headers(&decision);
            own
        }
        (_, Ok(decision)) => respond(&decision, StatusCode::GATEWAY_TIMEOUT),
        (_, Err(error)) => failure(&error, StatusCode::GATEWAY_TIMEOUT),
    })
}

fn respond(decision: &Value, fallback: StatusCode) -> Response<Body> {
    message::response(&decision["response"]).unwrap_or_else(|| message::problem(fallback))
}

fn failure(error: &Error, if_unavailable: StatusCode) -> Response<Body> {
    tracing::warn!(%error, "oncegate call failed");
    match error {
        Error::Unavailable(problem) => respond(&problem.document, if_unavailable),
        _ => message::problem(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

impl fmt::Debug for IdempotencyLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyLayer").finish_non_exhaustive()
    }
}

impl<S> Layer<S> for IdempotencyLayer {
    type Service = Idempotency<S>;

    fn layer(&self, inner: S) -> Self::Service {
        Idempotency { layer: self.clone(), inner }
    }
}

impl<S, In, Out> Service<Request<In>> for Idempotency<S>
where
    S: Service<Request<Body>, Response = Response<Out>> + Clone + Send + 'static,
    S::Error: Send,
    S::Future: Send,
    In: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = ResponseFuture<S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // Only the instance that was polled is known to be ready.
        let clone = self.inner.clone();
        let mut ready = std::mem::replace(&mut self.inner, clone);
        let next: Next<S::Error> = Box::new(move |request| {
            ready.call(request).map(|result| result.map(|it| it.map(message::boxed))).boxed()
        });
        let mut request = request.map(message::boxed);
        request.headers_mut().remove("idempotency-fence");
        request.headers_mut().remove("idempotency-attempt");
        if matches!(*request.method(), Method::POST | Method::PATCH) {
            return detached(self.layer.clone(), request, next);
        }
        request.headers_mut().remove(JOURNAL);
        let mut added = HeaderMap::new();
        let is_keyed = ["idempotency-key", "x-idempotency-key"]
            .into_iter()
            .any(|name| request.headers().contains_key(name));
        if is_keyed && matches!(*request.method(), Method::PUT | Method::DELETE) {
            added.insert("idempotency-status", HeaderValue::from_static("ignored"));
        }
        pass(next(request), added).boxed()
    }
}
