//! Ends the quarantine that a restored cluster is in.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::features::KEPT_PAYMENTS;
use cluster::meta::{Change, ENDED_SCOPES_MAX, EndedScope, Quarantine, QuarantineEnd, Refusal};
use futures_util::future::try_join_all;
use protocol::Timestamp;
use protocol::command::ShardCommand;
use protocol::lease::DRAIN_MARGIN;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::held_keys::HeldKeysView;
use super::{Call, reason_of};
use crate::api::Api;
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::api::record_view::time;
use crate::config::Role;
use crate::problem::{Code, Executed, Problem};
use crate::recovery::quarantine::{Decider, HeldPayments, Outlook, is_closed, restored_at};
use crate::schemes::ClusterPolicy;
use crate::store::{Store, latest_metadata, metadata_at_least};

const NAME_BYTES_MAX: usize = 1024;

/// The maximum number of attempts when the metadata changes concurrently.
const TRIES: usize = 5;

/// The retry delay, which lets new metadata propagate.
const PAUSE: Duration = Duration::from_millis(200);

/// How long to wait for a shard. These calls must respond even if one has no leader.
const SHARD_TIMEOUT: Duration = Duration::from_secs(1);

/// How long `end-quarantine` may count the held `money` keys.
const HELD_KEYS_TIMEOUT: Duration = Duration::from_secs(3);

/// The body of `end-quarantine`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EndQuarantineBody<'a> {
    #[serde(borrow)]
    reason: Cow<'a, str>,
    /// Also ends it for operations that decide their keys, and before the drain period is over.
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
    /// `open`, or `partly_open` if it continues for some tenants or operations.
    state: &'a str,
    by: &'a str,
    reason: &'a str,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub(crate) known_until: Option<Option<String>>,
    /// The selected operations that stay in quarantine, because they decide their keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) continues: Vec<OutlookView>,
    /// The held keys of `money` operations in all tenants. Each stays blocked until it is resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) held_money_keys: Option<HeldKeysView>,
}

/// The quarantine of one operation.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct OutlookView {
    /// Empty for unlisted routes.
    pub(crate) operation: String,
    pub(crate) decided_by: Decider,
    /// Why it needs an operator.
    pub(crate) reason: Option<String>,
    /// When it will need an operator, if that is before `ends_at`.
    pub(crate) decided_until: Option<String>,
    /// When it ends by itself, unless keys are kept forever.
    pub(crate) ends_at: Option<String>,
}

impl OutlookView {
    /// Leaves out the blocked operations that protect no request.
    pub(crate) fn list(all: impl IntoIterator<Item = Outlook>) -> Vec<Self> {
        let view = |it: Outlook| Self {
            operation: it.operation,
            decided_by: it.decider,
            reason: it.reason.map(str::to_owned),
            decided_until: it.decided_until.map(time),
            ends_at: it.ends_at.map(time),
        };
        all.into_iter().filter(|it| it.is_enforced || !it.is_blocked()).map(view).collect()
    }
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
    /// The operations that are still in quarantine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) operations: Vec<OutlookView>,
    /// The held keys of `money` operations, which stay blocked until they are resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) held_money_keys: Option<HeldKeysView>,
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
    pub(super) async fn load(api: &Api, quarantine: &'a Quarantine) -> Self {
        let (backend, ended) = (&api.backend, quarantine.ended.as_ref());
        let known_until = if ended.is_none() { known_until(backend).await } else { None };
        let scopes = backend.with_quarantine(|_, scopes| scopes.to_vec());
        let held = if ended.is_none() { held_payments(api, SHARD_TIMEOUT).await } else { None };
        Self {
            held_money_keys: held,
            ended_for: scopes.into_iter().flatten().map(EndedScopeView::from).collect(),
            since: time(quarantine.since),
            backup_at: time(quarantine.backup_at),
            known_until: known_until.map(known_time),
            operations: OutlookView::list(remaining(api, "", quarantine).await),
            ended_at: ended.map(|ended| time(ended.at)),
            ended_by: ended.map(|ended| ended.by.as_str()),
            reason: ended.map(|ended| ended.reason.as_str()),
        }
    }
}

