//! Data directories, backups and policies written by a released binary open in this one.
//!
//! `scripts/release/fixtures.sh` writes the archives in `tests/fixtures`.

pub(crate) mod held;
mod three_nodes;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use ::http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::access::encryption::ENCRYPTION;
use crate::configuration::namings::apply;
use crate::recovery::backups::continuous::backed_up;
use crate::recovery::backups::recreate;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{self, Order};
use crate::support::policy::{api_key, digest};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// A retry, and the released binary's response to it.
#[derive(Deserialize)]
struct Exchange {
    listener: String,
    tenant: String,
    path: String,
    key: String,
    body: String,
    status: u16,
    response: String,
    in_backup: bool,
}

/// How the released binary showed a record to an operator.
#[derive(Deserialize)]
struct View {
    query: String,
    record: Value,
    in_backup: bool,
}

/// The header that the released binary gave an attempt, and the marker that ended the attempt.
#[derive(Deserialize)]
struct Journal {
    tenant: String,
    key: String,
    journal: String,
    marker: String,
    in_backup: bool,
}

/// A stopped single-node cluster with the fixture of `release` unpacked into its folder.
pub(crate) fn unpack(release: &str, upstream: &Upstream) -> Cluster {
    let gateway = if release.ends_with("-encrypted") { ENCRYPTION } else { "" }.to_owned();
    let setup = Setup::single(String::new(), upstream.address).with_16_shards();
    unpack_into(release, Setup { gateway, ..setup })
}

fn unpack_into(release: &str, setup: Setup) -> Cluster {
    let cluster = setup.prepare();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let archive = File::open(fixtures.join(format!("{release}.tar.zst"))).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["-xmf", "-"]).current_dir(cluster.folder.path()).stdin(Stdio::piped());
    let mut tar = tar.spawn().unwrap();
    zstd::stream::copy_decode(archive, tar.stdin.take().unwrap()).unwrap();
    assert!(tar.wait().unwrap().success());
    cluster
}

fn read(cluster: &Cluster, file: &str) -> String {
    fs::read_to_string(cluster.folder.path().join(file)).unwrap()
}

/// A fixture's policy after its upgrade step, without which it accepts no edit.
fn with_journal(policy: &str) -> String {
    policy.replace("on_unknown = \"resume\"\n", "on_unknown = \"resume\"\njournal = \"always\"\n")
}

/// Sends the selected retries and compares the responses. Returns how many were sent.
async fn replay(cluster: &Cluster, select: fn(&Exchange) -> bool) -> usize {
    let lines = read(cluster, "exchanges.jsonl");
    let exchanges = lines.lines().map(|line| serde_json::from_str(line).unwrap());
    let exchanges: Vec<Exchange> = exchanges.filter(select).collect();
    for Exchange { listener, tenant, path, key, body, status, response, .. } in &exchanges {
        let address = if listener == "api" { cluster.api(0) } else { cluster.gateway(0) };
        let actual = Order::new(key).tenant(tenant).path(path).body(body).post(address).await;
        assert_eq!(actual.status, *status, "{tenant} {path} {body}: {}", actual.text());
        if actual.status.is_success() {
            assert!(actual.body == response.as_bytes(), "{tenant} {path} {body}: other bytes");
        } else {
            // A problem has a new `instance` every time.
            let expected: Value = serde_json::from_str(response).unwrap();
            for field in ["code", "executed", "differs"] {
                assert_eq!(actual.json()[field], expected[field], "{tenant} {path} {body}");
            }
        }
    }
    exchanges.len()
}

/// Compares the request details of the selected records. Release 0.1.0 stored none.
async fn check_details(cluster: &Cluster, release: &str, select: fn(&View) -> bool) {
    if release == "5d35907" {
        return;
    }
    let lines = read(cluster, "views.jsonl");
    let views: Vec<View> =
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).filter(select).collect();
    assert!(!views.is_empty());
    for View { query, record, .. } in views {
        let actual = admin_get(cluster, &format!("/v1/admin/record?{query}")).await;
        for field in ["key", "method", "path", "request_id", "upstream_key", "references"] {
            assert!(!record[field].is_null(), "{field} is not in the fixture");
            assert_eq!(actual[field], record[field], "{query}");
        }
    }
}

