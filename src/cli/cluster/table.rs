//! Text output of `oncegate cluster status`.

use bytesize::ByteSize;
use serde_json::Value;

use crate::telemetry::text::printable;

/// Formats the status as a table.
pub(super) fn table(status: &Value) -> String {
    let mut lines = match &status["node"] {
        Value::Null => "reported by a gateway\n".to_owned(),
        node => format!("reported by node {}\n", text(node)),
    };
    let nodes = || status["nodes"].as_array().into_iter().flatten();
    let has_zones = nodes().any(|node| node["zone"].is_string());
    for node in nodes() {
        let zone = has_zones.then(|| format!("zone {:<12} ", text(&node["zone"])));
        let state = match (node["connected"].as_bool(), node["fit"].as_bool()) {
            (Some(true), Some(true)) => "healthy",
            (Some(true), _) => "not eligible to lead",
            _ => "unreachable",
        };
        let member_state = match node["standing"].as_str() {
            Some(member_state @ ("joining" | "leaving")) => format!(", {member_state}"),
            _ => String::new(),
        } + &super::healing::node_marks(&status["healing"], &node["id"]);
        lines += &format!(
            "node {:<4} {:<22} region {:<12} {}leads {:<4} of {:<5} {state}{member_state}\n",
            text(&node["id"]),
            text(&node["addr"]),
            text(&node["region"]),
            zone.unwrap_or_default(),
            text(&node["leads"]),
            text(&node["replicas"]),
        );
    }
    for shard in status["shards"].as_array().into_iter().flatten() {
        let mut places = names(&shard["replicas"]);
        if !shard["moving_to"].is_null() {
            places += &format!(", moving to {}", names(&shard["moving_to"]));
        }
        lines += &format!(
            "shard {:<5} leader {:<4} region {:<12} on {places}",
            text(&shard["id"]),
            text(&shard["leader"]),
            text(&shard["region"]),
        );
        if !shard["term"].is_null() {
            let (applied, last) = (text(&shard["applied_index"]), text(&shard["last_index"]));
            lines += &format!("; term {}, applied {applied} of {last}", text(&shard["term"]));
        }
        lines.push('\n');
    }
    lines += &super::reshard::lines(status);
    lines += &super::healing::notice(&status["healing"]);
    lines += &backup_notice(&status["backup"]);
    let clock = &status["clock"];
    let trusted = if clock["trusted"] == true { "trusted" } else { "NOT trusted" };
    lines += &format!("clock {trusted}, {} ms off the median\n", text(&clock["offset_ms"]));
    lines += &super::clock::step_notice(clock);
    lines += &crate::cli::former_namings::lines(&status["former_namings"]);
    lines + &quarantine_notice(&status["quarantine"]) + &feature_version(&status["feature_version"])
}

/// The lines about the continuous backup; empty if there is none.
fn backup_notice(backup: &Value) -> String {
    let Some(lag_ms) = backup["lag_ms"].as_u64() else { return String::new() };
    let state = match backup["complete_until"] {
        Value::Null => "no complete copy is known".to_owned(),
        _ => {
            let size = ByteSize::b(backup["bytes"].as_u64().unwrap_or(0));
            format!("{} s behind, {size}", lag_ms.div_ceil(1000))
        }
    };
    let error = backup.get("error").map(|error| format!("BACKUP FAILING: {}\n", text(error)));
    format!("backup to {}: {state}\n{}", text(&backup["location"]), error.unwrap_or_default())
}

/// The lines about an active quarantine; empty if there is none.
fn quarantine_notice(quarantine: &Value) -> String {
    let mut lines = String::new();
    if !quarantine.is_null() && quarantine["ended_at"].is_null() {
        lines += &format!(
            "IN QUARANTINE since {}: keys absent from the backup of {} do not execute\n",
            text(&quarantine["since"]),
            text(&quarantine["backup_at"])
        );
        if let Some(known_until) = quarantine.get("known_until") {
            lines += &super::coverage::absent_keys(known_until.as_str());
            lines.push('\n');
        }
        for scope in quarantine["ended_for"].as_array().into_iter().flatten() {
            let part = |name: &str| match &scope[name] {
                Value::Null => format!("every {name}"),
                value => format!("{name} {}", text(value)),
            };
            lines += &format!("it has ended for {} of {}\n", part("operation"), part("tenant"));
        }
    }
    lines
}

/// The feature version and what an upgrade is waiting for. Older servers do not report it.
fn feature_version(version: &Value) -> String {
    let Some(active) = version["active"].as_u64() else { return String::new() };
    let waiting = version["waiting_for"].as_array().into_iter().flatten();
    let waiting = waiting.filter_map(Value::as_str).collect::<Vec<_>>().join(", ");
    if waiting.is_empty() {
        return format!("feature version {active}\n");
    }
    format!("feature version {active}; version {} is waiting for {waiting}\n", version["supported"])
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text).into_owned(),
        other => other.to_string(),
    }
}

/// Joins node IDs with spaces.
fn names(nodes: &Value) -> String {
    let nodes = nodes.as_array().into_iter().flatten();
    nodes.map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_region_cannot_control_the_terminal_or_add_a_row() {
        let table = table(&json!({ "nodes": [{ "region": "\x1b[2J\nnode 9" }] }));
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
                  "last_index": 3, "replicas": [1, 2], "moving_to": [1, 3] },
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
        assert_eq!(words[6].join(" "), "clock NOT trusted, - ms off the median");
    }
}
