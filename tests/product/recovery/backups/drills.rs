//! Restore drills, and the epochs that real restores use.

use super::continuous::{backed_up, fails_with};
use super::s3::start;
use super::{fail, recreate, succeed};
use crate::support::http::Order;
use crate::support::run;
use crate::support::s3::MockS3;
use crate::support::upstream::Upstream;

#[test]
fn drill_replays_but_executes_nothing_and_leaves_the_backup_alone() {
    run(async {
        let (upstream, s3) = (Upstream::start().await, MockS3::start().await);
        let mut cluster = start(&upstream, 2, Some(&s3)).await;
        backed_up(&cluster).await;
        recreate(&mut cluster).await;
        let (before, restore) = (s3.bucket().objects.clone(), format!("restore {}", s3.url()));
        succeed(&cluster, &format!("{restore} --drill")).await;
        assert!(Order::new("k").deliver(cluster.gateway(0)).await.is_replay());

        let end = format!("cluster end-quarantine --force --reason test --api {}", cluster.api(0));
        cluster.cli(&end).await.unwrap();
        fail(&cluster, "start-empty --reason test", &["drill"]).await;
        fail(&cluster, &restore, &["drill"]).await;
        fail(&cluster, "backup copy", &["drill"]).await;
        assert_eq!(Order::new("new").try_post(cluster.gateway(0)).await.unwrap().status, 503);
        fails_with(&cluster, "--drill").await;
        assert!(s3.bucket().objects == before && upstream.ledger().len() == 1);

        recreate(&mut cluster).await;
        succeed(&cluster, &restore).await;
        cluster.ready().await;
        cluster.cli(&end).await.unwrap();
        assert_eq!(Order::new("new").deliver(cluster.gateway(0)).await.status, 201);
        assert_eq!(upstream.ledger()[1].fence >> 45, 1, "the first epoch was still free");
    });
}

#[test]
fn check_fails_like_a_restore_once_the_epochs_are_used_up() {
    run(async {
        let mut cluster = start(&Upstream::start().await, 1, None).await;
        succeed(&cluster, "backup backup").await;
        let file = cluster.folder.path().join("backup/backup");
        let unused = std::fs::read(&file).unwrap();
        recreate(&mut cluster).await;
        succeed(&cluster, "restore backup").await;

        // A restore changes only the manifest's count of epochs, and its checksum.
        let mut manifest = std::fs::read(&file).unwrap();
        let count = manifest.iter().zip(unused).position(|(new, old)| *new != old).unwrap();
        manifest[count] = u8::MAX;
        let (content, checksum) = manifest.split_last_chunk_mut().unwrap();
        let mut crc = flate2::Crc::new();
        crc.update(content);
        *checksum = crc.sum().to_le_bytes();
        std::fs::write(file, manifest).unwrap();
        recreate(&mut cluster).await;
        for restore in ["restore backup", "restore backup --check"] {
            fail(&cluster, restore, &["epochs are exhausted"]).await;
        }
    });
}