/// Retries the selected requests that have a journal. Releases before 0.4.0 kept none.
async fn check_journals(cluster: &Cluster, release: &str, select: fn(&Journal) -> bool) {
    if ["5d35907", "266019a", "e1cb474d"].iter().any(|it| release.starts_with(it)) {
        return;
    }
    let lines = read(cluster, "journals.jsonl");
    let journals: Vec<Journal> =
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).filter(select).collect();
    assert!(!journals.is_empty());
    for Journal { tenant, key, journal, marker, .. } in journals {
        let call = async |path, mut body: Value| {
            (body["operation"], body["key"]) = (json!("transfers"), json!(key));
            http::claims(cluster.api(0), &tenant, path, &body).await.unwrap().json()
        };
        let claim = json!({ "payload": 1, "attempt": fresh_key(), "journal_database": "a" });
        let retry = call("/v1/claims", claim).await;
        match marker.as_str() {
            "complete" => assert_eq!(retry["state"], "completed", "{retry}"),
            "incomplete" if journal.contains("database=") => {
                let header = retry["journal"].as_str().unwrap_or_default();
                assert_eq!(header.split("; ").next(), journal.split("; ").next(), "{retry}");
                let end = json!({ "fence": retry["fence"], "token": retry["token"] });
                assert_eq!(call("/v1/claims/unknown", end).await["state"], "claimable");
            }
            // Its policy has no `journal`, so nothing shows which database has the steps.
            "incomplete" => assert_eq!(retry["code"], "outcome-indeterminate", "{retry}"),
            _ => {
                assert_eq!(retry["code"], "outcome-indeterminate", "{retry}");
                let path =
                    format!("/v1/admin/record?tenant={tenant}&operation=transfers&key={key}");
                assert_eq!(admin_get(cluster, &path).await["blocked_step"], "receipt");
            }
        }
    }
}

async fn admin_get(cluster: &Cluster, path: &str) -> Value {
    let headers = [("authorization", "Bearer ops")];
    http::send(cluster.api(0), Method::GET, path, &headers, "").await.unwrap().json()
}

#[test]
fn data_directory_of_0_1_0_replays_every_record() {
    check_data_directory("5d35907", 174);
}

#[test]
fn data_directory_of_0_2_0_replays_every_record() {
    check_data_directory("266019a", 178);
}

#[test]
fn encrypted_data_directory_of_0_2_0_replays_every_record() {
    check_data_directory("266019a-encrypted", 28);
}

#[test]
fn data_directories_of_0_3_0_replay_every_record() {
    check_data_directory("e1cb474d", 178);
    check_data_directory("e1cb474d-encrypted", 28);
}

#[test]
fn data_directories_of_0_4_0_replay_every_record_and_keep_journals() {
    check_data_directory("b39db48f", 178);
    check_data_directory("b39db48f-encrypted", 28);
}

#[test]
fn data_directories_of_0_5_0_replay_every_record_and_keep_journals() {
    check_data_directory("f5ff9293", 178);
    check_data_directory("f5ff9293-encrypted", 28);
}

#[test]
fn data_directories_of_0_6_0_replay_every_record_and_keep_journals() {
    check_data_directory("2ff3afa6", 178);
    check_data_directory("2ff3afa6-encrypted", 28);
}

#[test]
fn data_directories_of_0_7_0_replay_every_record_and_keep_journals() {
    check_data_directory("df98c4b2", 178);
    check_data_directory("df98c4b2-encrypted", 28);
}

#[test]
fn data_directories_of_0_8_0_replay_every_record_and_keep_journals() {
    check_data_directory("5df78445", 178);
    check_data_directory("5df78445-encrypted", 28);
}

