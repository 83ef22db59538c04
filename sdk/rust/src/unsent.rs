//! Turns a handler's [`NothingSent`] into a response that the middleware recognizes.

use std::any::Any;

use http::header::RETRY_AFTER;
use http::{HeaderValue, Response, StatusCode};

use crate::{Body, BoxError, NothingSent};

/// The extension that marks the response.
#[derive(Clone)]
struct Marker;

/// The response that releases the key, also in a gateway in front of the middleware.
fn response<B: Default>(cause: &NothingSent) -> Response<B> {
    tracing::warn!(%cause, "the handler sent nothing");
    let mut response = Response::new(B::default());
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(RETRY_AFTER, 1.into());
    response.headers_mut().insert("idempotency-outcome", HeaderValue::from_static("retryable"));
    response.extensions_mut().insert(Marker);
    response
}

pub(crate) fn is_marked(response: &Response<Body>) -> bool {
    response.extensions().get::<Marker>().is_some()
}

/// Replaces a service's error with that response, if it is a plain or boxed [`NothingSent`].
pub(crate) fn recover<E: 'static>(error: E) -> Result<Response<Body>, E> {
    let any: &dyn Any = &error;
    let cause = any.downcast_ref().or_else(|| any.downcast_ref::<BoxError>()?.downcast_ref());
    cause.map(response).ok_or(error)
}

#[cfg(feature = "axum")]
impl axum::response::IntoResponse for NothingSent {
    fn into_response(self) -> axum::response::Response {
        response(&self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    #[test]
    fn only_the_services_own_nothing_sent_is_recovered() {
        let unsent = || NothingSent("refused".into());
        assert!(is_marked(&recover(unsent()).unwrap()));
        assert!(is_marked(&recover(BoxError::from(unsent())).unwrap()));
        assert!(recover(BoxError::from(Error::NothingSent(unsent().into()))).is_err());
    }
}
