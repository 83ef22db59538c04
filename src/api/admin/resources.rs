//! The resources in the cluster status: how full each is, who holds it, and how often it refuses.

use std::collections::BTreeSet;

use cluster::Client;
use cluster::stats::Values;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::admission::usage::Holding;
use crate::stats::resources::{LIMIT, REFUSED, USED, by_process, holdings};

/// One resource of one process.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ResourceView {
    pub(crate) process: String,
    /// `connections`, `executions` or `shard_queue`, which are counts; or `body_memory`,
    /// `memory_limit`, `link` or `disk`, which are bytes.
    pub(crate) resource: String,
    /// `null` for a resource that is listed only for its refusals.
    pub(crate) used: Option<u64>,
    pub(crate) limit: Option<u64>,
    /// The refusals of the last minute.
    pub(crate) recent_refusals: u64,
    /// The routes that hold most, largest first.
    pub(crate) routes: Vec<HolderView>,
    /// The same for whole tenants.
    pub(crate) tenants: Vec<HolderView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct HolderView {
    /// Empty for requests that have not been authenticated yet.
    pub(crate) tenant: String,
    /// Empty for unlisted routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<String>,
    pub(crate) amount: u64,
}

impl ResourceView {
    pub(super) fn all(client: &Client) -> Vec<Self> {
        let mut all = Vec::new();
        for (process, values) in by_process(client) {
            let names = values.keys();
            let names =
                names.filter_map(|name| name.strip_prefix(USED).or(name.strip_prefix(REFUSED)));
            let resources = BTreeSet::from_iter(names);
            all.extend(resources.iter().map(|resource| Self::new(&process, resource, &values)));
        }
        all
    }

    fn new(process: &str, resource: &str, values: &Values) -> Self {
        let value = |prefix| values.get(&format!("{prefix}{resource}")).copied();
        let (routes, tenants) = holdings(values, resource)
            .into_iter()
            .map(|Holding { tenant, operation, amount }| HolderView { tenant, operation, amount })
            .partition(|holder| holder.operation.is_some());

        Self {
            process: process.to_owned(),
            resource: resource.to_owned(),
            used: value(USED),
            limit: value(LIMIT),
            recent_refusals: value(REFUSED).unwrap_or(0),
            routes,
            tenants,
        }
    }
}
