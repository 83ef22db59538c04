//! The operations with `money` whose requests no longer succeed.

use cluster::received_reports;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::Api;
use crate::api::record_view::time;
use crate::request::site::Site;
use crate::stats::outage::Outage;

/// An operation with `money` whose requests keep failing, with no success at any gateway since.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StoppedPaymentsView {
    /// Empty for the unlisted routes.
    pub(crate) operation: String,
    /// As in the advice.
    pub(crate) route: String,
    /// The first failure after the latest success.
    pub(crate) since: String,
    pub(crate) last_failure_at: String,
    /// Phrases such as `the API answers 500`, in the order in which they appeared.
    pub(crate) reasons: Vec<String>,
}

impl StoppedPaymentsView {
    pub(super) async fn all(api: &Api) -> Vec<Self> {
        let now = api.backend.wall();
        // Only nodes receive reports, and they need not wait for a peer that may be down.
        let reports = match api.backend.client().filter(|client| client.status().id.is_some()) {
            Some(node) => received_reports(node),
            None => api.backend.stats(now).await.processes,
        };
        let outages = Outage::all(reports.values(), now).into_iter();
        outages.filter_map(|outage| Self::new(api, outage)).collect()
    }

    fn new(api: &Api, outage: Outage) -> Option<Self> {
        let Outage { operation, since, last_failure, causes } = outage;
        let route = match api.policy.listed().find(|listed| listed.name == operation) {
            Some(listed) if listed.money => Site::of_operation(&api.policy.of_record(&operation)),
            None if operation.is_empty() && api.policy.defaults().money => Site::default(),
            _ => return None,
        };
        Some(Self {
            route: route.to_string(),
            operation,
            since: time(since),
            last_failure_at: time(last_failure),
            reasons: causes.iter().map(ToString::to_string).collect(),
        })
    }

    /// A phrase that says since when, and why.
    pub(crate) fn summary(&self) -> String {
        let Self { since, last_failure_at, .. } = self;
        let reasons = self.reasons.join("; ");
        format!("only failures from {since} to {last_failure_at}: {reasons}")
    }
}
