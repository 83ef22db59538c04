//! Request bodies of the claims API. Parsing rejects unknown fields and wrong types, and preserves
//! numbers exactly.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use protocol::command::Grant;
use protocol::{Fence, Millis, Token};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::config::keyring::from_hex;
use crate::config::parse_duration;
use crate::net::json::{optional_short_list, short_list};
use crate::problem::Problem;

/// The body of `POST /v1/claims`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct ClaimBody<'a> {
    /// The operation's name. Each name has its own keys.
    #[serde(borrow)]
    pub(in crate::api) operation: Cow<'a, str>,
    /// The idempotency key.
    #[serde(borrow)]
    pub(in crate::api) key: Option<Cow<'a, str>>,
    /// The values of the operation's `scope_by` fields.
    #[serde(default, deserialize_with = "optional_short_list")]
    pub(in crate::api) sub_account: Option<Vec<String>>,
    /// A unique ID for this execution, 1 to 128 bytes. Resending it returns the same grant.
    #[serde(borrow)]
    pub(in crate::api) attempt: Cow<'a, str>,
    /// A duration such as `30s`. The default is the operation's lease.
    #[serde(borrow)]
    pub(in crate::api) lease: Option<Cow<'a, str>>,
    /// Shortens the operation's retention.
    #[serde(borrow)]
    pub(in crate::api) retention: Option<Cow<'a, str>>,
    /// `fail_closed` opts out of takeover and of resuming.
    #[serde(borrow)]
    pub(in crate::api) on_unknown: Option<Cow<'a, str>>,
    /// The identity of the journal's database, or `""` if it cannot be read. A request that
    /// requires a journal is granted only with this field.
    pub(in crate::api) journal_database: Option<String>,
    #[serde(borrow)]
    pub(in crate::api) request: Option<RequestBody<'a>>,
    /// Describes the work. Set exactly one of `payload`, `request` and `fingerprint`.
    #[serde(borrow, default, deserialize_with = "present")]
    #[schema(value_type = Option<Value>)]
    pub(in crate::api) payload: Option<&'a RawValue>,
    /// An opaque digest of the work, 1 to 128 bytes.
    #[serde(borrow)]
    pub(in crate::api) fingerprint: Option<Cow<'a, str>>,
}

/// A claim's HTTP request, fingerprinted as in the gateway.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct RequestBody<'a> {
    #[serde(borrow)]
    pub(in crate::api) method: Cow<'a, str>,
    /// The path and query.
    #[serde(borrow)]
    pub(in crate::api) target: Cow<'a, str>,
    #[serde(borrow)]
    pub(in crate::api) content_type: Option<Cow<'a, str>>,
    /// Omitting the headers differs from an empty list.
    #[serde(default, deserialize_with = "optional_short_list")]
    #[schema(value_type = Option<Vec<(String, String)>>)]
    pub(in crate::api) headers: Option<Vec<(Cow<'a, str>, Cow<'a, str>)>>,
    #[serde(borrow)]
    pub(in crate::api) body: Option<Cow<'a, str>>,
    #[serde(borrow)]
    pub(in crate::api) body_base64: Option<Cow<'a, str>>,
}

/// The body of `renew`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RenewBody<'a> {
    /// The operation's name. Each name has its own keys.
    #[serde(borrow)]
    pub(super) operation: Cow<'a, str>,
    /// The idempotency key.
    #[serde(borrow)]
    pub(super) key: Cow<'a, str>,
    /// The values of the operation's `scope_by` fields.
    #[serde(default, deserialize_with = "optional_short_list")]
    pub(super) sub_account: Option<Vec<String>>,
    pub(super) fence: u64,
    #[serde(borrow)]
    #[schema(pattern = "^[0-9a-fA-F]{32}$")]
    pub(super) token: Cow<'a, str>,
    /// A duration such as `30s`.
    #[serde(borrow)]
    pub(super) lease: Cow<'a, str>,
}

