//! The lines of `oncegate cluster status` about a region that has lost its nodes or its API.

use std::collections::BTreeSet;

use super::network::node_trouble;
use crate::api::responses::{ClusterView, LostUpstreamView, NodeView};
use crate::telemetry::text::printable;

pub(super) fn lines(status: &ClusterView<'_>) -> String {
    let regions = lost_regions(status).into_iter();
    let regions = regions.map(|region| format!("REGION UNREACHABLE: no node in {region} responds"));
    let upstreams = status.lost_upstreams.iter().map(upstream_line);
    regions.chain(upstreams).map(|line| printable(&line).into_owned() + "\n").collect()
}

fn lost_regions<'a>(status: &ClusterView<'a>) -> BTreeSet<&'a str> {
    // Only a node that some other node reaches has a troubled link.
    let is_reached =
        |node: &NodeView<'_>| node.connected || node_trouble(&status.network, node.id).is_some();
    let has_reached_node =
        |region: &str| status.nodes.iter().any(|node| node.region == region && is_reached(node));

    status.nodes.iter().map(|node| node.region).filter(|region| !has_reached_node(region)).collect()
}

fn upstream_line(lost: &LostUpstreamView) -> String {
    let region = lost.region.as_ref().map(|region| format!(" in region {region}"));
    let gateway = format!("{}{}", lost.process, region.unwrap_or_default());
    let service = match lost.service.as_str() {
        "" => "the API".to_owned(),
        name => format!("service {name}"),
    };

    let check = lost.failed_check.as_ref();
    let answer =
        check.map(|check| format!("health_check gets {} for {}", check.status, check.path));
    let detail = answer.as_ref().map(|answer| format!("; {answer}")).unwrap_or_default();

    // An API reports its own trouble with a server error. Any other status is the check's fault.
    let is_misdirected = check.is_some_and(|check| check.status < 500);
    if let Some(at) = lost.last_seen_at.as_ref().filter(|_| lost.outdated) {
        format!("{gateway} last failed to reach {service} at {at}, and has not tried since")
    } else if lost.uses_backup {
        format!("BACKUP IN USE: {gateway} has lost {service}, and uses upstream_backup{detail}")
    } else if is_misdirected {
        format!(
            "HEALTH CHECK FAILS: {gateway} cannot tell whether {service} works, so failover is \
             unreliable{detail}"
        )
    } else {
        let seen = lost.last_seen_at.as_ref().map(|at| format!(" (last seen at {at})"));
        let seen = seen.unwrap_or_default();
        format!("API UNREACHABLE: {gateway} has no working replica of {service}{detail}{seen}")
    }
}
