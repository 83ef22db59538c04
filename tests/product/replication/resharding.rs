//! Shard sets change under traffic: new records go to the new shards, and the old ones drain.

mod backups;
mod growth;

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};

use http::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Settings that allow a retention of a few seconds.
const SHORT_RETENTION: &str =
    "short_retention = true\nretry_budget = { attempts = 1, max_backoff = '100ms' }\n";

/// The ID under which a node stores the metadata, beside its shards.
const METADATA_GROUP: u64 = 65535;

/// A home's name, shard count, preferred region and tenant.
type Home<'a> = (&'a str, u16, &'a str, &'a str);

/// A policy for the tenants `a`, `b` and `c` and the admin `ops`.
fn with_homes(homes: &[Home], more: &str) -> String {
    let mut text = policy(&["a", "b", "c"], &(admin("ops", "operator") + more));
    let mut list = String::new();
    for (name, shards, prefer, tenant) in homes {
        list += &format!("{{ name = '{name}', shards = {shards}, prefer = '{prefer}' }}, ");
        let table = format!("[[tenant]]\nname = \"{tenant}\"\n");
        text = text.replace(&table, &format!("{table}home = '{name}'\n"));
    }
    format!("homes = [{list}]\n{text}")
}

/// Sets `[cluster] shards` in a node's process file, or removes it.
fn name_shards(cluster: &Cluster, node: usize, shards: Option<u16>) {
    let file = cluster.folder.path().join(format!("{}.toml", node + 1));
    let text = fs::read_to_string(&file).unwrap();
    let lines = Vec::from_iter(text.lines().filter(|line| !line.starts_with("shards = ")));
    let setting = shards.map_or_else(String::new, |shards| format!("\nshards = {shards}"));
    let text = lines.join("\n").replace("[cluster]", &format!("[cluster]{setting}"));
    fs::write(file, text + "\n").unwrap();
}

/// Starts a single node, and waits until its shard sets can change.
async fn start(shards: u16, policy: &str, upstream: &Upstream) -> Cluster {
    let mut cluster = Setup::single(policy.to_owned(), upstream.address).prepare();
    name_shards(&cluster, 0, Some(shards));
    cluster.start(0, &[]);
    cluster.ready().await;
    until("the feature version is active", async || {
        status(&cluster, 0).await["feature_version"]["active"] == ::cluster::features::SUPPORTED
    })
    .await;
    cluster
}

async fn call(cluster: &Cluster, node: usize, path: &str, body: Option<Value>) -> HttpResponse {
    let (path, headers) = (format!("/v1/admin/{path}"), [("authorization", "Bearer ops")]);
    let method = if body.is_some() { Method::POST } else { Method::GET };
    let body = body.map_or_else(String::new, |body| body.to_string());
    send(cluster.api(node), method, &path, &headers, body).await.unwrap()
}

async fn status(cluster: &Cluster, node: usize) -> Value {
    call(cluster, node, "cluster", None).await.json()
}

/// Runs `oncegate cluster <arguments>` against the first node's API.
async fn command(cluster: &Cluster, arguments: &str) {
    cluster.cli(&format!("cluster {arguments} --api {}", cluster.api(0))).await.unwrap();
}

async fn apply(cluster: &Cluster, policy: &str) {
    let applied = cluster.apply(0, policy, false).await;
    assert_eq!(applied.status, 200, "{}\n{policy}", applied.text());
}

/// Starts a new node whose process file names `shards`, and admits it. Returns its index.
async fn add_node(cluster: &mut Cluster, region: &str, shards: u16) -> usize {
    let node = cluster.add_slot();
    name_shards(cluster, node, Some(shards));
    cluster.start_under(None, node, &[]);
    let (id, addr) = (node + 1, cluster.nodes[node].peer);
    command(cluster, &format!("add-node --id {id} --addr {addr} --region {region} --wait 60s"))
        .await;
    cluster.node_ready(node).await;
    node
}

