//! Batches of claims, renewals and completions.
//!
//! Each item goes through the code of the single call. All items are submitted at once, so those
//! of one shard can share a log entry and an fsync.

use std::collections::HashSet;
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use http::header::RETRY_AFTER;
use protocol::Millis;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;
use utoipa::openapi::Ref;
use utoipa::openapi::schema::{AnyOfBuilder, Schema};

use super::body::{ClaimBody, CompleteBody, RenewBody};
use super::claim::{Claimed, decide, prepare};
use super::outcome::{
    GrantResponse, RenewResponse, ReplayBody, StateResponse, serialize, undelivered,
};
use super::pending::ClaimOptions;
use super::{Call, grant};
use crate::admission::Reservation;
use crate::api::{Api, extract, json};
use crate::net::json::short_list;
use crate::net::offload;
use crate::policy::retry::Handled;
use crate::problem::{Code, Problem, ServeAgain};

const ITEMS_MAX: usize = 256;

/// The maximum size of the replays in one response. The largest single replay fits.
const REPLAY_BYTES_MAX: usize = 8 << 20;

/// Several calls in one request. An invalid item fails alone.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Batch<T> {
    #[schema(min_items = 1, max_items = 256)]
    #[serde(deserialize_with = "short_list", bound = "T: Deserialize<'de>")]
    items: Vec<T>,
}

/// One result per item, in request order.
#[derive(ToSchema)]
struct BatchResponse {
    results: Vec<BatchResult>,
}

/// The response that the single call would have returned.
#[derive(ToSchema)]
struct BatchResult {
    status: u16,
    /// Seconds to wait before resending the item.
    retry_after: Option<u64>,
    #[schema(schema_with = body_schema)]
    body: Vec<u8>,
    /// Whether the item failed because the policy was changing.
    #[schema(ignore)]
    is_outdated: bool,
}

fn body_schema() -> Schema {
    let names =
        [GrantResponse::name(), ReplayBody::name(), RenewResponse::name(), StateResponse::name()];
    let schemas = names.into_iter().chain(["Problem".into()]).map(Ref::from_schema_name);
    Schema::AnyOf(schemas.fold(AnyOfBuilder::new(), AnyOfBuilder::item).build())
}

/// `POST /v1/claims/batch`: claims several keys.
#[utoipa::path(
    post,
    path = "/v1/claims/batch",
    operation_id = "claim_batch",
    params(ClaimOptions),
    request_body = Batch<ClaimBody>,
    responses((status = 200, description = "A result per item", body = BatchResponse))
)]
pub(super) async fn claim(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Handled, Problem> {
    let (call, buffered) = Call::receive_new_work(&api, request).await?;
    let memory = api.memory.for_workers(&call.identity.tenant);
    let (started, deadline, api) = (Instant::now(), call.deadline, &*api);
    let recipient = &call.recipient.clone();
    let claims = join_all(items(call).await?.into_iter().map(|item| prepare(api, item))).await;
    let mut pending = FuturesUnordered::new();
    let mut operations = Vec::new();
    for (index, claim) in claims.into_iter().enumerate() {
        operations.push(claim.as_ref().map(|it| it.operation.clone()).unwrap_or_default());
        pending.push(async move {
            match claim {
                Ok(claim) => (index, decide(api, claim, recipient, started, deadline).await),
                Err(problem) => (index, Err(problem)),
            }
        });
    }
    let mut replays = ReplayBudget { bytes: 0, reservation: memory.for_new_work() };
    let mut decided = Vec::with_capacity(pending.len());
    while let Some((index, claimed)) = pending.next().await {
        decided.push((index, claimed.and_then(|claimed| replays.charge(claimed))));
    }
    if decided.iter().any(|(_, claimed)| matches!(claimed, Ok(Claimed::Granted(..)))) {
        // The client may have left while the first grants waited for the last item.
        recipient.check(deadline).await?;
    }
    decided.sort_unstable_by_key(|(index, _)| *index);
    let mut tokens = HashSet::with_capacity(decided.len());
    let results = decided.into_iter().map(|(index, claimed)| {
        claim_result(claimed, &mut tokens, |left| {
            api.lease_stats.in_progress(&operations[index], left)
        })
    });
    let response =
        replays.reservation.hold_response(BatchResponse { results: results.collect() }.render());
    Ok(buffered.retry_if_outdated(response))
}

/// A duplicate item with the same attempt receives the same grant. It is reported as in progress,
/// or a consumer that uses one attempt per batch would execute a duplicated message twice.
fn claim_result(
    claimed: Result<Claimed, Problem>,
    tokens: &mut HashSet<String>,
    in_progress: impl FnOnce(Millis) -> Problem,
) -> BatchResult {
    match claimed {
        Ok(Claimed::Granted(grant, pending)) => {
            pending.deliver();
            let body = serialize(&grant);
            if !tokens.insert(grant.token) {
                return in_progress(Millis::new(grant.lease_expires_in_ms)).into();
            }
            BatchResult::new(StatusCode::CREATED, body)
        }
        Ok(Claimed::Replayed(body)) => BatchResult::new(StatusCode::OK, body),
        Err(problem) => problem.into(),
    }
}

/// `POST /v1/claims/batch/renew`: extends several leases.
#[utoipa::path(
    post,
    path = "/v1/claims/batch/renew",
    operation_id = "renew_batch",
    request_body = Batch<RenewBody>,
    responses((status = 200, description = "A result per item", body = BatchResponse))
)]
pub(super) async fn renew(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let renewals = items(call).await?.into_iter().map(|item| grant::extend_lease(&api, item));
    Ok(respond(join_all(renewals).await))
}

