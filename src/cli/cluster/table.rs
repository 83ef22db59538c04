//! Text output of `oncegate cluster status`.

use std::collections::BTreeSet;

use bytesize::ByteSize;
use cluster::EphemeralStorage;

use crate::api::responses::{
    BackupView, CertificateView, ClusterView, FeatureVersionView, NodeView, QuarantineView,
    ShardView, StoppedPaymentsView,
};
use crate::telemetry::text::printable;

/// Formats the status as a table.
pub(super) fn table(status: &ClusterView<'_>) -> String {
    let mut lines = String::from_iter(status.stopped_payments.iter().map(stopped_notice));
    lines += &match status.node {
        None => "reported by a gateway\n".to_owned(),
        Some(node) => format!("reported by node {node}\n"),
    };
    lines.extend(status.nodes.iter().map(|node| node_line(status, node)));
    lines.extend(status.shards.iter().map(shard_line));
    lines.extend(status.nodes.iter().map(fault_notices));
    lines += &super::regions::lines(status);
    lines += &super::network::lines(status);
    lines += &super::resources::lines(&status.resources);
    lines += &super::reshard::lines(&status.shard_sets);
    lines.extend(status.healing.as_ref().map(super::healing::notice));
    lines.extend(status.storage.as_ref().map(super::storage::lines));
    lines.extend(status.nodes.iter().filter_map(storage_notice));
    lines.extend(status.expiring_certificates.iter().map(certificate_notice));
    lines.extend(status.hold.as_ref().map(|reason| format!("NEW KEYS ARE REFUSED: {reason}\n")));
    lines.extend(status.backup.as_ref().map(backup_notice));
    let trusted = if status.clock.trusted { "trusted" } else { "NOT trusted" };
    lines += &format!("clock {trusted}, {} ms off the median\n", or_dash(status.clock.offset_ms));
    lines.extend(status.clock.step.as_ref().map(super::clock::step_notice));
    lines.extend(status.former_namings.as_ref().map(crate::cli::former_namings::lines));
    lines
        .extend(status.quarantine.iter().filter(|it| it.ended_at.is_none()).map(quarantine_notice));
    lines.extend(status.feature_version.as_ref().map(feature_version));
    lines
}

fn stopped_notice(stopped: &StoppedPaymentsView) -> String {
    let line = format!("PAYMENTS HAVE STOPPED: {} has had {}", stopped.route, stopped.summary());
    printable(&line).into_owned() + "\n"
}

fn fault_notices(node: &NodeView<'_>) -> String {
    let id = node.id;
    let label = if node.fit { "NOT SERVING" } else { "NOT ELIGIBLE" };
    let fault = node.fault.iter().map(|it| format!("{label}: node {id} {}\n", printable(it)));
    let duplicates = node.duplicates.iter().map(|it| {
        format!(
            "DUPLICATE NODE: node {id} runs at {}, and a second process at {} is rejected. One of \
             them has a copy of the data directory; stop that one\n",
            printable(&it.accepted),
            printable(&it.rejected)
        )
    });
    let unverified_copies = node.unverified_copies.iter().map(|copy| {
        format!(
            "POSSIBLE SECOND CLUSTER: a copy of node {id} at {} may have keys that this cluster \
             lacks. If the copy has served requests, their keys can run again until you import \
             them with `oncegate records import`. To clear this alert, run `touch \
             DATA_DIR/accept-divergence` on node {}\n",
            printable(&copy.address),
            copy.witness
        )
    });
    fault.chain(duplicates).chain(unverified_copies).collect()
}

fn certificate_notice(CertificateView { process, file, expires_at }: &CertificateView) -> String {
    let line = format!("RENEW A CERTIFICATE: {file} of {process} is valid until {expires_at}");
    printable(&line).into_owned() + "\n"
}

fn storage_notice(node: &NodeView<'_>) -> Option<String> {
    let name = node.ephemeral_storage.as_deref()?;
    let kind = EphemeralStorage::ALL.into_iter().find(|kind| kind.name() == name);
    let storage = kind.map_or("storage that does not last", EphemeralStorage::description);
    Some(format!("NOT PERSISTENT: the data directory of node {} is on {storage}\n", node.id))
}

fn node_line(status: &ClusterView<'_>, node: &NodeView<'_>) -> String {
    let NodeView { id, leads, replicas, .. } = *node;
    let has_zones = status.nodes.iter().any(|node| node.zone.is_some());
    let zone = has_zones.then(|| format!("zone {:<12} ", or_dash(node.zone.as_ref())));
    // Only a node that some other node reaches has a troubled link.
    let trouble = super::network::node_trouble(&status.network, id);
    let shortage = status.storage.as_ref().and_then(|it| super::storage::node_trouble(it, id));
    let mut state = String::from(match (node.connected, node.fit) {
        (true, true) if node.fault.is_some() => "serves no clients",
        (true, true) => trouble.or(shortage).unwrap_or("healthy"),
        (true, false) => "not eligible to lead",
        (false, _) => trouble.unwrap_or("unreachable"),
    });
    if matches!(node.standing, "joining" | "leaving") {
        state.extend([", ", node.standing]);
    }
    state.extend(status.healing.as_ref().map(|healing| super::healing::node_marks(healing, id)));
    format!(
        "node {id:<4} {:<22} region {:<12} {}leads {leads:<4} of {replicas:<5} {state}\n",
        printable(&node.addr),
        printable(node.region),
        zone.unwrap_or_default()
    )
}

