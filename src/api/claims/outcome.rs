//! Responses of the claims API.

use axum::response::Response;
use http::{HeaderValue, StatusCode};
use protocol::command::{Grant, Replay};
use protocol::{CommandOutput, Fence, Millis, Outcome, Timestamp, Token};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::response::ResponseView;
use crate::api::json;
use crate::claim::replay::{self, EXPIRES, ReplayResponse};
use crate::config::ReplayMode;
use crate::problem::{Code, Executed, Problem};

/// The right to execute.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct GrantResponse {
    /// Always `claimed`.
    state: &'static str,
    /// Greater than the fence of every earlier grant of this key.
    fence: u64,
    /// Proves possession of the grant in later calls.
    pub(super) token: String,
    /// 1 for the first execution, higher after a takeover.
    attempt_no: u32,
    /// The remaining lease. Count it from when the request was sent.
    pub(super) lease_expires_in_ms: u64,
    /// The full length of the lease, for use in renewals.
    lease_ms: u64,
    /// The value of `Idempotency-Journal`, if the operation resumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
}

/// An extended lease.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct RenewResponse {
    fence: u64,
    /// The remaining lease. Count it from when the request was sent.
    lease_expires_in_ms: u64,
    /// Always `claimed`.
    state: &'static str,
}

/// A record's new state.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StateResponse<'a> {
    pub(crate) state: &'a str,
}

/// The number of a new revision.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ReviseResponse {
    revision: u32,
}

/// The response to a retry of a completed claim.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ReplayBody<'a> {
    state: &'static str,
    replayed: bool,
    response: ResponseView<'a>,
    /// Whether a newer revision exists, if the replay mode reports that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale: bool,
    /// `null` if the record never expires.
    expires_in_s: Option<u64>,
}

/// The response to a granted claim.
pub(super) fn granted(
    grant: &Grant,
    attempt_no: u32,
    lease: Millis,
    rest: Millis,
    journal: Option<String>,
) -> GrantResponse {
    GrantResponse {
        state: "claimed",
        fence: grant.fence.as_number(),
        token: format!("{:032x}", as_number(&grant.token)),
        attempt_no,
        lease_expires_in_ms: rest.get(),
        lease_ms: lease.get(),
        journal,
    }
}

/// Converts a token to a number for hexadecimal formatting.
fn as_number(token: &Token) -> u128 {
    u128::from_be_bytes(*token.as_bytes())
}

/// The response for a completed key. It matches the gateway's replay to a client without access to
/// the resource; the claims API never fetches the resource.
pub(super) fn replayed(
    mode: ReplayMode,
    replay: Replay,
    now: Timestamp,
) -> Result<Vec<u8>, Problem> {
    let expires_in_s = replay.retain_until.map(|end| end.since(now).get() / 1000);
    let ReplayResponse { response, stale } =
        ReplayResponse::by(mode, replay::without_looks(mode, replay)).map_err(|problem| {
            match expires_in_s {
                Some(left) => problem.header(EXPIRES, HeaderValue::from(left)),
                None => problem,
            }
        })?;
    // The body may appear twice: as JSON and in Base64.
    let (capacity, response) = (256 + response.bytes() * 7 / 3, ResponseView::new(&response));
    let body = ReplayBody { state: "completed", replayed: true, response, stale, expires_in_s };
    Ok(serialize_into(Vec::with_capacity(capacity), &body))
}

/// The error for a completed key whose stored response cannot be sent right now.
pub(super) fn undelivered(cause: impl Into<Problem>) -> Problem {
    cause.into().with_executed(Executed::Yes)
}

/// The response to a renewal.
pub(super) fn renewed(fence: Fence, rest: Millis) -> RenewResponse {
    RenewResponse { state: "claimed", fence: fence.as_number(), lease_expires_in_ms: rest.get() }
}

/// A response with the record's new state.
pub(super) fn state(state: &'static str) -> Response {
    rendered(&StateResponse { state })
}

/// A response with the new revision number.
pub(super) fn revised(revision: u32) -> Response {
    rendered(&ReviseResponse { revision })
}

/// A 200 response with a JSON body.
pub(in crate::api) fn rendered<T: Serialize>(document: &T) -> Response {
    json(StatusCode::OK, serialize(document))
}

pub(super) fn serialize<T: Serialize>(document: &T) -> Vec<u8> {
    serialize_into(Vec::with_capacity(256), document)
}

fn serialize_into<T: Serialize>(mut bytes: Vec<u8>, document: &T) -> Vec<u8> {
    serde_json::to_writer(&mut bytes, document).expect("response types always serialize");
    bytes
}

/// Converts a rejection to a problem. `indeterminate` is the operation's status for
/// `outcome-indeterminate`.
pub(super) fn refused(decided: &CommandOutput, indeterminate: StatusCode) -> Problem {
    let Some(problem) = Problem::of_outcome(&decided.outcome, decided.basis.time) else {
        // Each command has its own outcomes; any other indicates a bug.
        tracing::error!("unexpected outcome type for a command");
        return Problem::new(Code::Internal, "internal error while running the command");
    };
    match decided.outcome {
        Outcome::Indeterminate => problem.with_status(indeterminate),
        // Include the grant so that a holder that never received it can release the key.
        Outcome::Spent { grant } => problem
            .with_status(indeterminate)
            .member("fence", grant.fence.as_number())
            .member("token", format!("{:032x}", as_number(&grant.token))),
        _ => problem,
    }
}
