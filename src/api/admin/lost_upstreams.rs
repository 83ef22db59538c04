//! The services in the cluster status whose ordinary replicas a gateway cannot use.

use std::collections::BTreeMap;

use cluster::Client;
use cluster::stats::Values;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::stats::resources::by_process;
use crate::stats::{AVAILABLE, REGION, check_failures};
use crate::telemetry::metrics::gateway::BACKUP_ROLE;

/// A service of one gateway, whose ordinary replicas all fail their checks or refuse connections.
#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct LostUpstreamView {
    pub(crate) process: String,
    pub(crate) region: Option<String>,
    /// Empty for `gateway.upstream`.
    pub(crate) service: String,
    /// Whether a replica of `upstream_backup` gets the requests.
    pub(crate) uses_backup: bool,
    /// The answer with which an ordinary replica fails its health check, if it gives one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed_check: Option<FailedCheckView>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct FailedCheckView {
    /// The path of `health_check`, without its query.
    pub(crate) path: String,
    pub(crate) status: u16,
}

/// Whether any replica of each kind is available.
#[derive(Default)]
struct Availability {
    ordinary: bool,
    backup: bool,
}

impl LostUpstreamView {
    pub(super) fn all(client: &Client) -> Vec<Self> {
        by_process(client).iter().flat_map(|(process, values)| Self::of(process, values)).collect()
    }

    fn of(process: &str, values: &Values) -> Vec<Self> {
        let mut services = BTreeMap::<&str, Availability>::new();
        for (name, value) in values {
            let Some(name) = name.strip_prefix(AVAILABLE) else { continue };
            let mut words = name.split(' ');
            let (Some(role), Some(service)) = (words.next(), words.next()) else { continue };

            let service = services.entry(service).or_default();
            let kind =
                if role == BACKUP_ROLE { &mut service.backup } else { &mut service.ordinary };
            *kind |= *value > 0;
        }

        let region = values.keys().find_map(|name| name.strip_prefix(REGION));
        let lost = services.into_iter().filter(|(_, available)| !available.ordinary);
        lost.map(|(service, available)| Self {
            process: process.to_owned(),
            region: region.map(str::to_owned),
            service: service.to_owned(),
            uses_backup: available.backup,
            failed_check: check_failures::of_service(values, service).map(|failure| {
                FailedCheckView { path: failure.path.to_owned(), status: failure.status }
            }),
        })
        .collect()
    }
}
