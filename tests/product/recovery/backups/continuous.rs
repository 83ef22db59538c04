//! The continuous backup, into a directory.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use http::{Method, Response};
use memchr::memmem;
use serde_json::Value;

use super::{fail, recreate, succeed};
use crate::access::encryption::{ENCRYPTION, KEY_ID, reload_keys, write_keys};
use crate::access::passthrough_auth::{passthrough, post};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

const ALICE: &[(&str, &str)] = &[("authorization", "Bearer secret-of-alice")];

/// The `backup` object of the first node's cluster status.
pub(super) async fn status(cluster: &Cluster) -> Value {
    let headers = [("authorization", "Bearer ops")];
    let response = send(cluster.api(0), Method::GET, "/v1/admin/cluster", &headers, "").await;
    response.unwrap().json()["backup"].clone()
}

/// Waits until the backup has everything that happened before the call.
pub(crate) async fn backed_up(cluster: &Cluster) {
    let called = Instant::now();
    until("the backup is up to date", || async {
        let (waited, status) = (called.elapsed(), status(cluster).await);
        let lag = status["lag_ms"].as_u64().map(|lag| Duration::from_millis(lag + 100));
        status["complete_until"].is_string()
            && status["error"].is_null()
            && lag.is_some_and(|lag| lag < waited)
    })
    .await;
}

pub(super) async fn fails_with(cluster: &Cluster, words: &str) {
    until(&format!("the backup fails with {words:?}"), || async {
        status(cluster).await["error"].as_str().is_some_and(|error| error.contains(words))
    })
    .await;
}

/// The contents of the files below `path`, which may be changing.
fn contents(path: &Path) -> Vec<Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| contents(&entry.path())).collect(),
        Err(_) => fs::read(path).into_iter().collect(),
    }
}

fn holds(files: &[Vec<u8>], bytes: &[u8]) -> bool {
    files.iter().any(|file| memmem::find(file, bytes).is_some())
}

/// A single node with a backup at `url`, and with the encryption key `ab`.
pub(super) fn prepare(policy: String, upstream: &Upstream, url: &str) -> Cluster {
    let gateway = format!("[backup]\nurl = '{url}'\n{ENCRYPTION}");
    let cluster = Setup { gateway, ..Setup::single(policy, upstream.address) }.prepare();
    fs::create_dir(cluster.folder.path().join("backup")).unwrap();
    write_keys(&cluster, &["ab"]);
    cluster
}

pub(super) async fn restart(cluster: &mut Cluster) {
    if cluster.nodes[0].runs() {
        cluster.kill(0);
    }
    cluster.start(0, &[]);
    cluster.ready().await;
}

#[test]
fn backup_outlasts_an_unusable_target_and_drops_erased_responses() {
    run(async {
        let upstream = Upstream::start().await;
        upstream.on("/orders", |_, _| Response::new(whole("personal data")));
        let rules = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::single(rules, upstream.address).start().await;
        let mount = cluster.folder.path().join("mount");
        fs::create_dir(&mount).unwrap();

        // An established cluster needs no key, so its responses can be found in the backup.
        let file = cluster.folder.path().join("1.toml");
        let config = fs::read_to_string(&file).unwrap() + "[backup]\nurl = 'mount/backup'\n";
        fs::write(file, config).unwrap();
        restart(&mut cluster).await;
        let metrics = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap();
        assert!(metrics.text().contains("oncegate_backup_unencrypted 1"));
        fails_with(&cluster, "does not exist; create or mount it").await;
        assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.status, 200);
        let failing = status(&cluster).await;
        assert!(failing["complete_until"].is_null(), "{failing}");
        until("the lag grows", || async {
            status(&cluster).await["lag_ms"].as_u64() > failing["lag_ms"].as_u64()
        })
        .await;

        fs::create_dir(mount.join("backup")).unwrap();
        until("the response is backed up", || async { holds(&contents(&mount), b"personal data") })
            .await;
        let erase = format!("records erase --tenant a --reason asked --api {}", cluster.api(0));
        cluster.cli(&erase).await.unwrap();
        until("the response is gone", || async { !holds(&contents(&mount), b"personal data") })
            .await;
        assert_eq!(cluster.stop(0).await, Some(0));
        assert_eq!(succeed(&cluster, "restore mount/backup --check").await["records"], 1);
    });
}

#[test]
fn new_cluster_takes_a_location_over_only_after_restoring_it() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = prepare(rules, &upstream, "backup");
        restart(&mut cluster).await;
        assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.status, 201);
        backed_up(&cluster).await;
        cluster.kill(0);
        let url = format!("file://{}/backup", cluster.folder.path().display());
        fail(&cluster, &format!("recover {url}"), &["not that of a continuous backup"]).await;
        let recovered = succeed(&cluster, &format!("recover recovered --fill-from {url}")).await;

        recreate(&mut cluster).await;
        fails_with(&cluster, "holds a backup of another cluster").await;
        let table = cluster.cli(&format!("cluster status --api {}", cluster.api(0))).await.unwrap();
        assert!(table.contains("BACKUP FAILING") && table.contains("restore it first"), "{table}");
        fail(&cluster, "backup backup", &["another cluster"]).await;
        let policy = cluster.cli("cluster restore backup --config 1.toml --show-policy").await;
        assert!(policy.unwrap().contains("[[tenant]]"));
        let restored = succeed(&cluster, &format!("restore {url}")).await;
        assert_eq!(restored["cluster_id"], recovered["cluster_id"]);
        assert!(Order::new("k").deliver(cluster.gateway(0)).await.is_replay());
        backed_up(&cluster).await;
        let own = succeed(&cluster, "restore backup --check").await;
        assert!(own["cluster_id"] != restored["cluster_id"] && own["records"] == 1, "{own}");
    });
}

