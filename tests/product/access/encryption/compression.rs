//! Compressed responses, with and without encryption, and beside the formats of earlier releases.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::cluster::{Client, Remote, ScanCursor, SystemClock};
use oncegate::config::Process;
use protocol::command::Grant;
use protocol::record::{Generation, State};
use protocol::response::{StoredBody, StoredResponse};
use protocol::{Outcome, Record, RecordName};

use super::*;

const LARGE: &str = "[defaults]\nmax_snapshot = \"1MiB\"\n";

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

async fn connect(cluster: &Cluster) -> Remote {
    let (process, _) = Process::load(&cluster.folder.path().join("1.toml")).unwrap();
    let config = process.cluster.remote_config(None);
    let remote = Remote::start(config, Arc::new(SystemClock));
    drop(remote.client().meta().wait_for(|meta| meta.version > 0).await.unwrap());
    remote
}

async fn pages(client: &Client) -> Vec<Vec<(RecordName, Record)>> {
    let mut pages = Vec::new();
    let mut next = Some(ScanCursor::default());
    while let Some(cursor) = next {
        let page = client.scan("a", cursor, soon()).await.unwrap();
        pages.push(page.records);
        next = page.next;
    }
    pages
}

fn generation(record: &Record) -> &Generation {
    let Record::Live(generation) = record else { panic!("the key is free") };
    generation
}

fn response(record: &Record) -> StoredResponse {
    let State::Done { revisions, .. } = &generation(record).state else { panic!("no outcome") };
    revisions[0].response.clone()
}

/// Completes a record without compression, as every feature version before 12 stores it.
async fn complete_unpacked(
    client: &Client,
    found: &(RecordName, Record),
    response: StoredResponse,
) -> Outcome {
    let Generation { fence, token, .. } = *generation(&found.1);
    let grant = Grant { fence, token };
    let command = protocol::Command::Complete { name: found.0.clone(), grant, response };
    client.submit(command, soon()).await.unwrap().outcome
}

async fn unencrypted(upstream: &Upstream) -> Cluster {
    let mut cluster = start(1, upstream, LARGE).await;
    restart(&mut cluster, "").await;
    cluster
}

async fn backup_bytes(cluster: &Cluster) -> u64 {
    cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
    let files = fs::read_dir(cluster.folder.path().join("backup")).unwrap();
    files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

#[test]
fn encrypted_response_is_stored_small_and_uses_its_whole_size_of_a_quota() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &upstream, LARGE).await;
        let quota = "name = \"a\"\nquota = { bytes = \"1MiB\" }\n";
        let applied =
            cluster.apply(0, &rules(LARGE).replacen("name = \"a\"\n", quota, 1), false).await;
        assert_eq!(applied.status, 200, "{}", applied.text());

        let result = "paid ".repeat(120_000);
        for key in ["one", "two"] {
            assert_eq!(complete(&cluster, &completion(&cluster, key, &result).await).await, 200);
            assert!(claim(&cluster, key).await.text().contains(&result));
        }
        assert_eq!(claim(&cluster, "three").await.code(), "quota-exceeded");
        assert!((200..10_000).contains(&backup_bytes(&cluster).await));
    });
}

#[test]
fn scan_returns_original_bodies_in_bounded_pages() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = unencrypted(&upstream).await;
        let result = "paid ".repeat(200_000);
        for _ in 0..30 {
            assert_eq!(
                complete(&cluster, &completion(&cluster, &fresh_key(), &result).await).await,
                200
            );
        }

        let remote = connect(&cluster).await;
        let client = remote.client();
        let pages = pages(client).await;
        assert!(pages.iter().all(|page| page.len() <= 8));
        let found = pages.concat();
        let (_, record) = &found[29];
        assert!(response(record).body == StoredBody::Whole(json!(result).to_string().into()));
        assert!(backup_bytes(&cluster).await < 50_000);
        remote.stop().await;
    });
}

#[test]
fn completion_and_revision_are_recognised_in_an_earlier_format() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = unencrypted(&upstream).await;
        let result = "paid ".repeat(500);
        assert_eq!(complete(&cluster, &completion(&cluster, "new", &result).await).await, 200);
        let repeat = completion(&cluster, "old", &result).await;

        let remote = connect(&cluster).await;
        let mut found = pages(remote.client()).await.concat();
        found.sort_by(|one, other| one.0.cmp(&other.0));
        let outcome = complete_unpacked(remote.client(), &found[1], response(&found[0].1)).await;
        assert_eq!(outcome, Outcome::Completed);
        assert!(on_disk(&cluster, &result));
        remote.stop().await;

        for table in ["", ENCRYPTION] {
            restart(&mut cluster, table).await;
            assert_eq!(complete(&cluster, &repeat).await, 200);
            let mut other = repeat.clone();
            other["json"] = json!("owed ".repeat(500));
            assert_eq!(complete(&cluster, &other).await, 409);

            let response = json!({ "status": 200, "json": other["json"] });
            let revision = json!({ "operation": "job", "key": "old", "response": response });
            let revised =
                claims(cluster.api(0), "a", "/v1/claims/revise", &revision).await.unwrap();
            assert_eq!(revised.json()["revision"], 1, "{}", revised.text());
        }
    });
}
