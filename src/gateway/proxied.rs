//! Supplies the body and the caller of a request that the gateway sends upstream.

use std::mem::take;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http_body::Body as _;

use super::Gateway;
use super::body_limit::decode_in_steps;
use super::decision::{BodyFacts, Buffered, Routed};
use super::prepare::{Admitted, Identified, Source};
use super::stored_request::Original;
use crate::admission::{BodyMemory, Holder, InFlight, MEDIUM_BODY_BYTES, Reservation};
use crate::auth::tenant::Identity;
use crate::config::RouteMatch;
use crate::config::process::REQUEST_BODY_MAX;
use crate::net::body::buffer;
use crate::net::body::decompress::{Content, TooLarge};
use crate::net::body::peek::{self, JsonEnd};
use crate::net::offload;
use crate::net::rpc::{RpcProtocol, protobuf};
use crate::problem::{Code, Problem};
use crate::protocols::{Extent, grpc, leading_operations};
use crate::request::input::HttpRequest;
use crate::request::naming::{
    Caller, FormerHeader, FormerInput, former_header, former_input, has_former_key,
};

/// See the module.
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
        let limit = match of.is_former {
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
            Some(_) if !of.is_former => gateway.shared.settings.max_request_body.as_u64(),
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

    fn admit(&self, _request: &Routed<'_>, identity: &Identity) -> Result<(), Problem> {
        match self.sender {
            Sender::Client => self.gateway.shared.rates.admit(&identity.tenant),
            Sender::Again | Sender::Record(_) => Ok(()),
        }
    }

    fn caller<'a>(&'a self, head: &'a Parts, identity: Identified<'a>) -> Caller<'a> {
        Caller::Client { head, tenants: &self.gateway.shared.tenants, identity }
    }
}

impl Gateway {
    /// Reads `extent` of a body. Unless this fails, `body` can still be read from its start.
    pub(super) async fn read_body(
        &self,
        head: &Parts,
        body: &mut Body,
        route: &RouteMatch<'_>,
        extent: Extent,
    ) -> Result<BodyFacts, Problem> {
        let memory = self.memory_before_admission(head, route).await;
        let limit = self.body_limit(head, route.settings);
        let mut bytes = None;
        if extent == Extent::FirstPart && body.size_hint().upper().is_none_or(|it| it > limit) {
            (bytes, *body) =
                leading_operations(&head.headers, take(body), memory.for_new_work()).await?;
        }
        match extent {
            Extent::Nothing => bytes = body.is_end_stream().then(Bytes::new),
            Extent::FirstMessage => {
                let end = protobuf::first_message_end;
                (bytes, *body) =
                    peek::read(take(body), limit, memory.for_request_body(0), end).await?;
            }
            Extent::WholeIfSmall if body.size_hint().lower() > limit => {}
            Extent::WholeIfSmall => {
                (bytes, *body) =
                    peek::read(take(body), limit, memory.for_request_body(0), |_| None).await?;
            }
            Extent::FirstPart if bytes.is_some() => {}
            Extent::FirstPart | Extent::Whole => {
                let reservation = memory.for_request_body(body.size_hint().lower());
                let whole = buffer::read(take(body), limit, reservation).await?;
                (bytes, *body) = (Some(whole.clone()), whole.into());
            }
        }
        let parse = |limit| {
            let reservation = memory.for_request_body(0);
            Buffered { extent, bytes: bytes.clone(), limit, reservation }.parse(route, head)
        };
        decode_in_steps(&head.headers, bytes.as_ref().map_or(0, Bytes::len), limit, parse).await
    }

    /// The budget for the body of a request that may turn out to be unprotected.
    pub(super) async fn memory_before_admission(
        &self,
        head: &Parts,
        route: &RouteMatch<'_>,
    ) -> BodyMemory {
        self.shared.resources.memory.for_holder(match self.verified_caller(head).await {
            Some(caller) => self.holder(&caller, route),
            None => Holder::unidentified(&route.settings.name, route.settings.money),
        })
    }

    /// As much of a request as the previous key schemes read, or `None` if that exceeds `limit`.
    /// Also returns the unchanged body.
    async fn read_former_input(
        &self,
        head: &Parts,
        body: Body,
        route: &RouteMatch<'_>,
        input: FormerInput,
        limit: u64,
    ) -> Result<(Option<HttpRequest>, Body), Problem> {
        // The client of a stream may wait for a response before it sends more.
        let is_stream = body.size_hint().exact().is_none();
        let is_framed = is_stream && RpcProtocol::of_body(&head.headers).is_some();
        let reads_message = input == FormerInput::Protobuf;
        if input == FormerInput::Head || (is_framed && !reads_message) {
            return Ok((Some(HttpRequest::of_head(head)), body));
        }
        if body.size_hint().lower() > limit {
            return Ok((None, body));
        }

        let memory = self.memory_before_admission(head, route).await;
        let reservation = memory.for_request_body(body.size_hint().lower());
        let (content, body) = if reads_message && protobuf::may_be_stream(&head.headers) {
            peek::read(body, limit, reservation, protobuf::first_message_end).await?
        } else {
            let mut json = (is_stream && input == FormerInput::Json).then(JsonEnd::default);
            peek::read(body, limit, reservation, |it| json.as_mut()?.find(it)).await?
        };
        let Some(content) = content else { return Ok((None, body)) };
        match self.decode(head, &content, limit, &memory).await {
            Err(problem) if problem.code() == Code::BodyTooLarge => Ok((None, body)),
            decoded => Ok((Some(decoded?), body)),
        }
    }

    /// Decompresses the body to at most `limit` bytes.
    pub(super) async fn decode(
        &self,
        head: &Parts,
        body: &Bytes,
        limit: u64,
        memory: &BodyMemory,
    ) -> Result<HttpRequest, Problem> {
        let is_encoded = head.headers.contains_key(http::header::CONTENT_ENCODING);
        let decode = |limit: u64| {
            // A few bytes can expand to an upload, which must not stall this thread.
            let bytes = match is_encoded && !body.is_empty() {
                true if limit > MEDIUM_BODY_BYTES => limit as usize,
                true => body.len(),
                false => 0,
            };
            let request = HttpRequest::of_head(head);
            let (body, reservation) = (body.clone(), memory.for_request_body(0));
            offload::run(bytes, move || {
                let content = Content::held(&request.headers, &body, limit, reservation)?;
                Ok(HttpRequest { content, ..request })
            })
        };
        decode_in_steps(&head.headers, body.len(), limit, decode).await
    }
}
