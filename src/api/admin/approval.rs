//! Requires a second operator for the actions that let a request execute again or change its
//! outcome.
//!
//! The first operator's request is imported as a record of its own, so it is durable, readable from
//! every process, and expires by retention. Its name derives from the target's name, fence and
//! action. It therefore applies to one state of one record, and needs no cleanup after use.
//!
//! An approval names its request by ID. Suppose that it only repeated the action, and that two
//! colleagues approved a request that had just been withdrawn. The first would then make a new
//! request, and the second would approve that.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use protocol::command::Import;
use protocol::decide::{RecordStatus, standing};
use protocol::fingerprint::Fingerprint;
use protocol::record::{self, OnUnknown, Record, RecordPolicy, Retention};
use protocol::response::{StoredBody, StoredResponse};
use protocol::{Command, Fence, Millis, Outcome, RecordName, Scope, Timestamp, Token};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use super::progress::StepFinding;
use super::{Call, Target, earlier_decision, from_id, named, reason_of};
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::record_view::{time, unnamed_operation};
use crate::api::{Api, extract};
use crate::audit::Entry;
use crate::auth::admin::ProviderUser;
use crate::claim::submit;
use crate::config::Role;
use crate::problem::{Code, Problem};
use crate::store::Store;

/// How long a request can be approved.
const VALIDITY: Millis = Millis::from_secs(24 * 3600);

const ID_BYTES: usize = 9;

/// An action that needs approval. The numbers are part of stored names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum ApprovalAction {
    Release = 1,
    Forget = 2,
    /// Its request has the name of a forget's, so a record awaits only one of the two.
    Correct = 3,
    /// Likewise, with the name of a release's.
    Decide = 4,
    /// Likewise.
    Resume = 5,
    /// Accepts a database. No record shows this request.
    Accept = 6,
}

/// The first operator's request.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PendingApproval {
    /// What a second operator sends as `approves`.
    #[serde(default)]
    id: String,
    action: ApprovalAction,
    by: String,
    reason: String,
    force: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    new_key: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    abandon: bool,
    /// What `decide` would tell the handler.
    #[serde(skip_serializing_if = "Option::is_none")]
    finding: Option<StepFinding>,
    at: String,
    expires_at: String,
}

/// A request as it is stored. Earlier releases ignore `user`.
#[derive(Serialize, Deserialize)]
struct StoredRequest {
    #[serde(flatten)]
    request: PendingApproval,
    /// The requester, unless they used a static token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    user: Option<ProviderUser>,
    /// The digest of a correction's response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    response: Option<[u8; 32]>,
}

/// The state of a request for approval. The record itself is unchanged.
#[derive(Serialize, ToSchema)]
pub(super) struct ApprovalState {
    /// `pending_approval` or `rejected`.
    state: &'static str,
    fence: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pending_approval: Option<PendingApproval>,
}

/// What the calling operator wants to do.
pub(super) struct Proposal<'a> {
    pub(super) action: ApprovalAction,
    pub(super) fence: u64,
    pub(super) reason: &'a str,
    /// The ID of the request that the operator means to approve.
    pub(super) approves: Option<&'a str>,
    pub(super) force: bool,
    pub(super) new_key: bool,
    pub(super) abandon: bool,
    pub(super) finding: Option<StepFinding>,
    /// The response of a correction.
    pub(super) response: Option<&'a StoredResponse>,
    pub(super) dry_run: bool,
}

/// The result of [`Proposal::review`].
pub(super) enum Review {
    /// Carry out the action, and record this reason and who requested it.
    Approved(String, Option<String>),
    /// Send this response instead.
    Pending(Response),
}

#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RejectBody {
    /// The record's ID.
    pub(crate) record: String,
    /// Recorded in the audit log.
    pub(crate) reason: String,
    /// The `id` of the pending request. If another has replaced it, nothing is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rejects: Option<String>,
}

impl PendingApproval {
    /// The refusal of another operator's call that repeats this request without naming it.
    fn needs_naming(&self) -> Problem {
        let Self { id, by, reason, .. } = self;
        let detail = format!(
            "{by} has already requested this ({reason}); to approve that request, set \
             \"approves\" (--approve) to {id}"
        );
        Problem::new(Code::StateConflict, detail).member("pending_approval", json!(self))
    }
}

impl<'a> Proposal<'a> {
    /// A proposal without any option.
    pub(super) fn new(
        action: ApprovalAction,
        fence: u64,
        reason: &'a str,
        approves: Option<&'a str>,
    ) -> Self {
        let (force, new_key, abandon, dry_run) = (false, false, false, false);
        Self {
            action,
            fence,
            reason,
            approves,
            force,
            new_key,
            abandon,
            finding: None,
            response: None,
            dry_run,
        }
    }

