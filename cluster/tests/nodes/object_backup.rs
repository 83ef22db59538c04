//! Backups in an object store: what they hold, what they cost, and who may write them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use cluster::backup::{
    Backup, BackupError, ObjectStore, begin_restore, download, recover, run_continuously, upload,
};
use cluster::meta::{AuditId, Change};
use cluster::testing::untagged_index;
use cluster::{Client, Clock, NodeId, ShardId, SystemClock};
use futures_util::future::BoxFuture;
use protocol::record::State;
use protocol::response::StoredBody;
use protocol::{Command, Record, RecordName};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::{Cluster, TIMEOUT, body_of, complete, name, submit};

#[derive(Default)]
struct MemoryStore(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    objects: BTreeMap<String, Bytes>,
    written: usize,
    /// The number of calls after which one takes effect but reports a failure.
    fails_in: Option<u32>,
    /// Objects whose next read fails, as if a writer had merged them and committed again.
    replaced: BTreeSet<String>,
}

impl MemoryStore {
    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Contents) -> io::Result<T>,
    ) -> BoxFuture<'_, io::Result<T>> {
        let mut contents = self.0.lock().unwrap();
        let (result, fails) = (call(&mut contents), contents.fails_in == Some(0));
        contents.fails_in = contents.fails_in.and_then(|calls| calls.checked_sub(1));
        Box::pin(std::future::ready(if fails {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            result
        }))
    }

    fn holds(&self, text: &str) -> bool {
        let has = |bytes: &Bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes());
        self.0.lock().unwrap().objects.values().any(has)
    }
}

impl fmt::Display for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

impl ObjectStore for MemoryStore {
    fn put(&self, name: String, bytes: Bytes, exclusive: bool) -> BoxFuture<'_, io::Result<()>> {
        self.call(|contents| {
            if exclusive && contents.objects.contains_key(&name) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            contents.written += bytes.len();
            contents.objects.insert(name, bytes);
            Ok(())
        })
    }

    fn get(&self, name: String) -> BoxFuture<'_, io::Result<Bytes>> {
        self.call(|it| {
            if it.replaced.remove(&name) {
                let (index, bytes) = it.objects.pop_first().unwrap();
                let number: u64 = index.strip_prefix("index/").unwrap().parse().unwrap();
                it.objects.insert(format!("index/{:020}", number + 1), bytes);
                return Err(io::ErrorKind::NotFound.into());
            }
            it.objects.get(&name).cloned().ok_or(io::ErrorKind::NotFound.into())
        })
    }

    fn list(&self, folder: &'static str) -> BoxFuture<'_, io::Result<Vec<String>>> {
        let is_in = |name: &&String| name.rsplit_once('/').map_or("", |it| it.0) == folder;
        self.call(|it| Ok(it.objects.keys().filter(is_in).cloned().collect()))
    }

    fn delete(&self, name: String) -> BoxFuture<'_, io::Result<()>> {
        self.call(|contents| {
            contents.objects.remove(&name);
            Ok(())
        })
    }
}

async fn back_up(node: &Client, store: &MemoryStore) -> Result<(), BackupError> {
    upload(node, "test", store, u64::MAX).await.map(drop)
}

/// The body of each completed record in the backup; `None` if it was erased.
async fn bodies(store: &Arc<MemoryStore>) -> BTreeMap<RecordName, Option<Vec<u8>>> {
    let (folder, mut bodies) = (tempfile::tempdir().unwrap(), BTreeMap::new());
    let backup = download(store.clone(), folder.path()).await.unwrap();
    assert_eq!(backup.coverage().missing(), []);
    for shard in backup.coverage().shards() {
        let visit = |name: &RecordName, record: &Record| {
            let Some(State::Done { revisions, .. }) = record.generation().map(|it| &it.state)
            else {
                return;
            };
            let body = match &revisions[0].response.body {
                StoredBody::Whole(body) => Some(body.to_vec()),
                _ => None,
            };
            assert!(bodies.insert(name.clone(), body).is_none(), "a record appears twice");
        };
        backup.visit_records(shard.shard, visit).unwrap();
    }
    bodies
}

