//! Ties admin requests to the audit log. A handler calls [`Call::audit`] before it changes
//! anything, and the [`complete`] layer derives the outcome from its response.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http::Method;
use tokio::runtime::Handle;

use super::{Call, Target, reason_of};
use crate::audit::{Ending, Entry, OpenEntry};
use crate::problem::{Code, Problem, Summary};
use crate::store::Store;

/// A request extension that holds the request's entry, if it gets one.
#[derive(Clone, Default)]
pub(super) struct Trail(Arc<OnceLock<OpenEntry>>);

impl Call<'_> {
    /// An entry for this admin's action. Fails if the reason is invalid.
    pub(super) fn entry(&self, action: &str, reason: Option<&str>) -> Result<Entry, Problem> {
        let entry = Entry::new(action, &self.admin.name, reason.map(reason_of).transpose()?);
        Ok(entry.user_id(self.admin.user_id()))
    }

    /// An entry for an action on a record. The caller checks the `reason`, because that of an
    /// approval also holds the requester's, and so may exceed the limit.
    pub(super) async fn record_entry(
        &self,
        backend: &Store,
        target: &Target<'_>,
        action: &str,
        reason: &str,
    ) -> Result<Entry, Problem> {
        let stored = backend.listed_name(&target.name, self.deadline).await?;
        let entry =
            Entry::new(action, &self.admin.name, Some(reason)).user_id(self.admin.user_id());
        Ok(entry.record(self.audit_log, &stored, &target.matched.name))
    }

    /// Commits the request's only entry. Nothing may be changed before this has succeeded.
    pub(super) async fn audit(&self, entry: Entry) -> Result<(), Problem> {
        self.keep(entry.begin(self.audit_log).await?);
        Ok(())
    }

    /// Like [`Self::audit`], for a repair that must work without the metadata group.
    pub(super) async fn audit_best_effort(&self, entry: Entry) {
        self.keep(entry.begin_best_effort(self.audit_log).await);
    }

    fn keep(&self, entry: OpenEntry) {
        let is_first = self.trail.0.set(entry).is_ok();
        debug_assert!(is_first, "a request has one entry");
    }
}

/// Runs a `POST` request to its end even if the client disconnects, and records its outcome.
pub(in crate::api) async fn complete(mut request: Request, next: Next) -> Response {
    if request.method() != Method::POST {
        return next.run(request).await;
    }
    let trail = Trail::default();
    request.extensions_mut().insert(trail.clone());
    let mut work = SpawnOnDrop(Some(Box::pin(async move {
        let response = next.run(request).await;
        if let Some(entry) = trail.0.get().cloned() {
            let marks = response.extensions();
            let ending = match marks.get::<Code>().zip(marks.get::<Summary>()) {
                Some((code, problem)) => Ending::of_problem(*code, &problem.detail),
                None => Ending::SUCCEEDED,
            };
            entry.finish(ending).await;
        }
        response
    })));
    let response = work.0.as_mut().expect("it was just set").await;
    work.0 = None;
    response
}

/// Spawning the work from the start would separate it from the request's access log entry.
struct SpawnOnDrop(Option<Pin<Box<dyn Future<Output = Response> + Send>>>);

impl Drop for SpawnOnDrop {
    fn drop(&mut self) {
        if let (Some(work), Ok(runtime)) = (self.0.take(), Handle::try_current())
            && !std::thread::panicking()
        {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::post;
    use futures_util::FutureExt;
    use tokio::sync::Barrier;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_continues_after_its_client_has_left() {
        let barrier = Arc::new(Barrier::new(2));
        let own = Arc::clone(&barrier);
        let handler = move || async move {
            own.wait().await;
            own.wait().await;
        };
        let router = axum::Router::new().route("/", post(handler));
        let router = router.route_layer(axum::middleware::from_fn(complete));
        let request = Request::post("/").body(Body::empty()).unwrap();
        assert!(router.oneshot(request).now_or_never().is_none());
        barrier.wait().await;
        tokio::time::timeout(std::time::Duration::from_secs(1), barrier.wait()).await.unwrap();
    }
}