fn shard_line(shard: &ShardView<'_>) -> String {
    let (id, leader, region) = (shard.id, or_dash(shard.leader), or_dash(shard.region));
    let mut line = format!(
        "shard {id:<5} leader {leader:<4} region {region:<12} on {}",
        names(&shard.replicas)
    );
    line.extend(shard.moving_to.as_ref().map(|nodes| format!(", moving to {}", names(nodes))));
    if let Some(it) = &shard.replica {
        line += &format!("; term {}, applied {} of {}", it.term, it.applied_index, it.last_index);
    }
    line + "\n"
}

/// The lines about the continuous backup.
fn backup_notice(backup: &BackupView) -> String {
    let state = match backup.complete_until {
        None => "no complete copy is known".to_owned(),
        Some(_) => {
            format!("{} s behind, {}", backup.lag_ms.div_ceil(1000), ByteSize::b(backup.bytes))
        }
    };
    let problem = if backup.stopped { "STOPPED" } else { "FAILING" };
    let error = backup.error.as_ref().map(|it| format!("BACKUP {problem}: {}\n", printable(it)));
    format!("backup to {}: {state}\n{}", printable(&backup.location), error.unwrap_or_default())
}

/// The lines about an active quarantine.
fn quarantine_notice(quarantine: &QuarantineView<'_>) -> String {
    let mut lines = format!(
        "IN QUARANTINE since {}: keys absent from the backup of {} may have executed\n",
        quarantine.since, quarantine.backup_at
    );
    if let Some(known_until) = &quarantine.known_until {
        lines += &super::coverage::absent_keys(known_until.as_deref());
        lines.push('\n');
    }
    lines += &super::quarantine::lines(&quarantine.operations);
    if let Some(held) = &quarantine.held_money_keys {
        lines += &super::quarantine::held_payments(held);
    }
    let part = |name: &str, value: &Option<String>| match value {
        None => format!("every {name}"),
        Some(value) => format!("{name} {}", super::quarantine::label(value)),
    };
    // A policy change can close an operation again, which voids its ending and allows a second one.
    let mut listed = BTreeSet::new();
    for scope in quarantine.ended_for.iter().filter(|it| listed.insert((&it.tenant, &it.operation)))
    {
        let mut closed = quarantine.operations.iter().map(|it| Some(&it.operation));
        if scope.tenant.is_none() && closed.any(|it| it == scope.operation.as_ref()) {
            continue;
        }
        let (operation, tenant) =
            (part("operation", &scope.operation), part("tenant", &scope.tenant));
        lines += &format!("it has ended for {operation} of {tenant}\n");
    }
    lines
}

/// The feature version and what an upgrade is waiting for.
fn feature_version(version: &FeatureVersionView) -> String {
    let FeatureVersionView { active, supported, waiting_for, held_by } = version;
    let mut lines = format!("feature version {active}");
    if !waiting_for.is_empty() {
        lines += &format!("; version {supported} is waiting for {}", waiting_for.join(", "));
    }
    if !held_by.is_empty() {
        lines += &format!(
            "\nSAFETY FIXES ARE WAITING: ONCEGATE_HOLD_FEATURE_VERSION is set on node {}, so you \
             can still go back. Restart without it to finish the upgrade",
            Vec::from_iter(held_by.iter().map(u64::to_string)).join(", node ")
        );
    }
    lines + "\n"
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| printable(&value.to_string()).into_owned())
}

/// Joins node IDs with spaces.
fn names(nodes: &[u64]) -> String {
    Vec::from_iter(nodes.iter().map(u64::to_string)).join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    fn table(status: &serde_json::Value) -> String {
        super::table(&crate::cli::response::decode(status).unwrap())
    }

    #[test]
    fn a_region_cannot_control_the_terminal_or_add_a_row() {
        let table = table(&json!({
            "nodes": [
                { "id": 1, "addr": "", "region": "\x1b[2J\nnode 9", "leads": 0, "connected": true,
                  "fit": true, "replicas": 0, "standing": "active" },
            ],
            "shards": [],
            "clock": { "trusted": true },
        }));
        assert!(table.contains(r"region \u{1b}[2J\nnode 9"), "{table}");
    }

    #[test]
    fn status_shows_unreachable_nodes_and_leaders() {
        let table = table(&json!({
            "node": 1,
            "nodes": [
                { "id": 1, "addr": "127.0.0.1:7101", "region": "eu", "leads": 0, "connected": true,
                  "fit": true, "replicas": 2, "standing": "active" },
                { "id": 2, "addr": "127.0.0.1:7102", "region": "us", "leads": 1, "connected": true,
                  "fit": false, "replicas": 2, "standing": "leaving" },
                { "id": 3, "addr": "127.0.0.1:7103", "region": "ap", "leads": 0,
                  "connected": false, "fit": false, "replicas": 1, "standing": "active" },
            ],
            "shards": [
                { "id": 0, "leader": null, "region": null, "term": 4, "applied_index": 2,
                  "last_index": 3, "purged_index": 0, "replicas": [1, 2], "moving_to": [1, 3] },
                { "id": 1, "leader": 2, "region": "us", "replicas": [2, 3] },
            ],
            "clock": { "trusted": false, "offset_ms": null },
        }));
        let words: Vec<Vec<&str>> =
            table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(words[1].join(" "), "node 1 127.0.0.1:7101 region eu leads 0 of 2 healthy");
        assert!(
            words[2].join(" ").ends_with("leads 1 of 2 not eligible to lead, leaving"),
            "{table}"
        );
        assert!(words[3].join(" ").ends_with("unreachable"), "{table}");
        assert_eq!(
            words[4].join(" "),
            "shard 0 leader - region - on 1 2, moving to 1 3; term 4, applied 2 of 3"
        );
        assert_eq!(words[5].join(" "), "shard 1 leader 2 region us on 2 3");
        assert_eq!(words[6].join(" "), "REGION UNREACHABLE: no node in ap responds");
        assert_eq!(words[7].join(" "), "clock NOT trusted, - ms off the median");
    }
}
