//! Counts the unfinished requests by their failing step, by their cause and by who acts next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use protocol::{Record, RecordName};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cause_groups::CauseGroup;
use super::record_filter::{ANY_ACTOR, ListQuery};
use super::record_search::Search;
use super::records::{Item, list_queue, with_match};
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::Problem;
use crate::schemes::ClusterPolicy;

/// Applications may put IDs into the names of steps and errors.
const GROUPS_MAX: usize = 100;
const ERRORS_MAX: usize = 3;

/// How long one call counts before it returns lower bounds.
const COUNT_TIME: Duration = Duration::from_secs(2);

/// The groups, largest first.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct StepGroups {
    pub(crate) groups: Vec<StepGroup>,
    /// All matching requests by who acts next, including those without a journal.
    #[serde(default)]
    pub(crate) actors: BTreeMap<String, u64>,
    /// Up to 100 groups of them by route and cause. Those for an operator come first.
    #[serde(default)]
    pub(crate) causes: Vec<CauseGroup>,
    /// Whether there are more requests or groups than one call counts.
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
    /// How many wait for an operator, and are not paused.
    pub(crate) blocked: u64,
    pub(crate) paused: u64,
    /// Up to three types of error.
    pub(crate) errors: BTreeSet<String>,
    /// When the first one entered the queue, or began if it is not there.
    since: Option<String>,
}

/// `GET /v1/admin/records/steps`: counts the unfinished requests by step, cause and actor.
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
    let mut query: ListQuery = extract::query(request.uri())?;
    query.tenant.iter().try_for_each(|tenant| admin.require_tenant(tenant))?;
    query.next.get_or_insert_with(|| ANY_ACTOR.to_owned());
    let bounds = query.validate(api.backend.time())?;

    let started = Instant::now();
    let mut counts = StepGroups::default();
    loop {
        let count = |name: &RecordName, record: &Record| {
            if bounds.admits(record) {
                let add = |item: Item<'_>| counts.add(&api.policy, item, record);
                with_match(&api, &admin, &query, name, record, add);
            }
            false
        };
        query.after = match Search::of(&api.backend, &query) {
            Some(search) => search.run(bounds.limit, count).await?.next,
            None => list_queue(&api.backend, &admin, &query, bounds.clone(), count).await?.1,
        };
        if query.after.is_none() || started.elapsed() >= COUNT_TIME {
            break;
        }
    }

    counts.partial |= query.after.is_some();
    counts.groups.sort_by_cached_key(|group| {
        (std::cmp::Reverse(group.requests), group.operation.clone(), group.step.clone())
    });
    CauseGroup::sort(&mut counts.causes);
    Ok(rendered(&counts))
}

/// When a request entered the queue, or began if it is not there.
fn waiting_since(record: &Record) -> Option<String> {
    record.indeterminate_since().or_else(|| Some(record.generation()?.began_at())).map(time)
}

impl StepGroups {
    /// The number of requests, which is a lower bound if they are `partial`.
    pub(crate) fn total(&self) -> u64 {
        self.actors.values().sum()
    }

    fn add(&mut self, policy: &ClusterPolicy, item: Item<'_>, record: &Record) {
        let Some(next) = &item.next else { return };
        *self.actors.entry(next.actor.clone()).or_default() += 1;
        if let Some(group) = waiting_since(record).and_then(|at| CauseGroup::of(policy, &item, at))
        {
            group.add_to(&mut self.causes);
        }

        let Some(step) = item.failing_step() else { return };
        let operation = item.named.operation.unwrap_or_default();
        let mut groups = self.groups.iter_mut();
        if let Some(group) = groups.find(|group| group.operation == operation && group.step == step)
        {
            group.add(item, record);
        } else if self.groups.len() < GROUPS_MAX {
            let mut group = StepGroup {
                operation: operation.into(),
                step: step.into(),
                ..StepGroup::default()
            };
            group.add(item, record);
            self.groups.push(group);
        } else {
            self.partial = true;
        }
    }
}

impl StepGroup {
    fn add(&mut self, Item { progress, next, .. }: Item<'_>, record: &Record) {
        let Some((progress, next)) = progress.zip(next) else { return };
        self.requests += 1;
        self.partly_done += u64::from(progress.finished > 0);
        self.paused += u64::from(progress.paused_by.is_some());
        self.blocked += u64::from(progress.paused_by.is_none() && next.needs_operator());
        if self.errors.len() < ERRORS_MAX {
            self.errors.extend(progress.error);
        }

        // These times have a fixed width, so they sort as text.
        self.since = self.since.take().into_iter().chain(waiting_since(record)).min();
    }
}
