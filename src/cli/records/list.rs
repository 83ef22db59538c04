//! `oncegate records list`, and the filters that it shares with other commands.

use clap::Args;
use clap::builder::PossibleValuesParser;
use protocol::cause::Cause;
use protocol::next::Actor;
use serde_json::{Map, Value, json};

use super::read::OTHERS_MAY_MATCH;
use super::session::{Session, block_on};
use crate::api::record_view::STATES;
use crate::api::responses::{AdminRecord, ReconcilerView, StepGroups};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::cells::labelled;
use crate::cli::response::{Page, Refusal, decode, decode_record};

const PAGE_MAX: usize = 100;

/// The most operations that a warning names.
const NAMES_MAX: usize = 20;

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Search records in any state for this reference, key, request ID, trace ID or error instance
    #[arg(value_name = "VALUE")]
    value: Option<String>,
    /// Only records in this state. Any but indeterminate needs a value to search for
    #[arg(long, value_parser = PossibleValuesParser::new(STATES))]
    state: Option<String>,
    /// Also look for --reference in records that are not indexed
    #[arg(long, requires = "reference")]
    scan: bool,
    /// List the newest records in any state
    #[arg(long, conflicts_with_all = ["value", "after"])]
    recent: bool,
    /// Count the unfinished requests by the step at which they stopped, and by who acts next
    #[arg(long, conflicts_with_all = ["value", "after", "recent", "state", "status"])]
    by_step: bool,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    filters: Filters,
    /// Maximum number of records to list, up to 100
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Pagination cursor printed by the previous page
    #[arg(long, value_name = "NEXT")]
    after: Option<String>,
}

#[derive(Debug, Default, Args)]
pub(super) struct Filters {
    /// Only records of this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only records of this operation
    #[arg(long)]
    operation: Option<String>,
    /// Only records with this cause
    #[arg(long, value_parser = PossibleValuesParser::new(Cause::NAMES))]
    cause: Option<String>,
    /// Only unfinished requests on which this actor acts next, even outside the indeterminate queue
    #[arg(long, value_name = "ACTOR", value_parser = actors())]
    next: Option<String>,
    /// Only rejected requests that keep their journals
    #[arg(long)]
    keeps_journal: bool,
    /// Only requests that stopped at this step of their journal, or at "no step"
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Only completed records with this stored status or class, such as 500 or 5xx
    #[arg(long)]
    pub(super) status: Option<String>,
    /// Only records that became indeterminate, or got their --status, at or after this time or age
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Like --since, for the end of the period
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only records that have been indeterminate for at least this long, such as 10m
    #[arg(long, value_name = "DURATION")]
    older_than: Option<String>,
    /// Only records that have been indeterminate for at most this long
    #[arg(long, value_name = "DURATION")]
    newer_than: Option<String>,
    /// Only records with this client key, upstream key or provider key
    #[arg(long)]
    key: Option<String>,
    /// Only records with this request ID
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Only records with this value among their references, such as an order number
    #[arg(long, value_name = "VALUE")]
    reference: Option<String>,
    /// Only records with this trace ID
    #[arg(long, value_name = "ID")]
    trace_id: Option<String>,
    /// Only the record that logs name by this ID
    #[arg(long, value_name = "ID")]
    log_id: Option<String>,
}

fn actors() -> PossibleValuesParser {
    PossibleValuesParser::new(Actor::ALL.map(Actor::name).into_iter().chain(["any"]))
}

impl Filters {
    /// The parameter that extends a listing from the indeterminate queue to all unfinished
    /// requests. A server that lacks it lists its queue.
    pub(super) fn all_unfinished(
        &self,
        api: &ApiArgs,
    ) -> Result<(&'static str, Option<&'static str>), CliError> {
        if self.next.is_some() {
            return Ok(("next", None));
        }
        let access = api.access()?;
        // Every release refuses this page size, but only after it has accepted the parameters.
        let probe = [("next", "any".to_owned()), ("limit", "0".to_owned())];
        let response = block_on(Session::new(&access).get("/v1/admin/records", &probe))?;
        let (_, problem) = response.map_err(CliError::Message)?;
        Ok(match Refusal::of(&problem).detail.contains("next") {
            true => ("state", Some("indeterminate")),
            false => ("next", Some("any")),
        })
    }

    /// Whether the filters would match records outside the queue without asking for them.
    pub(super) fn leave_queue_implicitly(&self) -> bool {
        let is_explicit = self.status.is_some() || self.next.is_some() || self.keeps_journal;
        !is_explicit && (self.is_search() || self.step.is_some())
    }

    /// Whether only its path gives `record` the wanted reference, on a route that was not named.
    /// That value may be the number of a shop or an account.
    pub(super) fn may_mistake(&self, record: &Value) -> bool {
        let Some(wanted) = self.reference.as_deref().filter(|_| self.operation.is_none()) else {
            return false;
        };
        let references = record["references"].as_object().into_iter().flatten();
        let equal = references.filter(|(_, it)| it.as_str().map(str::trim) == Some(wanted.trim()));
        let names = Vec::from_iter(equal.map(|(name, _)| name));
        !names.is_empty() && names.iter().all(|name| name.starts_with("path:"))
    }

