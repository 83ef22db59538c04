//! Counts the unfinished requests of the indeterminate queue by their failing step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use protocol::RecordName;
use protocol::internal::Record;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::record_filter::ListQuery;
use super::records::{Item, list_queue, with_match};
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::Problem;

/// Applications may put IDs into the names of steps and errors.
const GROUPS_MAX: usize = 100;
const ERRORS_MAX: usize = 3;

/// The groups, largest first.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct StepGroups {
    pub(crate) groups: Vec<StepGroup>,
    /// Whether the queue has more requests or groups than one call counts.
    pub(crate) partial: bool,
}

/// The requests of an operation that stopped at one step.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct StepGroup {
    pub(crate) operation: String,
    /// The step's name, or `no step`.
    pub(crate) step: String,
    pub(crate) requests: u64,
    /// How many of them have finished a step.
    pub(crate) partly_done: u64,
    pub(crate) blocked: u64,
    pub(crate) paused: u64,
    /// Up to three types of error.
    pub(crate) errors: BTreeSet<String>,
    /// When the first one entered the queue.
    since: Option<String>,
}

/// `GET /v1/admin/records/steps`: the matching requests of the queue, counted by failing step.
#[utoipa::path(
    get,
    path = "/v1/admin/records/steps",
    operation_id = "group_records",
    params(ListQuery),
    responses((status = 200, description = "The groups", body = StepGroups))
)]
pub(in crate::api) async fn step_groups(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let admin = api.tenant_admin(request.headers(), Role::Viewer).await?;
    let (query, now): (ListQuery, _) = (extract::query(request.uri())?, api.backend.time());
    query.tenant.iter().try_for_each(|tenant| admin.require_tenant(tenant))?;
    let (mut groups, mut is_full) = (BTreeMap::<_, StepGroup>::new(), false);
    let count = |name: &RecordName, record: &Record| {
        with_match(&api, &admin, &query, name, record, |item| {
            let Some(step) = item.failing_step() else { return };
            let id = (item.named.operation.unwrap_or_default().to_owned(), step.to_owned());
            if groups.len() < GROUPS_MAX || groups.contains_key(&id) {
                groups.entry(id).or_default().add(item);
            } else {
                is_full = true;
            }
        });
        false
    };
    let (_, next) = list_queue(&api.backend, &admin, &query, query.validate(now)?, count).await?;
    let named = |((operation, step), it)| StepGroup { operation, step, ..it };
    let mut groups = Vec::from_iter(groups.into_iter().map(named));
    groups.sort_by_key(|it| std::cmp::Reverse(it.requests));
    Ok(rendered(&StepGroups { groups, partial: is_full || next.is_some() }))
}

impl StepGroup {
    fn add(&mut self, Item { progress, record, .. }: Item<'_>) {
        let Some((progress, generation)) = progress.zip(record.generation) else { return };
        self.requests += 1;
        self.partly_done += u64::from(progress.finished > 0);
        self.paused += u64::from(progress.paused_by.is_some());
        self.blocked += u64::from(progress.paused_by.is_none() && !generation.resumable);
        self.since = self.since.take().or(record.indeterminate_since);
        if self.errors.len() < ERRORS_MAX {
            self.errors.extend(progress.error);
        }
    }
}
