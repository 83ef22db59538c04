//! The alert rules, the dashboard and the metrics reference agree with a real process.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use super::*;
use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{run, tools};

const RULES: &str = include_str!("../../../../deploy/monitoring/alerts.yml");
const RULE_TESTS: &str = include_str!("../../../../deploy/monitoring/alerts_test.yml");
const DASHBOARD: &str = include_str!("../../../../deploy/monitoring/dashboard.json");
const RUNBOOK: &str = include_str!("../../../../docs/operations/runbook.md");
const REFERENCE: &str = include_str!("../../../../docs/reference/metrics.md");

/// Some counters exist only for operations that are in shadow mode, resume or move money.
const OPERATIONS: &str = r#"
[[operation]]
name = "trial"
match = "POST /trial"
mode = "shadow"

[[operation]]
match = "POST /resumed"
on_unknown = "resume"
journal = "always"
money = true
"#;

/// The metric names in `text`, each with the contents of its braces.
fn selectors(text: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    text.match_indices("oncegate_").map(|(at, _)| {
        let end = text[at..].find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap();
        let (name, rest) = text[at..].split_at(end);
        let labels = rest.strip_prefix('{').map(|rest| rest.split_once('}').unwrap().0);
        (name, labels.into_iter().flat_map(|labels| labels.split(',')).collect())
    })
}

fn series(scrape: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    scrape.lines().filter(|line| !line.starts_with('#')).flat_map(selectors)
}

fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    targets.map(|it| it["expr"].as_str().unwrap().replace("$__rate_interval", "1m")).collect()
}

/// The type and label names of each metric in the reference.
fn documented() -> BTreeMap<&'static str, (&'static str, BTreeSet<&'static str>)> {
    let rows =
        REFERENCE.lines().filter(|line| line.starts_with('|') && line.contains("`oncegate_"));
    let rows = rows.map(|row| Vec::from_iter(row.split('|').map(str::trim)));
    let spans = |cell: &'static str| cell.split('`').skip(1).step_by(2);
    rows.map(|it| (spans(it[1]).next().unwrap(), (it[2], spans(it[3]).collect()))).collect()
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_rule_tests_and_dashboard_queries() {
    let promtool = tools::program("promtool");
    let rule = |(n, expr)| json!({ "record": format!("panel:{n}"), "expr": expr });
    let rules: Vec<_> = dashboard_queries().into_iter().enumerate().map(rule).collect();
    let queries = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&queries, &json!({ "groups": [{ "name": "a", "rules": rules }] }))
        .unwrap();
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/monitoring/alerts_test.yml");
    for (verb, file) in [("test", tests), ("check", queries.path().to_str().unwrap())] {
        let output = Command::new(&promtool).args([verb, "rules", file]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn every_alert_has_a_test_and_links_to_its_runbook_entry() {
    let rules = Vec::from_iter(RULES.split("- alert: ").skip(1));
    assert_eq!(rules.len(), RUNBOOK.matches("#### Oncegate").count());
    for rule in rules {
        let alert = rule.lines().next().unwrap();
        let link = format!("runbook_url: docs/operations/runbook.md#{}\n", alert.to_lowercase());
        assert!(rule.contains(&link), "{alert}");
        assert!(RUNBOOK.contains(&format!("#### {alert}\n")), "{alert}");
        assert!(RULE_TESTS.contains(&format!("- alertname: {alert}\n")), "{alert}");
    }
}

/// Runs one request through the gateway and one through the claims API.
async fn exercise(cluster: &Cluster) {
    Order::new(&fresh_key()).post(cluster.gateway(0)).await;
    let (api, key) = (cluster.api(0), fresh_key());
    let claim = json!({ "operation": "job", "key": key, "attempt": "1", "payload": {} });
    let grant = claims(api, "a", "/v1/claims", &claim).await.unwrap().json();
    let complete = json!({
        "operation": "job", "key": key, "fence": grant["fence"], "token": grant["token"],
        "response": { "status": 200 },
    });
    claims(api, "a", "/v1/claims/complete", &complete).await.unwrap();
}

#[test]
fn rules_dashboard_and_reference_match_the_exported_metrics() {
    run(async {
        let upstream = Upstream::start().await;
        let gateway =
            format!("[reconciler]\nca_file = 'ca.pem'\n[backup]\nurl = 'backup'\n{ENCRYPTION}");
        let setup = Setup { gateway, ..Setup::new(policy(&["a"], OPERATIONS), upstream.address) };
        let mut cluster = setup.prepare();
        certificates::issue(&cluster, "ca", 4000);
        write_keys(&cluster, &["ab"]);
        std::fs::create_dir(cluster.folder.path().join("backup")).unwrap();
        (0..3).for_each(|node| cluster.start(node, &[]));
        cluster.ready().await;
        let (api, documented) = (cluster.api(0), documented());
        for (name, _) in documented.iter().filter(|(_, (kind, _))| *kind == "counter") {
            until(name, async || series(&scrape(api).await).any(|it| it.0 == *name)).await;
        }
        assert_eq!(total(&cluster, "oncegate_gateway_executed_total").await, 0.0);

        for (name, mut wanted) in selectors(&(dashboard_queries().join("\n") + RULES)) {
            wanted.retain(|matcher| !matcher.contains("=~") && !matcher.contains("!="));
            until(&format!("{name}{wanted:?} is exported"), async || {
                let exported = series(&scrape(api).await)
                    .any(|it| it.0 == name && wanted.iter().all(|label| it.1.contains(label)));
                if !exported {
                    // Percentiles appear after 100 samples.
                    futures_util::future::join_all((0..20).map(|_| exercise(&cluster))).await;
                }
                exported
            })
            .await;
        }

        let text = scrape(api).await;
        for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let (name, kind) = line.split_once(' ').unwrap();
            assert!(text.contains(&format!("# HELP {name} ")), "{name} has no description");
            let suffix = if matches!(kind, "counter" | "gauge") { "" } else { "_count" };
            for (_, labels) in series(&text).filter(|it| it.0.strip_prefix(name) == Some(suffix)) {
                let labels = labels.iter().map(|it| it.split_once('=').unwrap().0).collect();
                assert_eq!(documented.get(name), Some(&(kind, labels)), "{name}");
            }
        }
    });
}
