//! Ends subscriptions to server-sent events on demand. Their clients reconnect by themselves.

use axum::body::Body;
use futures_util::{FutureExt, StreamExt};
use http::Method;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyStream, StreamBody};
use tokio::sync::watch;

use crate::net::listener::Routes;

#[derive(Default)]
pub(super) struct EventStreams(watch::Sender<bool>);

impl EventStreams {
    /// Tracks the event streams with which `gateway` responds to `GET` requests.
    pub(super) fn wrap(&self, gateway: Routes) -> Routes {
        let stopped = self.0.clone();
        Routes::new(move |request| {
            if request.method() != Method::GET {
                return gateway.call(request);
            }
            let mut stopped = stopped.subscribe();
            let response = gateway.call(request).map(move |response| {
                let media_type = response.headers().get(CONTENT_TYPE);
                if !media_type
                    .is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
                {
                    return response;
                }
                // A client discards an event that the end of the stream cuts short.
                let stop = async move { drop(stopped.wait_for(|is_stopped| *is_stopped).await) };
                response
                    .map(|body| Body::new(StreamBody::new(BodyStream::new(body).take_until(stop))))
            });
            response.boxed()
        })
    }

    pub(super) fn stop(&self) {
        self.0.send_replace(true);
    }
}
