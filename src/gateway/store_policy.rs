//! Selects what to store from an upstream response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, response};
use protocol::Millis;
use protocol::execution::Disposition;
use protocol::journal::{Expectation, Progress};
use protocol::policy::Effect;
use protocol::response::{BodySummary, StoredBody, StoredHeader, StoredResponse};
use protocol::steps::Report;
use sha2::{Digest, Sha256};

use super::exchange::{UNSTORED_BYTES_MAX, UpstreamBody, UpstreamResponse};
use super::headers::response_headers;
use super::live_stream::StreamWriter;
use super::upstream::Reply;
use crate::admission::BodyMemory;
use crate::config::{OperationSettings, is_stored_header};
use crate::net::rpc::RpcProtocol;
use crate::protocols::RequestShape;
use crate::protocols::effect::{EffectRules, ResponseParts, router};
use crate::recovery::journal::wire;
use crate::request::redirect::{Destination, RedirectSource};
use crate::stats::latency::LatencyTracker;

/// How long to buffer a storable body after its head arrives. A slower body is treated as a stream
/// and forwarded as it arrives.
const BUFFER_WAIT: Duration = Duration::from_secs(5);

/// An operation's settings for storing responses.
#[derive(Clone)]
pub(crate) struct StorePolicy {
    rules: EffectRules,
    store_headers: Vec<HeaderName>,
    /// Maximum stored body size in bytes.
    pub(crate) max_snapshot: u64,
    /// Timeout for buffering a storable body.
    pub(crate) buffer_wait: Duration,
    /// The execution timeout.
    pub(crate) max_execution: Millis,
    /// Tracks execution latency.
    pub(crate) latency: Option<Arc<LatencyTracker>>,
    /// Receives a successful response while it is buffered, if the operation streams.
    pub(crate) stream: Option<StreamWriter>,
    /// The budget for unstored responses larger than `max_snapshot`.
    pub(crate) memory: BodyMemory,
    /// How to read the marker; `None` if the grant has no journal.
    pub(crate) journal: Option<Expectation>,
    /// Whether the caller's [error pages](super::error_pages) may be left out.
    pub(super) is_unverified: bool,
    /// The request, without which no 307 is known to move it.
    pub(super) redirects: Option<RedirectSource>,
}

impl StorePolicy {
    pub(crate) fn new(
        operation: &OperationSettings,
        rules: EffectRules,
        memory: BodyMemory,
    ) -> Self {
        let buffer_wait = match rules.request.finishes_in_body() {
            true => operation.max_execution.to_std(),
            false => BUFFER_WAIT,
        };
        Self {
            rules,
            store_headers: operation.store_headers.clone(),
            max_snapshot: operation.max_snapshot.as_u64(),
            buffer_wait,
            max_execution: operation.max_execution,
            latency: None,
            stream: None,
            memory,
            journal: None,
            is_unverified: false,
            redirects: None,
        }
    }

    /// Sets the latency tracker.
    pub(crate) fn with_latency(self, latency: Option<Arc<LatencyTracker>>) -> Self {
        Self { latency, ..self }
    }

    /// The policy for refreshes, which execute nothing: latency is not tracked and oversized bodies
    /// are not drained.
    pub(crate) fn for_refresh(&self) -> Self {
        Self {
            max_execution: Millis::new(0),
            latency: None,
            stream: None,
            journal: None,
            ..self.clone()
        }
    }

    /// How long after sending the request to keep buffering if no client waits for the buffer:
    /// just under the execution timeout.
    pub(crate) fn longest_body(&self) -> Duration {
        let limit = self.max_execution.to_std();
        limit - (limit / 10).min(Duration::from_secs(1))
    }

    /// What the rules read of a response to a first attempt.
    fn parts<'a>(&self, head: &'a response::Parts, body: Option<&'a [u8]>) -> ResponseParts<'a> {
        let moves_request = matches!(self.destination(head), Some(Destination::SameOperation));
        ResponseParts { moves_request, ..ResponseParts::of(head, body) }
    }

    fn destination(&self, head: &response::Parts) -> Option<Destination> {
        self.redirects.as_ref()?.destination(head)
    }

    /// The header by which the follower of a stored redirect is recognized.
    pub(super) fn redirect_mark(&self, head: &response::Parts) -> Option<StoredHeader> {
        match self.destination(head)? {
            Destination::Elsewhere(mark) => Some(mark.header()),
            Destination::SameOperation => None,
        }
    }

    /// Classifies a response. `body` is `None` if it was not received in full.
    pub(crate) fn effect(
        &self,
        head: &response::Parts,
        body: Option<&[u8]>,
        attempt_no: u32,
    ) -> Effect {
        let response = ResponseParts { attempt_no, ..self.parts(head, body) };
        match &self.journal {
            Some(expected) => self.rules.journaled(&response, expected).1,
            None => self.rules.effect(&response),
        }
    }