/// The body of `complete`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CompleteBody<'a> {
    /// The operation's name. Each name has its own keys.
    #[serde(borrow)]
    pub(super) operation: Cow<'a, str>,
    /// The idempotency key.
    #[serde(borrow)]
    pub(super) key: Cow<'a, str>,
    /// The values of the operation's `scope_by` fields.
    #[serde(default, deserialize_with = "optional_short_list")]
    pub(super) sub_account: Option<Vec<String>>,
    pub(super) fence: u64,
    #[serde(borrow)]
    #[schema(pattern = "^[0-9a-fA-F]{32}$")]
    pub(super) token: Cow<'a, str>,
    #[serde(borrow)]
    pub(super) response: Option<ResponseBody<'a>>,
    #[serde(borrow, default, deserialize_with = "present")]
    #[schema(value_type = Option<Value>)]
    pub(super) json: Option<&'a RawValue>,
    /// The journal's marker, if the grant has a journal.
    pub(super) journal: Option<String>,
}

/// The body of `release` and of `unknown`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GrantBody<'a> {
    /// The operation's name. Each name has its own keys.
    #[serde(borrow)]
    pub(super) operation: Cow<'a, str>,
    /// The idempotency key.
    #[serde(borrow)]
    pub(super) key: Cow<'a, str>,
    /// The values of the operation's `scope_by` fields.
    #[serde(default, deserialize_with = "optional_short_list")]
    pub(super) sub_account: Option<Vec<String>>,
    pub(super) fence: u64,
    #[serde(borrow)]
    #[schema(pattern = "^[0-9a-fA-F]{32}$")]
    pub(super) token: Cow<'a, str>,
    /// The journal's marker, if the grant has a journal.
    pub(super) journal: Option<String>,
}

/// The body of `revise`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReviseBody<'a> {
    /// The operation's name. Each name has its own keys.
    #[serde(borrow)]
    pub(super) operation: Cow<'a, str>,
    /// The idempotency key.
    #[serde(borrow)]
    pub(super) key: Cow<'a, str>,
    /// The values of the operation's `scope_by` fields.
    #[serde(default, deserialize_with = "optional_short_list")]
    pub(super) sub_account: Option<Vec<String>>,
    #[serde(borrow)]
    pub(super) response: ResponseBody<'a>,
}

/// A response to store.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct ResponseBody<'a> {
    pub(super) status: u16,
    #[serde(default, deserialize_with = "short_list")]
    #[schema(value_type = Vec<(String, String)>)]
    pub(super) headers: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    #[serde(borrow)]
    pub(super) body_base64: Option<Cow<'a, str>>,
    #[serde(borrow, default, deserialize_with = "present")]
    #[schema(value_type = Option<Value>)]
    pub(super) json: Option<&'a RawValue>,
    /// Whether the response had a body that is not stored.
    #[serde(default)]
    pub(super) body_omitted: bool,
}

/// Parses a grant presented by a caller.
///
/// # Errors
///
/// Fails if the token is malformed.
pub(super) fn grant(fence: u64, token: &str) -> Result<Grant, Problem> {
    let token = from_hex(token).map(Token::new).ok_or_else(|| {
        Problem::invalid("\"token\" must be the 32 hexadecimal digits that came with the grant")
    })?;
    Ok(Grant { fence: Fence::from_number(fence), token })
}

/// Parses a duration of at least one millisecond.
///
/// # Errors
///
/// Fails if it is malformed, has no unit or is zero.
pub(super) fn duration(name: &str, text: &str) -> Result<Millis, Problem> {
    parse_duration(text).filter(|span| *span > Millis::ZERO).ok_or_else(|| {
        let example = "a duration above zero with a unit, such as \"2s\" or \"10m\"";
        Problem::invalid(format!("\"{name}\" must be {example}"))
    })
}

/// Decodes a Base64 field.
///
/// # Errors
///
/// Fails unless it is standard Base64 with padding.
pub(super) fn base64_bytes(name: &str, text: &str) -> Result<Vec<u8>, Problem> {
    BASE64
        .decode(text)
        // PostgreSQL, MySQL and `base64` wrap their output.
        .or_else(|_| BASE64.decode(text.replace(['\r', '\n'], "")))
        .map_err(|error| Problem::invalid(format!("\"{name}\" is not Base64: {error}")))
}

/// Treats an explicit `null` as present.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}