    /// Stores the proposal, or approves the other operator's request that it names.
    pub(super) async fn review(
        &self,
        api: &Api,
        call: &Call<'_>,
        target: &Target<'_>,
    ) -> Result<Review, Problem> {
        let backend = &api.backend;
        if !target.matched.settings.second_approval && self.approves.is_none() {
            return Ok(Review::Approved(self.reason.to_owned(), None));
        }
        let slot = Slot::read(backend, target, call.deadline).await?;
        let releases = |action| !matches!(action, ApprovalAction::Forget | ApprovalAction::Correct);
        let refusal = match slot.filter(|it| releases(it.action) == releases(self.action)) {
            Some(slot) if slot.fence == self.fence => {
                return self.review_in(api, call, target, slot).await;
            }
            Some(_) => {
                let detail = "the record has changed: read it again for its current fence";
                Problem::new(Code::StaleFence, detail)
            }
            None => conflict(match self.action {
                ApprovalAction::Release => "only an indeterminate record can be resolved",
                ApprovalAction::Decide | ApprovalAction::Resume | ApprovalAction::Accept => {
                    "pause the request first"
                }
                ApprovalAction::Forget => "only a completed record can be forgotten",
                ApprovalAction::Correct => "only a completed record can be corrected",
            }),
        };
        let seen = Fence::from_number(self.fence);
        Err(match earlier_decision::find(backend, &target.name, seen, call.deadline).await {
            Some(detail) => Problem::new(refusal.code(), detail),
            None => refusal,
        })
    }

    /// Like [`Self::review`], for an action on `target` and other records. `subject` describes it,
    /// and the second operator's must be the same.
    pub(super) async fn review_beside(
        &self,
        api: &Api,
        call: &Call<'_>,
        target: &Target<'_>,
        subject: &str,
    ) -> Result<Review, Problem> {
        let subject = [target.name.as_bytes(), subject.as_bytes()].concat();
        self.review_in(
            api,
            call,
            target,
            Slot::new(&target.scope, &subject, self.action, self.fence),
        )
        .await
    }

    async fn review_in(
        &self,
        api: &Api,
        call: &Call<'_>,
        target: &Target<'_>,
        slot: Slot,
    ) -> Result<Review, Problem> {
        let backend = &api.backend;
        let pending = slot.load(backend, call.deadline).await?.map(|(_, stored)| stored);
        let StoredRequest { request, user, response } = match (pending, self.approves) {
            (None, None) => self.store(backend, call, target, &slot).await?,
            (Some(stored), named) if named.is_none_or(|id| id == stored.request.id) => stored,
            _ => return Err(stale_request()),
        };
        self.require_same(&request, response)?;
        if call.admin.is_same(&request.by, user.as_ref()) {
            if !self.dry_run {
                log(call, backend.log_id(&target.name), &request, self.reason, "requested");
            }
            let (fence, pending_approval) = (self.fence, Some(request));
            let state = ApprovalState { state: "pending_approval", fence, pending_approval };
            return Ok(Review::Pending((StatusCode::ACCEPTED, rendered(&state)).into_response()));
        }
        if self.approves.is_none() {
            return Err(request.needs_naming());
        }
        let PendingApproval { by, reason, .. } = request;
        if !api.admins.is_operator(&by, user.as_ref(), &target.scope.tenant) {
            return Err(conflict("the requester is no longer an operator; reject the request"));
        }
        Ok(Review::Approved(format!("{} (requested by {by}: {reason})", self.reason), Some(by)))
    }

    /// Fails unless this proposal repeats the pending `request`.
    fn require_same(
        &self,
        request: &PendingApproval,
        response: Option<[u8; 32]>,
    ) -> Result<(), Problem> {
        if (request.action, response) != (self.action, self.response_digest())
            || (request.abandon, &request.finding) != (self.abandon, &self.finding)
        {
            return Err(conflict(
                "another decision or response awaits approval; approve exactly that, or reject it",
            ));
        }
        if self.force && !request.force {
            return Err(conflict(
                "the pending release is not forced: omit \"force\", or reject it and request a \
                 forced one",
            ));
        }
        if self.new_key != request.new_key {
            return Err(conflict(
                "\"new_key\" (--new-key) must be as in the pending release; to change it, reject \
                 that release and request another",
            ));
        }
        Ok(())
    }

    fn response_digest(&self) -> Option<[u8; 32]> {
        let json = serde_json::to_vec(self.response?).expect("a response serializes");
        Some(Sha256::digest(json).into())
    }

