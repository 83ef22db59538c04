//! Tracks the protected requests whose clients are waiting, so that a shutdown can wait for them.

use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use axum::body::Body;
use axum::response::Response;
use http_body::Body as _;
use http_body_util::BodyExt;

#[derive(Default)]
pub(crate) struct OpenRequests(Mutex<Cohorts>);

/// Each request holds a reference to its cohort.
#[derive(Default)]
struct Cohorts {
    current: Arc<()>,
    earlier: Weak<()>,
}

/// Counts a request as open until it is dropped.
pub(super) struct OpenRequest(Arc<()>);

impl OpenRequests {
    pub(super) fn begin(&self) -> OpenRequest {
        OpenRequest(Arc::clone(&self.lock().current))
    }

    /// Sets the requests that are open now apart from later ones. Call it once.
    pub(crate) fn set_apart(&self) {
        let mut cohorts = self.lock();
        cohorts.earlier = Arc::downgrade(&take(&mut cohorts.current));
    }

    /// Whether a request from before [`Self::set_apart`] is open.
    pub(crate) fn has_earlier(&self) -> bool {
        self.lock().earlier.strong_count() > 0
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_earlier() && Arc::strong_count(&self.lock().current) == 1
    }

    fn lock(&self) -> MutexGuard<'_, Cohorts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenRequest {
    /// Keeps the request open for as long as its response is streamed.
    pub(super) fn end_with(self, response: &mut Response) {
        let body = response.body_mut();
        if body.size_hint().exact().is_none() {
            let Self(cohort) = self;
            *body = Body::new(take(body).inspect_frame(move |_| {
                let _held = &cohort;
            }));
        }
    }
}
