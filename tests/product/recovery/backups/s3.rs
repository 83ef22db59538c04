//! What a backup costs in S3, and how it copes with the service's faults.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::continuous::{backed_up, prepare, restart};
use super::{fail, recreate, succeed};
use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::s3::{Counts, MockS3};
use crate::support::seaweedfs::CREDENTIALS;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// One round every 2 s for 30 days.
const ROUNDS_PER_MONTH: f64 = 1_296_000.;

/// Starts a node that has executed the key "k", with a continuous backup if there is a `bucket`.
pub(super) async fn start(upstream: &Upstream, shards: u16, bucket: Option<&MockS3>) -> Cluster {
    let backup = bucket.map(|it| format!("[backup]\nurl = '{}'\n{ENCRYPTION}", it.url()));
    let gateway = backup.unwrap_or_default();
    let setup = Setup::single(policy(&["a"], &admin("ops", "operator")), upstream.address);
    let mut cluster = Setup { gateway, shards: Some(shards), ..setup }.prepare();
    cluster.environment = CREDENTIALS.to_vec();
    write_keys(&cluster, &["ab"]);
    restart(&mut cluster).await;
    assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.status, 201);
    cluster
}

/// Starts a new node that cannot own its bucket, and waits until its log names the `cause`.
async fn start_held(upstream: &Upstream, s3: &MockS3, cause: &str) -> Cluster {
    let mut cluster = prepare(policy(&["a"], &admin("ops", "operator")), upstream, &s3.url());
    cluster.environment = CREDENTIALS.to_vec();
    cluster.start(0, &[]);
    cluster.logged(0, cause).await;
    cluster.logged(0, "policy loaded").await;
    assert_eq!(Order::new("held").post(cluster.gateway(0)).await.status, 503);
    cluster
}

/// Returns an empty cluster, after backing up its predecessor and restoring nothing yet.
async fn after_loss(s3: &MockS3) -> Cluster {
    let mut cluster = start(&Upstream::start().await, 1, None).await;
    succeed(&cluster, &format!("backup {}", s3.url())).await;
    recreate(&mut cluster).await;
    cluster
}

async fn assert_restores(cluster: &Cluster, s3: &MockS3) {
    succeed(cluster, &format!("restore {}", s3.url())).await;
    assert!(Order::new("k").deliver(cluster.gateway(0)).await.is_replay());
}

#[test]
fn requests_for_16_busy_shards_cost_under_30_dollars_a_month() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, MockS3::start().await);
        let cluster = start(&upstream, 16, Some(&s3)).await;
        backed_up(&cluster).await;
        s3.bucket().counts = Counts::default();
        while s3.bucket().counts.commits < 6 {
            let orders = [(); 25].map(|()| Order::new(&fresh_key()));
            join_all(orders.iter().map(|order| order.deliver(cluster.gateway(0)))).await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let counts = s3.bucket().counts;
        let dollars = f64::from(counts.puts + counts.lists) * 5e-6 + f64::from(counts.reads) * 4e-7;
        let monthly = dollars / f64::from(counts.commits) * ROUNDS_PER_MONTH;
        assert!(monthly < 30., "${monthly:.0} for {counts:?}");
        backed_up(&cluster).await;
        let checked = succeed(&cluster, &format!("restore {} --check", s3.url())).await;
        assert_eq!(checked["records"], upstream.ledger().len());
    });
}

#[test]
fn idle_rounds_list_nothing_and_still_notice_another_writer() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, MockS3::start().await);
        let cluster = start(&upstream, 1, Some(&s3)).await;
        until("a whole round has listed nothing", async || {
            s3.bucket().counts = Counts::default();
            backed_up(&cluster).await;
            s3.bucket().counts.lists == 0
        })
        .await;

        // As a restore does, when it asks whether the cluster still runs.
        let index = |number: u64| format!("index/{number:020}");
        let number = {
            let mut bucket = s3.bucket();
            let (name, copy) =
                bucket.objects.iter().rfind(|it| it.0.starts_with("index/")).unwrap();
            let number = name["index/".len()..].parse::<u64>().unwrap() + 1;
            let copy = copy.clone();
            bucket.objects.insert(index(number), copy);
            number
        };
        backed_up(&cluster).await;
        assert!(s3.bucket().objects.contains_key(&index(number + 1)));
    });
}

