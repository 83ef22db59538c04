//! Supplies the body and the caller of a request that the gateway sends upstream.

use std::mem::take;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http_body::Body as _;

use super::Gateway;
use super::decision::{BodyFacts, Routed};
use super::prepare::{Admitted, Source};
use super::stored_request::Original;
use crate::admission::{BodyMemory, InFlight, Reservation};
use crate::auth::tenant::Identity;
use crate::config::process::REQUEST_BODY_MAX;
use crate::net::body::decompress::TooLarge;
use crate::net::offload;
use crate::problem::{Code, Problem};
use crate::protocols::{Extent, grpc};
use crate::request::input::HttpRequest;
use crate::request::naming::{FormerHeader, former_header, former_input, has_former_key};

/// A request from a client, or from the record that has stored it.
pub(super) struct Proxied<'a> {
    gateway: &'a Gateway,
    sender: Sender<'a>,
    /// The whole body, until the request is protected.
    pub(super) body: Body,
    /// The size limit of that body, from then on.
    pub(super) limit: Option<u64>,
    /// What the request holds once its body is buffered.
    pub(super) reserved: Option<Reserved>,
}

/// Where a request comes from.
#[derive(Clone, Copy)]
pub(super) enum Sender<'a> {
    /// A client, whose request counts in its rate limit and in the advice.
    Client,
    /// A client whose request has been counted already.
    Again,
    /// The request's record.
    Record(&'a Original),
}

/// A buffered body, and the resources to execute its request.
pub(super) struct Reserved {
    pub(super) body: Bytes,
    pub(super) slot: InFlight,
    pub(super) memory: BodyMemory,
    /// Room for the response.
    pub(super) response: Reservation,
}

impl<'a> Proxied<'a> {
    pub(super) fn new(gateway: &'a Gateway, sender: Sender<'a>, body: Body) -> Self {
        Self { gateway, sender, body, limit: None, reserved: None }
    }
}

impl Source for Proxied<'_> {
    async fn peek(&mut self, request: &Routed<'_>, extent: Extent) -> Result<BodyFacts, Problem> {
        self.gateway.read_body(request.head, &mut self.body, request.route, extent).await
    }

    async fn peek_former(&mut self, request: &Routed<'_>) -> Result<Option<HttpRequest>, Problem> {
        let Routed { policy, route, head, .. } = *request;
        let without_body = HttpRequest::of_head(head);
        let Some(input) = former_input(policy, &without_body) else { return Ok(None) };
        let header = former_header(policy, &without_body);
        let limit = match header {
            Some(FormerHeader::NeedsBody) => self.gateway.former_body_limit(),
            _ => self.gateway.shared.settings.max_request_body.as_u64(),
        };

        // This gateway's limit says nothing about the gateway that took the first attempt.
        let fits_no_gateway = self.body.size_hint().lower() > REQUEST_BODY_MAX.as_u64();
        let read = self.gateway.read_former_input(head, take(&mut self.body), route, input, limit);
        let (request, unread) = read.await?;
        self.body = unread;
        let request = match (request, header) {
            (Some(request), _) => request,
            (None, Some(FormerHeader::NamesRecord)) => without_body,
            (None, Some(FormerHeader::NeedsBody)) if !fits_no_gateway => {
                return Err(TooLarge { limit }.into());
            }
            (None, _) => return Ok(None),
        };

        // A request without a key must not wait for its authentication.
        let policy = Arc::clone(&self.gateway.shared.policy);
        let bytes = request.content.body.len();
        Ok(offload::run(bytes, move || has_former_key(&policy, &request).then_some(request)).await)
    }

    async fn read(&mut self, request: &Routed<'_>, of: &Admitted) -> Result<HttpRequest, Problem> {
        let Routed { route, head, .. } = *request;
        let gateway = self.gateway;
        if matches!(self.sender, Sender::Client) {
            gateway.advisor(route, head).received(&head.headers);
        }
        let limit = match of.only_existing {
            true => gateway.former_body_limit(),
            false => gateway.body_limit(head, route.settings),
        };
        self.limit = Some(limit);

        let holder = gateway.holder(&of.caller, route);
        let memory = gateway.shared.resources.memory.for_holder(holder.clone());
        let reserve = |body| gateway.reserve(&holder, &memory, body, limit, route.settings);
        let reserved = grpc::buffer_unless_open(head, take(&mut self.body), reserve);
        let (body, slot, response) = reserved.await?;
        let reserved = self.reserved.insert(Reserved { body, slot, memory, response });

        // Any gateway may have to resend a stored request, and must be able to decompress it.
        let limit = match route.settings.resume_for() {
            Some(_) if !of.only_existing => gateway.shared.settings.max_request_body.as_u64(),
            _ => limit,
        };
        gateway.decode(head, &reserved.body, limit, &reserved.memory).await
    }

    async fn identify(&mut self, request: &Routed<'_>) -> Result<Identity, Problem> {
        let identified = self.gateway.identity(request.head, request.route).await;
        let Sender::Record(original) = self.sender else { return identified };

        // With `resume_auth = "first_attempt"`, a stored token need not still be valid.
        let keeps_identity = request.route.settings.resume().is_some_and(|it| it.keeps_identity)
            && self.gateway.shared.tenants.accepts_tokens_of(&original.identity);
        match identified {
            Err(problem) if keeps_identity && problem.code() == Code::Unauthenticated => {
                Ok(original.identity.clone())
            }
            identified => identified,
        }
    }

    fn check_caller(&self, _request: &Routed<'_>, identity: &Identity) -> Result<(), Problem> {
        match self.sender {
            Sender::Client => self.gateway.shared.rates.admit(&identity.tenant),
            Sender::Again | Sender::Record(_) => Ok(()),
        }
    }
}