#[test]
fn data_directories_of_0_9_0_replay_every_record_and_keep_journals() {
    check_data_directory("e531e907", 178);
    check_data_directory("e531e907-encrypted", 28);
}

#[test]
fn data_directories_of_0_10_0_replay_every_record_and_keep_journals() {
    check_data_directory("d3b3aca4", 178);
    check_data_directory("d3b3aca4-encrypted", 28);
}

#[test]
fn data_directories_of_0_11_0_replay_every_record_and_keep_journals() {
    check_data_directory("2eabb58c", 178);
    check_data_directory("2eabb58c-encrypted", 28);
}

#[test]
fn data_directories_of_0_12_0_replay_every_record_and_keep_journals() {
    check_data_directory("2e1d927f", 178);
    check_data_directory("2e1d927f-encrypted", 28);
}

#[test]
fn data_directories_of_0_13_0_replay_every_record_and_keep_journals() {
    check_data_directory("1ca9b2ef", 178);
    check_data_directory("1ca9b2ef-encrypted", 28);
}

fn check_data_directory(release: &str, exchanges: usize) {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack(release, &upstream);
        // The second start reads what the first one migrated.
        for _ in 0..2 {
            cluster.start_under(None, 0, &[]);
            cluster.ready().await;
            assert_eq!(replay(&cluster, |_| true).await, exchanges);
            check_details(&cluster, release, |_| true).await;
            check_journals(&cluster, release, |_| true).await;
            let active = admin_get(&cluster, "/v1/admin/policy").await;
            assert!(active["policy"] == read(&cluster, "policy.toml").as_str());
            assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(0)).await.status, 201);
            cluster.kill(0);
        }
        assert_eq!(upstream.ledger().len(), 2, "only the new keys are executed");
    });
}

#[test]
fn request_that_began_without_the_setting_journal_is_not_resumed_once_it_is_set() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack("2e1d927f", &upstream);
        cluster.start(0, &[]);
        cluster.ready().await;
        Admin("ops", cluster.api(0)).features_active().await;
        apply(&cluster, &with_journal(&read(&cluster, "policy.toml"))).await;
        check_journals(&cluster, "2e1d927f", |_| true).await;
    });
}

#[test]
fn key_in_a_large_policy_of_0_1_0_can_be_revoked_after_the_upgrade() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack("5d35907", &upstream);
        cluster.start(0, &[]);
        cluster.ready().await;
        until("the feature version is active", || async {
            let status = admin_get(&cluster, "/v1/admin/cluster").await;
            status["feature_version"]["active"] == ::cluster::features::SUPPORTED
        })
        .await;
        let next = read(&cluster, "policy.toml").replace(&digest(&api_key("b")), &digest("new"));
        assert_eq!(cluster.apply(0, &next, false).await.json()["renames"], false);
        cluster.kill(0);
        cluster.start_under(None, 0, &[]);
        cluster.ready().await;
        let (revoked, gateway) = (Order::new(&fresh_key()).tenant("b"), cluster.gateway(0));
        until("the key is revoked", || async { revoked.post(gateway).await.status == 401 }).await;
        assert_eq!(replay(&cluster, |exchange| exchange.tenant == "a").await, 12);
    });
}

#[test]
fn backup_of_0_1_0_restores_its_records_and_its_large_policy() {
    check_backup("5d35907", 162);
}

#[test]
fn backup_of_0_2_0_restores_its_records_and_its_large_policy() {
    check_backup("266019a", 164);
}

#[test]
fn encrypted_backup_of_0_2_0_restores_its_records() {
    check_backup("266019a-encrypted", 14);
}

#[test]
fn backups_of_0_3_0_restore_their_records() {
    check_backup("e1cb474d", 164);
    check_backup("e1cb474d-encrypted", 14);
    check_backup("e1cb474d-continuous", 14);
}

