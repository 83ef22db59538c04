//! The lines of `cluster status` about the links between regions.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::responses::{ClusterView, NetworkView, RoundTripView, TroubledLinkView};
use crate::telemetry::text::printable;

/// Empty for a cluster in one region whose links are healthy.
pub(super) fn lines(status: &ClusterView<'_>) -> String {
    let NetworkView { round_trips, troubled_links, warning, .. } = &status.network;
    let mut lines = String::from_iter(round_trips.iter().map(round_trip_line));
    lines += &delivery_lines(status);
    lines.extend(troubled_links.iter().map(|link| link_line(status, link)));

    if !lines.is_empty() {
        lines += &leader_lines(status);
    }
    lines += &backlog_lines(status);
    lines.extend(warning.iter().map(|warning| format!("warning: {}\n", printable(warning))));
    lines
}

/// What replaces `healthy` in the line of a node that has trouble with a link or its disk.
pub(super) fn node_trouble(network: &NetworkView, node: u64) -> Option<&'static str> {
    let has = |state: &str| {
        network.troubled_links.iter().any(|link| link.state == state && link.nodes.contains(&node))
    };
    let troubles = [
        (has("broken"), "has a broken link"),
        (has("slow"), "has a slow link"),
        (has("lossy"), "has a lossy link"),
        (network.slow_disks.iter().any(|disk| disk.node == node), "has a slow disk"),
        (
            network.refusals.iter().any(|refusal| refusal.node == Some(node)),
            "refuses some new keys",
        ),
    ];
    troubles.into_iter().find_map(|(applies, trouble)| applies.then_some(trouble))
}

/// The loss and the backlog of each link, in the worse of its directions.
fn delivery_lines(status: &ClusterView<'_>) -> String {
    let mut worst = BTreeMap::<[u64; 2], (Option<f64>, u64)>::new();
    for link in &status.network.links {
        let ends = [link.from.min(link.to), link.from.max(link.to)];
        let (loss, backlog_ms) = worst.entry(ends).or_default();
        if link.loss > *loss {
            *loss = link.loss;
        }
        *backlog_ms = link.backlog_ms.max(*backlog_ms);
    }

    let mut lines = String::new();
    for (ends, (loss, backlog_ms)) in worst {
        let [one, other] = ends.map(|id| node_name(status, id));
        let loss =
            loss.map_or_else(|| "unknown".to_owned(), |loss| format!("{:.1}%", loss * 100.0));
        lines += &format!("link between {one} and {other}: loss {loss}, backlog {backlog_ms} ms\n");
    }
    lines
}

/// Why requests are slow or refused, and the remedy if there is one.
fn backlog_lines(status: &ClusterView<'_>) -> String {
    let NetworkView { links, slow_disks, refusals, .. } = &status.network;
    let mut lines = String::new();

    for disk in slow_disks {
        let node = node_name(status, disk.node);
        lines += &format!("SLOW DISK on {node}: a sync takes {} ms\n", disk.sync_ms);
    }
    for refusal in refusals {
        let process =
            refusal.node.map_or_else(|| "this gateway".to_owned(), |id| node_name(status, id));
        lines += &format!("REFUSING some new keys at {process}: {}\n", printable(&refusal.reason));
    }
    for id in BTreeSet::from_iter(links.iter().filter(|link| link.needs_bbr).map(|link| link.from))
    {
        lines += &format!(
            "warning: {} needs BBR, which its host does not allow; install 90-oncegate.conf in \
             /etc/sysctl.d\n",
            node_name(status, id)
        );
    }
    lines
}

fn node_name(status: &ClusterView<'_>, id: u64) -> String {
    match status.nodes.iter().find(|node| node.id == id) {
        Some(node) => format!("node {id} ({})", region_name(node.region)),
        None => format!("node {id}"),
    }
}

fn round_trip_line(RoundTripView { from, to, round_trip_ms }: &RoundTripView) -> String {
    let time = round_trip_ms.map_or_else(|| "no working link".to_owned(), |ms| format!("{ms} ms"));
    format!("round trip between {} and {}: {time}\n", region_name(from), region_name(to))
}

fn link_line(status: &ClusterView<'_>, link: &TroubledLinkView) -> String {
    let ends = Vec::from_iter(link.nodes.iter().map(|id| node_name(status, *id))).join(" and ");

    match (link.state.as_str(), link.round_trip_ms) {
        (_, None) => format!("BROKEN LINK between {ends}\n"),
        ("slow", Some(ms)) => format!("SLOW LINK between {ends}: {ms} ms\n"),
        ("lossy", _) => format!("LOSSY LINK between {ends}: requests and leaders avoid it\n"),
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

    #[test]
    fn refusals_name_their_cause_and_its_remedy() {
        let network = json!({
            "round_trips": [],
            "troubled_links": [],
            "links": [
                { "from": 1, "to": 2, "loss": 0.012, "backlog_ms": 450, "needs_bbr": true },
                { "from": 2, "to": 1, "loss": null, "backlog_ms": 3, "needs_bbr": false },
            ],
            "slow_disks": [{ "node": 3, "sync_ms": 800 }],
            "refusals": [{ "node": 2, "resource": "link", "reason": "a link is full" }],
        });
        let table = table(["eu", "us", "ap"], network);

        assert_eq!(table.matches(" healthy\n").count(), 1, "{table}");
        for line in [
            "link between node 1 (eu) and node 2 (us): loss 1.2%, backlog 450 ms\n",
            "SLOW DISK on node 3 (ap): a sync takes 800 ms\n",
            "REFUSING some new keys at node 2 (us): a link is full\n",
            "warning: node 1 (eu) needs BBR",
        ] {
            assert!(table.contains(line), "{table}");
        }
    }
}
