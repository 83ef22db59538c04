//! The services in the cluster status whose ordinary replicas a gateway cannot use.

use std::collections::BTreeMap;

use cluster::Client;
use cluster::stats::Values;
use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::record_view::time;
use crate::stats::resources::by_process;
use crate::stats::{AVAILABLE, REGION, SEEN_DOWN, check_failures};
use crate::telemetry::metrics::gateway::BACKUP_ROLE;

/// After this long without a request or a check, a replica that was down may be up again.
const CONFIRMED_FOR: Millis = Millis::from_secs(20);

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
    /// When a request or a check last showed this. `null` if the gateway's release does not say.
    pub(crate) last_seen_at: Option<String>,
    /// Whether nothing has tried the service for a while, so that it may work again.
    #[serde(default)]
    pub(crate) outdated: bool,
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
    ordinary_seen_down: Option<Timestamp>,
}

impl LostUpstreamView {
    pub(super) fn all(client: &Client) -> Vec<Self> {
        let processes = by_process(client);
        let now = client.wall();
        processes.iter().flat_map(|(process, values)| Self::of(process, values, now)).collect()
    }

    fn of(process: &str, values: &Values, now: Timestamp) -> Vec<Self> {
        let mut services = BTreeMap::<&str, Availability>::new();
        for (name, value) in values {
            let Some(name) = name.strip_prefix(AVAILABLE) else { continue };
            let Some((role, replica)) = name.split_once(' ') else { continue };
            let Some((service, _)) = replica.split_once(' ') else { continue };

            let service = services.entry(service).or_default();
            if role == BACKUP_ROLE {
                service.backup |= *value > 0;
            } else {
                service.ordinary |= *value > 0;
                service.ordinary_seen_down =
                    service.ordinary_seen_down.max(seen_down(values, replica));
            }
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
            last_seen_at: available.ordinary_seen_down.map(time),
            outdated: is_outdated(available.ordinary_seen_down, now),
        })
        .collect()
    }
}

/// When a process last saw a replica down, which is named by its service, a space and its address.
pub(super) fn seen_down(values: &Values, replica: &str) -> Option<Timestamp> {
    let seconds = values.get(&format!("{SEEN_DOWN}{replica}"))?;
    Some(Timestamp::from_millis(seconds.saturating_mul(1000)))
}

pub(super) fn is_outdated(seen_down: Option<Timestamp>, now: Timestamp) -> bool {
    seen_down.is_some_and(|at| now.since(at) > CONFIRMED_FOR)
}
