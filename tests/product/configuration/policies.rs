//! Policy changes under load reach every process and fail no request.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, claims, send};
use crate::support::policy::{SHORT_LEASES, admin, api_key, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// Lists the test route as an operation, which renames its records.
const RENAMED: &str = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n";

fn of(tenants: &[&str], more: &str) -> String {
    policy(tenants, &[SHORT_LEASES, more, &admin("ops", "operator")].concat())
}

async fn start(nodes: usize, upstream: &Upstream) -> Cluster {
    Setup { nodes, ..Setup::new(of(&["a"], ""), upstream.address) }.start().await
}

async fn status(gateway: SocketAddr, tenant: &str) -> u16 {
    let key = format!("Bearer {}", api_key(tenant));
    let order = fresh_key();
    let headers = [("authorization", key.as_str()), ("idempotency-key", order.as_str())];
    send(gateway, Method::POST, "/orders", &headers, "{}").await.map_or(0, |it| it.status.as_u16())
}

/// Adding and removing a tenant fails no request, and every process reloads within a second.
#[test]
fn every_process_reloads_a_policy_within_a_second_and_drops_no_request() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Arc::new(start(3, &upstream).await);
        let done = Arc::new(AtomicBool::new(false));
        let mut traffic = Vec::new();
        for node in 0..3 {
            let (gateway, done) = (cluster.gateway(node), Arc::clone(&done));
            traffic.push(tokio::spawn(async move {
                let mut sent = 0;
                while !done.load(Ordering::Relaxed) {
                    let response = Order::new(&fresh_key()).try_post(gateway).await;
                    let response = response.expect("no connection is dropped");
                    assert_eq!(response.status.as_u16(), 201, "{}", response.text());
                    sent += 1;
                }
                sent
            }));
        }
        for (tenants, expected) in [(&["a", "b"][..], 201), (&["a"], 401), (&["a", "b"], 201)] {
            let applied = cluster.apply(1, &of(tenants, ""), false).await;
            assert_eq!(applied.status.as_u16(), 200, "{}", applied.text());
            for node in 0..3 {
                until("the node follows", || async {
                    status(cluster.gateway(node), "b").await == expected
                })
                .await;
            }
        }
        // Listing a route changes the record naming on every shard.
        for number in 0..5 {
            let operation =
                format!("[[operation]]\nmatch = \"POST /unused{number}\"\nname = \"unused\"\n");
            let applied = cluster.apply(number % 3, &of(&["a", "b"], &operation), false).await;
            assert_eq!(applied.json()["renames"], true, "{}", applied.text());
        }
        done.store(true, Ordering::Relaxed);
        for sender in traffic {
            assert!(sender.await.unwrap() > 0);
        }
    });
}

#[test]
fn live_keys_lose_their_protection_only_if_the_operator_accepts_it() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(3, &upstream).await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);

        let listed_only = format!("protect = \"listed\"\n{}", of(&["a"], ""));
        for next in [listed_only, of(&["a"], "mode = \"shadow\"\n")] {
            let refused = cluster.apply(2, &next, false).await;
            assert_eq!(refused.status.as_u16(), 409, "{}", refused.text());
            assert!(refused.text().contains("keys of POST /orders are live"), "{}", refused.text());
        }
        for node in 0..3 {
            assert!(order.post(cluster.gateway(node)).await.is_replay());
        }
        let unused = RENAMED.replace("/orders", "/refunds").replace("\"orders\"", "\"refunds\"");
        let applied = cluster.apply(2, &of(&["a"], &unused), false).await;
        assert_eq!((applied.status.as_u16(), &applied.json()["renames"]), (200, &json!(true)));
        for node in 0..3 {
            until("the node serves by the new naming", || async {
                order.post(cluster.gateway(node)).await.is_replay()
            })
            .await;
        }
        let applied = cluster.apply(0, &of(&["a"], RENAMED), true).await;
        assert_eq!(applied.status.as_u16(), 200, "{}", applied.text());
        until("the key is another one", || async {
            order.post(cluster.gateway(1)).await.status == 201
                && upstream.executions(&order.key) == 2
        })
        .await;
        for node in 0..3 {
            until("every node knows", || async {
                order.post(cluster.gateway(node)).await.is_replay()
            })
            .await;
        }
        assert_eq!(upstream.executions(&order.key), 2);
    });
}

