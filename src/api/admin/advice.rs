//! Lists where the active policy does not fit the cluster's traffic.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use http::HeaderMap;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::stats::is_current;
use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::config::Role;
use crate::problem::Problem;
use crate::service::advice::Entry;
use crate::service::advice::ledger::Ledger;
use crate::service::stats::{PROCESS, process_id};

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AdviceList {
    /// Ordered by route.
    pub(crate) advice: Vec<AdviceView>,
}

/// A symptom on one route.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AdviceView {
    /// The method and the path, without identifiers. It starts with `SERVICE:` if it has one.
    pub(crate) route: String,
    /// The kind of symptom, such as `buffered-stream`.
    pub(crate) code: String,
    /// How often it was seen, summed over the processes.
    pub(crate) count: u64,
    pub(crate) last_seen_at: String,
    #[serde(flatten)]
    pub(crate) entry: Entry,
}

/// Lists the symptoms that any process has seen, and that the active policy does not cure.
#[utoipa::path(
    get, path = "/v1/admin/policy/advice", operation_id = "list_advice",
    responses((status = 200, description = "The advice", body = AdviceList))
)]
pub(in crate::api) async fn advice(
    State(api): State<Arc<Api>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    api.admin(&headers, Role::Viewer).await?;
    let now = api.backend.wall();
    let history = api.backend.stats(now).await;

    // This process's own report may be seconds behind.
    let mut ledger = Ledger::local();
    for report in history.processes.values().filter(|report| report.process != process_id()) {
        if let Some(values) = report.operations.get(PROCESS) {
            ledger.merge(values, is_current(report, now));
        }
    }

    let advice = ledger.advice(&api.policy).into_iter().map(|advice| AdviceView {
        route: advice.site.to_string(),
        code: advice.symptom.code().to_owned(),
        count: advice.tally.count,
        last_seen_at: time(advice.tally.last_seen),
        entry: advice.entry,
    });
    Ok(rendered(&AdviceList { advice: advice.collect() }))
}
