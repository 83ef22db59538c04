//! Ends the quarantine that a restored cluster is in.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::meta::{Change, Quarantine};
use futures_util::future::try_join_all;
use protocol::Timestamp;
use protocol::command::ShardCommand;
use protocol::lease::DRAIN_MARGIN;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{Call, reason_of};
use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::api::record_view::time;
use crate::config::{Policy, Role};
use crate::problem::{Code, Executed, Problem};
use crate::service::backend::{Backend, latest_metadata};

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
}

/// The response of `end-quarantine`.
#[derive(Serialize, ToSchema)]
struct EndQuarantineResponse<'a> {
    state: &'static str,
    by: &'a str,
    reason: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    known_until: Option<Value>,
}

/// The JSON representation of a quarantine.
#[derive(Serialize, ToSchema)]
pub(super) struct QuarantineView<'a> {
    since: String,
    backup_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    known_until: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

impl<'a> QuarantineView<'a> {
    pub(super) async fn load<B: Backend>(backend: &B, quarantine: &'a Quarantine) -> Self {
        let ended = quarantine.ended.as_ref();
        Self {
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
pub(in crate::api) async fn end_quarantine<B: Backend>(
    State(api): State<Arc<Api<B>>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let body: EndQuarantineBody<'_> = extract::body(&call.body)?;
    let (by, reason) = (call.admin.name.as_str(), reason_of(&body.reason)?);
    let entry = call.entry("cluster.end-quarantine", Some(reason))?;
    call.audit(entry.detail("force", body.force)).await?;
    let known_until = known_until(&api.backend).await;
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
async fn known_until<B: Backend>(backend: &B) -> Option<Value> {
    let until = backend.known_until(Instant::now() + KNOWN_UNTIL_TIMEOUT).await.ok()??;
    Some((until > Timestamp::ZERO).then(|| time(until)).into())
}

/// Records who ended the quarantine, unless it has already ended, and returns its epoch.
async fn note<B: Backend>(
    backend: &B,
    call: &Call<'_>,
    force: bool,
    by: &str,
    reason: &str,
) -> Result<u8, Problem> {
    for _ in 0..TRIES {
        let metadata = latest_metadata(backend, call.deadline).await?;
        let Some(quarantine) = &metadata.quarantine else {
            let detail = "the cluster was never restored from a backup";
            return Err(Problem::new(Code::StateConflict, detail).with_executed(Executed::No));
        };
        let epoch = quarantine.epoch;
        if quarantine.ended.is_some() {
            return Ok(epoch);
        }
        // Time that passed before cluster time was last set may not have been real.
        let clock = backend.cluster_time();
        let since = if quarantine.since > clock.time.plus(DRAIN_MARGIN) {
            clock.set_at
        } else {
            quarantine.since
        };
        let drained = drained_at(call.policy, since.max(clock.set_at));
        if clock.time < drained && !force {
            let detail = format!(
                "requests started by the lost cluster may still be executing until {}; wait until \
                 then or set \"force\" (--force)",
                time(drained)
            );
            return Err(Problem::new(Code::StateConflict, detail).with_executed(Executed::No));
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

/// The time by which every execution started before the restore has ended.
fn drained_at(policy: &Policy, since: Timestamp) -> Timestamp {
    let longest = policy.with_unlisted().map(|it| it.lease.plus(it.max_execution)).max();
    since.plus(longest.unwrap_or_default()).plus(DRAIN_MARGIN)
}
