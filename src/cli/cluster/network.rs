//! The lines of `cluster status` about the links between regions.

use std::collections::BTreeMap;

use crate::api::responses::{ClusterView, NetworkView, RoundTripView, TroubledLinkView};
use crate::telemetry::text::printable;

/// Empty for a cluster in one region whose links are healthy.
pub(super) fn lines(status: &ClusterView<'_>) -> String {
    let NetworkView { round_trips, troubled_links, warning } = &status.network;
    let mut lines = String::from_iter(round_trips.iter().map(round_trip_line));
    lines.extend(troubled_links.iter().map(|link| link_line(status, link)));

    if !lines.is_empty() {
        lines += &leader_lines(status);
    }
    lines.extend(warning.iter().map(|warning| format!("warning: {}\n", printable(warning))));
    lines
}

/// What replaces `healthy` in the line of a node that has a broken or slow link.
pub(super) fn node_trouble(network: &NetworkView, node: u64) -> Option<&'static str> {
    let has = |state: &str| {
        network.troubled_links.iter().any(|link| link.state == state && link.nodes.contains(&node))
    };
    if has("broken") { Some("has a broken link") } else { has("slow").then_some("has a slow link") }
}

fn round_trip_line(RoundTripView { from, to, round_trip_ms }: &RoundTripView) -> String {
    let time = round_trip_ms.map_or_else(|| "no working link".to_owned(), |ms| format!("{ms} ms"));
    format!("round trip between {} and {}: {time}\n", region_name(from), region_name(to))
}

fn link_line(status: &ClusterView<'_>, link: &TroubledLinkView) -> String {
    let end = |id: &u64| match status.nodes.iter().find(|node| node.id == *id) {
        Some(node) => format!("node {id} ({})", region_name(node.region)),
        None => format!("node {id}"),
    };
    let ends = Vec::from_iter(link.nodes.iter().map(end)).join(" and ");

    match (link.state.as_str(), link.round_trip_ms) {
        (_, None) => format!("BROKEN LINK between {ends}\n"),
        ("slow", Some(ms)) => format!("SLOW LINK between {ends}: {ms} ms\n"),
        _ => format!("recovering link between {ends}: no leader moves to use it yet\n"),
    }
}

/// One line for each region and reason.
fn leader_lines(status: &ClusterView<'_>) -> String {
    let mut counts = BTreeMap::<(&str, &str), usize>::new();
    for place in status.shards.iter().filter_map(|shard| shard.region.zip(shard.leader_reason)) {
        *counts.entry(place).or_default() += 1;
    }

    let line = |((region, reason), count): ((&str, &str), usize)| {
        let plural = if count == 1 { "" } else { "s" };
        let why = printable(explanation(reason));
        format!("{} leads {count} shard{plural}: {why}\n", region_name(region))
    };
    counts.into_iter().map(line).collect()
}

fn explanation(reason: &str) -> &str {
    match reason {
        "preferred" => "a home prefers this region",
        "broken_link" => "it avoids a broken link",
        "nearest" => "over the proven links, writes are fastest from here",
        "balanced" => "no other replica would be much faster",
        "temporary" => "temporarily, until a better node is ready and has been free of trouble",
        newer => newer,
    }
}

fn region_name(region: &str) -> String {
    if region.is_empty() { "no region".to_owned() } else { printable(region).into_owned() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn table(regions: [&str; 3], network: Value) -> String {
        let node = |id: usize| {
            json!({ "id": id, "addr": "", "region": regions[id - 1], "leads": 0, "connected": true,
                    "fit": true, "replicas": 1, "standing": "active" })
        };
        let status = json!({
            "nodes": [node(1), node(2), node(3)],
            "shards": [{ "id": 0, "leader": 1, "region": regions[0], "leader_reason": "nearest",
                         "replicas": [1, 2, 3] }],
            "clock": { "trusted": true },
            "network": network,
        });
        super::super::table::table(&crate::cli::response::decode(&status).unwrap())
    }

    #[test]
    fn a_slow_link_is_not_healthy_and_a_recovering_one_is() {
        let network = json!({
            "round_trips": [{ "from": "ap", "to": "us", "round_trip_ms": 600 }],
            "troubled_links": [
                { "nodes": [1, 2], "state": "recovering", "round_trip_ms": 80 },
                { "nodes": [2, 3], "state": "slow", "round_trip_ms": 600 },
            ],
            "warning": "two regions",
        });
        let table = table(["eu", "us", "ap"], network);

        assert_eq!(table.matches(" healthy\n").count(), 1, "{table}");
        assert_eq!(table.matches(" has a slow link\n").count(), 2, "{table}");
        let expected = "round trip between ap and us: 600 ms\n\
            recovering link between node 1 (eu) and node 2 (us): no leader moves to use it yet\n\
            SLOW LINK between node 2 (us) and node 3 (ap): 600 ms\n\
            eu leads 1 shard: over the proven links, writes are fastest from here\n\
            warning: two regions\n";
        assert!(table.contains(expected), "{table}");
    }

    #[test]
    fn a_healthy_cluster_in_one_region_gets_no_line() {
        let table = table(["eu"; 3], json!({ "round_trips": [], "troubled_links": [] }));
        let first_words = Vec::from_iter(table.lines().filter_map(|it| it.split(' ').next()));
        assert_eq!(first_words, ["reported", "node", "node", "node", "shard", "clock"]);
    }
}