#[test]
fn backups_of_0_4_0_restore_their_records_and_journals() {
    check_backup("b39db48f", 164);
    check_backup("b39db48f-encrypted", 14);
    check_backup("b39db48f-continuous", 14);
}

#[test]
fn backups_of_0_5_0_restore_their_records_and_journals() {
    check_backup("f5ff9293", 164);
    check_backup("f5ff9293-encrypted", 14);
    check_backup("f5ff9293-continuous", 14);
}

#[test]
fn backups_of_0_6_0_restore_their_records_and_journals() {
    check_backup("2ff3afa6", 164);
    check_backup("2ff3afa6-encrypted", 14);
    check_backup("2ff3afa6-continuous", 14);
}

#[test]
fn backups_of_0_7_0_restore_their_records_and_journals() {
    check_backup("df98c4b2", 164);
    check_backup("df98c4b2-encrypted", 14);
    check_backup("df98c4b2-continuous", 14);
}

#[test]
fn backups_of_0_8_0_restore_their_records_and_journals() {
    check_backup("5df78445", 164);
    check_backup("5df78445-encrypted", 14);
    check_backup("5df78445-continuous", 14);
}

#[test]
fn backups_of_0_9_0_restore_their_records_and_journals() {
    check_backup("e531e907", 164);
    check_backup("e531e907-encrypted", 14);
    check_backup("e531e907-continuous", 14);
}

#[test]
fn backups_of_0_10_0_restore_their_records_and_journals() {
    check_backup("d3b3aca4", 164);
    check_backup("d3b3aca4-encrypted", 14);
    check_backup("d3b3aca4-continuous", 14);
}

#[test]
fn backups_of_0_11_0_restore_their_records_and_journals() {
    check_backup("2eabb58c", 164);
    check_backup("2eabb58c-encrypted", 14);
    check_backup("2eabb58c-continuous", 14);
}

#[test]
fn backups_of_0_12_0_restore_their_records_and_journals() {
    check_backup("2e1d927f", 164);
    check_backup("2e1d927f-encrypted", 14);
    check_backup("2e1d927f-continuous", 14);
}

#[test]
fn backups_of_0_13_0_restore_their_records_and_journals() {
    check_backup("1ca9b2ef", 164);
    check_backup("1ca9b2ef-encrypted", 14);
    check_backup("1ca9b2ef-continuous", 14);
}

#[test]
fn continuous_backup_of_0_3_0_is_continued_after_the_upgrade() {
    check_continued_backup("e1cb474d-continuous");
}

#[test]
fn continuous_backup_of_0_4_0_is_continued_after_the_upgrade() {
    check_continued_backup("b39db48f-continuous");
}

#[test]
fn continuous_backup_of_0_5_0_is_continued_after_the_upgrade() {
    check_continued_backup("f5ff9293-continuous");
}

#[test]
fn continuous_backup_of_0_6_0_is_continued_after_the_upgrade() {
    check_continued_backup("2ff3afa6-continuous");
}

#[test]
fn continuous_backup_of_0_7_0_is_continued_after_the_upgrade() {
    check_continued_backup("df98c4b2-continuous");
}

#[test]
fn continuous_backup_of_0_8_0_is_continued_after_the_upgrade() {
    check_continued_backup("5df78445-continuous");
}

#[test]
fn continuous_backup_of_0_9_0_is_continued_after_the_upgrade() {
    check_continued_backup("e531e907-continuous");
}

#[test]
fn continuous_backup_of_0_10_0_is_continued_after_the_upgrade() {
    check_continued_backup("d3b3aca4-continuous");
}

#[test]
fn continuous_backup_of_0_11_0_is_continued_after_the_upgrade() {
    check_continued_backup("2eabb58c-continuous");
}

#[test]
fn continuous_backup_of_0_12_0_is_continued_after_the_upgrade() {
    check_continued_backup("2e1d927f-continuous");
}

