//! The JSON form of HTTP messages and grants that middleware exchanges with the server.

use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, request, response};
use http_body_util::BodyExt;
use protocol::command::Grant;
use protocol::journal::Expectation;
use protocol::{RecordName, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::claims::body::base64_bytes;
use crate::api::claims::journal::Relay;
use crate::api::claims::outcome::{GrantResponse, serialize};
use crate::auth::tenant::Identity;
use crate::config::policy::reserved::{ANONYMOUS_CREDENTIAL, CALLER_PREFIX};
use crate::net::json::short_list;
use crate::net::json_rpc::Call;
use crate::net::listener::escape_target;
use crate::problem::{Code, Problem};
use crate::protocols::RequestShape;
use crate::schemes::ClusterPolicy;

/// The header limits of the gateway's listener and upstream client.
const HEADER_LINES_MAX: usize = 1024;
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Header lines. Each character of a value is one byte (Latin-1).
#[derive(Deserialize, Serialize, ToSchema)]
pub(super) struct HeaderLines(#[serde(deserialize_with = "short_list")] Vec<(String, String)>);

/// A request that the application received.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HttpClaimBody {
    /// The authenticated user's stable ID, up to 255 bytes. Each caller has separate keys.
    pub(super) caller: Option<String>,
    /// A unique ID for this execution, 1 to 128 bytes.
    pub(super) attempt: String,
    /// The identity of the journal's database, or `""` if it cannot be read. A request that
    /// requires a journal is granted only with this field.
    pub(super) journal_database: Option<String>,
    method: String,
    /// The path and query as received, with one Latin-1 character for each byte.
    target: String,
    headers: HeaderLines,
    /// Absent if the body exceeds 1 MiB.
    pub(super) body_base64: Option<String>,
}

/// An HTTP response.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HttpResponse {
    status: u16,
    headers: HeaderLines,
    /// Absent if the body exceeds 1 MiB.
    pub(super) body_base64: Option<String>,
}

/// The right to call the application.
#[derive(Serialize, ToSchema)]
pub(super) struct HttpGrant {
    #[serde(flatten)]
    pub(super) grant: GrantResponse,
    /// Identifies the grant in later calls.
    pub(super) handle: String,
    /// Set these on the request.
    pub(super) headers: HeaderLines,
}

/// What the middleware sends to its client.
#[derive(Serialize, ToSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
pub(super) enum HttpDecision {
    /// The application's response. `headers` are added after a claim, and replace its own after a
    /// completion.
    Pass {
        headers: HeaderLines,
        /// The value of `Idempotency-Journal`, if the gateway in front holds a grant that has one.
        #[serde(skip_serializing_if = "Option::is_none")]
        journal: Option<String>,
    },
    /// This response.
    Respond { response: HttpResponse },
}

/// The application's response, or none if it failed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HttpCompleteBody {
    pub(super) handle: String,
    pub(super) response: Option<HttpResponse>,
    /// The marker of a handler that failed without a response.
    pub(super) journal: Option<String>,
}

/// A grant and the duration to extend it by.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HttpRenewBody {
    pub(super) handle: String,
    pub(super) lease: String,
}

/// A grant that was not used.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HttpReleaseBody {
    pub(super) handle: String,
}

/// The state between a claim and its completion. It is not signed: the token authorizes changes.
#[derive(Deserialize, Serialize)]
pub(super) struct Handle {
    pub(super) name: RecordName,
    pub(super) operation: String,
    pub(super) grant: Grant,
    pub(super) attempt_no: u32,
    /// Headers to add to the response.
    pub(super) added: HeaderLines,
    /// Absent from the handles of releases before 0.4.0.
    #[serde(default)]
    pub(super) shape: RequestShape,
    /// The request's target. Absent from the handles of releases before 0.13.0, like the next.
    pub(super) target: Option<String>,
    /// When the grant was sent to the middleware, in cluster time.
    pub(super) granted_at: Option<Timestamp>,
    /// The JSON-RPC call that a replay or an error is addressed to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rpc_call: Option<Call>,
    /// Whether the caller's error pages may be left out. Earlier releases ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unverified: bool,
    /// `None` if the grant has no journal.
    #[serde(flatten)]
    pub(super) journal: Option<Expectation>,
    #[serde(flatten)]
    pub(super) relay: Relay,
}