    async fn store(
        &self,
        backend: &Store,
        call: &Call<'_>,
        target: &Target<'_>,
        slot: &Slot,
    ) -> Result<StoredRequest, Problem> {
        let now = backend.time();
        let request = PendingApproval {
            id: slot.request_id(&call.admin.name, &time(now)),
            action: self.action,
            by: call.admin.name.clone(),
            reason: self.reason.to_owned(),
            force: self.force,
            new_key: self.new_key,
            abandon: self.abandon,
            finding: self.finding.clone(),
            at: time(now),
            expires_at: time(now.plus(VALIDITY)),
        };
        let request = StoredRequest {
            request,
            user: call.admin.user.clone(),
            response: self.response_digest(),
        };
        if self.dry_run {
            return Ok(request);
        }
        let entry = call.record_entry(backend, target, "approval.request", self.reason).await?;
        let entry = entry.detail("step", self.finding.as_ref().map(|it| it.step.as_str()));
        let entry = entry.detail("verdict", self.finding.as_ref().map(|it| it.verdict.name()));
        call.audit(slot.describe(entry, self.action).detail("force", self.force)).await?;
        let body =
            StoredBody::Whole(serde_json::to_vec(&request).expect("strings serialize").into());
        let import = Import {
            name: slot.name.clone(),
            operation: None,
            print: Fingerprint::UNKNOWN.into(),
            search_terms: Vec::new(),
            terms: RecordPolicy {
                retention: Retention::For(VALIDITY),
                // A restore drops such records, so it cannot revive a rejected request.
                on_unknown: OnUnknown::Forget,
                max_execution: Millis::ZERO,
                expires_unknown: false,
            },
            response: StoredResponse { status: 200, headers: Vec::new(), body },
            retain_until: Some(now.plus(VALIDITY)),
            token: Token::new(rand::random()),
        };
        let command = Command::Import(Box::new(import));
        match submit::command(backend, command, call.deadline).await?.outcome {
            Outcome::Kept => Ok(request),
            outcome => Err(not_applied(&outcome, now)),
        }
    }
}

/// Where the request for a record's current state is stored.
struct Slot {
    name: RecordName,
    action: ApprovalAction,
    fence: u64,
}

impl Slot {
    /// Returns `None` if the record can be neither released nor forgotten. `stored` is the
    /// record's stored name, which is the same whether it was selected by ID or by key.
    fn of(scope: &Scope, stored: &RecordName, now: Timestamp, record: &Record) -> Option<Self> {
        let Record::Live(generation) = record else { return None };
        let mut subject = stored.as_bytes().to_vec();
        let action = match standing(now, Some(record)) {
            RecordStatus::Indeterminate => ApprovalAction::Release,
            RecordStatus::Released
                if generation.keeps_rejection() || generation.keeps_derived_key() =>
            {
                // A release keeps the record's fence, so its own request would still be found.
                let released = generation.history.last().filter(|it| it.fence > generation.fence);
                subject.extend(released.iter().flat_map(|it| it.fence.as_number().to_be_bytes()));
                ApprovalAction::Release
            }
            // Forgetting is safe to repeat.
            RecordStatus::Completed | RecordStatus::Forgotten => ApprovalAction::Forget,
            _ => return None,
        };
        Some(Self::new(scope, &subject, action, generation.fence.as_number()))
    }

    fn new(scope: &Scope, subject: &[u8], action: ApprovalAction, fence: u64) -> Self {
        let input = [&fence.to_be_bytes(), subject].concat();
        let digest = Sha256::new().chain_update([action as u8]).chain_update(input).finalize();
        let digest = Fingerprint { version: 0, digest: digest.into() };
        // No API can name a record in the shadow mode key space, and no operation is unnamed.
        let name = RecordName::keyless(scope, "", "", &digest).observed();
        Self { name, action, fence }
    }

    /// The ID of the request that `by` has made at the time `at`. It is derived, so that a request
    /// which an earlier release has stored has one too.
    fn request_id(&self, by: &str, at: &str) -> String {
        let digest = Sha256::digest([self.name.as_bytes(), at.as_bytes(), by.as_bytes()].concat());
        format!("req_{}", URL_SAFE_NO_PAD.encode(&digest[..ID_BYTES]))
    }

    fn describe(&self, entry: Entry, action: ApprovalAction) -> Entry {
        entry.detail("request", json!(action)).detail("fence", self.fence)
    }

    async fn read(
        backend: &Store,
        target: &Target<'_>,
        deadline: Instant,
    ) -> Result<Option<Self>, Problem> {
        let found = backend.read(&target.name, deadline).await?;
        let missing = || Problem::new(Code::NotFound, "there is no record of this key");
        let stored = backend.stored_name(&target.name)?;
        Ok(Self::of(&target.scope, &stored, found.basis.time, &found.record.ok_or_else(missing)?))
    }