async fn erase(node: &Client, key: &str) {
    let record = node.read(&name(key), Instant::now() + TIMEOUT).await.unwrap().record.unwrap();
    submit(node, Command::Erase { name: name(key), generation: record.generation().unwrap().id })
        .await;
}

#[tokio::test]
async fn the_backup_equals_the_records_after_any_writes_failures_and_leader_changes() {
    let (mut cluster, store) = (Cluster::started(3, 2).await, Arc::<MemoryStore>::default());
    let (mut rng, mut expected) = (StdRng::seed_from_u64(1), BTreeMap::new());
    for round in 0..40 {
        let node = cluster.node(rng.random_range(0..3)).clone();
        for number in 0..3 {
            let key = format!("{round}-{number}");
            complete(&node, &key, key.clone().into()).await;
            expected.insert(name(&key), Some(key.into_bytes()));
        }
        match round % 20 {
            14 => {
                let key = format!("{}-0", rng.random_range(0..round));
                erase(&node, &key).await;
                expected.insert(name(&key), None);
            }
            // The balancer may refuse or undo it.
            3 | 9 => drop(node.transfer(ShardId(0), NodeId(rng.random_range(1..=3))).await),
            17 => {
                drop(node);
                for index in 0..3 {
                    cluster.stop(index).await;
                }
                for index in 0..3 {
                    cluster.start(index).await.unwrap();
                }
                cluster.ready().await;
            }
            _ => {}
        }
        let node = cluster.node(rng.random_range(0..3));
        store.0.lock().unwrap().fails_in = Some(rng.random_range(0..25));
        let result = back_up(node, &store).await;
        store.0.lock().unwrap().fails_in = None;
        if result.is_err() {
            assert!(round == 0 || bodies(&store).await.len() >= expected.len() - 3, "{round}");
            back_up(node, &store).await.unwrap();
        }
        assert_eq!(bodies(&store).await, expected, "round {round}");
    }
    let objects = store.0.lock().unwrap().objects.len();
    assert!(objects < 36, "small parts are merged and old objects deleted: {objects}");
}

