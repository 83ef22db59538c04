//! Wall clocks that are wrong on a majority of the nodes, under libfaketime.

mod lag;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Method, Response};
use serde_json::{Value, json};

use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, claims, send};
use crate::support::policy::{SHORT_LEASES, admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

/// Twice the default retention.
const TWO_DAYS: i64 = 2 * 86_400;

/// A cluster whose nodes read their clock offsets from files.
struct Skewed {
    cluster: Cluster,
    upstream: Upstream,
    library: PathBuf,
    /// Completed requests, none of which may execute again.
    paid: Vec<Order>,
}

impl Skewed {
    async fn start(nodes: usize, offset: i64) -> Self {
        let directories = ["x86_64-linux-gnu", "aarch64-linux-gnu", "."];
        let paths = directories.map(|it| format!("/usr/lib/{it}/faketime/libfaketimeMT.so.1"));
        let library = paths.into_iter().map(PathBuf::from).find(|path| path.exists());
        let library = library.expect("libfaketime is not installed");
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &[SHORT_LEASES, &admin("ops", "operator")].concat());
        let cluster = Setup { nodes, ..Setup::new(policy, upstream.address) }.prepare();
        let mut skewed = Self { cluster, upstream, library, paid: Vec::new() };
        skewed.launch(offset).await;
        skewed.pay().await;
        skewed
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.folder.path().join(name)
    }

    fn set_clocks(&self, nodes: std::ops::Range<usize>, offset: i64) {
        for node in nodes {
            fs::write(self.file("offset"), format!("{offset:+}\n")).unwrap();
            fs::rename(self.file("offset"), self.file(&format!("{}.clock", node + 1))).unwrap();
        }
    }

    async fn launch(&mut self, offset: i64) {
        self.set_clocks(0..self.cluster.nodes.len(), offset);
        self.spawn(0..self.cluster.nodes.len());
        self.cluster.ready().await;
    }

    fn spawn(&mut self, nodes: std::ops::Range<usize>) {
        for id in nodes.map(|node| node + 1) {
            let log = self.file(&format!("{id}.log"));
            let log = File::options().create(true).append(true).open(log).unwrap();
            let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
            command.args(["serve", "--policy=policy.toml", &format!("--config={id}.toml")]);
            command.env("LD_PRELOAD", &self.library).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command.env("FAKETIME_TIMESTAMP_FILE", self.file(&format!("{id}.clock")));
            command.env("FAKETIME_CACHE_DURATION", "1");
            command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
            self.cluster.start_command(id - 1, &mut command);
        }
    }

    /// Kills every node once it has saved its cluster time.
    async fn kill(&mut self) {
        for node in 0..self.cluster.nodes.len() {
            let saved = self.file(&format!("data/{}/clock", node + 1));
            until("cluster time is saved", || async { saved.exists() }).await;
            self.cluster.kill(node);
        }
    }

    async fn pay(&mut self) {
        for _ in 0..20 {
            let order = Order::new(&fresh_key());
            let response = order.deliver(self.cluster.gateway(0)).await;
            assert_eq!(response.status, 201, "{response:?}");
            self.paid.push(order);
        }
    }

    async fn expect_replays(&self) {
        for (node, order) in self.paid.iter().enumerate() {
            let response = order.deliver(self.cluster.gateway(node)).await;
            assert!(response.is_replay(), "{response:?}");
        }
        assert_eq!(self.upstream.ledger().len(), self.paid.len());
    }

    async fn get(&self, path: &str) -> crate::support::http::HttpResponse {
        let headers = [("authorization", "Bearer ops")];
        send(self.cluster.api(0), Method::GET, path, &headers, "").await.unwrap()
    }

    /// Waits until the status reports this step, or none and a trusted clock for 0.
    async fn expect_step(&self, seconds: i64) {
        until(&format!("the status shows a step of {seconds} s"), || async {
            let clock = &self.get("/v1/admin/cluster").await.json()["clock"];
            let step = clock["step"]["step_ms"].as_i64().unwrap_or(0) / 1000;
            (step - seconds).abs() <= 5 && clock["trusted"] == (seconds == 0)
        })
        .await;
    }

    /// Claims a key for a worker that never reports.
    async fn abandon(&self) -> String {
        let key = fresh_key();
        let body = json!({ "operation": "jobs", "key": key, "attempt": "1", "payload": 1 });
        until("the claim is granted", || async {
            let response = claims(self.cluster.api(0), "a", "/v1/claims", &body).await.unwrap();
            response.status == 201
        })
        .await;
        key
    }

    async fn expect_in_queue(&self, key: &str) {
        until("the key is indeterminate", || async {
            self.get("/v1/admin/records").await.text().contains(key)
        })
        .await;
    }

    /// Takes a backup, and checks that it is complete up to about the true time.
    #[allow(clippy::disallowed_methods, reason = "compares a reported time with the wall clock")]
    async fn expect_true_backup(&self) {
        self.cluster.cli("cluster backup backup --config 1.toml").await.unwrap();
        let check = "cluster restore backup --check --config 1.toml --json";
        let report: Value = serde_json::from_str(&self.cluster.cli(check).await.unwrap()).unwrap();
        let known_until = humantime::parse_rfc3339(report["known_until"].as_str().unwrap());
        let age = (SystemTime::UNIX_EPOCH.elapsed().unwrap())
            .checked_sub(known_until.unwrap().duration_since(SystemTime::UNIX_EPOCH).unwrap());
        assert!(age.is_some_and(|age| age < Duration::from_secs(120)), "{report}");
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn step_on_a_majority_executes_nothing_again_and_heals() {
    run(async {
        let mut nodes = Skewed::start(3, 0).await;
        let gateway = Gateway::start(&nodes.cluster, &nodes.upstream, "gateway").await;
        nodes.set_clocks(0..2, TWO_DAYS);
        nodes.expect_step(TWO_DAYS).await;
        nodes.expect_replays().await;
        assert!(nodes.paid[0].deliver(gateway.listen).await.is_replay());
        nodes.pay().await;
        nodes.expect_in_queue(&nodes.abandon().await).await;
        nodes.expect_true_backup().await;
        let status = format!("cluster status --api {}", gateway.api);
        let status = nodes.cluster.cli(&status).await.unwrap();
        assert!(status.contains("clock NOT trusted") && status.contains("2days ahead"), "{status}");
        let metrics = nodes.get("/metrics").await.text();
        assert!(metrics.contains("oncegate_clock_step_seconds{node=\"1\"} 17"), "{metrics}");

        nodes.set_clocks(0..2, 0);
        nodes.expect_step(0).await;
        nodes.expect_replays().await;
        nodes.expect_in_queue(&nodes.abandon().await).await;

        nodes.set_clocks(0..3, TWO_DAYS);
        nodes.expect_step(TWO_DAYS).await;
        let accept = format!("cluster accept-clock --reason real --api {}", gateway.api);
        until("the step is accepted", || async { nodes.cluster.cli(&accept).await.is_ok() }).await;
        nodes.expect_step(0).await;
        nodes.expect_replays().await;
        assert!(nodes.cluster.cli(&accept).await.unwrap().contains("already agrees"));
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn restart_with_wrong_clocks_executes_nothing_again() {
    run(async {
        for count in [1, 3] {
            let mut nodes = Skewed::start(count, 0).await;
            nodes.kill().await;
            nodes.launch(TWO_DAYS).await;
            nodes.expect_step(TWO_DAYS).await;
            nodes.expect_replays().await;
            nodes.set_clocks(0..count, 0);
            nodes.expect_step(0).await;

            // Without the file, the nodes have only their wall clocks to go by.
            nodes.kill().await;
            for id in 1..=count {
                fs::write(nodes.file(&format!("data/{id}/clock")), "damaged").unwrap();
            }
            nodes.launch(TWO_DAYS).await;
            nodes.expect_replays().await;
        }
    });
}

/// Serves `/orders` like a library whose database is `offset` seconds ahead, and has no journal.
fn keep_journals(upstream: &Upstream, offset: i64) {
    upstream.on("/orders", move |_, request| {
        let header = request.headers["idempotency-journal"].to_str().unwrap();
        let number = |name| -> i64 {
            header.split("; ").find_map(|part| part.strip_prefix(name)).unwrap().parse().unwrap()
        };
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64 + offset;
        let (status, marker) = if now < number("since=") / 1000 + number("retention=") {
            (201, "complete".to_owned())
        } else {
            let report = URL_SAFE_NO_PAD.encode(r#"{"reason":"pruned"}"#);
            (500, format!("blocked; report=\"{report}\""))
        };
        let response = Response::builder().status(status).header("idempotency-journal", marker);
        response.body(whole("{}")).unwrap()
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn new_payment_is_served_after_an_outage_that_outlasts_its_retention() {
    run(async {
        let mut nodes = Skewed::start(1, 0).await;
        let rules = fs::read_to_string(nodes.file("policy.toml")).unwrap()
            + "[[operation]]\nmatch = 'POST /orders'\non_unknown = 'resume'\njournal = 'always'\n";
        assert_eq!(nodes.cluster.apply(0, &rules, false).await.status, 200);
        fs::write(nodes.file("policy.toml"), rules).unwrap();
        keep_journals(&nodes.upstream, TWO_DAYS);

        // Only the database's clock is ahead so far.
        until("the operation resumes", || async {
            nodes.get("/metrics").await.text().contains("oncegate_journal_responses_total")
        })
        .await;
        let blocked = Order::new("blocked");
        assert_eq!(blocked.deliver(nodes.cluster.gateway(0)).await.code(), "outcome-indeterminate");
        let record = nodes.get("/v1/admin/records?key=blocked").await.text();
        assert!(record.contains("No attempt has begun it"), "{record}");

        nodes.kill().await;
        nodes.launch(TWO_DAYS).await;
        nodes.expect_step(TWO_DAYS).await;
        assert_eq!(Order::new("new").deliver(nodes.cluster.gateway(0)).await.status, 201);
        assert_eq!(blocked.deliver(nodes.cluster.gateway(0)).await.status, 201);
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn directory_with_a_future_shard_time_is_repaired() {
    run(async {
        let mut nodes = Skewed::start(1, TWO_DAYS).await;
        let (crashed, claimed) = (nodes.abandon().await, Instant::now());
        nodes.kill().await;
        // Earlier releases have no such file.
        fs::remove_file(nodes.file("data/1/clock")).unwrap();
        nodes.launch(0).await;
        nodes.expect_in_queue(&crashed).await;
        assert!(claimed.elapsed() > Duration::from_secs(1), "the lease ended early");
        nodes.expect_step(0).await;
        nodes.expect_replays().await;
        nodes.expect_in_queue(&nodes.abandon().await).await;
        nodes.expect_true_backup().await;
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn restore_under_a_wrong_clock_keeps_every_outcome() {
    run(async {
        let mut nodes = Skewed::start(1, 0).await;
        nodes.expect_true_backup().await;
        nodes.kill().await;
        fs::remove_dir_all(nodes.file("data")).unwrap();
        nodes.launch(TWO_DAYS).await;
        nodes.cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        let api = nodes.cluster.api(0);
        let end = format!("cluster end-quarantine --force --reason test --api {api}");
        nodes.cluster.cli(&end).await.unwrap();
        nodes.expect_replays().await;
    });
}

#[test]
#[ignore = "needs libfaketime"]
#[allow(clippy::disallowed_methods, reason = "states a date by the wall clock")]
fn restore_under_a_later_clock_keeps_an_import_unless_its_stated_end_has_passed() {
    run(async {
        let mut nodes = Skewed::start(1, 0).await;
        let ops = Admin("ops", nodes.cluster.api(0));
        let import = async |key: &str, expires_at: Option<&Value>| {
            let line = json!({
                "tenant": "a", "operation": "POST /orders", "key": key, "any_request": true,
                "response": { "status": 201, "json": "imported" }, "expires_at": expires_at,
            });
            assert_eq!(ops.post("records/import", &line).await.json()["state"], "completed");
        };
        let undated = [0; 8].map(|_| fresh_key());
        for key in &undated {
            import(key, None).await;
        }
        let from_now =
            |seconds| json!(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + seconds);
        import("dated", Some(&from_now(3600))).await;
        // Earlier releases gave an undated import such an end.
        import("just-short", Some(&from_now(24 * 3600))).await;

        nodes.expect_true_backup().await;
        nodes.kill().await;
        fs::remove_dir_all(nodes.file("data")).unwrap();
        nodes.launch(TWO_DAYS).await;
        nodes.cluster.cli("cluster restore backup --config 1.toml").await.unwrap();

        let gateway = nodes.cluster.gateway(0);
        for key in &undated {
            assert_eq!(Order::new(key).deliver(gateway).await.json(), "imported");
        }
        assert!(Order::new("just-short").deliver(gateway).await.is_replay());
        assert!(!Order::new("dated").deliver(gateway).await.is_replay());
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn miss_releases_nothing_once_the_wall_clock_has_passed_max_age() {
    run(async {
        let mut nodes = Skewed::start(1, 0).await;
        nodes.expect_true_backup().await;
        let paid = Order::new("paid");
        assert_eq!(paid.deliver(nodes.cluster.gateway(0)).await.status, 201);
        nodes.kill().await;
        let forgetful = crate::recovery::quarantine::lookup_api(Upstream::start().await).await;
        let rules = fs::read_to_string(nodes.file("policy.toml")).unwrap()
            + &format!(
                "[[operation]]\nmatch = 'POST /orders'\n[operation.reconcile]\n\
                 url = 'http://{forgetful}/{{key}}'\nfound.'/state' = 'paid'\n\
                 not_found.'/state' = 'none'\nrelease_after = '1s'\nresponse.status = 201\n"
            );
        fs::remove_dir_all(nodes.file("data")).unwrap();
        nodes.launch(0).await;
        nodes.cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
        let listed = rules.split_once("[operation.reconcile]").unwrap().0;
        assert_eq!(nodes.cluster.apply(0, listed, false).await.status, 200);
        assert_eq!(paid.deliver(nodes.cluster.gateway(0)).await.status, 409);
        nodes.kill().await;
        nodes.launch(TWO_DAYS).await;
        nodes.expect_step(TWO_DAYS).await;
        assert_eq!(nodes.cluster.apply(0, &rules, false).await.status, 200);
        until("the miss is unproven", || async {
            assert_eq!(paid.deliver(nodes.cluster.gateway(0)).await.status, 409);
            nodes.get("/v1/admin/records?key=paid").await.text().contains("unproven")
        })
        .await;
        assert_eq!(nodes.upstream.executions("paid"), 1);
        let status = nodes.get("/v1/admin/cluster").await.json();
        assert_eq!(status["quarantine"]["operations"][0]["decided_by"], "operator");
    });
}
