//! How a quarantine ends, and what it costs until then.

use super::*;

async fn cli(cluster: &Cluster, words: &str) -> Result<String, String> {
    cluster.cli(&format!("cluster {words} --api {}", cluster.api(0))).await
}

async fn metric(cluster: &Cluster, name: &str) -> f64 {
    let text = send(cluster.api(0), Method::GET, "/metrics", &[], "").await.unwrap().text();
    let lines = text.lines().filter(|it| it.starts_with(name));
    lines.map(|it| it.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[test]
fn unforced_end_opens_only_blocked_operations_and_follows_their_renaming() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(lookup_api(upstream.clone()).await, "", "{key}", "");
        let late = Order::new("late");
        let (cluster, _) = restored([rules.clone(), rules.clone()], &upstream, &[&late]).await;
        let plain = async |key| Order::new(key).path("/plain").deliver(cluster.gateway(0)).await;
        assert_eq!(plain("held").await.code(), "outcome-indeterminate");
        let end = async || cli(&cluster, "end-quarantine --reason imported").await;
        until("the drain period is over", || async { end().await.is_ok() }).await;
        assert!(settled(&cluster, &late).await.is_replay());
        assert_eq!(upstream.executions("late"), 1);
        assert_eq!(plain("held").await.status, 201);
        let output = end().await.unwrap();
        assert!(
            output.contains("those of: orders") && output.contains("executes again"),
            "{output}"
        );
        let mut script = std::process::Command::new(env!("CARGO_BIN_EXE_oncegate"));
        let words = format!("cluster end-quarantine --reason x --json --api {}", cluster.api(0));
        let ended = script.args(words.split(' ')).env("ONCEGATE_TOKEN", "ops").output().unwrap();
        let json: serde_json::Value = serde_json::from_slice(&ended.stdout).unwrap();
        let deadlines = json["continues"].as_array().unwrap().iter();
        let deadline = deadlines.filter_map(|it| it["decided_until"].as_str()).min().unwrap();
        for text in [output, String::from_utf8(ended.stderr).unwrap()] {
            assert!(text.contains(deadline) && text.contains("end-quarantine --force"), "{text}");
        }

        let renamed = rules.replace("name = 'plain'", "name = 'simple'");
        assert_eq!(cluster.apply(0, &renamed, false).await.status, 200);
        assert_eq!(plain("new").await.status, 201);
        // Unlisted routes are open now, so late retries must not become theirs.
        let moved = cluster.apply(0, &renamed.replace("POST /orders", "POST /moved"), false).await;
        assert!(moved.text().contains("restored backup"), "{moved:?}");
    });
}

#[test]
fn new_key_costs_one_lookup_and_no_retry() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(lookup_api(upstream.clone()).await, "", "{key}", "");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[]).await;
        assert_eq!(settled(&cluster, &Order::new("first")).await.status, 201);
        let lookups = async || metric(&cluster, "oncegate_reconciler_lookups_total").await;
        let before = lookups().await;
        for key in ["a", "b", "c"] {
            assert_eq!(Order::new(key).deliver(cluster.gateway(0)).await.status, 201);
        }
        assert_eq!(lookups().await - before, 3.0);
        // A worker's call waits for less than a second, which a busy machine can exceed.
        until("a first claim is granted", || async {
            let key = crate::support::fresh_key();
            let body = json!({ "operation": "orders", "key": key, "attempt": "1", "payload": {} });
            claims(cluster.api(0), "a", "/v1/claims", &body).await.unwrap().status == 201
        })
        .await;
    });
}

#[test]
fn forced_end_leaves_a_held_key_to_its_lookup() {
    run(async {
        let upstream = Upstream::start().await;
        let working = rules(lookup_api(upstream.clone()).await, "", "{key}", "");
        let failing =
            working.replace("release_after", "headers.X-Token = '{secret:lost}'\nrelease_after");
        let paid = Order::new("paid");
        let (cluster, _) = restored([failing.clone(), failing], &upstream, &[&paid]).await;
        assert_eq!(paid.deliver(cluster.gateway(0)).await.code(), "key-in-progress");
        cli(&cluster, "end-quarantine --force --reason hurry").await.unwrap();
        assert_eq!(Order::new("new").deliver(cluster.gateway(0)).await.status, 201);
        assert_eq!(paid.deliver(cluster.gateway(0)).await.status, 409);
        assert_eq!(cluster.apply(0, &working, false).await.status, 200);
        assert!(settled(&cluster, &paid).await.is_replay());
        assert_eq!(upstream.executions("paid"), 1);
    });
}