#[test]
fn continuous_backup_of_0_13_0_is_continued_after_the_upgrade() {
    check_continued_backup("1ca9b2ef-continuous");
}

fn check_continued_backup(release: &str) {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack(release, &upstream);
        let config = read(&cluster, "1.toml") + "[backup]\nurl = 'backup'\n";
        fs::write(cluster.folder.path().join("1.toml"), config).unwrap();
        cluster.start(0, &[]);
        cluster.ready().await;
        until("the feature version is active", || async {
            let status = admin_get(&cluster, "/v1/admin/cluster").await;
            status["feature_version"]["active"] == ::cluster::features::SUPPORTED
        })
        .await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
        backed_up(&cluster).await;
        recreate(&mut cluster).await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        assert!(order.deliver(cluster.gateway(0)).await.is_replay());
        assert_eq!(replay(&cluster, |_| true).await, 28);
    });
}

#[test]
fn backup_of_either_release_restores_under_its_own_policy_file_without_options() {
    run(async {
        for (release, exchanges) in [("5d35907", 162), ("266019a-encrypted", 14)] {
            let upstream = Upstream::start().await;
            let mut cluster = unpack(release, &upstream);
            fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
            cluster.start(0, &[]);
            cluster.ready().await;
            cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
            assert_eq!(replay(&cluster, |exchange| exchange.in_backup).await, exchanges);
        }
    });
}

fn check_backup(release: &str, exchanges: usize) {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack(release, &upstream);
        fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
        let policy = read(&cluster, "policy.toml");
        let (without_tenants, _) = policy.split_once("[[tenant]]").unwrap();
        fs::write(cluster.folder.path().join("small.toml"), without_tenants).unwrap();
        cluster.start_under(Some("small.toml"), 0, &[]);
        cluster.ready().await;
        cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        for (address, path) in [(cluster.gateway(0), "/orders"), (cluster.api(0), "/v1/claims")] {
            let order = Order::new(&fresh_key()).path(path);
            until("the policy is loaded", || async { order.post(address).await.status != 401 })
                .await;
        }
        assert_eq!(replay(&cluster, |exchange| exchange.in_backup).await, exchanges);
        check_details(&cluster, release, |view| view.in_backup).await;
        check_journals(&cluster, release, |journal| journal.in_backup).await;
        assert!(admin_get(&cluster, "/v1/admin/policy").await["policy"] == policy.as_str());
        assert_eq!(upstream.ledger().len(), 0);
    });
}

#[test]
fn records_of_0_9_0_follow_a_rotated_api_key_and_a_declared_rename() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unpack("e531e907-encrypted", &upstream);
        cluster.start(0, &[]);
        cluster.ready().await;
        Admin("ops", cluster.api(0)).features_active().await;

        // All API keys for the gateway must share the keys of rotating passthrough.
        let key_of_b = format!("{}\", use = [", digest(&api_key("b")));
        let shared = with_journal(&read(&cluster, "policy.toml"))
            .replace(&format!("{key_of_b}\"gateway\", "), &key_of_b)
            .replace("isolate = \"credential\"\n", "")
            .replace("tenant = \"users\"", "tenant = \"a\"")
            .replace("\"stable\"", "\"rotating\"");
        let rotated = shared
            .replace(&digest(&api_key("a")), &digest(&api_key("next")))
            .replace("name = \"payouts\"", "name = \"pay\"\nformer_names = [\"payouts\"]");
        for policy in [shared, rotated] {
            apply(&cluster, &policy).await;
        }

        let exchanges = read(&cluster, "exchanges.jsonl");
        let exchanges = exchanges.replace("\"tenant\":\"a\"", "\"tenant\":\"next\"");
        fs::write(cluster.folder.path().join("exchanges.jsonl"), exchanges).unwrap();
        assert!(replay(&cluster, |it| it.tenant == "next" && it.status < 300).await > 0);
        assert!(upstream.ledger().is_empty());
    });
}