#[test]
fn listings_skip_the_delete_markers_of_earlier_rounds() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, MockS3::start().await);
        let mut cluster = start(&upstream, 1, Some(&s3)).await;
        backed_up(&cluster).await;
        cluster.kill(0);
        {
            let objects = &mut s3.bucket().objects;
            let newest = objects.iter().rfind(|it| it.0.starts_with("index/")).unwrap().1.clone();
            for number in 1..5000 {
                objects.insert(format!("index/{number:020}"), None);
                objects.insert(format!("parts/{number:020}-{number:016x}"), None);
            }
            objects.insert(format!("index/{:020}", 5000), newest);
        }
        // The first writer finds no hint, as after an upgrade.
        for _ in 0..2 {
            s3.bucket().counts = Counts::default();
            restart(&mut cluster).await;
            backed_up(&cluster).await;
            assert_eq!(Order::new(&fresh_key()).deliver(cluster.gateway(0)).await.status, 201);
            backed_up(&cluster).await;
        }
        let check = format!("restore {} --check", s3.url());
        assert_eq!(succeed(&cluster, &check).await["records"], 3);
        let counts = s3.bucket().counts;
        assert!(counts.markers < 1000, "{counts:?}");
        for hint in ["9999", "damaged"] {
            s3.bucket().objects.insert("recent".to_owned(), Some(hint.into()));
            assert_eq!(succeed(&cluster, &check).await["records"], 3);
        }
    });
}

#[test]
fn backup_that_stalled_behind_a_truncated_listing_continues() {
    run(async {
        let s3 = MockS3::start().await;
        let cluster = start(&Upstream::start().await, 1, None).await;
        let backup = format!("backup {}", s3.url());
        succeed(&cluster, &backup).await;
        {
            let mut bucket = s3.bucket();
            bucket.listed_max = Some(1000);
            let newest = bucket.objects.values().flatten().next().cloned();
            for number in 1..=1001 {
                let object = newest.clone().filter(|_| number >= 1000);
                bucket.objects.insert(format!("index/{number:020}"), object);
            }
        }
        assert_eq!(Order::new("later").deliver(cluster.gateway(0)).await.status, 201);
        succeed(&cluster, &backup).await;
        assert_eq!(succeed(&cluster, &format!("restore {} --check", s3.url())).await["records"], 2);
    });
}

#[test]
fn bucket_with_object_lock_gets_checksums() {
    run(async {
        let s3 = MockS3::start().await;
        s3.bucket().needs_checksum = true;
        assert_restores(&after_loss(&s3).await, &s3).await;
    });
}

#[test]
fn restore_outlasts_throttling() {
    run(async {
        let s3 = MockS3::start().await;
        let cluster = after_loss(&s3).await;
        s3.bucket().throttled_until = Some(Instant::now() + Duration::from_secs(3));
        assert_restores(&cluster, &s3).await;
    });
}

#[test]
fn conditional_write_that_applied_and_failed_counts_once() {
    run(async {
        let s3 = MockS3::start().await;
        s3.bucket().fails_after_writing = true;
        let cluster = after_loss(&s3).await;
        s3.bucket().counts = Counts::default();
        assert_restores(&cluster, &s3).await;
        assert_eq!(s3.bucket().counts.commits, 2, "the check for a writer, and the epoch");
    });
}

#[test]
fn store_that_ignores_conditions_is_refused() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, MockS3::start().await);
        s3.bucket().ignores_conditions = true;
        let cluster = start(&upstream, 1, None).await;
        fail(&cluster, &format!("backup {}", s3.url()), &["If-None-Match", "gs://"]).await;
        start_held(&upstream, &s3, "ignores conditional writes").await;
        assert_eq!(s3.bucket().counts.commits, 0);
    });
}