#[test]
fn quarantine_ends_with_each_retention_and_keeps_held_keys() {
    run(async {
        let upstream = Upstream::start().await;
        let rest = "[defaults]\nlease = '2s'\nmax_execution = '2s'\nanswer_within = '2s'\n\
                    short_retention = true\nretry_budget = { attempts = 1, max_backoff = '1s' }\n\
                    retention = '3s'\n[[operation]]\nmatch = 'POST /long'\nretention = '24h'\n";
        let rules = policy(&["a"], &(admin("ops", "operator") + rest));
        let paid = Order::new("paid");
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[&paid]).await;
        let status = async |order: &Order| order.deliver(cluster.gateway(0)).await.status;
        let quarantine = async || get(&cluster, "cluster").await["quarantine"].clone();
        assert_eq!(status(&paid).await, 409);
        until("one retention passes", || async { quarantine().await["ended_for"].is_array() })
            .await;
        assert_eq!(status(&Order::new("new")).await, 201);
        assert_eq!(status(&Order::new("new").path("/long")).await, 409);

        let (path, token) = ("/v1/admin/cluster/end-quarantine", [("authorization", "Bearer ops")]);
        let body = r#"{"operation": "POST /long", "reason": "imported"}"#;
        let headers = [token[0], ("content-type", "application/json")];
        assert_eq!(
            send(cluster.api(0), Method::POST, path, &headers, body).await.unwrap().status,
            200
        );
        until("all of it ends", || async { quarantine().await["ended_at"].is_string() }).await;
        shards_leave_quarantine(&cluster).await;
        assert_eq!(status(&paid).await, 409);
        assert_eq!(upstream.executions("paid"), 1);
    });
}

/// The backup of a quarantined shard is complete only up to the backup that it came from.
async fn shards_leave_quarantine(cluster: &Cluster) {
    let status = get(cluster, "cluster").await;
    until("every shard has left the quarantine", || async {
        cluster.cli("cluster backup later --config 1.toml").await.unwrap();
        let report = cluster.cli("cluster restore later --config 1.toml --check --json").await;
        let report: Value = serde_json::from_str(&report.unwrap()).unwrap();
        report["known_until"].as_str() > status["quarantine"]["since"].as_str()
    })
    .await;
}

#[test]
fn metadata_leader_finishes_an_end_that_missed_shards() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &admin("ops", "operator"));
        let lost = Setup::single(rules.clone(), upstream.address).start().await;
        lost.cli("cluster backup backup --config 1.toml").await.unwrap();
        let mut cluster = Setup { nodes: 5, ..Setup::new(rules, upstream.address) }.start().await;
        let backup = lost.folder.path().join("backup");
        cluster
            .cli(&format!("cluster restore {} --config 1.toml", backup.display()))
            .await
            .unwrap();
        let status = get(&cluster, "cluster").await;
        // A leader that survived would keep the command in its log.
        let mut shards = status["shards"].as_array().unwrap().iter();
        let shard = shards.find(|it| it["leader"].as_u64() > Some(1)).unwrap();
        let mut replicas = shard["replicas"].as_array().unwrap().iter();
        let follower = replicas.find(|id| **id != 1 && **id != shard["leader"]).unwrap();
        let down = [&shard["leader"], follower].map(|id| id.as_u64().unwrap() as usize - 1);
        down.iter().for_each(|node| cluster.kill(*node));
        until("the end is recorded", || async {
            drop(cli(&cluster, "end-quarantine --force --reason imported").await);
            get(&cluster, "cluster").await["quarantine"]["ended_at"].is_string()
        })
        .await;
        down.iter().for_each(|node| cluster.start(*node, &[]));
        cluster.ready().await;
        for key in 0..20 {
            assert_eq!(
                Order::new(&format!("k{key}")).deliver(cluster.gateway(0)).await.status,
                201
            );
        }
        shards_leave_quarantine(&cluster).await;
    });
}

