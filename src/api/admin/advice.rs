//! Reports what has happened to the requests of each route, with questions that lead to a cure.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::stats::is_current;
use super::stopped_payments::StoppedPaymentsView;
use crate::advice::counts::Counts;
use crate::advice::ledger::{Advice, Ledger, RouteReport};
use crate::advice::{Entry, Finding, stopped_payments};
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::api::{Api, extract};
use crate::config::{Mode, Role};
use crate::problem::Problem;
use crate::request::site::Site;
use crate::schemes::ClusterPolicy;
use crate::stats::{PROCESS, process_id};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AdviceQuery {
    /// Only the route of this operation, as a record names it.
    operation: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AdviceList {
    /// Ordered by route.
    pub(crate) advice: Vec<AdviceView>,
    /// The routes that had writes in the last day at most. Those that need attention come first,
    /// and among them those that move money.
    #[serde(default)]
    pub(crate) routes: Option<Vec<RouteView>>,
    /// The operations with `money` that had no request. Their `match` may be wrong.
    #[serde(default)]
    pub(crate) idle_money_routes: Vec<RouteView>,
    /// How many running processes are of a release that does not count requests by route.
    #[serde(default)]
    pub(crate) uncounted_processes: u64,
}

/// A symptom on one route.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct AdviceView {
    /// The method and the path, without identifiers. It starts with `SERVICE:` if it has one. It is
    /// only for display: as a `match`, it could cover other routes.
    pub(crate) route: String,
    /// The kind of symptom, such as `buffered-stream`.
    pub(crate) code: String,
    /// How often it was seen, summed over the processes.
    pub(crate) count: u64,
    pub(crate) last_seen_at: String,
    /// The page and the section of the manual that have an example of the cure.
    #[serde(default)]
    pub(crate) manual: String,
    #[serde(flatten)]
    pub(crate) entry: Entry,
}

/// The requests to one route, summed over the processes.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct RouteView {
    /// As in the advice, or the name under which workers claim.
    pub(crate) route: String,
    /// The operation's `name`, if it has one.
    pub(crate) name: Option<String>,
    pub(crate) money: bool,
    /// Whether the route is in shadow mode, whose findings say what enforcement would have done.
    pub(crate) shadow: bool,
    /// Whether a request under its present settings has given it a finding or advice.
    pub(crate) needs_attention: bool,
    pub(crate) findings: Vec<Finding>,
    pub(crate) requests: u64,
    /// The requests that had a key.
    pub(crate) keyed: u64,
    /// How often the API got a request, even without a key, unless its response released the key.
    pub(crate) executions: u64,
    pub(crate) replays: u64,
    /// oncegate's own errors, by code.
    pub(crate) refusals: BTreeMap<String, u64>,
    /// The requests that ran in shadow mode, and that enforcement would have replayed.
    #[serde(default)]
    pub(crate) predicted_replays: u64,
    /// Likewise, those that it would have refused, by code.
    #[serde(default)]
    pub(crate) predicted_refusals: BTreeMap<String, u64>,
    /// The API's errors that were stored, by status.
    pub(crate) stored_errors: BTreeMap<String, u64>,
    /// The headers that replays left out, apart from those such as `Date` and trace IDs.
    pub(crate) omitted_headers: Vec<String>,
    /// The status with which the route most often succeeds.
    pub(crate) usual_status: Option<u16>,
    pub(crate) last_seen_at: Option<String>,
}

impl AdviceList {
    pub(crate) fn new(ledger: &Ledger, policy: &ClusterPolicy) -> Self {
        let advice = ledger.advice(policy);
        let routes = ledger.report(policy, &advice).into_iter().map(RouteView::new).collect();
        let advice = advice.into_iter().map(AdviceView::new).collect();

        let idle = ledger.idle_money_routes(policy).into_iter().map(|(site, settings, finding)| {
            RouteView::new(RouteReport {
                site: &site,
                settings: Some(settings),
                counts: Counts::default(),
                findings: vec![finding],
                needs_attention: true,
            })
        });
        let idle_money_routes = idle.collect();
        Self { advice, routes: Some(routes), idle_money_routes, uncounted_processes: 0 }
    }

