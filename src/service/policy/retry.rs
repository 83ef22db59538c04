//! Retries requests that raced with a policy change.
//!
//! A shard rejects a claim that was built under an outdated policy, or for a former record that has
//! ended. Nothing was sent upstream, so the request is served again. At worst, an earlier copy of
//! its own claim holds the key for a few more seconds.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::Extensions;
use http::request::Parts;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tower::ServiceExt;

use crate::problem::Code;

/// How long to wait for a policy change to become known. That normally takes under a second.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for a known change. It covers the rollback after a coordinator's failure.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(12);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Request extension that marks a retry.
#[derive(Clone, Copy)]
struct Retry;

/// Response extension that marks a response in which some part is `config-mismatch`.
#[derive(Clone, Copy)]
pub(crate) struct Outdated;

/// Whether the request was already served once and counted against its rate limit.
pub(crate) fn is_retry(extensions: &Extensions) -> bool {
    extensions.get::<Retry>().is_some()
}

/// A fully read request, which can be served again.
#[derive(Clone)]
pub(crate) struct BufferedRequest {
    head: Parts,
    body: Bytes,
}

impl BufferedRequest {
    pub(crate) fn new(head: Parts, body: Bytes) -> Self {
        Self { head, body }
    }

    pub(crate) fn into_parts(self) -> (Parts, Body) {
        (self.head, Body::from(self.body))
    }

    /// Returns the request to [`serve_again`] along with a `config-mismatch` response, which is
    /// only given if nothing was executed. Other responses are unchanged.
    pub(crate) fn attach_if_retryable(self, mut response: Response) -> Response {
        let marks = response.extensions_mut();
        if marks.get() == Some(&Code::ConfigMismatch) || marks.get::<Outdated>().is_some() {
            marks.insert(self);
        }
        response
    }
}

/// While the response carries its request, serves that with the newest router, until a timeout.
/// `is_changing` tells whether a policy change is in progress, which is then waited for.
pub(crate) async fn serve_again(
    mut current: watch::Receiver<Router>,
    is_changing: impl Fn() -> bool,
    mut response: Response,
) -> Response {
    let mut deadlines: Option<(Instant, Instant)> = None;
    loop {
        let Some(BufferedRequest { head, body }) = response.extensions_mut().remove() else {
            return response;
        };
        let now = Instant::now();
        match &mut deadlines {
            // The first retry is immediate, because a former record that ended needs no reload.
            None => deadlines = Some((now + RELOAD_TIMEOUT, now + CHANGE_TIMEOUT)),
            Some((deadline, _)) if now >= *deadline => return response,
            Some((deadline, latest)) => loop {
                match timeout(POLL_INTERVAL, current.changed()).await {
                    // The reload task has ended: the process is shutting down.
                    Ok(Err(_)) => return response,
                    Err(_) if is_changing() && Instant::now() < *latest => {
                        *deadline = (Instant::now() + RELOAD_TIMEOUT).min(*latest);
                    }
                    _ => break,
                }
            },
        }
        let mut request = Request::from_parts(head, Body::from(body));
        request.extensions_mut().insert(Retry);
        let router = current.borrow_and_update().clone();
        let Ok(next) = router.oneshot(request).await;
        response = next;
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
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
            BufferedRequest::new(head, body).attach_if_retryable(problem.into_response())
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
