//! The comparison of credentials, accounts and hosts, across nodes, regions and restores.

use std::fs;
use std::net::SocketAddr;

use serde_json::json;

use super::encryption::{ENCRYPTION, write_keys};
use super::passthrough_auth::{operate, passthrough, post};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::raw;
use crate::support::run;
use crate::support::upstream::Upstream;

const ALICE: (&str, &str) = ("authorization", "Token alice");

/// The status of a request to `host`, and whether it is a replay.
async fn post_to(gateway: SocketAddr, host: &str) -> (u16, bool) {
    let request = format!(
        "POST /orders HTTP/1.1\r\nhost: {host}\r\nauthorization: Token alice\r\n\
         idempotency-key: k\r\nconnection: close\r\n\r\n"
    );
    let response = raw(gateway, request.as_bytes()).await;
    (response.status.as_u16(), response.is_replay())
}

async fn encrypted(api: SocketAddr) -> Cluster {
    let mut setup = Setup::single(passthrough("rotating"), api);
    setup.gateway += ENCRYPTION;
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    cluster
}

#[test]
fn hosts_are_compared_only_in_a_cluster_of_one_region() {
    run(async {
        for (has_one_region, other_host) in [(true, (422, false)), (false, (201, true))] {
            let upstream = Upstream::start().await;
            let mut cluster = Setup::new(passthrough("rotating"), upstream.address).prepare();
            for index in 0..3 {
                if has_one_region {
                    let file = cluster.folder.path().join(format!("{}.toml", index + 1));
                    let text = fs::read_to_string(&file).unwrap().replace("us-east", "eu-west");
                    fs::write(file, text.replace("ap-south", "eu-west")).unwrap();
                }
                cluster.start(index, &[]);
            }
            cluster.ready().await;

            assert_eq!(post_to(cluster.gateway(0), "acme.example").await, (201, false));
            assert_eq!(post_to(cluster.gateway(1), "globex.example").await, other_host);
            for host in ["acme.example:8080", &cluster.gateway(2).to_string()] {
                assert_eq!(post_to(cluster.gateway(2), host).await, (201, true), "{host}");
            }
            assert_eq!(upstream.executions("k"), 1);
        }
    });
}

#[test]
fn context_survives_encryption_and_a_restore() {
    run(async {
        let upstream = Upstream::start().await;
        let lost = encrypted(upstream.address).await;
        let first = [("x-gitlab-token", "first-secret"), ("x-door", "1")];
        assert_eq!(post(lost.gateway(0), "/orders", &first).await.status, 201);
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();

        let restored = encrypted(upstream.address).await;
        fs::rename(lost.folder.path().join("backup"), restored.folder.path().join("b")).unwrap();
        restored.cli("cluster restore b --config 1.toml").await.unwrap();
        assert!(post(restored.gateway(0), "/orders", &first).await.is_replay());

        let other = [("x-gitlab-token", "other-secret"), first[1]];
        let refused = post(restored.gateway(0), "/orders", &other).await;
        assert_eq!(refused.json()["context"], json!(["header:x-gitlab-token"]));
        assert_eq!(upstream.executions("k"), 1);
    });
}

#[test]
fn import_is_compared_only_in_the_headers_that_it_has() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(passthrough("stable"), upstream.address).start().await;
        let named = json!({ "headers": { ALICE.0: ALICE.1 } });
        let credential = &operate(&cluster, "credential", &named).await.json()["credential"];

        for (path, headers, other_account) in
            [("/bare", json!([]), 201), ("/known", json!([["x-workspace", "a"]]), 422)]
        {
            let import = json!({
                "tenant": "app", "operation": format!("POST {path}"), "key": "k",
                "credential": credential, "response": { "status": 201, "json": "imported" },
                "request": { "method": "POST", "target": path, "headers": headers },
            });
            assert_eq!(operate(&cluster, "records/import", &import).await.status, 200);

            let retry = |account| [ALICE, ("x-workspace", account), ("x-api-key", "unlisted")];
            assert!(post(cluster.gateway(0), path, &retry("a")).await.is_replay());
            assert_eq!(post(cluster.gateway(0), path, &retry("b")).await.status, other_account);
        }
        assert_eq!(upstream.executions("k"), 0);
    });
}
