//! Reads as much of a request's body as is needed, and decompresses it.

use std::mem::take;

use axum::body::Body;
use bytes::Bytes;
use http::request::Parts;
use http_body::Body as _;

use super::Gateway;
use super::body_limit::decode_in_steps;
use super::decision::{BodyFacts, Buffered};
use crate::admission::{BodyMemory, Holder, MEDIUM_BODY_BYTES};
use crate::config::RouteMatch;
use crate::net::body::buffer;
use crate::net::body::decompress::Content;
use crate::net::body::peek::{self, JsonEnd};
use crate::net::offload;
use crate::net::rpc::{RpcProtocol, protobuf};
use crate::problem::{Code, Problem};
use crate::protocols::{Extent, leading_operations};
use crate::request::input::HttpRequest;
use crate::request::naming::FormerInput;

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
    async fn memory_before_admission(&self, head: &Parts, route: &RouteMatch<'_>) -> BodyMemory {
        self.shared.resources.memory.for_holder(match self.verified_caller(head).await {
            Some(caller) => self.holder(&caller, route),
            None => Holder::unidentified(&route.settings.name, route.settings.money),
        })
    }

    /// As much of a request as the previous key schemes read, or `None` if that exceeds `limit`.
    /// Also returns the unchanged body.
    pub(super) async fn read_former_input(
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
            let body = body.clone();
            let reservation = memory.for_request_body(0);
            offload::run(bytes, move || {
                let content = Content::held(&request.headers, &body, limit, reservation)?;
                Ok(HttpRequest { content, ..request })
            })
        };
        decode_in_steps(&head.headers, body.len(), limit, decode).await
    }
}