impl HttpGrant {
    pub(super) fn new(grant: GrantResponse, handle: &Handle, headers: &HeaderMap) -> Self {
        Self { grant, handle: handle.encode(), headers: HeaderLines::of(headers) }
    }
}

impl Handle {
    pub(super) fn encode(&self) -> String {
        BASE64_STANDARD.encode(serialize(self))
    }

    /// Accepts only records that `service` could have claimed through middleware, under this policy
    /// or a former one.
    pub(super) fn decode(
        text: &str,
        policy: &ClusterPolicy,
        service: &Identity,
    ) -> Result<Self, Problem> {
        let is_own = |tenant: &str| {
            let former = || policy.previous.owners(None, Some(&service.into()));
            *service.tenant == *tenant
                || former().iter().filter_map(|it| it.owner).any(|it| it.tenant == tenant)
        };
        let is_caller = |it: String| it.starts_with(CALLER_PREFIX) || it == ANONYMOUS_CREDENTIAL;
        let is_reachable = |handle: &Self| {
            let parts = handle.name.parts().filter(|_| !handle.name.is_too_long());
            parts.is_some_and(|(it, _)| is_own(&it.tenant) && it.credential.is_none_or(is_caller))
        };
        let handle =
            serde_json::from_slice(&base64_bytes("handle", text)?).ok().filter(is_reachable);
        handle
            .ok_or_else(|| Problem::invalid("\"handle\" must be the one that came with the grant"))
    }
}

impl HeaderLines {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let latin1 =
            |value: &HeaderValue| value.as_bytes().iter().map(|&it| char::from(it)).collect();
        Self(headers.iter().map(|(name, value)| (name.to_string(), latin1(value))).collect())
    }

    /// Returns `None` if the headers are malformed or too large.
    pub(super) fn parse(&self) -> Option<HeaderMap> {
        let bytes: usize = self.0.iter().map(|(name, value)| name.len() + value.len()).sum();
        if self.0.len() > HEADER_LINES_MAX || bytes > HEADER_BYTES_MAX {
            return None;
        }
        let line = |(name, value): &(String, String)| {
            Some((
                HeaderName::try_from(name).ok()?,
                HeaderValue::try_from(from_latin1(value)?).ok()?,
            ))
        };
        self.0.iter().map(line).collect()
    }
}

/// The bytes that middleware has sent as Latin-1 characters.
pub(super) fn from_latin1(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|it| it.try_into().ok()).collect()
}

impl HttpClaimBody {
    pub(super) fn head(&self) -> Option<request::Parts> {
        let target = escape_target(&from_latin1(&self.target)?);
        let request = http::Request::builder().method(self.method.as_str()).uri(target).body(());
        let (mut head, ()) = request.ok()?.into_parts();
        head.headers = self.headers.parse()?;
        head.uri.path().starts_with('/').then_some(head)
    }
}

impl HttpResponse {
    pub(super) fn head(&self) -> Option<response::Parts> {
        let (mut head, ()) = http::Response::new(()).into_parts();
        head.status = StatusCode::from_u16(self.status).ok()?;
        head.headers = self.headers.parse()?;
        Some(head)
    }

    /// Describes a buffered response.
    pub(super) async fn of(response: Response, added: HeaderMap) -> Result<Self, Problem> {
        let (mut head, body) = response.into_parts();
        let body = body.collect().await;
        let body =
            body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?.to_bytes();
        head.headers.extend(added);
        if !body.is_empty() {
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }
        Ok(Self {
            status: head.status.as_u16(),
            headers: HeaderLines::of(&head.headers),
            body_base64: Some(BASE64_STANDARD.encode(body)),
        })
    }
}

pub(super) fn decode_body(text: Option<&str>) -> Result<Option<Bytes>, Problem> {
    text.map(|text| base64_bytes("body_base64", text).map(Bytes::from)).transpose()
}
