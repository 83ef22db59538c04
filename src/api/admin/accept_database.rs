//! Lets requests continue in a database that may lack their steps, as after a failover.
//!
//! The requests that wait in the queue are changed at once. The acceptance is also stored in the
//! cluster's metadata, for those that meet the database later and for keys that a backup lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::Acceptance;
use futures_util::{StreamExt, stream};
use protocol::cause::Cause;
use protocol::journal::{Replacement, is_database_id};
use protocol::steps::Steering;
use protocol::{Command, Fence, Outcome, Record, RecordName};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::approval::{ApprovalAction, ApprovalState, Proposal, Review};
use super::{Call, named, reason_of};
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::{Code, Problem};

/// How many requests one call changes, and how many at a time.
const REQUESTS_MAX: usize = 20_000;
const IN_FLIGHT: usize = 128;

/// The most records that the cluster lists at a time. A shorter page is taken for the last one.
const PAGE: usize = 100;

/// The body of `accept-database`.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AcceptDatabaseBody {
    /// The operation's name in the policy.
    pub(crate) operation: String,
    /// Limits the acceptance to one tenant.
    pub(crate) tenant: Option<String>,
    /// The new database's identity. The default is every one that a waiting request has met.
    pub(crate) database: Option<String>,
    /// Recorded in the audit log.
    pub(crate) reason: String,
    /// The `id` of the pending request that this call approves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) approves: Option<String>,
    /// Reports what would be accepted, and changes nothing.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

/// The result of `accept-database`.
#[derive(Deserialize, Serialize, ToSchema)]
pub(crate) struct AcceptDatabaseResponse {
    /// Always `accepted`.
    state: String,
    /// The accepted identities. A journal that is behind adds none.
    pub(crate) databases: BTreeSet<String>,
    /// How many waiting requests may continue.
    pub(crate) requests: usize,
    /// How many of them the cluster does not resend by itself.
    pub(crate) needs_retry: usize,
    /// Whether some requests still wait, so that the call must be repeated.
    pub(crate) partial: bool,
    dry_run: bool,
}

/// A change of pin: the former identity, or `None` for any, and the new one.
type Move = (Option<String>, String);

/// A request that has met a database without its steps.
struct Waiting {
    name: RecordName,
    fence: Fence,
    /// `None` if its own database is behind.
    moves: Option<Move>,
    is_stopped: bool,
    needs_retry: bool,
}

/// `POST /v1/admin/records/accept-database`: lets an operation's unfinished requests continue in a
/// database that may lack their steps.
///
/// Repeat the call while the response has `partial: true`.
#[utoipa::path(
    post, path = "/v1/admin/records/accept-database", operation_id = "accept_database",
    request_body = AcceptDatabaseBody,
    responses(
        (status = 200, description = "The requests may continue", body = AcceptDatabaseResponse),
        (status = 202, description = "A second operator must approve", body = ApprovalState)
    )
)]
pub(in crate::api) async fn accept_database(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let mut call = Call::receive(&api, request, Role::Operator).await?;
    let mut body: AcceptDatabaseBody = extract::body(&call.body)?;
    body.operation = api.policy.current_name(&body.operation).into_owned();
    body.validate(&api)?;

    let waiting = body.find_waiting(&api).await?;
    call.deadline = Instant::now() + SUBMIT_TIMEOUT;
    let mut moves = BTreeSet::from_iter(waiting.iter().filter_map(|request| request.moves.clone()));
    if waiting.is_empty() {
        moves.insert((None, body.database.clone().ok_or_else(nothing_waits)?));
    }
    let mut response = AcceptDatabaseResponse {
        state: "accepted".to_owned(),
        databases: moves.iter().map(|(_, database)| database.clone()).collect(),
        requests: 0,
        needs_retry: 0,
        partial: waiting.len() >= REQUESTS_MAX,
        dry_run: body.dry_run,
    };
    if body.dry_run {
        waiting.iter().for_each(|request| response.count(request));
        return Ok(rendered(&response));
    }

    let (reason, requested_by) =
        match body.review(&api, &call, &waiting, &response.databases).await? {
            Review::Approved(reason, requested_by) => (reason, requested_by),
            Review::Pending(response) => return Ok(response),
        };
    let mut entry = call
        .entry("database.accept", Some(&body.reason))?
        .detail("operation", body.operation.as_str())
        .detail("databases", Vec::from_iter(response.databases.iter().cloned()).join(" "))
        .detail("requests", waiting.len())
        .detail("requested_by", requested_by);
    if let Some(tenant) = &body.tenant {
        entry = entry.tenant(tenant);
    }
    call.audit(entry).await?;

    body.store(&api, &moves).await?;
    // More requests may have stopped before their gateways learned of the acceptance.
    let mut waiting = body.find_waiting(&api).await?;
    waiting.retain(|request| {
        request.moves.as_ref().is_none_or(|(_, to)| response.databases.contains(to))
    });
    response.continue_all(&api, waiting).await;
    tracing::info!(
        by = call.admin.name,
        operation = body.operation,
        requests = response.requests,
        reason,
        "database accepted"
    );
    Ok(rendered(&response))
}

impl AcceptDatabaseBody {
    fn validate(&self, api: &Api) -> Result<(), Problem> {
        reason_of(&self.reason)?;
        if !api.policy.resuming().contains(&self.operation) {
            return Err(Problem::invalid("\"operation\" must name one that resumes"));
        }
        if self.database.as_deref().is_some_and(|id| !is_database_id(id)) {
            return Err(Problem::invalid(
                "\"database\" must be 1 to 128 letters, digits and hyphens",
            ));
        }
        if self.tenant.as_ref().is_some_and(|tenant| !(1..=255).contains(&tenant.len())) {
            return Err(Problem::invalid("\"tenant\" must be a tenant's name"));
        }
        Ok(())
    }

