//! A request with a required journal finishes in its database, whichever kind of replica has that.

use std::net::SocketAddr;

use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use super::repairs::records;
use super::required::{ALWAYS, STALLS, SUCCEEDS, library, pins, post, unmarked};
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

/// How a backup replica fails while its API is down.
#[derive(Clone, Copy, Debug)]
enum Outage {
    Responds(u16, &'static str),
    Closes,
}

/// A gateway with a backup that fails in this way, and the payment `k` open in the database `a-1`.
async fn charged_beside(outage: Outage, settings: &str, home: &Upstream) -> Cluster {
    let mut backup = Upstream::start().await;
    match outage {
        Outage::Responds(status, "") => unmarked(&backup, status, status),
        Outage::Responds(status, marker) => backup.on("/orders", move |_, _| {
            Response::builder().status(status).header(JOURNAL, marker).body(whole("")).unwrap()
        }),
        Outage::Closes => {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            backup.address = listener.local_addr().unwrap();
            tokio::spawn(async move {
                while let Ok((mut client, _)) = listener.accept().await {
                    tokio::spawn(async move { client.read(&mut [0; 4096]).await });
                }
            });
        }
    }

    library(home, "a-1", STALLS);
    let (cluster, address) = with_backup(settings, &backup).await;
    drop(bring_up(address, home).await);
    assert_eq!(post(&cluster, "k").await.code(), "outcome-unknown");
    cluster
}

async fn assert_failover_is_accepted_beside(outage: Outage) {
    let home = Upstream::start().await;
    let cluster = charged_beside(outage, ALWAYS, &home).await;

    library(&home, "a-2", SUCCEEDS);
    assert_eq!(post(&cluster, "k").await.code(), "outcome-indeterminate", "{outage:?}");
    let record = found(&cluster, "k").await;
    assert_eq!(record["next"]["reason"], "wrong_database", "{outage:?}: {record}");
    assert!(!record.to_string().contains("\"reset\""), "{outage:?}: {record}");

    records(&cluster, "accept-database --operation orders --reason promoted").await;
    assert_eq!(post(&cluster, "k").await.status, 201, "{outage:?}");
    assert_eq!(pins(&home, "k").last().unwrap(), "a-2");
}

#[test]
fn failover_is_accepted_while_a_backup_is_down() {
    run(async {
        let outages = [
            Outage::Responds(503, ""),
            Outage::Responds(502, ""),
            Outage::Responds(500, "incomplete; unstarted"),
            Outage::Closes,
        ];
        futures_util::future::join_all(outages.map(assert_failover_is_accepted_beside)).await;
    });
}

#[test]
fn backup_that_is_down_may_have_the_database_unless_a_copy_has_declined() {
    run(async {
        let home = Upstream::start().await;
        let settings = format!("{ALWAYS}answer_within = '3s'\n");
        let cluster = charged_beside(Outage::Responds(503, ""), &settings, &home).await;

        library(&home, "c-1", SUCCEEDS);
        assert_eq!(post(&cluster, "k").await.code(), "outcome-pending");
        assert_ne!(found(&cluster, "k").await["next"]["reason"], "wrong_database");
    });
}

#[test]
fn database_is_accepted_for_a_request_behind_a_page_of_other_blocked_keys() {
    run(async {
        let (cluster, upstream) = start(ALWAYS).await;
        for number in 0..110 {
            let lost = Order::new(&format!("n{number}")).path("/notes?drop=after");
            assert_eq!(lost.post(cluster.gateway(0)).await.code(), "outcome-unknown");
            // Successes keep the gateway from refusing new keys.
            Order::new(&format!("s{number}")).path("/notes").post(cluster.gateway(0)).await;
        }
        library(&upstream, "a-1", STALLS);
        assert_eq!(post(&cluster, "k").await.code(), "outcome-unknown");
        library(&upstream, "a-2", SUCCEEDS);
        assert_eq!(post(&cluster, "k").await.code(), "outcome-indeterminate");

        records(&cluster, "accept-database --operation orders --reason promoted").await;
        assert_eq!(post(&cluster, "k").await.status, 201);
    });
}
