//! Retries requests that raced with a policy change.
//!
//! A shard rejects a claim that was built under an outdated policy. A request can also find that
//! its record has just gone, which it signals with [`ServeAgain`]. Nothing was sent upstream in
//! either case, so the request is served again. At worst, an earlier copy of its own claim holds
//! the key for a few more seconds.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::Extensions;
use http::request::Parts;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tower::ServiceExt;

use crate::problem::{Code, ServeAgain};

/// How long to wait for a policy change to become known. That normally takes under a second.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a known change. It covers the rollback after a coordinator's failure.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(12);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Request extension that marks a retry.
#[derive(Clone, Copy)]
struct Retry;

/// Whether the request was already served once and counted against its rate limit.
pub(crate) fn is_retry(extensions: &Extensions) -> bool {
    extensions.get::<Retry>().is_some()
}

/// A fully read request, which can be served again.
#[derive(Clone)]
pub(crate) struct BufferedRequest {
    head: Arc<Parts>,
    body: Bytes,
}

impl BufferedRequest {
    pub(crate) fn new(head: impl Into<Arc<Parts>>, body: Bytes) -> Self {
        Self { head: head.into(), body }
    }

    pub(crate) fn into_parts(self) -> (Parts, Body) {
        (Arc::unwrap_or_clone(self.head), Body::from(self.body))
    }

    /// Retries after [`ServeAgain`] or `config-mismatch`. Both show that nothing was executed.
    pub(crate) fn retry_if_outdated(self, response: Response) -> Handled {
        let marks = response.extensions();
        match marks.get() == Some(&Code::ConfigMismatch) || marks.get::<ServeAgain>().is_some() {
            true => Handled::Retry { request: Box::new(self), fallback: response },
            false => Handled::Respond(response),
        }
    }
}

/// What follows an attempt to serve a request under one policy.
pub(crate) enum Handled {
    Respond(Response),
    /// Serve `request` under the newest policy. The client gets `fallback` if time runs out.
    Retry {
        request: Box<BufferedRequest>,
        fallback: Response,
    },
}

impl Handled {
    /// The response that the client gets unless a retry replaces it.
    pub(crate) fn response_mut(&mut self) -> &mut Response {
        let (Self::Respond(response) | Self::Retry { fallback: response, .. }) = self;
        response
    }

    /// Reverses [`IntoResponse`].
    fn from_router(mut response: Response) -> Self {
        match response.extensions_mut().remove() {
            Some(request) => Self::Retry { request, fallback: response },
            None => Self::Respond(response),
        }
    }
}

/// A [`Router`] can only return a response, so a retry crosses it as an extension.
impl IntoResponse for Handled {
    fn into_response(self) -> Response {
        match self {
            Self::Respond(response) => response,
            Self::Retry { request, fallback } => (Extension(request), fallback).into_response(),
        }
    }
}

/// Follows each [`Handled::Retry`] with the newest router, until a timeout.
/// `is_changing` tells whether a policy change is in progress, which is then waited for.
pub(crate) async fn serve_again(
    mut current: watch::Receiver<Router>,
    is_changing: impl Fn() -> bool,
    mut response: Response,
) -> Response {
    let mut deadlines: Option<(Instant, Instant)> = None;
    loop {
        let (request, fallback) = match Handled::from_router(response) {
            Handled::Respond(response) => return response,
            Handled::Retry { request, fallback } => (request, fallback),
        };
        let now = Instant::now();
        match &mut deadlines {
            // The first retry is immediate, because a former record that ended needs no reload.
            None => deadlines = Some((now + RELOAD_TIMEOUT, now + CHANGE_TIMEOUT)),
            Some((deadline, _)) if now >= *deadline => return fallback,
            Some((deadline, latest)) => loop {
                match timeout(POLL_INTERVAL, current.changed()).await {
                    // The reload task has ended: the process is shutting down.
                    Ok(Err(_)) => return fallback,
                    Err(_) if is_changing() && Instant::now() < *latest => {
                        *deadline = (Instant::now() + RELOAD_TIMEOUT).min(*latest);
                    }
                    _ => break,
                }
            },
        }
        let (head, body) = request.into_parts();
        let mut request = Request::from_parts(head, body);
        request.extensions_mut().insert(Retry);
        let router = current.borrow_and_update().clone();
        let Ok(next) = router.oneshot(request).await;
        response = next;
    }
}

#[cfg(test)]
mod tests {

    use http::StatusCode;
    use http_body_util::BodyExt;

    use super::*;
    use crate::problem::Problem;

    /// A router whose policy is older than the shard's.
    fn behind() -> Router {
        Router::new().fallback(|request: Request| async {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let problem = Problem::new(Code::ConfigMismatch, "behind");
            BufferedRequest::new(head, body).retry_if_outdated(problem.into_response())
        })
    }

    async fn rejected() -> Response {
        behind().oneshot(Request::new(Body::from("paid"))).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_outrun_request_is_served_whole_by_the_next_policy() {
        let (policies, current) = watch::channel(behind());
        let served = tokio::spawn(serve_again(current, || false, rejected().await));
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop(policies.send_replace(behind()));
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!served.is_finished());
        drop(policies.send_replace(Router::new().fallback(|body: String| async { body })));
        let response = served.await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "paid");
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_longer_while_a_change_is_in_progress() {
        for (is_changing, wait) in [(false, RELOAD_TIMEOUT), (true, CHANGE_TIMEOUT)] {
            let (_policies, current) = watch::channel(behind());
            let started = Instant::now();
            let response = serve_again(current, || is_changing, rejected().await).await;
            assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(started.elapsed(), wait);
        }
    }
}