/// The sorted shard sets of a status, as `STATE HOME`, with the size of an active one. `-` stands
/// for no home.
fn shard_sets(status: &Value) -> Vec<String> {
    let mut sets = Vec::from_iter(status["shard_sets"].as_array().unwrap().iter().map(|set| {
        let (state, home) = (set["state"].as_str().unwrap(), set["home"].as_str().unwrap_or("-"));
        match state {
            "active" => format!("active {home} {}", set["shards"].as_array().unwrap().len()),
            _ => format!("{state} {home}"),
        }
    }));
    sets.sort();
    sets
}

/// Waits until a node reports exactly these [`shard_sets`].
async fn wait_for_sets(cluster: &Cluster, node: usize, expected: &[&str]) {
    let what = format!("node {} has the shard sets {expected:?}", node + 1);
    until(&what, async || shard_sets(&status(cluster, node).await) == expected).await;
}

/// The shards that have their first tree on a node's disk. Removing a replica replaces its tree
/// with an empty one of the next generation.
fn stored_shards(cluster: &Cluster, node: usize) -> BTreeSet<u64> {
    let trees = cluster.folder.path().join(format!("data/{}/records/shards", node + 1));
    let shard = |tree: fs::DirEntry| tree.file_name().to_str()?.strip_suffix("-0")?.parse().ok();
    let shards = fs::read_dir(trees).unwrap().flatten().filter_map(shard);
    shards.filter(|shard| *shard != METADATA_GROUP).collect()
}

/// Executes `count` new orders of each tenant, and returns them with their responses.
async fn execute(cluster: &Cluster, node: usize, count: usize) -> Vec<(Order, HttpResponse)> {
    let mut executed = Vec::new();
    for tenant in ["a", "b", "c"].repeat(count) {
        let order = Order::new(&fresh_key()).tenant(tenant);
        let response = order.post(cluster.gateway(node)).await;
        assert_eq!((response.status.as_u16(), response.is_replay()), (201, false), "{response:?}");
        executed.push((order, response));
    }
    executed
}

async fn assert_replayed(cluster: &Cluster, node: usize, executed: &[(Order, HttpResponse)]) {
    for (order, first) in executed {
        let retry = order.deliver(cluster.gateway(node)).await;
        assert_eq!((retry.is_replay(), &retry.body), (true, &first.body), "{order:?}: {retry:?}");
    }
}

/// Executes an order whose response is lost, which leaves its key indeterminate.
async fn lose_response(cluster: &Cluster) -> Order {
    let order = Order::new(&fresh_key()).path("/orders?drop=after");
    assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-unknown");
    order
}

#[test]
fn indeterminate_record_keeps_its_shards_until_it_is_resolved() {
    run(async {
        let upstream = Upstream::start().await;
        let defaults = format!("[defaults]\nretention = '4s'\n{SHORT_RETENTION}");
        let cluster = start(2, &with_homes(&[], &defaults), &upstream).await;
        execute(&cluster, 0, 1).await;
        let (completed, released) = (lose_response(&cluster).await, lose_response(&cluster).await);
        command(&cluster, "reshard --shards 1").await;
        until("only the indeterminate records remain", async || {
            let status = status(&cluster, 0).await;
            let mut sets = status["shard_sets"].as_array().unwrap().iter();
            sets.any(|set| set["state"] == "draining" && set["records"] == 2)
        })
        .await;

        let list = call(&cluster, 0, "records", None).await.json();
        assert_eq!(list["records"].as_array().unwrap().len(), 2, "{list}");
        let response = json!({ "status": 201, "json": "paid" });
        for (order, mut verdict) in [
            (&released, json!({ "verdict": "released", "force": true })),
            (&completed, json!({ "verdict": "completed", "response": response })),
        ] {
            assert_eq!(order.post(cluster.gateway(0)).await.code(), "outcome-indeterminate");
            let mut records = list["records"].as_array().unwrap().iter();
            let record = records.find(|record| record["key"] == *order.key).unwrap();
            verdict["record"] = record["record"].clone();
            verdict["fence"] = record["fence"].clone();
            verdict["reason"] = json!("looked it up");
            let resolved = call(&cluster, 0, "records/resolve", Some(verdict)).await;
            assert_eq!(resolved.status, 200, "{}", resolved.text());
        }
        assert_eq!(completed.post(cluster.gateway(0)).await.json(), "paid");

        wait_for_sets(&cluster, 0, &["active - 1"]).await;
        let order = released.path("/orders");
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        let ledger = Vec::from_iter(upstream.ledger().into_iter().filter(|it| it.key == order.key));
        assert!(ledger.len() == 2 && ledger[0].fence < ledger[1].fence, "{ledger:?}");
        assert_eq!(upstream.executions(&completed.key), 1);
    });
}