/// Waits until the continuous backup has every earlier write.
async fn backed_up(node: &Client) {
    let called = Some(node.time());
    while node.backup_status().await.is_none_or(|status| status.complete_until <= called) {
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn journal_outlasts_failures_new_writers_and_its_own_loss() {
    let (cluster, store) = (Cluster::started(1, 4).await, Arc::<MemoryStore>::default());
    let (node, mut expected) = (cluster.node(0), BTreeMap::new());
    let is_journal = |bytes: &Bytes| bytes.starts_with(b"oncegjnl");
    for writer in 0..5 {
        let rounds = async {
            for round in 0..2 {
                for key in (0..6).map(|number| format!("{writer}-{round}-{number}")) {
                    complete(node, &key, key.clone().into()).await;
                    expected.insert(name(&key), Some(key.into_bytes()));
                }
                if (writer, round) == (2, 1) {
                    erase(node, "2-0-0").await;
                    expected.insert(name("2-0-0"), None);
                }
                store.0.lock().unwrap().fails_in = (round == 1).then_some(writer);
                backed_up(node).await;
                store.0.lock().unwrap().fails_in = None;
                assert_eq!(bodies(&store).await, expected, "writer {writer}, round {round}");
            }
        };
        tokio::select! {
            never = run_continuously(node, "test", &*store) => match never {},
            result = timeout(3 * TIMEOUT, rounds) => result.unwrap(),
        }
        let objects = &mut store.0.lock().unwrap().objects;
        assert!(objects.values().any(is_journal));
        objects.retain(|_, bytes| writer != 3 || !is_journal(bytes));
    }
    back_up(node, &store).await.unwrap();
    assert!(!store.0.lock().unwrap().objects.values().any(is_journal));
    assert_eq!(bodies(&store).await, expected);
}

#[tokio::test]
async fn an_update_costs_what_changed_and_drops_erased_responses() {
    let (cluster, store) = (Cluster::started(1, 2).await, Arc::<MemoryStore>::default());
    let node = cluster.node(0);
    for number in 0..30 {
        complete(node, &number.to_string(), vec![number; 100_000]).await;
    }
    back_up(node, &store).await.unwrap();
    let full = std::mem::take(&mut store.0.lock().unwrap().written);
    complete(node, "card", b"card 4242".to_vec()).await;
    back_up(node, &store).await.unwrap();
    let update = store.0.lock().unwrap().written;
    assert!(full > 3_000_000 && update < 5_000, "{full} and {update} bytes");

    assert!(store.holds("card 4242"));
    erase(node, "card").await;
    upload(node, "test", &*store, 2_000_000).await.unwrap();
    assert!(!store.holds("card 4242"), "the erased response stays in the backup");
    assert_eq!(bodies(&store).await.len(), 31);
}

#[tokio::test]
async fn only_a_cluster_that_was_restored_from_the_backup_may_replace_it() {
    let (lost, store) = (Cluster::started(1, 2).await, Arc::<MemoryStore>::default());
    let soon = || Instant::now() + TIMEOUT;
    let entry = (AuditId::new(lost.node(0).time(), 1), Bytes::from("who and why"));
    complete(lost.node(0), "paid", b"one".to_vec()).await;
    let written = lost.node(0).write_audit(vec![(entry.0, Some(entry.1.clone()))], soon()).await;
    written.unwrap().unwrap();
    back_up(lost.node(0), &store).await.unwrap();

    // Two restores of one backup never share an epoch.
    for epoch in 1..=2 {
        let (cluster, folder) = (Cluster::started(1, 1).await, tempfile::tempdir().unwrap());
        let node = cluster.node(0);
        assert!(matches!(back_up(node, &store).await, Err(BackupError::Unusable { .. })));
        let mut backup = download(store.clone(), folder.path()).await.unwrap();
        let restoration = begin_restore(node, &mut backup).await.unwrap();
        assert!(!restoration.is_source_live());
        assert!(matches!(back_up(node, &store).await, Err(BackupError::Filling(_))));
        restoration.finish().await.unwrap();
        assert_eq!(body_of(node, "paid").await, b"one");
        assert_eq!(node.read(&name("paid"), soon()).await.unwrap().basis.epoch, epoch);
        assert_eq!(node.audit_entries(None, soon()).await.unwrap(), std::slice::from_ref(&entry));
        if epoch == 2 {
            back_up(node, &store).await.unwrap();
            assert!(matches!(
                back_up(lost.node(0), &store).await,
                Err(BackupError::Unusable { .. })
            ));
        }
    }
    assert_eq!(bodies(&store).await.len(), 1);
}

/// The cluster that wrote it may still run, and passes for stopped if it cannot read the index.
#[tokio::test]
async fn a_restore_leaves_an_untagged_index_in_its_format() {
    let old = Cluster::started(1, 1).await;
    let store = Arc::<MemoryStore>::default();
    complete(old.node(0), "paid", b"one".to_vec()).await;
    back_up(old.node(0), &store).await.unwrap();
    let newest = || {
        let objects = store.0.lock().unwrap().objects.clone();
        objects.into_iter().rfind(|(name, _)| name.starts_with("index/")).unwrap()
    };
    let (written, index) = newest();
    store.put(written.clone(), untagged_index(&index).unwrap(), false).await.unwrap();

    let new = Cluster::started(1, 1).await;
    let folder = tempfile::tempdir().unwrap();
    let mut backup = download(store.clone(), folder.path()).await.unwrap();
    begin_restore(new.node(0), &mut backup).await.unwrap().finish().await.unwrap();

    let (noted, index) = newest();
    assert_ne!(noted, written);
    assert_eq!(untagged_index(&index), Some(index));
}

#[tokio::test]
async fn a_restore_of_older_records_keeps_the_backup_until_its_quarantine_ends() {
    let (mut lost, store) = (Cluster::started(3, 1).await, Arc::<MemoryStore>::default());
    complete(lost.node(2), "early", b"one".to_vec()).await;
    lost.stop(2).await;
    complete(lost.node(0), "late", b"two".to_vec()).await;
    back_up(lost.node(0), &store).await.unwrap();

    let (cluster, folder) = (Cluster::started(1, 1).await, tempfile::tempdir().unwrap());
    let mut recovered = Backup::create(folder.path(), "test", 1).unwrap();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    // A stopped node's background threads release its files shortly afterwards.
    while let Err(error) = recover(&lost.config(2), &clock, &mut recovered) {
        assert!(error.to_string().contains("in use"), "{error}");
        sleep(Duration::from_millis(10)).await;
    }
    begin_restore(cluster.node(0), &mut recovered).await.unwrap().finish().await.unwrap();
    let refusal = back_up(cluster.node(0), &store).await.unwrap_err().to_string();
    assert!(refusal.contains("until the quarantine ends"), "{refusal}");
    assert_eq!(bodies(&store).await.len(), 2);

    let end = Change::EndQuarantine { epoch: 1, by: "ops".into(), reason: "reconciled".into() };
    let (node, soon) = (cluster.node(0), Instant::now() + TIMEOUT);
    let base = node.meta().borrow().version;
    node.change(base, end, soon).await.unwrap().unwrap();
    back_up(node, &store).await.unwrap();
    assert_eq!(bodies(&store).await.len(), 1);
}

#[tokio::test]
async fn a_restore_of_newer_records_replaces_the_backup_at_once() {
    let (lost, cluster) = (Cluster::started(1, 1).await, Cluster::started(1, 1).await);
    let [store, newer] = [(); 2].map(|()| Arc::<MemoryStore>::default());
    back_up(lost.node(0), &store).await.unwrap();
    complete(lost.node(0), "late", b"one".to_vec()).await;
    back_up(lost.node(0), &newer).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut backup = download(newer, folder.path()).await.unwrap();
    begin_restore(cluster.node(0), &mut backup).await.unwrap().finish().await.unwrap();
    back_up(cluster.node(0), &store).await.unwrap();
    assert_eq!(bodies(&store).await.len(), 1);
}

#[tokio::test]
async fn a_restore_into_a_backed_up_cluster_never_leaves_a_partial_backup() {
    let (lost, source) = (Cluster::started(1, 1).await, Arc::<MemoryStore>::default());
    for number in 0..30 {
        complete(lost.node(0), &number.to_string(), vec![number; 100_000]).await;
    }
    back_up(lost.node(0), &source).await.unwrap();
    let (mut cluster, store) = (Cluster::started(1, 1).await, Arc::<MemoryStore>::default());
    back_up(cluster.node(0), &store).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut backup = download(source, folder.path()).await.unwrap();
    begin_restore(cluster.node(0), &mut backup).await.unwrap().finish().await.unwrap();
    // The node forgets what has changed, so the shard is copied over several rounds.
    cluster.stop(0).await;
    cluster.start(0).await.unwrap();
    cluster.ready().await;

    let observe = async {
        loop {
            let records = bodies(&store).await.len();
            assert!(records == 0 || records == 30, "{records} records");
            sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        result = upload(cluster.node(0), "test", &*store, 1_000_000) => drop(result.unwrap()),
        () = observe => {}
    }
    assert_eq!(bodies(&store).await.len(), 30);
}

#[tokio::test]
async fn a_download_survives_a_conflict_on_every_shard() {
    let (cluster, store) = (Cluster::started(1, 24).await, Arc::<MemoryStore>::default());
    for number in 0..150 {
        complete(cluster.node(0), &number.to_string(), b"one".to_vec()).await;
    }
    back_up(cluster.node(0), &store).await.unwrap();
    {
        let mut contents = store.0.lock().unwrap();
        let parts = contents.objects.keys().filter(|name| name.starts_with("parts/"));
        contents.replaced = parts.cloned().collect();
    }
    assert_eq!(bodies(&store).await.len(), 150);
}

#[tokio::test]
async fn pruning_spares_other_files() {
    let (cluster, store) = (Cluster::started(1, 1).await, Arc::<MemoryStore>::default());
    store.put("parts/0-01".to_owned(), "inventory".into(), true).await.unwrap();
    back_up(cluster.node(0), &store).await.unwrap();
    assert!(store.holds("inventory"));
}

#[tokio::test]
async fn a_running_backup_replaces_lost_objects_and_keeps_its_location_from_a_drill() {
    let (cluster, store) = (Cluster::started(1, 2).await, Arc::<MemoryStore>::default());
    let (drill, folder) = (Cluster::started(1, 1).await, tempfile::tempdir().unwrap());
    complete(cluster.node(0), "paid", b"receipt".to_vec()).await;
    let is_restorable = async || {
        let folder = tempfile::tempdir().unwrap();
        download(store.clone(), folder.path()).await.is_ok_and(|backup| backup.records() == 1)
    };
    let checks = async {
        for lost in ["", "index"] {
            while !is_restorable().await {
                sleep(Duration::from_millis(50)).await;
            }
            store.0.lock().unwrap().objects.retain(|name, _| !name.starts_with(lost));
        }
        while !is_restorable().await {
            sleep(Duration::from_millis(50)).await;
        }
        let mut backup = download(store.clone(), folder.path()).await.unwrap();
        begin_restore(drill.node(0), &mut backup).await.unwrap().finish().await.unwrap();
        loop {
            let folder = tempfile::tempdir().unwrap();
            if download(store.clone(), folder.path()).await.unwrap().at() > backup.at() {
                break;
            }
            sleep(Duration::from_millis(50)).await;
        }
        assert!(matches!(back_up(drill.node(0), &store).await, Err(BackupError::Unusable { .. })));
    };
    tokio::select! {
        never = run_continuously(cluster.node(0), "test", &*store) => match never {},
        // Shorter than the interval at which an idle backup is rewritten anyway.
        result = timeout(Duration::from_secs(55), checks) => result.unwrap(),
    }
}

#[tokio::test]
async fn a_backup_notices_lost_parts() {
    let (cluster, store) = (Cluster::started(1, 2).await, Arc::<MemoryStore>::default());
    complete(cluster.node(0), "paid", b"receipt".to_vec()).await;
    back_up(cluster.node(0), &store).await.unwrap();
    let has_record = |bytes: &Bytes| bytes.windows(7).any(|it| it == b"receipt");
    store.0.lock().unwrap().objects.retain(|_, bytes| !has_record(bytes));
    back_up(cluster.node(0), &store).await.unwrap();
    assert_eq!(bodies(&store).await.len(), 1);
}

#[tokio::test]
async fn a_damaged_or_missing_object_fails_the_download() {
    let (cluster, store) = (Cluster::started(1, 1).await, Arc::<MemoryStore>::default());
    complete(cluster.node(0), "paid", b"one".to_vec()).await;
    back_up(cluster.node(0), &store).await.unwrap();
    let intact = store.0.lock().unwrap().objects.clone();
    for (name, bytes) in &intact {
        let mut flipped = bytes.to_vec();
        flipped[bytes.len() / 2] ^= 1;
        for damaged in [Some(flipped), None] {
            let mut objects = intact.clone();
            objects.remove(name);
            objects.extend(damaged.map(|bytes| (name.clone(), bytes.into())));
            store.0.lock().unwrap().objects = objects;
            let folder = tempfile::tempdir().unwrap();
            assert!(download(store.clone(), folder.path()).await.is_err(), "{name}");
        }
    }
}