#[test]
fn restarted_node_uses_the_cluster_policy_over_its_outdated_file() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start(3, &upstream).await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        assert_eq!(cluster.stop(2).await, Some(0));
        let applied = cluster.apply(0, &of(&["a", "b"], ""), false).await;
        assert_eq!(applied.status.as_u16(), 200, "{}", applied.text());
        cluster.start(2, &[]);
        cluster.node_ready(2).await;
        until("it has caught up", || async { status(cluster.gateway(2), "b").await == 201 }).await;
        assert!(order.post(cluster.gateway(2)).await.is_replay());
        let key = fresh_key();
        let claim = json!({ "operation": "charge", "key": key, "attempt": "one", "payload": 1 });
        let claimed = claims(cluster.api(2), "b", "/v1/claims", &claim).await.unwrap();
        assert_eq!(claimed.status.as_u16(), 201);
    });
}

/// Waits until every gateway and claims API returns `expected` for new keys of tenant `a`.
async fn all_respond_with(cluster: &Cluster, expected: u16) {
    for node in 0..cluster.nodes.len() {
        until("the gateway follows", || async {
            status(cluster.gateway(node), "a").await == expected
        })
        .await;
        until("the claims API follows", || async {
            let key = fresh_key();
            let claim = json!({ "operation": "charge", "key": key, "attempt": key, "payload": 1 });
            let response = claims(cluster.api(node), "a", "/v1/claims", &claim).await.unwrap();
            response.status.as_u16() == expected
        })
        .await;
    }
}

#[test]
fn quotas_rates_and_credentials_reload_without_a_restart() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(3, &upstream).await;
        let before = of(&["a"], "");
        let quota = before.replacen("name = \"a\"\n", "name = \"a\"\nquota = { keys = 1 }\n", 1);
        let rate = "rate_limit = { per_second = 1, burst = 1 }\n".to_owned() + &before;
        let secret = before.replace(&digest(&api_key("a")), &digest("a new secret"));
        let gateway_only = before.replace("\"gateway\", \"claims\"", "\"gateway\"");
        assert_eq!(status(cluster.gateway(0), "a").await, 201);
        for (changed, expected) in [(&quota, 429), (&rate, 429), (&secret, 401)] {
            assert_ne!(changed, &before);
            for (policy, expected) in [(changed, expected), (&before, 201)] {
                let applied = cluster.apply(1, policy, false).await;
                assert_eq!(applied.status.as_u16(), 200, "{}", applied.text());
                all_respond_with(&cluster, expected).await;
            }
        }
        assert_eq!(cluster.apply(2, &gateway_only, false).await.status.as_u16(), 200);
        until("the credential is of no use for claims", || async {
            let claim = json!({ "operation": "charge", "key": "k", "attempt": "1", "payload": 1 });
            let response = claims(cluster.api(0), "a", "/v1/claims", &claim).await.unwrap();
            response.status == 403
        })
        .await;
        assert_eq!(status(cluster.gateway(0), "a").await, 201);
    });
}

/// A credential is identified by name, so rotating its secret preserves its records.
#[test]
fn a_credential_keeps_its_keys_when_its_secret_changes() {
    run(async {
        let upstream = Upstream::start().await;
        let before = of(&["a"], "isolate = \"credential\"\n");
        let cluster = Setup::single(before.clone(), upstream.address).start().await;
        let key = fresh_key();
        let post = async |secret: &str| {
            let authorization = format!("Bearer {secret}");
            let headers = [("authorization", authorization.as_str()), ("idempotency-key", &key)];
            send(cluster.gateway(0), Method::POST, "/orders", &headers, "{}").await.unwrap()
        };
        let first = post(&api_key("a")).await;
        assert_eq!((first.status.as_u16(), first.is_replay()), (201, false));
        let after = before.replace(&digest(&api_key("a")), &digest("a new secret"));
        let applied = cluster.apply(0, &after, false).await;
        assert_eq!((applied.status.as_u16(), &applied.json()["renames"]), (200, &json!(false)));
        until("the new secret is known", || async {
            post("a new secret").await.status.as_u16() != 401
        })
        .await;
        let again = post("a new secret").await;
        assert!(again.is_replay(), "{again:?}");
        assert_eq!(post(&api_key("a")).await.status.as_u16(), 401);
        assert_eq!(upstream.executions(&key), 1);
    });
}

fn command(arguments: &[&str], token: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_oncegate"))
        .arg("policy")
        .args(arguments)
        .env("ONCEGATE_TOKEN", token)
        .output()
        .unwrap()
}

fn said(output: &Output, status: i32) -> String {
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(status), "{error}");
    String::from_utf8_lossy(&output.stdout).into_owned() + &error
}

