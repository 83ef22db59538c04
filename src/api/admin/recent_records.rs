//! The newest records in any state, for `GET /v1/admin/records?recent=true`.

use std::cmp::Reverse;
use std::time::Instant;

use protocol::{Record, RecordName};

use super::record_filter::{LIST_MAX, ListQuery};
use crate::api::claims::SUBMIT_TIMEOUT;
use crate::auth::admin::Principal;
use crate::config::Role;
use crate::problem::Problem;
use crate::store::Store;

/// Returns up to `limit` records that `accepts` accepts, with the latest grant first.
pub(super) async fn list(
    backend: &Store,
    admin: &Principal,
    query: &ListQuery,
    limit: usize,
    accepts: impl Fn(&RecordName, &Record) -> bool,
) -> Result<Vec<(RecordName, Record)>, Problem> {
    let tenants = match &query.tenant {
        Some(tenant) => Some([tenant.clone()].into()),
        None => admin.tenants(Role::Viewer).map(|it| it.into_iter().map(Into::into).collect()),
    };
    let mut found =
        backend.recent_records(tenants, LIST_MAX, Instant::now() + SUBMIT_TIMEOUT).await?;
    found.sort_by_key(|(_, record)| match record {
        Record::Live(generation) => Reverse(Some(generation.granted_at)),
        Record::Tombstone(_) => Reverse(None),
    });
    Ok(found.into_iter().filter(|(name, record)| accepts(name, record)).take(limit).collect())
}
