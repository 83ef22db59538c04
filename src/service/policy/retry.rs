//! Retries requests that raced with a policy change.
//!
//! A shard rejects a claim that was built under an outdated policy. Nothing was sent upstream, so
//! the request is served again under the next policy. At worst, an earlier copy of its own claim
//! holds the key for a few more seconds.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::Extensions;
use http::request::Parts;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tower::ServiceExt;

use crate::problem::Code;

/// How long to wait for the next policy. Processes normally reload within a second.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);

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
    head: Parts,
    body: Bytes,
}

impl BufferedRequest {
    pub(crate) fn new(head: Parts, body: Bytes) -> Self {
        Self { head, body }
    }

    /// Returns the request to [`serve`] along with a `config-mismatch` response, which is only
    /// given if nothing was executed. Other responses are unchanged.
    pub(crate) fn attach_if_retryable(self, mut response: Response) -> Response {
        if response.extensions().get() == Some(&Code::ConfigMismatch) {
            response.extensions_mut().insert(self);
        }
        response
    }
}

/// Serves a request with the newest router, and retries it after each reload until the timeout.
/// The last attempt needs no reload, because the policy change may have been aborted.
pub(crate) async fn serve(mut current: watch::Receiver<Router>, mut request: Request) -> Response {
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    let mut is_last = false;
    loop {
        let router = current.borrow_and_update().clone();
        let Ok(mut response) = router.oneshot(request).await;
        let retry = response.extensions_mut().remove().filter(|_| !is_last);
        let Some(BufferedRequest { head, body }) = retry else { return response };
        if matches!(timeout_at(deadline, current.changed()).await, Ok(Err(_))) {
            // The reload task has ended: the process is shutting down.
            return response;
        }
        is_last = Instant::now() >= deadline;
        request = Request::from_parts(head, Body::from(body));
        request.extensions_mut().insert(Retry);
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

    fn request() -> Request {
        Request::new(Body::from("paid"))
    }

    #[tokio::test(start_paused = true)]
    async fn an_outrun_request_is_served_whole_by_the_next_policy() {
        let (policies, current) = watch::channel(behind());
        let served = tokio::spawn(serve(current, request()));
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
    async fn where_no_policy_follows_its_client_is_told() {
        let (_policies, current) = watch::channel(behind());
        let begun = Instant::now();
        let response = serve(current, request()).await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(begun.elapsed(), RELOAD_TIMEOUT);
    }
}