/// The error and its remedy appear where operators look first.
#[test]
fn a_cluster_that_was_started_without_a_policy_says_how_it_gets_one() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = Setup::single(of(&["a"], ""), upstream.address).prepare();
        cluster.start_under(None, 0, &[]);
        let api = cluster.api(0);
        until("it says what it waits for", || async {
            let ready = send(api, Method::GET, "/readyz", &[], "").await;
            ready.is_ok_and(|said| said.status == 503 && said.text().contains("policy apply"))
        })
        .await;
        let file = |name: &str| cluster.folder.path().join(name).display().to_string();
        let (policy, config) = (file("policy.toml"), file("1.toml"));
        said(&command(&["apply", &policy, "--config", &config], ""), 0);
        cluster.ready().await;
        assert_eq!(status(cluster.gateway(0), "a").await, 201);
    });
}

#[test]
fn operators_check_apply_and_show_a_policy_on_the_command_line() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &upstream).await;
        let api = cluster.api(0).to_string();
        let file = |name: &str, text: &str| {
            let path = cluster.folder.path().join(name);
            fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let next = file("next.toml", &of(&["a", "b"], ""));
        let shown = said(&command(&["check", &next, "--api", &api], "ops"), 0);
        assert!(shown.contains("+ tenant[\"b\"].name = \"b\""), "{shown}");
        assert!(shown.contains("nothing was changed; version 1 is active"), "{shown}");
        let broken = file("broken.toml", "protect = \"all\"\n");
        let refused = said(&command(&["apply", &broken, "--api", &api], "ops"), 1);
        assert!(refused.contains(&format!("{broken}:1:11: error[wrong-value]")), "{refused}");
        let nobody = said(&command(&["apply", &next, "--api", &api], "nobody"), 1);
        assert!(nobody.contains("unauthenticated"), "{nobody}");
        let applied = said(&command(&["apply", &next, "--api", &api], "ops"), 0);
        assert!(applied.contains("version 2 is active"), "{applied}");
        let late = said(&command(&["apply", &next, "--base", "1", "--api", &api], "ops"), 1);
        assert!(late.contains("version 2 is active, but"), "{late}");
        until("the node follows", || async { status(cluster.gateway(0), "b").await == 201 }).await;
        let shown = said(&command(&["show", "--api", &api], "ops"), 0);
        assert!(shown.starts_with("# version 2, by \"ops\""), "{shown}");
        assert!(shown.contains("name = \"b\""), "{shown}");

        // A locked-out operator can still authenticate with the cluster secret.
        let locked = file("locked.toml", &policy(&["a"], SHORT_LEASES));
        said(&command(&["apply", &locked, "--api", &api], "ops"), 0);
        until("nobody is an admin", || async {
            command(&["show", "--api", &api], "ops").status.code() == Some(1)
        })
        .await;
        let config = cluster.folder.path().join("1.toml").display().to_string();
        let refused = said(&command(&["apply", &broken, "--config", &config], ""), 1);
        assert!(refused.contains(&format!("{broken}:1:11: error[wrong-value]")), "{refused}");
        let again = ["apply", &next, "--config", &config, "--revive-credentials"];
        assert!(said(&command(&again[..4], ""), 1).contains("revoked access"));
        let applied = said(&command(&again, ""), 0);
        assert!(applied.contains("version 4 is active"), "{applied}");
        until("there is an admin again", || async {
            command(&["show", "--api", &api], "ops").status.code() == Some(0)
        })
        .await;
    });
}

/// It would have no tenants and no admins.
#[test]
fn empty_policy_causes_no_lockout() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start(1, &upstream).await;
        let path = |name: &str| cluster.folder.path().join(name).display().to_string();
        let (empty, config, api) = (path("empty.toml"), path("1.toml"), cluster.api(0).to_string());
        fs::write(&empty, "# nothing yet\n").unwrap();
        for arguments in [
            ["check", &empty, "--offline"].as_slice(),
            &["check", &empty, "--api", &api],
            &["apply", &empty, "--api", &api],
            &["apply", &empty, "--config", &config],
        ] {
            let refused = said(&command(arguments, "ops"), 1);
            assert!(refused.contains(&format!("{empty}: error[empty]")), "{refused}");
        }
        let posted = cluster.apply(0, "", true).await;
        assert_eq!(posted.json()["findings"][0]["rule"], "empty", "{}", posted.text());
        assert_eq!(status(cluster.gateway(0), "a").await, 201);
    });
}