/// `POST /v1/admin/cluster/end-quarantine`: lets keys absent from the backup execute. Unless it is
/// forced, it leaves out the operations that decide such keys by themselves. Idempotent.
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
    let metadata = latest_metadata(&api.backend, call.deadline).await?;
    let quarantine = metadata.quarantine.as_ref().ok_or_else(never_restored)?;
    let known_until = known_until(&api.backend).await;
    let selected = select(&api, &body, quarantine).await?;
    if !body.force && quarantine.ended.is_none() {
        require_drained(&api.backend, call.policy, quarantine)?;
    }

    let held_money_keys = held_payments(&api, HELD_KEYS_TIMEOUT).await;
    if held_money_keys.is_some() && !api.backend.supports(KEPT_PAYMENTS) {
        return Err(conflict(
            "a member of an earlier release would release the held money keys; resolve them \
             first, or upgrade every node and gateway",
        ));
    }
    let deadline = Instant::now() + SUBMIT_TIMEOUT;

    let (ended, continues): (Vec<_>, Vec<_>) =
        selected.into_iter().partition(|it| body.force || it.is_blocked());
    let end = QuarantineEnd { at: api.backend.time(), by: by.into(), reason: reason.into() };
    let scope = |name| EndedScope::new(quarantine.epoch, body.tenant.clone(), name, end.clone());
    let is_whole = continues.is_empty() && body.tenant.is_none() && body.operation.is_none();
    if is_whole {
        end_whole(&api.backend, quarantine, &end, deadline).await?;
    } else if continues.is_empty() {
        let operation =
            body.operation.as_deref().map(|it| api.policy.current_name(it).into_owned());
        end_scopes(&api, vec![scope(operation)], deadline).await?;
    } else {
        let scopes = ended.into_iter().map(|it| scope(Some(it.operation))).collect();
        end_scopes(&api, scopes, deadline).await?;
    }

    let state = if is_whole { "open" } else { "partly_open" };
    Ok(rendered(&EndQuarantineResponse {
        state,
        by,
        reason,
        known_until: known_until.map(known_time),
        continues: OutlookView::list(continues),
        held_money_keys,
    }))
}

async fn held_payments(api: &Api, timeout: Duration) -> Option<HeldKeysView> {
    if !api.policy.with_unlisted().any(|it| it.money) {
        return None;
    }
    HeldKeysView::of(&HeldPayments::find(&api.backend, &api.policy, Instant::now() + timeout).await)
}

async fn remaining(api: &Api, tenant: &str, quarantine: &Quarantine) -> Vec<Outlook> {
    if quarantine.ended.is_some() {
        return Vec::new();
    }
    let since = api.backend.unknown_since(Instant::now() + SHARD_TIMEOUT).await;
    Outlook::remaining(&api.backend, &api.policy, tenant, since.unwrap_or(quarantine.backup_at))
}

/// The operations in quarantine that the body names.
async fn select(
    api: &Api,
    body: &EndQuarantineBody<'_>,
    quarantine: &Quarantine,
) -> Result<Vec<Outlook>, Problem> {
    let mut selected = remaining(api, body.tenant.as_deref().unwrap_or_default(), quarantine).await;
    if let Some(name) = &body.operation {
        let route = api.policy.of_record(name);
        // Records name an unlisted route by its method and path.
        if !route.listed && !name.contains(" /") {
            return Err(Problem::invalid(format!("the policy has no operation {name:?}")));
        }
        selected.retain(|it| it.operation == route.settings.name);
    }
    let is_compared = api.policy.precedents.of(api.policy.defaults()).is_some();
    if !body.force && !is_compared && !selected.is_empty() {
        return Err(conflict(
            "this process has not loaded the backup's policy; retry, or set \"force\"",
        ));
    }
    Ok(selected)
}

/// `None` if the quarantine has ended or the cluster does not respond.
async fn known_until(backend: &Store) -> Option<Timestamp> {
    backend.known_until(Instant::now() + SHARD_TIMEOUT).await.ok()?
}

/// The `known_until` field: a time, or `null` if keys of any age may be absent.
fn known_time(until: Timestamp) -> Option<String> {
    (until > Timestamp::ZERO).then(|| time(until))
}