    /// The matching requests: those of the queue, and then younger ones that are still resent.
    async fn find_waiting(&self, api: &Api) -> Result<Vec<Waiting>, Problem> {
        let mut waiting = self.find_queued(api).await?;
        let mut after = None;
        while waiting.len() < REQUESTS_MAX {
            let page = api.backend.retried(after, Instant::now() + SUBMIT_TIMEOUT).await?;
            let young =
                page.records.iter().filter(|(_, record)| record.indeterminate_since().is_none());
            waiting.extend(young.filter_map(|(name, record)| self.waiting(api, name, record)));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(waiting)
    }

    /// The matching requests of the indeterminate queue, oldest first.
    async fn find_queued(&self, api: &Api) -> Result<Vec<Waiting>, Problem> {
        let mut waiting = Vec::new();
        let mut after = None;
        loop {
            let page = api.backend.unsettled(after, PAGE, Instant::now() + SUBMIT_TIMEOUT).await?;
            waiting.extend(
                page.iter().filter_map(|listed| self.waiting(api, &listed.name, &listed.record)),
            );
            match page.get(PAGE - 1).filter(|_| waiting.len() < REQUESTS_MAX) {
                Some(last) => after = Some((last.since, last.name.clone())),
                None => return Ok(waiting),
            }
        }
    }

    fn waiting(&self, api: &Api, name: &RecordName, record: &Record) -> Option<Waiting> {
        let generation = record.generation()?;
        let journal = generation.journal.as_deref()?;
        let pin = journal.pin.as_ref().map(|pin| pin.database.as_str());
        // A request that has run nothing changes its database by itself.
        let is_bound = journal.may_have_begun() || journal.is_revived;
        let other = journal
            .other_database()
            .filter(|_| is_bound && generation.cause() == Cause::WrongDatabase);
        if other.is_none() && !journal.is_behind() {
            return None;
        }

        let (scope, _) = name.parts()?;
        let stored = scope.operation.as_ref().or(generation.operation.as_ref())?;
        let operation = api.policy.of_decided(stored, scope.credential.as_deref()).settings;
        let is_selected = operation.name == self.operation
            && self.tenant.as_ref().is_none_or(|tenant| *tenant == scope.tenant)
            && self.database.as_deref().is_none_or(|database| Some(database) == other.or(pin));
        is_selected.then(|| Waiting {
            name: name.clone(),
            fence: generation.fence,
            moves: other.map(|other| (pin.map(str::to_owned), other.to_owned())),
            is_stopped: !generation.is_resumable(),
            needs_retry: generation.stored.is_none()
                || generation.stored_obstacle(api.backend.time()).is_some(),
        })
    }

    /// Asks for a second operator, if the operation needs one. The approval is tied to the oldest
    /// request that waits, so it cannot be used again after a later failover.
    async fn review(
        &self,
        api: &Api,
        call: &Call<'_>,
        waiting: &[Waiting],
        databases: &BTreeSet<String>,
    ) -> Result<Review, Problem> {
        let reason = reason_of(&self.reason)?;
        if !api.policy.of_stored(&self.operation).settings.second_approval {
            return Ok(Review::Approved(reason.to_owned(), None));
        }
        let Some(oldest) = waiting.iter().find(|request| request.is_stopped) else {
            let detail = "with second_approval, a database can be accepted only while one of its \
                          requests is stopped or paused";
            return Err(Problem::new(Code::StateConflict, detail));
        };
        let subject = json!([self.operation, self.tenant, self.database, databases]).to_string();
        let proposal = Proposal::new(
            ApprovalAction::Accept,
            oldest.fence.as_number(),
            reason,
            self.approves.as_deref(),
        );
        proposal.review_beside(api, call, &named(call.policy, oldest.name.clone())?, &subject).await
    }

    async fn store(&self, api: &Api, moves: &BTreeSet<Move>) -> Result<(), Problem> {
        let not_stored = || Problem::unavailable("the acceptance was not stored; repeat the call");
        for (former, database) in moves.iter().cloned() {
            let acceptance = Acceptance {
                operation: self.operation.clone(),
                tenant: self.tenant.clone(),
                database,
                replaces: Replacement { former, at: api.backend.time() },
            };
            let client = api.backend.client().ok_or_else(not_stored)?;
            let stored =
                client.accept_database(acceptance, Instant::now() + SUBMIT_TIMEOUT).await?;
            stored.map_err(|_| not_stored())?;
        }
        Ok(())
    }
}

impl AcceptDatabaseResponse {
    async fn continue_all(&mut self, api: &Api, waiting: Vec<Waiting>) {
        let submissions = stream::iter(waiting).map(|request| async move {
            let command = Command::Steer {
                name: request.name.clone(),
                fence: request.fence,
                action: Steering::Accept,
            };
            (request, api.backend.submit(command, Instant::now() + SUBMIT_TIMEOUT).await)
        });
        let mut results = submissions.buffer_unordered(IN_FLIGHT);
        while let Some((request, result)) = results.next().await {
            match result.map(|output| output.outcome) {
                Ok(Outcome::Resolved { .. }) => self.count(&request),
                // Another attempt or an operator came first.
                Ok(_) => {}
                Err(_) => self.partial = true,
            }
        }
    }

    fn count(&mut self, request: &Waiting) {
        self.requests += 1;
        self.needs_retry += usize::from(request.needs_retry);
    }
}

fn nothing_waits() -> Problem {
    let detail = "no request of this operation waits for a database; to accept one in advance, \
                  set \"database\" (--database) to its identity";
    Problem::new(Code::StateConflict, detail)
}