#[test]
fn google_and_azure_hold_a_continuous_backup() {
    let services = [
        ("gs://backups/a?", ("GOOGLE_BEARER_TOKEN", "dummy")),
        ("az://backups/a?account=test&", ("AZURE_STORAGE_ACCOUNT_KEY", "ZHVtbXk=")),
    ];
    run(async {
        join_all(services.map(|(url, credential)| async move {
            let (upstream, mock) = (Upstream::start().await, MockS3::start().await);
            mock.bucket().ignores_conditions = url.starts_with("gs");
            let url = format!("{url}endpoint=http://{}", mock.address);
            let mut cluster = prepare(policy(&["a"], &admin("ops", "operator")), &upstream, &url);
            cluster.environment = vec![credential];
            restart(&mut cluster).await;
            assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.status, 201);
            backed_up(&cluster).await;
            recreate(&mut cluster).await;
            succeed(&cluster, &format!("restore {url}")).await;
            assert!(Order::new("k").deliver(cluster.gateway(0)).await.is_replay());
            assert_eq!(upstream.ledger().len(), 1);
            assert!(mock.bucket().objects.values().any(Option::is_none), "nothing was deleted");
        }))
        .await;
    });
}

#[test]
fn only_a_strict_check_needs_permission_to_write() {
    run(async {
        let s3 = MockS3::start().await;
        let cluster = after_loss(&s3).await;
        s3.bucket().is_read_only = true;
        assert_eq!(succeed(&cluster, &format!("restore {} --check", s3.url())).await["records"], 1);
        for restore in
            ["restore --check --strict", "restore"].map(|it| format!("{it} {}", s3.url()))
        {
            fail(&cluster, &restore, &["AccessDenied"]).await;
            succeed(&cluster, &format!("{restore} --drill")).await;
        }
    });
}

#[test]
fn new_cluster_waits_until_its_bucket_is_created() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, MockS3::start().await);
        s3.bucket().is_missing = true;
        let cluster = start_held(&upstream, &s3, "NoSuchBucket").await;
        s3.bucket().is_missing = false;
        assert_eq!(Order::new("k").deliver(cluster.gateway(0)).await.status, 201);
        backed_up(&cluster).await;
    });
}

/// Makes `s3` the proxy, and returns its address in a spelling that is not exempt from proxies.
fn use_as_proxy(cluster: &mut Cluster, s3: &MockS3) -> String {
    let proxy = format!("http://user:secret@{}", s3.address).leak();
    cluster.environment.extend([("HTTP_PROXY", &*proxy), ("NO_PROXY", "")]);
    format!("[::ffff:7f00:1]:{}", s3.address.port())
}

#[test]
fn bucket_is_reached_through_the_proxy_unless_it_is_local() {
    run(async {
        let s3 = MockS3::start().await;
        let mut cluster = start(&Upstream::start().await, 1, None).await;
        let endpoint = use_as_proxy(&mut cluster, &s3);
        succeed(&cluster, &format!("backup {}", s3.url())).await;
        assert_eq!(s3.bucket().counts.proxied, 0);
        let url = s3.url().replace(&s3.address.to_string(), &endpoint);
        succeed(&cluster, &format!("restore {url} --check")).await;
        assert!(s3.bucket().counts.proxied > 0);
    });
}

#[test]
fn identity_provider_is_reached_through_the_proxy() {
    run(async {
        let (upstream, proxy) = (Upstream::start().await, MockS3::start().await);
        let mut cluster = Setup::single(String::new(), upstream.address).prepare();
        let issuer = use_as_proxy(&mut cluster, &proxy);
        let rules = format!("[sso]\nissuer = 'http://{issuer}'\nclient_id = 'console'\n");
        std::fs::write(cluster.folder.path().join("policy.toml"), policy(&["a"], &rules)).unwrap();
        restart(&mut cluster).await;
        let (api, headers) = (cluster.api(0), [("content-type", "application/json")]);
        let body = format!(r#"{{"redirect_uri":"http://{api}/console/","reauthenticate":false}}"#);
        send(api, http::Method::POST, "/console/sso/start", &headers, body).await.unwrap();
        until("the provider is asked", || async { proxy.bucket().counts.reads > 0 }).await;
        assert!(proxy.bucket().counts.proxied > 0);
    });
}
