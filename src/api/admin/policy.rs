//! Reads and updates the active policy.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use axum::extract::{Request, State};
use axum::response::Response;
use bytesize::ByteSize;
use cluster::Certainty;
use cluster::meta::{PolicyDocument, SetError};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::{policy_history, reason_of};
use crate::admission::BodyMemory;
use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::auth::admin::Principal;
use crate::config::syntax::limits::POLICY_JSON_BYTES_MAX;
use crate::config::{Diagnostic, Role, Severity};
use crate::net::body::buffer;
use crate::net::offload;
use crate::policy::{self, ApplyError, NamingProgress, PolicyUpdate, Purpose};
use crate::problem::{Code, Executed, Problem};
use crate::store::Store;

/// The body of a policy update.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PolicyBody {
    /// The text of the policy.
    pub(crate) policy: String,
    /// The expected active version, if any.
    pub(crate) base: Option<u64>,
    /// Whether keys whose names change may run again.
    #[serde(default)]
    pub(crate) abandon_old_names: bool,
    /// Whether credentials or other access that an earlier version gave may come back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) revive_credentials: bool,
    /// Whether this is a dry run.
    #[serde(default)]
    pub(crate) check: bool,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
    /// Records the change as a rollback to this version, which must have the same text.
    pub(crate) rollback_to: Option<u64>,
}

impl PolicyBody {
    fn parse(json: &[u8], file: &Path) -> Result<Self, Problem> {
        let body: Self = extract::body(json)?;
        policy::refuse_empty(file, &body.policy)
            .map_err(|diagnostic| apply_problem(ApplyError::Refused(diagnostic.into())))?;
        Ok(body)
    }

    async fn purpose(&self, backend: &Store, admin: &Principal) -> Result<Purpose, Problem> {
        let rollback_to = self.rollback_to;
        if rollback_to.is_some()
            && policy_history::find(backend, rollback_to).await?.text != self.policy
        {
            return Err(Problem::invalid("\"policy\" is not the text of version \"rollback_to\""));
        }
        let reason = self.reason.as_deref().map(reason_of).transpose()?.map(str::to_owned);
        Ok(Purpose { reason, rollback_to, user_id: admin.user_id().map(str::to_owned) })
    }
}

/// Selects a policy.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PolicyQuery {
    /// A version from the history. The default is the active one.
    version: Option<u64>,
}

/// A policy.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct PolicyResponse<'a> {
    pub(crate) version: u64,
    pub(crate) author: &'a str,
    /// When it was applied, in Unix milliseconds.
    at_ms: u64,
    /// The version of the record naming scheme.
    naming: u64,
    /// Whether a change of record names is in progress.
    renaming: bool,
    /// The TOML text.
    pub(crate) policy: &'a str,
}

/// The result of a policy update.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ApplyPolicyResponse {
    pub(crate) version: u64,
    /// `false` for a dry run.
    pub(crate) applied: bool,
    pub(crate) renames: bool,
    /// The former namings after the change.
    #[serde(default)]
    #[schema(required)]
    pub(crate) former_namings: NamingProgress,
    pub(crate) difference: Vec<String>,
    #[schema(value_type = Vec<Diagnostic>)]
    pub(crate) warnings: Vec<WarningView>,
}

/// A [`Diagnostic`] in a form that can be read back, whichever release has defined its rule.
#[derive(Serialize, Deserialize)]
pub(crate) struct WarningView {
    pub(crate) file: String,
    pub(crate) line: Option<usize>,
    column: Option<usize>,
    severity: Severity,
    pub(crate) rule: String,
    pub(crate) message: String,
}

impl From<Diagnostic> for WarningView {
    fn from(Diagnostic { file, line, column, severity, rule, message }: Diagnostic) -> Self {
        let (file, rule) = (file.display().to_string(), rule.to_owned());
        Self { file, line, column, severity, rule, message }
    }
}

/// Memory for uploaded policies. It is separate from `memory.bodies`, so that a key can be revoked
/// however small or full that is.
static UPLOADS: LazyLock<BodyMemory> =
    LazyLock::new(|| BodyMemory::new(ByteSize::b(POLICY_JSON_BYTES_MAX as u64)));

/// `GET /v1/admin/policy`: returns the active or an earlier policy, with its version and author.
#[utoipa::path(
    get,
    path = "/v1/admin/policy",
    operation_id = "get_policy",
    params(PolicyQuery),
    responses((status = 200, description = "The policy", body = PolicyResponse))
)]
pub(in crate::api) async fn show_policy(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let PolicyQuery { version } = extract::query(request.uri())?;
    let policy = policy_history::find(&api.backend, version).await?;
    let renaming = api.backend.meta().borrow().renaming.is_some();
    Ok(offload::run(policy.text.len(), move || render_policy(&policy, renaming)).await)
}

