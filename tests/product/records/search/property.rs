//! Every filter, alone and in random combinations, must return what a full scan would.
//!
//! The scan reads each record by its name, so it shares no index or stage with the search.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Method, Response};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::send;
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

const QUERIES: usize = 300;

const OPERATIONS: [(&str, &str); 5] = [
    ("plain", ""),
    ("indexed", "references = ['/order']"),
    ("resumed", "on_unknown = 'resume'\njournal = 'always'"),
    (
        "natural",
        "on_unknown = 'resume'\njournal = 'always'\nnatural_key = ['/ending']\n\
         references = ['/order']",
    ),
    (
        "stored",
        "on_unknown = 'resume'\njournal = 'always'\nresume_for = '1h'\nreferences = ['/order']",
    ),
];

/// The path of each way to end, with its status and marker.
const ENDINGS: [(&str, u16, &str); 6] = [
    ("paid", 201, "complete"),
    ("declined", 402, "complete"),
    ("rejected", 404, "complete; effects"),
    ("ship", 500, "incomplete"),
    ("save", 502, "incomplete"),
    ("receipt", 504, "blocked"),
];

/// The filters that compare one field of a record, each with that field.
const FIELDS: [(&str, &str); 13] = [
    ("key", "/key"),
    ("reference", "/references/~1order"),
    ("request_id", "/request_id"),
    ("trace_id", "/trace_id"),
    ("tenant", "/tenant"),
    ("operation", "/operation"),
    ("state", "/state"),
    ("cause", "/cause"),
    ("log_id", "/log_id"),
    ("step", "/progress/step"),
    ("next", "/next/actor"),
    ("keeps_journal", "/keeps_journal"),
    ("status", "/revisions/0/response/status"),
];
const SEARCHED: [&str; 4] = ["key", "reference", "request_id", "trace_id"];
const PERIODS: [&str; 4] = ["since", "until", "older_than", "newer_than"];

type Query = std::collections::BTreeMap<&'static str, String>;

fn field(record: &Value, filter: &str) -> Option<String> {
    let (_, pointer) = FIELDS.iter().find(|(name, _)| *name == filter)?;
    let value = record.pointer(pointer).filter(|value| !value.is_null())?;
    Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

/// The time that a period applies to.
fn time(record: &Value) -> &str {
    let name = match record["state"].as_str() {
        Some("completed") => "completed_at",
        Some("indeterminate") => "indeterminate_since",
        _ => "first_granted_at",
    };
    record[name].as_str().unwrap()
}

fn passes(record: &Value, filter: &str, wanted: &str) -> bool {
    match filter {
        "q" if record["references"]["path:end"] == wanted => true,
        "q" => SEARCHED.iter().any(|filter| passes(record, filter, wanted)),
        "since" => time(record) >= wanted,
        "until" => time(record) <= wanted,
        "older_than" => wanted == "1ms",
        "newer_than" => wanted == "1h",
        _ => field(record, filter).is_some_and(|value| match filter {
            "status" => value.starts_with(wanted.trim_end_matches('x')),
            "next" if wanted == "any" => true,
            _ => value == wanted,
        }),
    }
}

/// The states that a query covers, as the manual describes them; `None` stands for all.
fn covered_states(query: &Query) -> Option<&'static [&'static str]> {
    let has = |filters: &[&str]| filters.iter().any(|filter| query.contains_key(filter));
    let searches = has(&SEARCHED) || has(&["q"]);
    if has(&["status", "keeps_journal"]) {
        None
    } else if has(&["next"]) {
        Some(&["claimable", "indeterminate"])
    } else if searches && !has(&PERIODS) && !has(&["cause", "log_id", "step"]) {
        None
    } else {
        Some(&["indeterminate"])
    }
}

/// A value for `filter`, which `record` usually passes.
fn value_for(random: &mut StdRng, record: &Value, filter: &str) -> Option<String> {
    match filter {
        "q" => field(record, SEARCHED.choose(random)?),
        "since" | "until" => Some(time(record).to_owned()),
        "older_than" | "newer_than" => Some((*["1ms", "1h"].choose(random)?).to_owned()),
        "status" if random.random() => Some(format!("{}xx", &field(record, filter)?[..1])),
        "next" if random.random() => Some("any".to_owned()),
        _ => field(record, filter),
    }
}

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let mut rules = admin("ops", "operator");
    for (name, settings) in OPERATIONS {
        rules += &format!(
            "[[operation]]\nname = '{name}'\nmatch = 'POST /{name}/{{end}}'\n{settings}\n"
        );
        for (ending, status, marker) in ENDINGS {
            let report =
                json!({ "steps": [], "finished": 0, "step": (status >= 500).then_some(ending) });
            let marker =
                format!("{marker}; report=\"{}\"", URL_SAFE_NO_PAD.encode(report.to_string()));
            // `Retry-After` keeps resends from changing the records.
            upstream.on(&format!("/{name}/{ending}"), move |_, _| {
                let response = Response::builder().status(status).header("retry-after", 900);
                response.header("idempotency-journal", &marker).body(whole("{}")).unwrap()
            });
        }
    }

    let setup = Setup::single(policy(&["a", "b"], &rules), upstream.address);
    let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    (cluster, upstream)
}

