//! Ends the quarantine that a restored cluster is in.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::meta::{Change, ENDED_SCOPES_MAX, EndedScope, Quarantine, QuarantineEnd, Refusal};
use futures_util::future::try_join_all;
use protocol::Timestamp;
use protocol::command::ShardCommand;
use protocol::lease::DRAIN_MARGIN;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::{Call, reason_of};
use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::api::record_view::time;
use crate::config::{Policy, Role};
use crate::problem::{Code, Executed, Problem};
use crate::service::backend::{Store, latest_metadata};
use crate::service::quarantine::restored_at;

const NAME_BYTES_MAX: usize = 1024;

/// The maximum number of attempts when the metadata changes concurrently.
const TRIES: usize = 5;

/// The retry delay, which lets new metadata propagate.
const PAUSE: Duration = Duration::from_millis(200);

/// How long to wait for `known_until`. The status must respond even if a shard has no leader.
const KNOWN_UNTIL_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of `end-quarantine`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EndQuarantineBody<'a> {
    #[serde(borrow)]
    reason: Cow<'a, str>,
    #[serde(default)]
    force: bool,
    /// Ends the quarantine only for this tenant.
    tenant: Option<String>,
    /// Ends the quarantine only for this operation.
    operation: Option<String>,
}

/// The response of `end-quarantine`.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct EndQuarantineResponse<'a> {
    /// `open`, or `partly_open` for a tenant or an operation.
    state: &'a str,
    by: &'a str,
    reason: &'a str,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub(crate) known_until: Option<Option<String>>,
}

/// The JSON representation of a quarantine.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct QuarantineView<'a> {
    pub(crate) since: String,
    pub(crate) backup_at: String,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub(crate) known_until: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ended_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    /// The tenants and operations for which it has ended on its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ended_for: Vec<EndedScopeView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct EndedScopeView {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<String>,
    ended_at: String,
    ended_by: String,
    reason: String,
}

impl From<EndedScope> for EndedScopeView {
    fn from(EndedScope { tenant, operation, end, .. }: EndedScope) -> Self {
        Self { tenant, operation, ended_at: time(end.at), ended_by: end.by, reason: end.reason }
    }
}

impl<'a> QuarantineView<'a> {
    pub(super) async fn load(backend: &Store, quarantine: &'a Quarantine) -> Self {
        let ended = quarantine.ended.as_ref();
        let scopes =
            backend.client().and_then(|it| it.with_quarantine(|_, scopes| scopes.to_vec()));
        Self {
            ended_for: scopes.into_iter().flatten().map(EndedScopeView::from).collect(),
            since: time(quarantine.since),
            backup_at: time(quarantine.backup_at),
            known_until: if ended.is_none() { known_until(backend).await } else { None },
            ended_at: ended.map(|ended| time(ended.at)),
            ended_by: ended.map(|ended| ended.by.as_str()),
            reason: ended.map(|ended| ended.reason.as_str()),
        }
    }
}

/// `POST /v1/admin/cluster/end-quarantine`: lets keys absent from the backup execute. Idempotent; a
/// retry notifies any shards that were unreachable.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/end-quarantine",
    operation_id = "end_quarantine",
    request_body = EndQuarantineBody,
    responses((status = 200, description = "The quarantine ended", body = EndQuarantineResponse))
)]
pub(in crate::api) async fn end_quarantine(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let body: EndQuarantineBody<'_> = extract::body(&call.body)?;
    let (by, reason) = (call.admin.name.as_str(), reason_of(&body.reason)?);
    if body
        .tenant
        .iter()
        .chain(&body.operation)
        .any(|it| it.is_empty() || it.len() > NAME_BYTES_MAX)
    {
        let rule = format!("\"tenant\" and \"operation\" must have 1 to {NAME_BYTES_MAX} bytes");
        return Err(Problem::invalid(rule));
    }
    let entry = call.entry("cluster.end-quarantine", Some(reason))?;
    let entry = body.tenant.iter().fold(entry, |entry, tenant| entry.tenant(tenant));
    call.audit(entry.detail("operation", body.operation.as_deref()).detail("force", body.force))
        .await?;
    let known_until = known_until(&api.backend).await;
    if body.tenant.is_some() || body.operation.is_some() {
        end_scope(&api.backend, &call, &body, reason).await?;
        return Ok(rendered(&EndQuarantineResponse {
            state: "partly_open",
            by,
            reason,
            known_until,
        }));
    }
    let epoch = note(&api.backend, &call, body.force, by, reason).await?;
    tracing::info!(by, reason, force = body.force, epoch, "quarantine ended");
    let shards = api.backend.status().shards.into_iter().map(|it| it.shard);
    let order = ShardCommand::EndQuarantine { epoch };
    try_join_all(shards.map(|shard| api.backend.order(shard, order, call.deadline)))
        .await
        .map_err(|error| {
            let detail =
                format!("{error}; some shards may still be in quarantine: repeat the call");
            Problem::unavailable(detail).with_executed(Executed::Unknown)
        })?;
    Ok(rendered(&EndQuarantineResponse { state: "open", by, reason, known_until }))
}