/// `POST /v1/claims/batch/complete`: stores several responses.
#[utoipa::path(
    post,
    path = "/v1/claims/batch/complete",
    operation_id = "complete_batch",
    request_body = Batch<CompleteBody>,
    responses((status = 200, description = "A result per item", body = BatchResponse))
)]
pub(super) async fn complete(api: Arc<Api>, call: Call) -> Result<Response, Problem> {
    let commits = items(call).await?.into_iter().map(|item| grant::commit(&api, item));
    Ok(respond(join_all(commits).await))
}

/// Splits a batch into single calls.
async fn items(call: Call) -> Result<Vec<Call>, Problem> {
    offload::run(call.body.len(), move || {
        let Batch::<&RawValue> { items } = extract::body(&call.body)?;
        if !(1..=ITEMS_MAX).contains(&items.len()) {
            let detail = format!("\"items\" must have 1 to {ITEMS_MAX} items, not {}", items.len());
            return Err(Problem::invalid(detail));
        }
        let bodies = items.iter().map(|item| call.body.slice_ref(item.get().as_bytes()));
        Ok(bodies.map(|body| Call { body, ..call.clone() }).collect())
    })
    .await
}

fn respond<T: Serialize>(results: Vec<Result<T, Problem>>) -> Response {
    let results = results.into_iter().map(|result| match result {
        Ok(body) => BatchResult::new(StatusCode::OK, serialize(&body)),
        Err(problem) => problem.may_have_executed().into(),
    });
    BatchResponse { results: results.collect() }.render()
}

/// Bounds the memory that a batch's replays occupy. Grants are small and always delivered.
struct ReplayBudget {
    bytes: usize,
    reservation: Reservation,
}

impl ReplayBudget {
    fn charge(&mut self, claimed: Claimed) -> Result<Claimed, Problem> {
        if let Claimed::Replayed(body) = &claimed {
            if self.bytes + body.len() > REPLAY_BYTES_MAX {
                let full = Problem::unavailable("the batch response is full; resend this item");
                return Err(undelivered(full));
            }
            self.reservation.grow(body.len()).map_err(undelivered)?;
            self.bytes += body.len();
        }
        Ok(claimed)
    }
}

impl BatchResult {
    fn new(status: StatusCode, body: Vec<u8>) -> Self {
        Self { status: status.as_u16(), retry_after: None, body, is_outdated: false }
    }
}

impl From<Problem> for BatchResult {
    fn from(problem: Problem) -> Self {
        let wait = problem.headers().get(RETRY_AFTER);
        let retry_after = wait.and_then(|seconds| seconds.to_str().ok()?.parse().ok());
        let is_outdated = problem.code() == Code::ConfigMismatch;
        Self { retry_after, is_outdated, ..Self::new(problem.status(), problem.document()) }
    }
}

impl BatchResponse {
    /// Joins the serialized bodies without parsing them again.
    fn render(self) -> Response {
        let is_outdated = self.results.iter().any(|result| result.is_outdated);
        let mut out = Vec::with_capacity(self.results.iter().map(|it| it.body.len() + 64).sum());
        out.extend_from_slice(b"{\"results\":[");
        for (index, result) in self.results.into_iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            // Writing to memory cannot fail.
            let _ = write!(out, "{comma}{{\"status\":{}", result.status);
            if let Some(seconds) = result.retry_after {
                let _ = write!(out, ",\"retry_after\":{seconds}");
            }
            out.extend_from_slice(b",\"body\":");
            out.extend_from_slice(&result.body);
            out.push(b'}');
        }
        out.extend_from_slice(b"]}");
        let mut response = json(StatusCode::OK, out);
        if is_outdated {
            // Items that have succeeded get the same result again.
            response.extensions_mut().insert(ServeAgain);
        }
        response
    }
}
