//! Sends the calls of forward auth to the API's replicas, if the policy gives only a path.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response, Uri};
use http_body_util::{BodyExt, Limited};

use super::upstream::{Reply, SendError, Upstream, Upstreams};
use crate::auth::tenant::AuthUpstream;
use crate::net::header_case::HeaderCase;
use crate::schemes::ClusterPolicy;

pub(super) struct ApiReplicas {
    pub(super) policy: Arc<ClusterPolicy>,
    pub(super) upstreams: Arc<Upstreams>,
}

impl AuthUpstream for ApiReplicas {
    fn get<'a>(
        &'a self,
        target: &'a Uri,
        headers: HeaderMap,
        case: HeaderCase,
        body_max: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, String>> {
        Box::pin(async move {
            let service = self.policy.services.select(target.path(), &headers);
            let upstream = self.upstreams.get(service).clone();
            let (head, body) = send(upstream, target, headers, case).await?.into_parts();

            let body = Limited::new(body, body_max).collect().await;
            let body = body.map_err(|error| format!("cannot read the response body: {error}"))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        })
    }
}

/// A `GET` is safe to repeat, so it gets a second chance: on another server only if it was unsent.
async fn send(
    mut upstream: Upstream,
    target: &Uri,
    headers: HeaderMap,
    case: HeaderCase,
) -> Result<Response<Reply>, String> {
    let request = || {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = target.clone();
        *request.headers_mut() = headers.clone();
        case.clone().apply(&mut request);
        request
    };

    let connection = upstream.connection().await.map_err(|error| error.to_string())?;
    upstream.avoid(&connection);
    let server = connection.server(&upstream);
    let connection = match connection.send(&upstream, request(), None).await {
        Ok(response) => return Ok(response),
        Err(SendError::Unsent { .. }) => upstream.fresh_connection().await,
        Err(SendError::Lost(_) | SendError::LostOnReuse(..)) => server.reconnect().await,
    };

    let connection = connection.map_err(|error| error.to_string())?;
    connection.send(&upstream, request(), None).await.map_err(|error| error.to_string())
}
