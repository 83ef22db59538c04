//! The storage engine's errors reach the log, and its routine messages do not.

use std::fs;
use std::path::Path;

use crate::support::cluster::Setup;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

/// Adds a file that the engine rejects to every table directory below `directory`.
fn add_invalid_tables(directory: &Path) {
    if directory.ends_with("tables") {
        fs::write(directory.join("not-a-table"), "").unwrap();
    }
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_dir()).for_each(|path| add_invalid_tables(&path));
}

#[test]
fn the_storage_engine_logs_why_it_failed_and_is_otherwise_quiet() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(policy(&["a"], ""), upstream.address).start().await;
        assert_eq!(Order::new(&fresh_key()).post(cluster.gateway(0)).await.status, 201);
        assert_eq!(cluster.stop(0).await, Some(0));
        cluster.start(0, &[]);
        cluster.ready().await;
        assert_eq!(cluster.stop(0).await, Some(0));
        assert!(!cluster.log(0).contains("lsm_tree") && !cluster.log(0).contains("fjall"));

        add_invalid_tables(&cluster.folder.path().join("data/1/records"));
        cluster.start(0, &["--log-level=error"]);
        cluster.ended(0).await;
        let log = cluster.log(0);
        assert!(log.lines().any(|line| line.contains("lsm_tree") && line.contains("not-a-table")));
    });
}