    /// Reads the unexpired request and the fence of the record that holds it.
    async fn load(
        &self,
        backend: &Store,
        deadline: Instant,
    ) -> Result<Option<(Fence, StoredRequest)>, Problem> {
        let found = backend.read(&self.name, deadline).await?;
        if let RecordStatus::Completed = standing(found.basis.time, found.record.as_ref())
            && let Some(Record::Live(generation)) = &found.record
            && let record::State::Done { revisions, .. } = &generation.state
            && let Some(StoredBody::Whole(body)) = revisions.first().map(|it| &it.response.body)
        {
            let Ok(mut stored) = serde_json::from_slice::<StoredRequest>(body) else {
                return Ok(None);
            };
            stored.request.id = self.request_id(&stored.request.by, &stored.request.at);
            return Ok(Some((generation.fence, stored)));
        }
        Ok(None)
    }
}

/// The request that awaits approval for a record, if any. A request that this node cannot decrypt
/// is omitted, so that the record and the rest of its page remain visible.
pub(super) async fn pending(
    api: &Api,
    target: &Target<'_>,
    now: Timestamp,
    record: &Record,
) -> Result<Option<PendingApproval>, Problem> {
    let deadline = Instant::now() + SUBMIT_TIMEOUT;
    let credential = target.scope.credential.as_deref();
    let stored = unnamed_operation(record).map(|it| api.policy.of_decided(it, credential).settings);
    let applies = stored.unwrap_or(target.matched.settings).second_approval
        && !matches!(standing(now, Some(record)), RecordStatus::Forgotten);
    if !applies {
        return Ok(None);
    }
    let name = api.backend.stored_name(&target.name)?;
    let Some(slot) = Slot::of(&target.scope, &name, now, record) else { return Ok(None) };
    match slot.load(&api.backend, deadline).await {
        Err(problem) if problem.code() == Code::ConfigMismatch => Ok(None),
        loaded => Ok(loaded?.map(|(_, stored)| stored.request)),
    }
}

/// Rejects or withdraws the request that awaits a second approval.
#[utoipa::path(
    post, path = "/v1/admin/records/reject", operation_id = "reject_approval",
    request_body = RejectBody,
    responses((status = 200, description = "The request was removed", body = ApprovalState))
)]
pub(in crate::api) async fn reject(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let body: RejectBody = extract::body(&call.body)?;
    let (mut target, reason) =
        (named(call.policy, from_id(&body.record)?)?, reason_of(&body.reason)?);
    call.admin.require_tenant(&target.scope.tenant)?;
    let none = || conflict("this record has no request that awaits approval");
    let slot = Slot::read(&api.backend, &target, call.deadline).await?.ok_or_else(none)?;
    let (fence, stored) = slot.load(&api.backend, call.deadline).await?.ok_or_else(none)?;
    if body.rejects.as_ref().is_some_and(|id| *id != stored.request.id) {
        return Err(stale_request());
    }
    target.learn_operation(call.policy, &api.backend, call.deadline).await?;
    let entry = call.record_entry(&api.backend, &target, "approval.reject", reason).await?;
    let entry = slot.describe(entry, stored.request.action);
    call.audit(entry.detail("requested_by", stored.request.by.as_str())).await?;
    let command = Command::Forget { name: slot.name, fence };
    let output = submit::command(&api.backend, command, call.deadline).await?;
    if !matches!(output.outcome, Outcome::Forgotten { .. }) {
        return Err(not_applied(&output.outcome, output.basis.time));
    }
    log(&call, api.backend.log_id(&target.name), &stored.request, reason, "rejected");
    Ok(rendered(&ApprovalState { state: "rejected", fence: slot.fence, pending_approval: None }))
}

fn log(call: &Call<'_>, log_id: String, request: &PendingApproval, reason: &str, event: &str) {
    tracing::info!(
        by = call.admin.name,
        log_id,
        action = serde_json::json!(request.action).as_str(),
        reason,
        "second approval {event}"
    );
}

fn not_applied(outcome: &Outcome, now: Timestamp) -> Problem {
    let raced = matches!(outcome, Outcome::Conflict | Outcome::Stale { .. });
    Problem::of_outcome(outcome, now).filter(|_| !raced).unwrap_or_else(|| {
        conflict("a request for approval was just made or rejected; retry in a few seconds")
    })
}

fn stale_request() -> Problem {
    conflict(
        "no request with this ID awaits approval: it is mistyped, or was withdrawn, rejected or \
         has expired; nothing was changed",
    )
}

fn conflict(detail: &'static str) -> Problem {
    Problem::new(Code::StateConflict, detail)
}