#[test]
fn deadline_of_lookups_is_shown_and_follows_the_policy() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = rules(lookup_api(upstream.clone()).await, "", "{key}", "");
        let (cluster, output) = restored([rules.clone(), rules.clone()], &upstream, &[]).await;
        assert!(output.contains("orders\n  new keys will be BLOCKED from"), "{output}");
        for (max_age, hours, blocked, text) in [
            ("2s", 0.0, 4.0, "orders\n  because the backup is older than its max_age"),
            ("12h", 12.0, 3.0, "orders\n  new keys will be BLOCKED from"),
            ("48h", 0.0, 3.0, "orders\n  this quarantine ends by itself"),
        ] {
            let changed =
                rules.replace("release_after", &format!("max_age = '{max_age}'\nrelease_after"));
            assert_eq!(cluster.apply(0, &changed, false).await.status, 200);
            until(text, || async {
                let left = metric(&cluster, "oncegate_quarantine_deadline_seconds").await;
                (left / 3600.0).round() == hours
                    && metric(&cluster, "oncegate_quarantine_blocked_operations").await == blocked
            })
            .await;
            let status = cli(&cluster, "status").await.unwrap();
            assert!(status.contains(text), "{status}");
        }
    });
}

#[test]
fn held_money_keys_outlast_the_quarantine_until_they_are_released() {
    run(async {
        let upstream = Upstream::start().await;
        let money = "[[operation]]\nname = 'orders'\nmatch = 'POST /orders'\nmoney = true\n\
                     references = ['/item']\n";
        let rules = policy(&["a", "b"], &(admin("ops", "operator") + money));
        let lost = Order::new("book").body(r#"{"item":"book"}"#);
        let (cluster, _) = restored([rules.clone(), rules], &upstream, &[&lost]).await;
        assert!(!cli(&cluster, "status").await.unwrap().contains("money"));

        // More than a page of other keys precedes the payments.
        let others = (0..110).map(|number| Order::new(&format!("n{number}")).path("/notes"));
        let payments =
            [("a", "book"), ("b", "lamp\\u001b"), ("b", "desk")].map(|(tenant, item)| {
                Order::new(&item[..4]).tenant(tenant).body(&format!(r#"{{"item":"{item}"}}"#))
            });
        for order in others.chain(payments) {
            assert_eq!(order.deliver(cluster.gateway(0)).await.code(), "outcome-indeterminate");
        }
        let status = cli(&cluster, "status").await.unwrap();
        assert!(status.contains("3 held money keys are waiting"), "{status}");

        // A mistyped operation is no all-clear, and a known one without records is not doubted.
        for (filters, warns) in
            [("--operation order", true), ("--operation orders --cause timeout", false)]
        {
            let output = std::process::Command::new(env!("CARGO_BIN_EXE_oncegate"))
                .args(format!("records list --api {} {filters}", cluster.api(0)).split(' '))
                .env("ONCEGATE_TOKEN", "ops")
                .output()
                .unwrap();
            assert_eq!(output.stdout, b"0 waiting\n", "{output:?}");
            let warning = String::from_utf8(output.stderr).unwrap();
            assert_eq!(warning.contains(r#"its operations are ["orders""#), warns, "{warning}");
        }

        let ended = cli(&cluster, "end-quarantine --force --reason x").await.unwrap();
        assert!(ended.contains("3 held money keys are waiting"), "{ended}");
        let payments = ["book", "desk", "lamp"];
        until("the other keys are free", async || held_keys(&cluster).await == payments).await;
        assert_eq!(lost.deliver(cluster.gateway(0)).await.code(), "outcome-indeterminate");
        assert_eq!(Order::new("new").deliver(cluster.gateway(0)).await.status, 201);

        let release = async |options: &str| {
            let api = cluster.api(0);
            cluster.cli(&format!("records release --api {api} --reason unpaid {options}")).await
        };
        assert!(release("--force").await.unwrap_err().contains("required"));
        let selection = "--cause quarantined --tenant b";
        assert!(release(selection).await.unwrap_err().contains("may still be executing"));
        let rehearsed = release(&format!("{selection} --force --dry-run")).await.unwrap();
        assert!(rehearsed.contains("2 would be released"), "{rehearsed}");
        assert_eq!(held_keys(&cluster).await, payments);

        release(&format!("{selection} --force")).await.unwrap();
        assert_eq!(held_keys(&cluster).await, ["book"]);
        let desk = Order::new("desk").tenant("b").body(r#"{"item":"desk"}"#);
        assert_eq!(settled(&cluster, &desk).await.status, 201);
        assert_eq!(upstream.executions("book"), 1);
    });
}
