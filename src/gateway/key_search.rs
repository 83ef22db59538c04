//! Decides whether a request without a key header has a key in its `key_from` fields.

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;

use super::Gateway;
use super::classify::RouteAction;
use crate::config::RouteMatch;
use crate::net::body::buffer;
use crate::net::offload;
use crate::problem::Problem;
use crate::service::backend::ClaimStore;
use crate::service::field_key::may_be_in_body;

impl<B: ClaimStore> Gateway<B> {
    /// Refines `action`, which was chosen from the headers, and returns the unchanged body.
    ///
    /// # Errors
    ///
    /// If a body that may hold the key cannot be buffered. Forwarding it could execute a keyed
    /// request twice.
    pub(super) async fn search_key(
        &self,
        head: &Parts,
        mut body: Body,
        route: &RouteMatch<'_>,
        action: RouteAction,
    ) -> Result<(RouteAction, Body), Problem> {
        let fields = &route.settings.keys.client;
        if action != RouteAction::PassKeyless || fields.is_empty() {
            return Ok((action, body));
        }
        let memory = match self.verified_tenant(head).await {
            Some(tenant) => self.shared.resources.memory.for_tenant(&tenant),
            None => self.shared.resources.memory.for_unidentified(),
        };
        let mut content = Bytes::new();
        if fields.iter().any(|field| may_be_in_body(field, &head.headers)) {
            let limit = self.shared.settings.max_request_body.as_u64();
            content = buffer::read(body, limit, memory.for_new_work()).await?;
            body = Body::from(content.clone());
        }
        let request = self.decode(head, &content, &memory).await?;
        let (fields, limit) = (fields.clone(), route.operation.key_max);
        let bytes = request.content.body.len();
        let key = offload::run(bytes, move || request.field_key(&fields, limit));
        Ok((if key.await?.is_some() { RouteAction::Protect } else { action }, body))
    }
}