/// The `known_until` field: a time, or `null` if keys of any age may be absent. `None` if the
/// quarantine has ended or the cluster does not respond.
async fn known_until(backend: &Store) -> Option<Option<String>> {
    let until = backend.known_until(Instant::now() + KNOWN_UNTIL_TIMEOUT).await.ok()??;
    Some((until > Timestamp::ZERO).then(|| time(until)))
}

/// Reads a field whose `null` differs from its absence.
fn nullable<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Records who ended the quarantine, unless it has already ended, and returns its epoch.
async fn note(
    backend: &Store,
    call: &Call<'_>,
    force: bool,
    by: &str,
    reason: &str,
) -> Result<u8, Problem> {
    for _ in 0..TRIES {
        let metadata = latest_metadata(backend, call.deadline).await?;
        let quarantine = metadata.quarantine.as_ref().ok_or_else(never_restored)?;
        let epoch = quarantine.epoch;
        if quarantine.ended.is_some() {
            return Ok(epoch);
        }
        if !force {
            require_drained(backend, call.policy, quarantine)?;
        }
        let (by, reason) = (by.to_owned(), reason.to_owned());
        let change = Change::EndQuarantine { epoch, by, reason };
        if let Ok(Ok(_)) = backend.change(metadata.version, change, call.deadline).await {
            return Ok(epoch);
        }
        if Instant::now() >= call.deadline {
            break;
        }
        // The response was lost or a concurrent change won. The next read shows which.
        tokio::time::sleep(PAUSE).await;
    }
    Err(Problem::unavailable("the change was not confirmed; retry the request"))
}

/// Ends the quarantine for the body's tenant or operation. Gateways then exempt their claims.
async fn end_scope(
    backend: &Store,
    call: &Call<'_>,
    body: &EndQuarantineBody<'_>,
    reason: &str,
) -> Result<(), Problem> {
    let (tenant, operation) = (body.tenant.clone(), body.operation.clone());
    // Records name an unlisted route by its method and path.
    let is_known = |name: &str| call.policy.of_stored(name).listed || name.contains(" /");
    if let Some(unknown) = operation.as_ref().filter(|name| !is_known(name)) {
        return Err(Problem::invalid(format!("the policy has no operation {unknown:?}")));
    }
    let metadata = latest_metadata(backend, call.deadline).await?;
    let quarantine = metadata.quarantine.as_ref().ok_or_else(never_restored)?;
    if !body.force && quarantine.ended.is_none() {
        require_drained(backend, call.policy, quarantine)?;
    }
    let (by, force) = (call.admin.name.clone(), body.force);
    let end = QuarantineEnd { at: backend.time(), by, reason: reason.to_owned() };
    let scope = EndedScope::new(quarantine.epoch, tenant, operation, end);
    let client = backend.client().ok_or_else(never_restored)?;
    match client.end_quarantine_for(scope.clone(), call.deadline).await? {
        Ok(_) => {
            let EndedScope { tenant, operation, end, .. } = scope;
            tracing::info!(by = end.by, reason, force, tenant, operation, "quarantine ended");
            Ok(())
        }
        Err(Refusal::TooLong) => Err(conflict(format!(
            "a quarantine can end for at most {ENDED_SCOPES_MAX} scopes; end all of it"
        ))),
        Err(_) => {
            Err(conflict("upgrade every node and gateway first, or end all of the quarantine"))
        }
    }
}

/// Fails until every execution that started before the restore has ended.
fn require_drained(
    backend: &Store,
    policy: &Policy,
    quarantine: &Quarantine,
) -> Result<(), Problem> {
    let clock = backend.cluster_time();
    let longest = policy.with_unlisted().map(|it| it.lease.plus(it.max_execution)).max();
    let drained =
        restored_at(quarantine, clock).plus(longest.unwrap_or_default()).plus(DRAIN_MARGIN);
    if clock.time >= drained {
        return Ok(());
    }
    Err(conflict(format!(
        "requests started by the lost cluster may still be executing until {}; wait until then or \
         set \"force\" (--force)",
        time(drained)
    )))
}

fn never_restored() -> Problem {
    conflict("the cluster was never restored from a backup")
}

fn conflict(detail: impl Into<String>) -> Problem {
    Problem::new(Code::StateConflict, detail.into()).with_executed(Executed::No)
}