    /// Whether a filter makes the server search records in any state.
    fn is_search(&self) -> bool {
        self.keeps_journal
            || [&self.key, &self.request_id, &self.reference, &self.trace_id, &self.status]
                .iter()
                .any(|it| it.is_some())
    }

    /// Passes up to `limit` records that match these filters and `more` to `page`, and returns the
    /// cursor after them.
    pub(super) fn fetch(
        &self,
        api: &ApiArgs,
        more: &[(&'static str, Option<&str>)],
        mut after: Option<String>,
        mut limit: usize,
        mut page: impl FnMut(Vec<Value>) -> Result<(), CliError>,
    ) -> Result<Option<String>, CliError> {
        let access = api.access()?;
        let mut session = Session::new(&access);
        block_on(async {
            loop {
                let mut query = self.query(after, limit.min(PAGE_MAX));
                query.extend(more.iter().filter_map(|(name, it)| Some((*name, (*it)?.to_owned()))));
                let response = session.get("/v1/admin/records", &query).await;
                let (status, list) = response.map_err(CliError::Message)?;
                let Page { entries, next } = decode(&api.check_status(status, list)?)?;
                (limit, after) = (limit.saturating_sub(entries.len()), next);
                page(entries)?;
                if after.is_none() || limit == 0 {
                    return Ok(after);
                }
            }
        })?
    }

    /// An empty list for a mistyped operation would pass for an all-clear. The name is not refused,
    /// because records outlive their operation.
    pub(super) fn warn_of_unknown_operation(&self, api: &ApiArgs) {
        let Some(operation) = self.operation.as_deref() else { return };
        let Ok(list) = api.get("/v1/admin/operations", &Map::new()) else { return };
        let Some(operations) = list["operations"].as_array() else { return };
        let names = Vec::from_iter(operations.iter().filter_map(|it| it["name"].as_str()));
        if !names.contains(&operation) {
            eprintln!(
                "warning: the active policy has no operation {operation:?}; its operations are \
                 {:?}",
                &names[..names.len().min(NAMES_MAX)]
            );
        }
    }

    /// Counts the unfinished requests that match these filters and are in `state`.
    fn count(&self, api: &ApiArgs, state: Option<&str>) -> Result<Value, CliError> {
        let state = state.map(|state| ("state", state.to_owned()));
        let query = self.query(None, PAGE_MAX).into_iter().chain(state);
        let query = query.map(|(name, value)| (name.to_owned(), Value::from(value))).collect();
        api.get("/v1/admin/records/steps", &query)
    }

    fn query(&self, after: Option<String>, limit: usize) -> Vec<(&'static str, String)> {
        let parameters = [
            ("limit", &Some(limit.to_string())),
            ("after", &after),
            ("tenant", &self.tenant),
            ("operation", &self.operation),
            ("cause", &self.cause),
            ("next", &self.next),
            ("keeps_journal", &self.keeps_journal.then(|| "true".to_owned())),
            ("step", &self.step),
            ("status", &self.status),
            ("since", &self.since),
            ("until", &self.until),
            ("older_than", &self.older_than),
            ("newer_than", &self.newer_than),
            ("key", &self.key),
            ("request_id", &self.request_id),
            ("reference", &self.reference),
            ("trace_id", &self.trace_id),
            ("log_id", &self.log_id),
        ];
        parameters.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect()
    }
}

pub(super) fn run(args: &ListArgs) -> Result<(), CliError> {
    if args.by_step {
        let response = args.filters.count(&args.api, None)?;
        if !args.api.json {
            return super::steps::print_groups(&response);
        }
        println!("{response}");
        return Ok(());
    }
    let (mut records, (value, state)) =
        (Vec::<Value>::new(), (args.value.as_deref(), args.state.as_deref()));
    let (scan, recent) = (args.scan.then_some("true"), args.recent.then_some("true"));
    let mut more = vec![("q", value), ("state", state), ("scan", scan), ("recent", recent)];
    let is_search = args.recent || value.is_some() || args.filters.is_search();
    // Scripts resolve what they list, so they get only the queue unless they ask for more.
    if !is_search && state.is_none() && !args.api.json {
        more.push(args.filters.all_unfinished(&args.api)?);
    }
    let mut are_waiting = true;
    // A search may continue for long after its first results.
    let mut notice = (is_search && !args.api.json).then_some(OTHERS_MAY_MATCH);
    let collect = |mut page: Vec<Value>| {
        if let Some(notice) = notice.take_if(|_| page.is_empty() && !records.is_empty()) {
            eprintln!("{notice}");
        }
        for document in page.iter_mut().filter(|_| !args.api.json) {
            let listed = decode_record(document)?;
            are_waiting &= listed.record.state == "indeterminate";
            print_record(&listed, args.recent);
        }
        records.append(&mut page);
        Ok(())
    };
    let (after, limit) = (args.after.clone(), args.limit as usize);
    let next = args.filters.fetch(&args.api, &more, after, limit, collect)?;
    if records.is_empty() {
        args.filters.warn_of_unknown_operation(&args.api);
    }
    if args.api.json {
        println!("{}", json!({ "records": records, "next": next }));
        return Ok(());
    }

    let listed = records.len();
    let is_whole = next.is_none() && args.after.is_none();
    if !is_search && !is_whole {
        println!("{listed} of {} waiting", total(args));
    } else if next.is_none() {
        let is_found = is_search && (listed == 0 || !are_waiting);
        println!("{listed} {}", if is_found { "found" } else { "waiting" });
    }
    if let Some(next) = next {
        println!("next page: --after {next}");
    }
    Ok(())
}

/// The size of a list that has several pages. A failed count does not fail the page.
fn total(args: &ListArgs) -> String {
    let response = args.filters.count(&args.api, args.state.as_deref());
    match response.and_then(|response| decode::<StepGroups>(&response)) {
        Ok(counts) if counts.partial => format!("at least {}", counts.total()),
        Ok(counts) => counts.total().to_string(),
        Err(_) => "an unknown number".to_owned(),
    }
}

fn print_record(listed: &AdminRecord<'_>, shows_every_state: bool) {
    let AdminRecord { named, record, details, reconciler, pending_approval, .. } = listed;
    let (generation, completed) = (record.generation.as_ref(), record.completed.as_ref());
    let time = completed.map(|it| &*it.completed_at).or(record.indeterminate_since.as_deref());
    let time = time.or(generation.map(|it| &*it.granted_at)).unwrap_or_default();
    let identity = labelled([
        ("tenant", json!(named.tenant)),
        ("sub-account", json!(Some(&named.sub_account).filter(|it| !it.is_empty()))),
        ("credential", json!(named.credential)),
        ("operation", json!(named.operation)),
        ("key", json!(named.key)),
        ("fence", json!(generation.map(|it| it.fence))),
        ("attempts", json!(generation.map(|it| it.attempts))),
    ]);
    println!("{time}  {identity}");
    let state = Some(record.state).filter(|state| shows_every_state || *state != "indeterminate");
    let status = completed.and_then(|it| it.revisions.last()).map(|it| it.response.status);
    let outcome = match completed {
        Some(completed) if completed.final_error => ("outcome", json!("error")),
        _ => ("status", json!(status)),
    };
    let lines = [
        labelled([("state", json!(state)), outcome]),
        labelled([("next", json!(listed.next.as_ref().map(super::next::headline)))]),
        labelled([("record", json!(named.record))]),
        labelled([
            ("cause", json!(details.cause)),
            ("sender-unproven", json!(listed.sender_unproven.then_some(true))),
            ("blocked-step", json!(generation.and_then(|it| it.blocked_step.as_deref()))),
            ("resumable", json!(generation.and_then(|it| it.resumable.then_some(true)))),
            ("upstream-status", json!(details.upstream_status)),
            ("method", json!(details.method)),
            ("path", json!(details.path)),
            ("upstream-key", json!(details.upstream_key)),
            ("references", json!(Some(&details.references).filter(|it| !it.is_empty()))),
        ]),
        labelled([
            ("request-id", json!(details.request_id)),
            ("trace-id", json!(details.trace_id)),
            ("gateway", json!(details.gateway)),
            ("node", json!(details.gateway_node)),
            ("region", json!(details.gateway_region)),
            ("gateway-unreachable", json!(details.gateway_unreachable.then_some(true))),
            ("log-id", json!(Some(&named.log_id).filter(|it| !it.is_empty()))),
        ]),
        listed.progress.as_ref().filter(|it| it.can_resume).map_or_else(String::new, |it| {
            labelled([
                ("finished-steps", json!(it.as_of_attempt.and(Some(it.finished)))),
                ("step", json!(it.step)),
                ("error", json!(it.error)),
                ("paused-by", json!(it.paused_by)),
                ("obstacle", json!(it.stored_request.as_ref().map(|it| &it.obstacle))),
            ])
        }),
        labelled([("pending-approval", json!(pending_approval))]),
        reconciler.as_ref().and_then(last_lookup).unwrap_or_default(),
    ];
    lines.iter().filter(|line| !line.is_empty()).for_each(|line| println!("    {line}"));
}

pub(super) fn last_lookup(reconciler: &ReconcilerView<'_>) -> Option<String> {
    let mut line =
        format!("last lookup {} at {}", reconciler.result?, reconciler.last_at.as_ref()?);
    line.extend(reconciler.next_at.as_ref().map(|at| format!(", next at {at}")));
    line.extend(reconciler.found_at.as_ref().map(|at| format!("; first found at {at}")));
    if reconciler.may_be_pending {
        line +=
            "; the request may be pending or paid at the API, and a release may execute it twice";
    }
    Some(line)
}
