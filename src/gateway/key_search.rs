//! Decides whether a request without a key header has a key in its `key_from` fields.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http_body::Body as _;

use super::classify::RouteAction;
use super::{Gateway, upload};
use crate::config::{Field, RouteMatch};
use crate::net::body::buffer;
use crate::net::offload;
use crate::problem::Problem;
use crate::service::field_key::may_be_in_body;
use crate::service::graphql;

impl Gateway {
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
        let limit = self.shared.settings.max_request_body.as_u64();
        let in_body = |field: &Field| may_be_in_body(field, route.settings, &head.headers);
        let mut content = (!fields.iter().any(in_body)).then(Bytes::new);
        if route.settings.graphql
            && content.is_none()
            && graphql::is_upload(&head.headers)
            && !fields.iter().any(|field| matches!(field, Field::Form(_)))
            && body.size_hint().upper().is_none_or(|length| length > limit)
        {
            let reservation = memory.for_new_work();
            (content, body) = upload::leading_operations(&head.headers, body, reservation).await?;
        }
        let (content, body) = match content {
            Some(content) => (content, body),
            None => {
                let content = buffer::read(body, limit, memory.for_new_work()).await?;
                (content.clone(), Body::from(content))
            }
        };
        let request = self.decode(head, &content, &memory).await?;
        let policy = Arc::clone(&self.shared.policy);
        let key = offload::run(request.content.body.len(), move || {
            let settings = request.route(&policy).settings;
            request.field_key(settings, settings.key_max)
        });
        Ok((if key.await?.is_some() { RouteAction::Protect } else { action }, body))
    }
}