    /// Moves a route whose payments have stopped to the top, with that finding first.
    fn mark(&mut self, stopped: &StoppedPaymentsView) {
        let Some(routes) = &mut self.routes else { return };
        let Some(index) = routes.iter().position(|it| it.route == stopped.route) else { return };
        routes[..=index].rotate_right(1);
        routes[0].needs_attention = true;
        routes[0].findings.insert(0, stopped_payments(stopped.summary()));
    }
}

impl AdviceView {
    fn new(Advice { site, symptom, tally, entry }: Advice) -> Self {
        Self {
            route: site.to_string(),
            code: symptom.code().to_owned(),
            count: tally.count,
            last_seen_at: time(tally.last_seen),
            manual: symptom.manual().to_owned(),
            entry,
        }
    }
}

impl RouteView {
    fn new(report: RouteReport<'_>) -> Self {
        let RouteReport { site, settings, counts, findings, needs_attention } = report;
        let route = site.to_string();
        let listed = settings.filter(|settings| settings.route.is_some());
        let name = listed.map(|listed| listed.name.clone());
        let refusals = counts.sent_refusals().map(|(code, count)| (code.to_owned(), count));
        let predicted =
            counts.predicted_refusals.iter().map(|(code, count)| (code.to_string(), *count));
        let errors = counts.statuses.range(400..).filter(|(_, counts)| counts.stored > 0);
        Self {
            name: name.filter(|name| !route.ends_with(name.as_str())),
            route,
            money: settings.is_some_and(|settings| settings.money),
            shadow: settings.is_some_and(|settings| settings.mode == Mode::Shadow),
            needs_attention,
            findings,
            requests: counts.requests,
            keyed: counts.keyed,
            executions: counts.executions,
            replays: counts.replays(),
            refusals: refusals.collect(),
            predicted_replays: counts.predicted_replays,
            predicted_refusals: predicted.collect(),
            stored_errors: errors.map(|(status, it)| (status.to_string(), it.stored)).collect(),
            omitted_headers: counts.omitted_headers().into_iter().map(str::to_owned).collect(),
            usual_status: counts.usual_status(),
            last_seen_at: (counts.requests > 0).then(|| time(counts.last_seen)),
        }
    }
}

/// Reports the requests of each route, and the symptoms that the active policy does not cure.
#[utoipa::path(
    get, path = "/v1/admin/policy/advice", operation_id = "list_advice", params(AdviceQuery),
    responses((status = 200, description = "The report and the advice", body = AdviceList))
)]
pub(in crate::api) async fn advice(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let query: AdviceQuery = extract::query(request.uri())?;
    let now = api.backend.wall();
    let history = api.backend.stats(now).await;

    // This process's own report may be seconds behind.
    let mut ledger = Ledger::local();
    let mut uncounted_processes = 0;
    for report in history.processes.values().filter(|report| report.process != process_id()) {
        let is_running = is_current(report, now);
        let values = report.operations.get(PROCESS);
        let has_counts = values.is_some_and(|values| ledger.merge(values, is_running));
        uncounted_processes += u64::from(is_running && !has_counts);
    }

    let mut list = AdviceList { uncounted_processes, ..AdviceList::new(&ledger, &api.policy) };
    StoppedPaymentsView::all(&api).await.iter().for_each(|stopped| list.mark(stopped));
    if let Some(operation) = &query.operation {
        let wanted = Site::of_operation(&api.policy.of_record(operation)).to_string();
        list.advice.retain(|advice| advice.route == wanted);
        list.idle_money_routes.retain(|route| route.route == wanted);
        list.routes.iter_mut().for_each(|routes| routes.retain(|route| route.route == wanted));
    }
    Ok(rendered(&list))
}