#[test]
fn takeover_in_a_draining_set_forwards_the_same_derived_key() {
    run(async {
        let upstream = Upstream::start().await;
        let takeover = "[defaults]\non_unknown = 'takeover'\nforward = { key = 'derived' }\n\
                        lease = '2s'\nanswer_within = '4s'\nmax_execution = '4s'\n\
                        downstream = [{ idempotent = true, retention = '9d' }]\n";
        let cluster = start(2, &with_homes(&[], takeover), &upstream).await;
        let order = lose_response(&cluster).await;
        let take_over = async |attempt| {
            until("the key is taken over", async || {
                order.post(cluster.gateway(0)).await;
                upstream.ledger().len() >= attempt
            })
            .await;
        };
        command(&cluster, "reshard --shards 3").await;
        take_over(2).await;
        apply(&cluster, &with_homes(&[("eu", 1, "eu-west", "a")], takeover)).await;
        take_over(3).await;

        let ledger = upstream.ledger();
        assert_ne!(ledger[0].key, order.key);
        for pair in ledger.windows(2) {
            assert_eq!((&pair[1].key, pair[1].attempt), (&pair[0].key, pair[0].attempt + 1));
            assert!(pair[0].fence < pair[1].fence, "{ledger:?}");
        }
    });
}

/// Starts a standalone gateway whose process file names `shards`. Returns its index.
async fn add_gateway(cluster: &mut Cluster, shards: u16) -> usize {
    let slot = cluster.add_slot();
    name_shards(cluster, slot, Some(shards));
    let file = cluster.folder.path().join(format!("{}.toml", slot + 1));
    let text = fs::read_to_string(&file).unwrap();
    let (node, api) = (text.find("[node]").unwrap(), text.find("[api]").unwrap());
    fs::write(&file, [&text[..node], &text[api..]].concat()).unwrap();
    let log = fs::File::create(file.with_extension("log")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.args(["gateway", "--config"]).arg(file).stdin(Stdio::null());
    cluster.start_command(slot, command.stdout(log.try_clone().unwrap()).stderr(log));
    cluster.node_ready(slot).await;
    slot
}

#[test]
fn process_files_may_name_any_shard_count_after_a_reshard() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(2, &with_homes(&[], ""), &upstream).await;
        let mut executed = execute(&cluster, 0, 2).await;
        command(&cluster, "reshard --shards 3").await;
        executed.extend(execute(&cluster, 0, 2).await);
        let sets = ["active - 3", "draining -"];

        // The initial count, the current one, the default and an unrelated one.
        for shards in [Some(2), Some(3), None, Some(1)] {
            cluster.kill(0);
            name_shards(&cluster, 0, shards);
            cluster.start(0, &[]);
            cluster.ready().await;
            assert_replayed(&cluster, 0, &executed).await;
            assert_eq!(shard_sets(&status(&cluster, 0).await), sets, "{shards:?}");
        }
        let processes =
            [add_node(&mut cluster, "us-east", 3).await, add_gateway(&mut cluster, 7).await];
        for process in processes {
            executed.extend(execute(&cluster, process, 2).await);
            assert_eq!(shard_sets(&status(&cluster, process).await), sets);
        }
        for process in 0..cluster.nodes.len() {
            assert_replayed(&cluster, process, &executed).await;
        }
        assert_eq!(upstream.ledger().len(), executed.len());

        let backup = cluster.cli("cluster backup backup --config 2.toml --json").await.unwrap();
        assert_eq!(serde_json::from_str::<Value>(&backup).unwrap()["records"], executed.len());
    });
}
