//! Obtains the facts that the decision asks the gateway for, and turns a request into a claim.

use std::mem::take;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use bytes::Bytes;
use http::Uri;
use http::request::Parts;
use http_body::Body as _;
use protocol::execution::CLAIM_TIMEOUT;

use super::Gateway;
use super::body_limit::decode_in_steps;
use super::decision::{BodyFacts, Buffered};
use super::store_policy::StorePolicy;
use crate::admission::{BodyMemory, Holder, MEDIUM_BODY_BYTES};
use crate::auth::tenant::Identity;
use crate::config::process::REQUEST_BODY_MAX;
use crate::config::{Mode, RouteMatch};
use crate::net::body::buffer;
use crate::net::body::decompress::{Content, TooLarge};
use crate::net::body::peek::{self, JsonEnd};
use crate::net::offload;
use crate::net::rpc::{RpcProtocol, protobuf};
use crate::problem::{Code, Problem};
use crate::protocols::{Extent, RequestShape, leading_operations};
use crate::service::backend::Store;
use crate::service::claim::{ClaimBuilder, PreparedClaim};
use crate::service::claim_input::HttpRequest;
use crate::service::context::Collector;
use crate::service::details::Origin;
use crate::service::journal::Proof;
use crate::service::naming::{
    Caller, FormerHeader, FormerInput, ForwardedKey, Located, Search, Subject, former_header,
    former_input, has_former_key,
};
use crate::service::policy::retry;
use crate::service::redirect::RedirectSource;

/// A claim, the store to submit it to, and the key to send upstream.
pub(super) type Prepared = (PreparedClaim, Store, ForwardedKey);

/// Reads a buffered body, on the blocking pool if it may be large.
pub(super) async fn parse_body(
    body: Buffered,
    route: &RouteMatch<'_>,
    head: &Parts,
) -> Result<BodyFacts, Problem> {
    let is_encoded = head.headers.contains_key(http::header::CONTENT_ENCODING);
    let bytes =
        body.bytes.as_ref().map_or(0, |it| if is_encoded { body.limit as usize } else { it.len() });
    let (settings, request) = (Arc::clone(route.settings), HttpRequest::of_head(head));
    offload::run(bytes, move || body.read(&settings, request)).await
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
            parse_body(Buffered { extent, bytes: bytes.clone(), limit, reservation }, route, head)
        };
        decode_in_steps(&head.headers, bytes.as_ref().map_or(0, Bytes::len), limit, parse).await
    }

    /// The budget for the body of a request that may turn out to be unprotected.
    async fn memory_before_admission(&self, head: &Parts, route: &RouteMatch<'_>) -> BodyMemory {
        self.shared.resources.memory.for_holder(match self.verified_caller(head).await {
            Some(caller) => self.holder(&caller, route),
            None => Holder::unidentified(&route.settings.name, route.settings.money),
        })
    }

    /// Builds the claim for the record that decides a request.
    pub(super) async fn prepare(
        &self,
        Located { mut record, store, subject, .. }: Located,
        head: &Parts,
        route: &RouteMatch<'_>,
        origin: &Origin,
    ) -> Result<Prepared, Problem> {
        let collector =
            Collector { policy: &self.shared.policy, route, record: &record, store: &store };
        let context = collector.of_request(&head.headers).await?;
        let (policy, origin) = (Arc::clone(&self.shared.policy), origin.clone());
        offload::run(subject.bytes(), move || {
            let route = subject.settings(&policy)?;
            let builder = ClaimBuilder::new(&policy, &route, &record).origin(Some(&origin));
            let builder = builder.context(context).proof(Proof::Gateway);
            let claim = builder.build(&store, subject.into_content())?;
            Ok((claim, store, record.upstream_key.take().expect("a request has an upstream key")))
        })
        .await
    }

    /// What to store of the response to a request of this caller, target and shape.
    pub(super) fn store_policy(
        &self,
        route: &RouteMatch<'_>,
        identity: &Identity,
        (target, shape): (&Uri, RequestShape),
        memory: BodyMemory,
    ) -> StorePolicy {
        let caller = route.caller_kind(&identity.credential);
        let rules = route.effect_rules(caller, self.shared.settings.answers_from);
        let mut policy = StorePolicy::new(route.settings, rules.for_request(shape), memory);
        policy.is_unverified = route.is_unverified(&identity.credential);
        policy.redirects = Some(RedirectSource::new(&self.shared.policy, route, target.clone()));
        policy
    }

    /// A search for the record of the request with this head.
    pub(super) fn search<'a>(
        &'a self,
        head: &'a Parts,
        identity: Result<&'a Identity, &'a Problem>,
        mode: Mode,
    ) -> Search<'a> {
        Search {
            policy: &self.shared.policy,
            store: &self.shared.backend,
            caller: Caller::Client { head, tenants: &self.shared.tenants, identity },
            mode,
            is_linearizable: retry::is_retry(&head.extensions),
            deadline: Instant::now() + CLAIM_TIMEOUT.to_std(),
        }
    }

    /// Whether a request that the active policy does not protect retries one that a former policy
    /// did. Also returns the unchanged body.
    pub(super) async fn has_former_record(
        &self,
        head: &Parts,
        body: Body,
        route: &RouteMatch<'_>,
    ) -> Result<(bool, Body), Problem> {
        let (policy, without_body) = (&self.shared.policy, HttpRequest::of_head(head));
        let Some(input) = former_input(policy, &without_body) else { return Ok((false, body)) };
        let header = former_header(policy, &without_body);
        let limit = match header {
            Some(FormerHeader::NeedsBody) => self.former_body_limit(),
            _ => self.shared.settings.max_request_body.as_u64(),
        };

        // This gateway's limit says nothing about the gateway that took the first attempt.
        let fits_no_gateway = body.size_hint().lower() > REQUEST_BODY_MAX.as_u64();
        let (request, body) = self.read_former_input(head, body, route, input, limit).await?;
        let request = match (request, header) {
            (Some(request), _) => request,
            (None, Some(FormerHeader::NamesRecord)) => without_body,
            (None, Some(FormerHeader::NeedsBody)) if !fits_no_gateway => {
                return Err(TooLarge { limit }.into());
            }
            (None, _) => return Ok((false, body)),
        };

        let (policy, bytes) = (Arc::clone(policy), request.content.body.len());
        let keyed =
            offload::run(bytes, move || has_former_key(&policy, &request).then_some(request));
        let Some(request) = keyed.await else { return Ok((false, body)) };
        let identity = self.identity(head, route).await;
        let search = self.search(head, identity.as_ref(), Mode::Enforce);
        Ok((search.locate_if(false, Subject::Request(request.into())).await?.is_some(), body))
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