fn render_policy(policy: &PolicyDocument, renaming: bool) -> Response {
    rendered(&PolicyResponse {
        version: policy.version,
        author: &policy.author,
        at_ms: policy.at.as_millis(),
        naming: policy.naming,
        renaming,
        policy: &policy.text,
    })
}

/// `POST /v1/admin/policy`: applies or checks a policy.
///
/// An invalid policy gets `400` with `findings`, and an outdated `base` gets `409`.
#[utoipa::path(
    post,
    path = "/v1/admin/policy",
    operation_id = "apply_policy",
    request_body = PolicyBody,
    responses((status = 200, description = "Applied or checked", body = ApplyPolicyResponse))
)]
pub(in crate::api) async fn apply_policy(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let admin = api.admin(&head.headers, Role::Viewer).await?;
    let json =
        buffer::read(body, POLICY_JSON_BYTES_MAX as u64, UPLOADS.for_in_flight_work()).await?;
    let (folder, received) = (api.policy.folder().to_owned(), json.clone());
    let file = policy::place(&folder);
    let body =
        offload::run_unqueued(json.len(), move || PolicyBody::parse(&received, &file)).await?;
    let admin = if body.check { admin } else { admin.acting_as(Role::Operator)?.unrestricted()? };
    let unreadable_secrets = check_secrets(&api, &body.policy).await;
    let update = PolicyUpdate {
        purpose: body.purpose(&api.backend, &admin).await?,
        text: body.policy,
        folder,
        author: admin.name.clone(),
        base: body.base,
        abandon_old_names: body.abandon_old_names,
        revive_credentials: body.revive_credentials,
        check: body.check,
        from_backup: None,
        backup_namings: Default::default(),
        placements: Vec::new(),
    };
    let (backend, admin, check) = (api.backend.clone(), admin.name, body.check);
    // Spawn the update so that it finishes even if the client disconnects.
    let applied = tokio::spawn(async move {
        let applied = policy::apply(&backend, update).await;
        // The reservation also bounds how many large policies are processed at once.
        drop(json);
        tracing::info!(admin, check, applied = applied.is_ok(), "policy update requested");
        applied
    });
    let applied = applied.await.map_err(|_| Problem::new(Code::Internal, "internal error"))?;
    let applied = applied.map_err(apply_problem)?;
    let mut response = rendered(&ApplyPolicyResponse {
        version: applied.version,
        applied: !body.check,
        renames: applied.renames,
        former_namings: applied.former_namings,
        difference: applied.difference,
        warnings: applied.warnings.into_iter().chain(unreadable_secrets).map(Into::into).collect(),
    });
    if !body.check {
        response.extensions_mut().insert(policy::PolicyApplied(applied.version));
    }
    Ok(response)
}

/// Warns of the secrets of lookups that this node cannot read.
async fn check_secrets(api: &Api, text: &str) -> Vec<Diagnostic> {
    let (settings, node) = (api.reconciler.clone(), api.backend.status().id);
    let (file, text) = (policy::place(api.policy.folder()), text.to_owned());
    let check = move || settings.check_secrets(node, &file, &text);
    tokio::task::spawn_blocking(check).await.unwrap_or_default()
}

pub(super) fn apply_problem(error: ApplyError) -> Problem {
    let detail = error.to_string();
    match error {
        ApplyError::Refused(refused) => {
            Problem::invalid(detail).member("findings", json!(refused.findings))
        }
        ApplyError::Unreadable(_)
        | ApplyError::Overtaken(_)
        | ApplyError::Busy(_)
        | ApplyError::SettingPending(..)
        | ApplyError::NoRequestKey
        | ApplyError::TooManyNamings(_)
        | ApplyError::UnreadableNamings(_)
        | ApplyError::RestoredKeys(_)
        | ApplyError::RestoredCallers(_)
        | ApplyError::RenamedPayments(_)
        | ApplyError::RevivedAccess(_)
        | ApplyError::OldNames(_) => {
            Problem::new(Code::StateConflict, detail).with_executed(Executed::No)
        }
        ApplyError::UnknownHome(_) | ApplyError::Sets(SetError::ShardCount) => {
            Problem::invalid(detail)
        }
        ApplyError::Sets(SetError::Unavailable(_)) => Problem::unavailable(detail),
        ApplyError::Sets(_) => {
            Problem::new(Code::StateConflict, detail).with_executed(Executed::No)
        }
        ApplyError::ShardUnavailable(_) | ApplyError::Audit(_) => Problem::unavailable(detail),
        ApplyError::Submit(error) => {
            let executed = match error.certainty() {
                Certainty::Definite => Executed::No,
                Certainty::Indefinite => Executed::Unknown,
            };
            Problem::unavailable(detail).with_executed(executed)
        }
    }
}
