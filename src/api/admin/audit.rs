//! Lists the audit log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::Client;
use cluster::meta::AuditId;
use protocol::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use super::from_id;
use super::record_filter::instant;
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::api::{Api, extract};
use crate::audit::Entry;
use crate::auth::admin::Principal;
use crate::config::Role;
use crate::problem::Problem;
use crate::store::Store;

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 1000;

/// How long one request looks for matching entries.
const SCAN_TIME: Duration = Duration::from_secs(1);

/// Pagination and filters. An entry must match every filter. Names are compared without regard to
/// case and surrounding spaces.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    /// The page size, 1 to 1000.
    limit: Option<usize>,
    /// The previous page's `next`.
    after: Option<String>,
    /// An action such as `record.resolve`, or a group such as `record`.
    action: Option<String>,
    /// `completed`, `corrected` or `released`, or a verdict on a step.
    verdict: Option<String>,
    by: Option<String>,
    tenant: Option<String>,
    /// A record's ID.
    record: Option<String>,
    /// At or after this time, or this long ago, such as `24h`.
    since: Option<String>,
    /// Before this time, or this long ago.
    until: Option<String>,
}

#[derive(Default, Serialize, ToSchema)]
struct AuditPage {
    /// Newest first. A filtered page may be short or empty.
    entries: Vec<AuditEntry>,
    /// `null` at the end.
    next: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AuditEntry {
    id: String,
    /// When the action began, in cluster time.
    pub(crate) at: String,
    /// The idempotency key in `record`, unless that holds only its digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(flatten)]
    pub(crate) entry: Entry,
}

/// A validated query.
struct Scan<'a> {
    query: &'a AuditQuery,
    admin: &'a Principal,
    limit: usize,
    since: Timestamp,
    before: Option<AuditId>,
    /// The log IDs of `record`, as given and under each digest key.
    log_ids: Option<Vec<String>>,
}

/// `GET /v1/admin/audit`: returns the audit log: who changed what, when and why.
#[utoipa::path(
    get,
    path = "/v1/admin/audit",
    operation_id = "list_audit_entries",
    params(AuditQuery),
    responses((status = 200, description = "A page of the audit log", body = AuditPage))
)]
pub(in crate::api) async fn list_audit(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let admin = api.tenant_admin(request.headers(), Role::Viewer).await?;
    let query: AuditQuery = extract::query(request.uri())?;
    let mut own_tenants = admin.tenants(Role::Viewer).into_iter().flatten();
    if !own_tenants.any(|own| is_wanted(query.tenant.as_deref(), Some(own))) {
        query.tenant.iter().try_for_each(|tenant| admin.require_tenant(tenant))?;
    }
    let scan = Scan::new(&api.backend, &query, &admin)?;
    Ok(rendered(&match api.backend.client() {
        Some(client) => scan.run(client).await?,
        None => AuditPage::default(),
    }))
}

impl<'a> Scan<'a> {
    fn new(backend: &Store, query: &'a AuditQuery, admin: &'a Principal) -> Result<Self, Problem> {
        let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(Problem::invalid(format!("\"limit\" must be 1 to {LIMIT_MAX}")));
        }
        let instant = |name, text: &Option<String>| instant(name, text.as_deref(), backend.time());
        let until = instant("until", &query.until)?.map(|at| AuditId::new(at, 0));
        let after = query.after.as_deref().map(parse_id).transpose()?;
        let record = query.record.as_deref().map(str::trim).map(from_id).transpose()?;
        Ok(Self {
            query,
            admin,
            limit,
            since: instant("since", &query.since)?.unwrap_or_default(),
            before: until.into_iter().chain(after).min(),
            log_ids: record.map(|name| {
                backend.possible_names(&name).iter().chain([&name]).map(|it| it.log_id()).collect()
            }),
        })
    }

    async fn run(&self, client: &Client) -> Result<AuditPage, Problem> {
        let (started, mut last, mut entries) = (Instant::now(), self.before, Vec::new());
        loop {
            let stored = client.audit_entries(last, Instant::now() + SUBMIT_TIMEOUT).await;
            let stored = stored.map_err(|error| {
                Problem::unavailable(format!("the audit log is unavailable: {error}"))
            })?;
            if stored.is_empty() {
                return Ok(AuditPage { entries, next: None });
            }
            for (id, stored) in stored {
                if id.at < self.since {
                    return Ok(AuditPage { entries, next: None });
                }
                let entry = Entry::decode(&stored);
                if self.matches(&entry) {
                    if entries.len() == self.limit {
                        return Ok(AuditPage { entries, next: last.map(format_id) });
                    }
                    let key = key_of(&entry);
                    entries.push(AuditEntry { id: format_id(id), at: time(id.at), key, entry });
                }
                last = Some(id);
            }
            if started.elapsed() >= SCAN_TIME {
                return Ok(AuditPage { entries, next: last.map(format_id) });
            }
        }
    }

    fn matches(&self, entry: &Entry) -> bool {
        let AuditQuery { action, verdict, by, tenant, .. } = self.query;
        let is_visible = match &entry.tenant {
            Some(tenant) => self.admin.may_access(tenant),
            None => self.admin.is_unrestricted(),
        };
        let group = entry.action.split('.').next().unwrap_or_default();
        let log_id = entry.log_id.as_ref();
        is_visible
            && [&*entry.action, group].iter().any(|it| is_wanted(action.as_deref(), Some(it)))
            && is_wanted(verdict.as_deref(), entry.details.get("verdict").and_then(Value::as_str))
            && is_wanted(by.as_deref(), Some(&entry.by))
            && is_wanted(tenant.as_deref(), entry.tenant.as_deref())
            && self.log_ids.as_ref().is_none_or(|ids| log_id.is_some_and(|it| ids.contains(it)))
    }
}

fn is_wanted(filter: Option<&str>, value: Option<&str>) -> bool {
    let plain = |text: &str| text.trim().to_lowercase();
    filter.is_none_or(|filter| value.map(plain) == Some(plain(filter)))
}

/// The record's ID already reveals this to whoever may see the entry.
fn key_of(entry: &Entry) -> Option<String> {
    let (_, key) = from_id(entry.record.as_deref()?).ok()?.parts()?;
    let is_digest = key.strip_prefix("digest:").is_some_and(|digest| digest.len() == 64);
    (!is_digest).then_some(key)
}

/// The texts sort as the IDs do.
fn format_id(id: AuditId) -> String {
    format!("{:016x}-{:016x}", id.at.as_millis(), id.serial)
}

fn parse_id(text: &str) -> Result<AuditId, Problem> {
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    let parts = text.split_once('-').and_then(|(at, serial)| number(at).zip(number(serial)));
    let id = parts.map(|(at, serial)| AuditId::new(Timestamp::from_millis(at), serial));
    id.ok_or_else(|| Problem::invalid("\"after\" must be the \"next\" of the previous page"))
}
