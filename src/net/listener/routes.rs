//! What a listener passes its requests to.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tower::ServiceExt;

/// A shared request handler. Unlike a [`Router`], it can wrap another one without matching the path
/// and boxing the request again.
#[derive(Clone)]
pub(crate) struct Routes(Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>);

impl Routes {
    pub(crate) fn new(
        serve: impl Fn(Request) -> BoxFuture<'static, Response> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(serve))
    }

    pub(crate) fn call(&self, request: Request) -> BoxFuture<'static, Response> {
        (self.0)(request)
    }
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Self::new(move |request| router.clone().oneshot(request).map(|Ok(it)| it).boxed())
    }
}