/// Sends a request for each operation, ending and tenant, and returns the paths of their records.
/// Their values come from small sets, so that many records share each one.
async fn create_records(cluster: &Cluster, random: &mut StdRng) -> Vec<String> {
    let mut paths = Vec::new();
    for (operation, _) in OPERATIONS {
        for tenant in ["a", "b"] {
            for (ending, ..) in ENDINGS {
                let token = format!("Bearer {}", api_key(tenant));
                let request_id = format!("id-{}", random.random_range(0..4));
                let parent = format!("00-{:032x}-00f067aa0ba902b7-01", random.random_range(1..5));
                let headers = [
                    ("authorization", &*token),
                    ("content-type", "application/json"),
                    ("idempotency-key", ending),
                    ("x-request-id", &request_id),
                    ("traceparent", &parent),
                ];
                let order = format!("id-{}", random.random_range(2..6));
                let body = json!({ "order": order, "ending": ending });
                let path = format!("/{operation}/{ending}");
                send(cluster.gateway(0), Method::POST, &path, &headers, body.to_string())
                    .await
                    .unwrap();
                let key = match operation {
                    "natural" => format!("%5B%22{ending}%22%5D"),
                    _ => ending.to_owned(),
                };
                paths.push(format!("record?tenant={tenant}&operation={operation}&key={key}"));
            }
        }
    }
    paths
}

async fn full_scan(ops: Admin, paths: &[String]) -> Vec<Value> {
    let mut records = Vec::new();
    for path in paths {
        until(path, async || ops.get(path).await["state"] != "claimed").await;
        records.push(ops.get(path).await);
    }
    records.retain(|record| record["code"] != "not-found");
    records
}

/// Follows a query to its end, and returns the sorted log IDs, or else the error.
async fn search(ops: Admin, query: &Query, limit: usize) -> Result<Vec<String>, Value> {
    let filters = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    let mut found = Vec::new();
    let mut after = String::new();
    loop {
        let page = ops.get(&format!("records?limit={limit}&{filters}{after}")).await;
        let Some(records) = page["records"].as_array() else { return Err(page) };
        found.extend(records.iter().filter_map(|record| field(record, "log_id")));
        let Some(cursor) = page["next"].as_str() else { break };
        after = format!("&after={cursor}");
    }
    found.sort();
    Ok(found)
}

#[test]
fn every_filter_agrees_with_a_full_scan() {
    run(async {
        let (cluster, _upstream) = start().await;
        let ops = Admin("ops", cluster.api(0));
        let random = &mut StdRng::seed_from_u64(1);
        let records = full_scan(ops, &create_records(&cluster, random).await).await;
        let filters = [&FIELDS.map(|(filter, _)| filter)[..], &PERIODS, &["q"]].concat();

        let mut effective = BTreeSet::new();
        for round in 0..QUERIES {
            // Each filter leads in turn, at first alone, with the values of a record that has it.
            let leading = filters[round % filters.len()];
            let suitable = Vec::from_iter(
                records.iter().filter(|record| value_for(random, record, leading).is_some()),
            );
            let model =
                suitable.choose(random).unwrap_or_else(|| panic!("no record has {leading}"));
            let mut query = Query::new();
            for position in 0..=round / filters.len() % 4 {
                let filter = if position == 0 { leading } else { filters.choose(random).unwrap() };
                query.extend(value_for(random, model, filter).map(|value| (filter, value)));
            }

            let is_covered =
                |state: &str| covered_states(&query).is_none_or(|states| states.contains(&state));
            let matching = records.iter().filter(|record| {
                is_covered(record["state"].as_str().unwrap())
                    && query.iter().all(|(filter, wanted)| passes(record, filter, wanted))
            });
            let mut expected =
                Vec::from_iter(matching.filter_map(|record| field(record, "log_id")));
            expected.sort();

            match search(ops, &query, *[3, 100].choose(random).unwrap()).await {
                Ok(found) => assert_eq!(found, expected, "{query:?}"),
                // A state that the query cannot cover is refused, instead of finding nothing.
                Err(error) => assert!(
                    query.get("state").is_some_and(|state| !is_covered(state)),
                    "{query:?}: {error}"
                ),
            }
            effective.extend(query.into_keys().filter(|_| !expected.is_empty()));
        }
        assert_eq!(effective, BTreeSet::from_iter(filters));
    });
}
