//! A request with a required journal finishes in its database, whichever kind of replica has that.

use std::net::SocketAddr;

use tokio::net::TcpListener;

use super::repairs::records;
use super::required::{ALWAYS, STALLS, SUCCEEDS, library, pins, post};
use super::stored::found;
use super::*;
use crate::support::cluster::Node;

/// Lets an address that has refused connections lead to `upstream`.
async fn bring_up(address: SocketAddr, upstream: &Upstream) -> tokio::task::JoinHandle<()> {
    let listener = TcpListener::bind(address).await.unwrap();
    let target = upstream.address;
    tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut server = tokio::net::TcpStream::connect(target).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            });
        }
    })
}

/// A gateway whose ordinary replica is down until it is [brought up](bring_up).
async fn with_backup(settings: &str, backup: &Upstream) -> (Cluster, SocketAddr) {
    let home = Node::reserve().gateway;
    let mut setup = Setup::single(rules(settings), home);
    setup.gateway = format!("upstream_backup = 'http://{}'", backup.address);
    (setup.start().await, home)
}

#[test]
fn request_outlasts_a_restart_of_its_replica_beside_a_backup_with_another_database() {
    run(async {
        let home = Upstream::start().await;
        let backup = Upstream::start().await;
        library(&home, "a", STALLS);
        library(&backup, "b", SUCCEEDS);
        let (cluster, address) = with_backup(ALWAYS, &backup).await;
        let replica = bring_up(address, &home).await;
        assert_eq!(post(&cluster, "k").await.code(), "outcome-unknown");

        replica.abort();
        replica.await.unwrap_err();
        library(&home, "a", SUCCEEDS);
        let restart = async {
            until("a whole search has failed", async || backup.executions("k") > 8).await;
            // The task outlives its handle.
            drop(bring_up(address, &home).await);
        };
        let retries = async {
            loop {
                let response = post(&cluster, "k").await;
                if response.code() != "outcome-pending" && response.code() != "key-in-progress" {
                    return response;
                }
            }
        };
        assert_eq!(tokio::join!(retries, restart).0.status, 201);
        assert!(pins(&backup, "k").iter().all(|pin| pin == "a"));
    });
}

#[test]
fn request_that_began_in_the_backup_returns_there_and_a_new_one_does_not() {
    run(async {
        let home = Upstream::start().await;
        let backup = Upstream::start().await;
        library(&home, "a", SUCCEEDS);
        let (cluster, address) = with_backup(ALWAYS, &backup).await;
        for key in ["k", "lost"] {
            library(&backup, "b", STALLS);
            assert_eq!(post(&cluster, key).await.code(), "outcome-unknown");
        }

        let _replica = bring_up(address, &home).await;
        library(&backup, "b", SUCCEEDS);
        assert_eq!(post(&cluster, "k").await.status, 201);
        assert!(pins(&home, "k").iter().all(|pin| pin == "b"));
        assert_eq!(post(&cluster, "new").await.status, 201);
        assert_eq!(backup.executions("new"), 0);

        // Once neither kind has its database, a request still waits for an operator.
        library(&backup, "c", SUCCEEDS);
        assert_eq!(post(&cluster, "lost").await.code(), "outcome-indeterminate");
        assert_eq!(found(&cluster, "lost").await["next"]["reason"], "wrong_database");
    });
}

#[test]
fn operator_accepts_the_successor_of_a_database_and_not_one_that_the_search_has_passed() {
    run(async {
        for (begins_at_home, successor) in [(true, "a-2"), (true, "c-1"), (false, "b-2")] {
            let home = Upstream::start().await;
            let backup = Upstream::start().await;
            library(&home, "a-1", STALLS);
            library(&backup, "b-1", if begins_at_home { SUCCEEDS } else { STALLS });
            let (cluster, address) = with_backup(ALWAYS, &backup).await;
            let owner = if begins_at_home { &home } else { &backup };
            if begins_at_home {
                drop(bring_up(address, &home).await);
            }
            assert_eq!(post(&cluster, "k").await.code(), "outcome-unknown");
            if !begins_at_home {
                drop(bring_up(address, &home).await);
            }

            library(owner, successor, SUCCEEDS);
            assert_eq!(post(&cluster, "k").await.code(), "outcome-indeterminate");
            assert_eq!(found(&cluster, "k").await["progress"]["other_database"], successor);
            if begins_at_home {
                assert_eq!(post(&cluster, "new").await.status, 201);
                assert_eq!(pins(&home, "new"), [successor], "the search has changed the guess");
            }

            records(&cluster, "accept-database --operation orders --reason promoted").await;
            assert_eq!(post(&cluster, "k").await.status, 201);
            assert_eq!(pins(owner, "k").last().unwrap(), successor);
        }
    });
}

#[test]
fn resuming_without_a_required_journal_gets_a_warning_beside_a_backup() {
    run(async {
        let backup = Upstream::start().await;
        let (cluster, _) = with_backup("", &backup).await;
        cluster.logged(0, "may run again in the backup").await;

        for (settings, is_warned) in [("", true), (ALWAYS, false)] {
            std::fs::write(cluster.folder.path().join("checked.toml"), rules(settings)).unwrap();
            let printed = cluster.cli("config check 1.toml checked.toml").await.unwrap();
            assert_eq!(printed.contains("resume-in-backup"), is_warned, "{printed}");
        }
    });
}