    /// Classifies a response whose body there was no memory to read. Unlike an oversized body, it
    /// may well be an RPC's error or a proxy's page.
    pub(super) fn effect_unread(&self, head: &response::Parts, attempt_no: u32) -> Effect {
        let needs_body = head.status.is_server_error()
            || self.shape().finishes_in_body()
            || self.rules.depends_on_body(&head.headers)
            || RpcProtocol::of_body(&head.headers).is_some();
        if needs_body { Effect::Unknown } else { self.effect(head, None, attempt_no) }
    }

    /// Whether the head of a response is enough to store it, and how much of its body to buffer.
    pub(super) fn buffering(&self, head: &response::Parts, attempt_no: u32) -> (bool, u64) {
        let is_stored = self.effect(head, None, attempt_no) == Effect::Store;
        (is_stored, if is_stored { self.max_snapshot } else { UNSTORED_BYTES_MAX })
    }

    /// What a response shows about the grant's journal, if it has one.
    pub(crate) fn progress(&self, head: &response::Parts, body: Option<&[u8]>) -> Option<Progress> {
        let response = self.parts(head, body);
        Some(self.rules.journaled(&response, self.journal.as_ref()?).0)
    }

    /// Whether the grant's journal is required.
    pub(super) fn requires_journal(&self) -> bool {
        self.journal.as_ref().is_some_and(|expected| expected.database.is_some())
    }

    /// Whether the attempt is sent under the prefix.
    pub(super) fn is_prefixed(&self) -> bool {
        self.requires_journal()
            && self.journal.iter().all(|expected| !expected.access.is_ordinary())
    }

    /// See [`EffectRules::stores_rejections`].
    pub(super) fn stores_rejections(&self) -> bool {
        self.rules.stores_rejections()
    }

    /// What the response's marker reports about the steps.
    pub(crate) fn steps(&self, head: &response::Parts, body: Option<&[u8]>) -> Option<Box<Report>> {
        self.rules.read_marker(&self.parts(head, body), wire::report)
    }

    /// Classifies a complete response. An RPC library fails running calls when it closes their
    /// connection, so a status that it could have sent releases the key only if that stays open.
    pub(super) async fn confirmed_effect(
        &self,
        head: &response::Parts,
        body: &[u8],
        attempt_no: u32,
        mut reply: Reply,
    ) -> Effect {
        let response = ResponseParts { attempt_no, ..self.parts(head, Some(body)) };
        let effect = self.effect(head, Some(body), attempt_no);
        let rules = (effect == Effect::Release).then(|| self.rules.for_closing_connection());
        let if_closing = rules.flatten().map_or(effect, |rules| rules.effect(&response));
        if if_closing != effect && reply.may_be_closing().await { if_closing } else { effect }
    }

    /// Whether a response that its head would store can reach the client before its body is known.
    pub(crate) fn may_stream(&self, head: &response::Parts) -> bool {
        let has_one_result = self.shape().has_one_result(&head.headers);
        head.status.is_success() && !has_one_result && !self.rules.depends_on_body(&head.headers)
    }

    pub(super) fn shape(&self) -> RequestShape {
        self.rules.request
    }

    /// The HTTP status that a response counts as. That of an RPC follows from its own status.
    pub(crate) fn status(&self, UpstreamResponse { head, body, .. }: &UpstreamResponse) -> u16 {
        self.rules.status(&ResponseParts::of(head, body.whole()))
    }

    /// Converts a response to its state machine representation.
    pub(crate) fn disposition(&self, upstream_reply: &UpstreamResponse) -> Disposition {
        match upstream_reply.effect {
            Effect::Store => Disposition::Store(StoredResponse {
                status: upstream_reply.head.status.as_u16(),
                headers: self.kept_headers(&upstream_reply.head),
                body: match &upstream_reply.body {
                    UpstreamBody::Whole(bytes) => self.stored_body(bytes),
                    UpstreamBody::Flowing(_) => StoredBody::Omitted,
                },
            }),
            Effect::Release => Disposition::Retryable,
            Effect::Unknown => Disposition::Unknown,
        }
    }

    /// Keeps a body, or only its length and digest if it exceeds `max_snapshot`.
    pub(super) fn stored_body(&self, body: &[u8]) -> StoredBody {
        if body.len() as u64 > self.max_snapshot {
            return summary(body);
        }
        StoredBody::Whole(Bytes::copy_from_slice(body))
    }

    /// The headers to store for replay, preserving duplicates.
    fn kept_headers(&self, head: &response::Parts) -> Vec<StoredHeader> {
        let headers = &head.headers;
        let kept = |name: &HeaderName| {
            is_stored_header(&self.store_headers, name) || self.shape().stores_header(name, headers)
        };
        let lines = response_headers(headers.clone());
        let lines = lines.iter().filter(|(name, _)| kept(name));
        lines
            .map(|(name, value)| StoredHeader {
                name: name.as_str().to_owned(),
                value: value.as_bytes().to_vec(),
            })
            .chain(router::handler_mark(head.status.as_u16(), headers))
            .chain(self.redirect_mark(head))
            .collect()
    }
}

/// The length and digest that stand for a body which is not kept.
pub(super) fn summary(body: &[u8]) -> StoredBody {
    let sha256 = Sha256::digest(body).into();
    StoredBody::Measured(BodySummary { bytes: body.len() as u64, sha256 })
}
