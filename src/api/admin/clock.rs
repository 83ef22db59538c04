//! The status of cluster time, and an operator's acceptance of a clock step.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::{AcceptError, ClusterTime, NodeStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Call, reason_of};
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::{Executed, Problem};

/// The clocks as one process sees them.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ClockView {
    /// Whether this process may issue timestamps, and the wall clocks agree with cluster time.
    pub(crate) trusted: bool,
    /// `null` until a majority has responded.
    pub(crate) offset_ms: Option<i64>,
    /// Present while the wall clocks differ from cluster time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) step: Option<ClockStepView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ClockStepView {
    /// How far the wall clocks are ahead of cluster time; negative if they are behind.
    pub(crate) step_ms: i64,
    cluster_time: String,
    /// Whether cluster time follows this step only if an operator accepts it.
    pub(crate) needs_acceptance: bool,
}

impl ClockView {
    pub(super) fn new(status: &NodeStatus, clock: &ClusterTime) -> Self {
        let step = clock.step_ms.map(|step_ms| ClockStepView {
            step_ms,
            cluster_time: time(clock.time),
            needs_acceptance: clock.needs_acceptance,
        });
        let trusted = status.clock_trusted && step.is_none();
        Self { trusted, offset_ms: status.clock_offset_ms, step }
    }
}

/// The body of `accept-clock`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AcceptClockBody<'a> {
    #[serde(borrow)]
    pub(crate) reason: Cow<'a, str>,
}

/// The response of `accept-clock`.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AcceptClockResponse {
    /// How far cluster time moved; 0 if it already agreed with the wall clocks.
    pub(crate) step_ms: i64,
    cluster_time: String,
}

/// `POST /v1/admin/cluster/accept-clock`: sets cluster time to the wall clocks. Idempotent.
///
/// Returns `503` while no majority agrees on the wall time.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/accept-clock",
    operation_id = "accept_clock",
    request_body = AcceptClockBody,
    responses((status = 200, description = "The clocks agree", body = AcceptClockResponse))
)]
pub(in crate::api) async fn accept_clock(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let body: AcceptClockBody<'_> = extract::body(&call.body)?;
    let reason = reason_of(&body.reason)?;
    let entry = call.entry("cluster.accept-clock", Some(reason))?;
    call.audit_best_effort(entry.detail("step_ms", api.backend.cluster_time().step_ms)).await;
    let step_ms = match api.backend.accept_clock_step().await {
        Ok(step_ms) => {
            tracing::info!(by = call.admin.name, reason, step_ms, "clock step accepted");
            step_ms
        }
        Err(AcceptError::NoStep) => 0,
        Err(error) => {
            let problem = Problem::unavailable(error.to_string());
            return Err(problem.with_executed(Executed::Unknown));
        }
    };
    Ok(rendered(&AcceptClockResponse { step_ms, cluster_time: time(api.backend.time()) }))
}