/// Reads a field whose `null` differs from its absence.
fn nullable<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Ends all of the quarantine. Gateways then exempt their claims, and the metadata leader tells the
/// shards that do not respond now.
async fn end_whole(
    backend: &Store,
    quarantine: &Quarantine,
    end: &QuarantineEnd,
    deadline: Instant,
) -> Result<(), Problem> {
    let epoch = quarantine.epoch;
    note(backend, quarantine, end, deadline).await?;
    tracing::info!(by = end.by, reason = end.reason, epoch, "quarantine ended");
    let until = Instant::now() + SHARD_TIMEOUT;
    let shards = backend.status().shards.into_iter().map(|it| it.shard);
    let order = ShardCommand::EndQuarantine { epoch };
    // The upkeep of the quarantine repeats the order for a shard that misses it.
    drop(try_join_all(shards.map(|shard| backend.order(shard, order, until))).await);
    Ok(())
}

/// Records who ended the quarantine, unless it has already ended.
async fn note(
    backend: &Store,
    meant: &Quarantine,
    end: &QuarantineEnd,
    deadline: Instant,
) -> Result<(), Problem> {
    for _ in 0..TRIES {
        let metadata = latest_metadata(backend, deadline).await?;
        let quarantine = metadata.quarantine.as_ref().filter(|it| it.since == meant.since);
        let quarantine =
            quarantine.ok_or_else(|| conflict("a restore has restarted the quarantine"))?;
        if quarantine.ended.is_some() {
            return Ok(());
        }
        let QuarantineEnd { by, reason, .. } = end.clone();
        let change = Change::EndQuarantine { epoch: quarantine.epoch, by, reason };
        if let Ok(Ok(version)) = backend.change(metadata.version, change, deadline).await {
            return Ok(metadata_at_least(backend, version, deadline).await.map(drop)?);
        }
        if Instant::now() >= deadline {
            break;
        }
        // The response was lost or a concurrent change won. The next read shows which.
        tokio::time::sleep(PAUSE).await;
    }
    Err(Problem::unavailable("the change was not confirmed; retry the request"))
}

/// Ends the quarantine for tenants or operations. A repeated call continues after the last one.
async fn end_scopes(api: &Api, scopes: Vec<EndedScope>, deadline: Instant) -> Result<(), Problem> {
    let backend = &api.backend;
    for scope in scopes {
        backend.end_quarantine_for(scope.clone(), deadline).await?.map_err(|it| match it {
            Refusal::TooLong => conflict(format!(
                "a quarantine can end for at most {ENDED_SCOPES_MAX} scopes; force all of it to end"
            )),
            _ => conflict("upgrade every node and gateway first, or end all of the quarantine"),
        })?;
        require_open(api, &scope)?;
        let EndedScope { tenant, operation, end, .. } = scope;
        tracing::info!(by = end.by, reason = end.reason, tenant, operation, "quarantine ended");
    }
    Ok(())
}

/// Fails if an ending has had no effect. Before feature version 17, the metadata keeps only the
/// first ending of a scope, and a later policy may have closed its operation again.
fn require_open(api: &Api, scope: &EndedScope) -> Result<(), Problem> {
    let Some(name) = &scope.operation else { return Ok(()) };
    let tenant = scope.tenant.as_deref().unwrap_or_default();
    if !is_closed(&api.backend, &api.policy, &api.policy.of_record(name), tenant) {
        return Ok(());
    }
    Err(conflict(format!(
        "operation {name:?} is still in quarantine, because the policy has changed since it was \
         first opened. Upgrade every node and gateway and repeat the call, or end all of the \
         quarantine"
    )))
}

/// Fails until every execution that started before the restore has ended.
fn require_drained(
    backend: &Store,
    policy: &ClusterPolicy,
    quarantine: &Quarantine,
) -> Result<(), Problem> {
    let clock = backend.cluster_time();
    let longest = policy.with_unlisted().map(|it| match policy.precedents.of(it) {
        Some(precedent) => precedent.drain,
        None => it.lease.plus(it.max_execution).plus(DRAIN_MARGIN),
    });
    let drained = restored_at(quarantine, clock).plus(longest.max().unwrap_or_default());
    if clock.time >= drained {
        return Ok(());
    }
    Err(conflict(format!(
        "requests started by the lost cluster may still be executing until {}; wait until then. \
         \"force\" (--force) does not wait, but also stops the lookups that protect late retries",
        time(drained)
    )))
}

fn never_restored() -> Problem {
    conflict("the cluster was never restored from a backup")
}

fn conflict(detail: impl Into<String>) -> Problem {
    Problem::new(Code::StateConflict, detail.into()).with_executed(Executed::No)
}