#[test]
fn restore_needs_an_override_while_the_old_cluster_still_writes_its_backup() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &admin("ops", "operator"));
        let mut old = prepare(rules.clone(), &upstream, "backup");
        restart(&mut old).await;
        backed_up(&old).await;
        let setup = Setup::single(rules.clone(), upstream.address);
        let mut new = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&new, &["ab"]);
        restart(&mut new).await;
        let idle = old.folder.path().join("backup");
        let refusal = ["still running", "--allow-running-cluster"];
        fail(&new, &format!("restore {}", idle.display()), &refusal).await;

        // The command reads its policy after the download, so a pipe pauses it there.
        let pipe = new.folder.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let mut restore = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        restore.args(["cluster", "restore", "--config", "1.toml", "--policy", "pipe"]);
        restore.arg("--allow-running-cluster");
        restore.arg(old.folder.path().join("backup")).current_dir(&new.folder);
        let restore = tokio::task::spawn_blocking(move || restore.output().unwrap());
        let mut pipe = fs::File::create(pipe).unwrap();
        assert_eq!(Order::new("k").deliver(old.gateway(0)).await.status, 201);
        backed_up(&old).await;
        pipe.write_all(rules.as_bytes()).unwrap();
        drop(pipe);

        until("the restore ends", || async { restore.is_finished() }).await;
        let output = restore.await.unwrap();
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && warning.contains("STILL RUNNING"), "{warning}");
    });
}

#[test]
fn digest_key_is_sealed_and_survives_rotation_and_restore() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = prepare(passthrough("stable"), &upstream, "backup");
        let (folder, gateway) = (cluster.folder.path().to_owned(), cluster.gateway(0));
        write_keys(&cluster, &["cd"]);
        restart(&mut cluster).await;
        assert_eq!(post(gateway, "/orders", ALICE).await.status, 201);
        reload_keys(&cluster, &["ab", "cd"]).await;
        until("the key is resealed", || async { cluster.log(0).contains("digest key encrypted") })
            .await;
        assert!(post(gateway, "/orders", ALICE).await.is_replay());
        backed_up(&cluster).await;
        succeed(&cluster, "backup manual").await;
        cluster.kill(0);
        let sealed = contents(&folder);

        write_keys(&cluster, &["cd"]);
        restart(&mut cluster).await;
        let headers = [ALICE[0], ("idempotency-key", "k")];
        let refused = send(gateway, Method::POST, "/orders", &headers, "").await.unwrap();
        assert!(refused.status == 503 && refused.text().contains("cannot decrypt"), "{refused:?}");
        recreate(&mut cluster).await;
        for location in ["backup", "manual"] {
            let restore = format!("restore {location} --allow-missing-keys");
            fail(&cluster, &restore, &[KEY_ID, "--abandon-old-names"]).await;
        }
        reload_keys(&cluster, &["cd", "ab"]).await;
        succeed(&cluster, "restore backup").await;
        assert!(post(gateway, "/orders", ALICE).await.is_replay());

        let config = fs::read_to_string(folder.join("1.toml")).unwrap();
        fs::write(folder.join("1.toml"), format!("{config}decrypt_only = true\n")).unwrap();
        restart(&mut cluster).await;
        until("the key is unsealed", || async { cluster.log(0).contains("digest key decrypted") })
            .await;
        succeed(&cluster, "backup plain").await;
        let manifest = fs::read(folder.join("plain/backup")).unwrap();
        let name = b"credential-digest";
        let key = &manifest[memmem::find(&manifest, name).unwrap() + name.len()..][..32];
        assert!(!holds(&sealed, key), "the key was stored in plaintext");
        let is_backed_up = || holds(&contents(&folder.join("backup")), key);
        until("the plain key is backed up", || async { is_backed_up() }).await;
        // A file that the kill leaves unfinished would stay for minutes.
        backed_up(&cluster).await;
        fs::write(folder.join("1.toml"), config).unwrap();
        restart(&mut cluster).await;
        until("the plain key leaves the backup", || async { !is_backed_up() }).await;
        assert!(post(gateway, "/orders", ALICE).await.is_replay());

        write_keys(&cluster, &["cd"]);
        recreate(&mut cluster).await;
        let abandon = "--allow-missing-keys --abandon-old-names --policy policy.toml";
        succeed(&cluster, &format!("restore manual {abandon}")).await;
        assert_eq!(post(gateway, "/orders", ALICE).await.code(), "outcome-indeterminate");
        assert_eq!(upstream.executions("k"), 1);
    });
}
