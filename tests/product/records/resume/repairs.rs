//! Operators see a request's steps, and resume, pause or decide it.

use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;

use super::claims::{ANONYMOUS, call, claim_http, complete_http, marker, response};
use super::*;
use crate::access::encryption::{ENCRYPTION, on_disk, write_keys};
use crate::support::app::App;
use crate::support::console::{Admin, Scenario};
use crate::support::{fresh_key, tools};

const SHORT: &str = "lease = '3s'\nmax_execution = '3s'\nanswer_within = '3s'\n";
const CHARGE_KEY: &str = "key-of-the-charge";

/// An encrypting node, with the operators `ops` and `bob`.
pub(super) async fn start_at(upstream: std::net::SocketAddr, settings: &str) -> (Cluster, Admin) {
    let admins = [admin("bob", "operator"), admin("vic", "viewer"), admin("eve", "operator")];
    let policy = rules(&format!("{settings}\n{}tenants = ['b']\n", admins.concat()));
    let setup = Setup::single(policy + &super::policy(&["b"], ""), upstream);
    let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
    write_keys(&cluster, &["ab"]);
    cluster.start(0, &[]);
    cluster.ready().await;
    let ops = Admin("ops", cluster.api(0));
    ops.features_active().await;
    (cluster, ops)
}

pub(super) fn with_report(marker: &str, report: &Value) -> String {
    format!("{marker}; report=\"{}\"", URL_SAFE_NO_PAD.encode(report.to_string()))
}

/// The report of a request that has charged, and whose receipt is open.
pub(super) fn charged() -> Value {
    json!({ "finished": 1, "step": "receipt", "error": "Timeout", "steps": [
        { "name": "charge", "kind": "call", "state": "finished", "key": CHARGE_KEY },
        { "name": "receipt", "kind": "call_once", "state": "open", "start": "5d1c" }] })
}

/// Makes a worker's attempt that ends with `marker`. Returns its header, or else the error code.
pub(super) async fn attempt(cluster: &Cluster, key: &str, marker: &str) -> String {
    let named = json!({ "operation": "orders", "key": key });
    let claim = json!({ "attempt": fresh_key(), "payload": 1 });
    let grant = call(cluster, "", named.clone(), claim).await;
    if let Some(code) = grant["code"].as_str() {
        return code.to_owned();
    }
    let end =
        json!({ "fence": grant["fence"], "token": grant["token"], "journal": marker, "json": 1 });
    let ended = call(cluster, "/complete", named, end).await;
    assert!(ended["state"].is_string(), "{ended}");
    grant["journal"].as_str().unwrap().to_owned()
}

pub(super) async fn shown(ops: Admin, key: &str) -> Value {
    ops.get(&format!("record?tenant=a&operation=orders&key={key}")).await
}

pub(super) async fn records(cluster: &Cluster, command: &str) -> String {
    cluster.cli(&format!("records {command} --api {}", cluster.api(0))).await.unwrap()
}

/// Runs a command that changes the record of `key`. `FENCE` stands for its fence.
pub(super) async fn change(cluster: &Cluster, key: &str, command: &str) -> String {
    let record = shown(Admin("ops", cluster.api(0)), key).await;
    let command = command.replace("FENCE", &record["fence"].to_string());
    let id = record["record"].as_str().unwrap();
    records(cluster, &format!("{command} --record={id} --reason checked")).await
}

fn decision(record: &Value, fields: &Value) -> Value {
    let mut body = json!({ "record": record["record"], "fence": record["fence"], "reason": "asked",
        "step": "receipt", "start": "5d1c", "verdict": "happened" });
    body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    body
}

#[test]
fn queue_is_grouped_searched_paused_and_resumed() {
    run(async {
        let (cluster, ops) =
            start_at(Upstream::start().await.address, "references = ['/id']").await;
        for _ in 0..3 {
            attempt(&cluster, "k", &with_report("incomplete", &charged())).await;
        }
        let get = format!("records get --tenant a --operation orders --key k --api {}", ops.1);
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        let output = command.args(get.split(' ')).env("ONCEGATE_TOKEN", "ops").output().unwrap();
        let expected = [
            "attempts 1-3: incomplete  step receipt  error Timeout",
            "steps after attempt 3:",
            "    charge   finished  provider-key key-of-the-charge",
            "    receipt  open      start 5d1c",
        ];
        assert_eq!(Vec::from_iter(str::from_utf8(&output.stderr).unwrap().lines()), expected);
        assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap(), shown(ops, "k").await);
        change(&cluster, "k", "pause").await;
        assert_eq!(attempt(&cluster, "k", "complete").await, "outcome-indeterminate");
        attempt(&cluster, "old", BLOCKED).await;
        attempt(&cluster, "other", "blocked; step=\"save\"").await;

        let groups = records(&cluster, "list --by-step").await;
        let first = "2  operation orders  step receipt  partly-done 1  blocked 1  paused 1";
        assert!(groups.trim().starts_with(first) && groups.ends_with("3 unfinished\n"), "{groups}");
        assert_eq!(Admin("eve", ops.1).get("records/steps").await["groups"], json!([]));
        let search = format!("list {CHARGE_KEY}");
        assert!(records(&cluster, &search).await.contains("1 waiting"));

        let resume = "resume --all --step receipt --reason fixed";
        assert!(records(&cluster, &format!("{resume} --dry-run")).await.contains("2 would be"));
        assert_eq!(shown(ops, "k").await["progress"]["paused_by"], "ops");
        assert!(records(&cluster, resume).await.starts_with("2 resumed"));
        assert!(attempt(&cluster, "k", "complete").await.ends_with("; report; finished=1"));
        assert_eq!(attempt(&cluster, "other", "complete").await, "outcome-indeterminate");
        assert!(records(&cluster, &search).await.contains("1 found"));

        assert!(!on_disk(&cluster, CHARGE_KEY));
        let erase = format!("records erase --tenant a --reason asked --api {}", ops.1);
        assert!(cluster.cli(&erase).await.unwrap_err().starts_with("1 erased"));
        assert!(records(&cluster, &search).await.contains("0 found"));
    });
}

#[test]
fn bad_or_lagging_report_never_hides_a_finished_step() {
    run(async {
        let (cluster, ops) = start_at(Upstream::start().await.address, "").await;
        attempt(&cluster, "k", &with_report("incomplete", &charged())).await;
        let steps = shown(ops, "k").await["progress"]["steps"].clone();
        assert_eq!(steps[0]["provider_key"], CHARGE_KEY);
        let reports = [
            json!({ "finished": 0, "steps": [] }),
            json!({ "error": "OperationalError" }),
            json!({ "finished": 2, "steps": [], "message": "x".repeat(1500) }),
            json!({ "finished": 2, "steps": [{ "name": "a\"\n", "state": "open" }] }),
            json!([1]),
        ];
        let markers = reports.map(|it| with_report("incomplete", &it));
        for marker in markers.iter().map(String::as_str).chain(["incomplete; report=\"%", BLOCKED])
        {
            assert!(attempt(&cluster, "k", marker).await.ends_with("; finished=1"), "{marker}");
            assert_eq!(shown(ops, "k").await["progress"]["steps"], steps, "{marker}");
        }
    });
}

#[test]
fn release_leaves_a_partly_done_request_in_the_queue() {
    run(async {
        let (cluster, ops) = start_at(Upstream::start().await.address, "").await;
        let release = "resolve --fence FENCE --released --force";
        let nothing = with_report("incomplete", &json!({ "finished": 0, "steps": [] }));
        for (key, marker, state) in [
            ("charged", &*with_report(BLOCKED, &charged()), "indeterminate"),
            ("unreported", "incomplete", "indeterminate"),
            ("nothing", &*nothing, "released"),
        ] {
            attempt(&cluster, key, marker).await;
            let output = change(&cluster, key, release).await;
            assert_eq!(output.contains("stays in the queue"), state == "indeterminate");
            assert_eq!(shown(ops, key).await["state"], state);
        }
        change(&cluster, "charged", &format!("{release} --new-key")).await;
        assert!(records(&cluster, "list").await.ends_with("2 waiting\n"));
        attempt(&cluster, "charged", "complete").await;
        change(&cluster, "unreported", &format!("{release} --abandon")).await;
        assert_eq!(records(&cluster, "list").await, "0 waiting\n");
    });
}

#[test]
fn decision_is_checked_approved_and_audited() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = start_at(upstream.address, "second_approval = true").await;
        attempt(&cluster, "k", &with_report(BLOCKED, &charged())).await;
        let record = shown(ops, "k").await;
        let result = |text: &str| json!({ "result_json": text });
        for (admin, fields, status, text) in [
            ("vic", result("1"), 403, "read-only"),
            ("eve", result("1"), 403, "tenant"),
            ("ops", json!({}), 400, "result_json"),
            ("ops", result("{"), 400, "not JSON"),
            ("ops", result(&"1".repeat(2049)), 400, "2048"),
            ("ops", json!({ "verdict": "again" }), 400, "process_ended"),
            ("ops", json!({ "verdict": "again", "process_ended": true }), 409, "in flight"),
            ("ops", json!({ "verdict": "new_key", "process_ended": true }), 409, "no provider key"),
            ("ops", json!({ "result_json": "1", "step": "charge" }), 409, "no open step"),
            ("ops", json!({ "result_json": "1", "start": "other" }), 409, "no open step"),
            ("ops", json!({ "result_json": "1", "fence": 0 }), 409, "stale-fence"),
            ("ops", result("\"sent-as-81\""), 202, "pending_approval"),
            ("ops", result("\"sent-as-81\""), 202, "pending_approval"),
            ("bob", result("2"), 409, "awaits approval"),
            ("bob", result("\"sent-as-81\""), 200, "\"needs_retry\":true"),
            ("bob", result("\"sent-as-81\""), 409, "stale-fence"),
        ] {
            let mut body = decision(&record, &fields);
            body["approves"] = shown(ops, "k").await["pending_approval"]["id"].clone();
            let response = Admin(admin, ops.1).post("records/decide", &body).await;
            assert!(response.status == status && response.text().contains(text), "{response:?}");
        }
        for (admin, route) in [("vic", "pause"), ("vic", "resume"), ("eve", "pause")] {
            let body = json!({ "record": record["record"], "reason": "r" });
            assert_eq!(
                Admin(admin, ops.1).post(&format!("records/{route}"), &body).await.status,
                403
            );
        }
        let entry = &ops.get("audit?action=record.decide&by=bob").await["entries"][0];
        let details = json!({ "step": "receipt", "start": "5d1c", "verdict": "happened",
            "fence": record["fence"], "requested_by": "ops" });
        assert_eq!(entry["details"], details);
        assert!(!on_disk(&cluster, "sent-as-81"));
    });
}

#[test]
fn transaction_that_died_in_its_hook_cannot_run_again() {
    run(async {
        let (cluster, ops) = start_at(Upstream::start().await.address, "").await;
        let step = json!({ "name": "receipt", "kind": "transaction", "state": "open",
            "start": "5d1c" });
        let report = json!({ "step": "receipt", "reason": "unrepeatable", "steps": [step] });
        attempt(&cluster, "k", &with_report(BLOCKED, &report)).await;
        let record = shown(ops, "k").await;
        assert!(record["next"]["advice"].as_str().unwrap().contains("has committed"), "{record}");

        let again = decision(&record, &json!({ "verdict": "again", "process_ended": true }));
        assert!(ops.post("records/decide", &again).await.text().contains("repeat its writes"));
        let happened = decision(&record, &json!({ "result_json": "null" }));
        assert_eq!(ops.post("records/decide", &happened).await.status, 200);
    });
}

#[test]
fn decision_travels_until_a_handler_reports_on_it() {
    run(async {
        let (mut cluster, ops) = start_at(Upstream::start().await.address, "").await;
        attempt(&cluster, "k", &with_report(BLOCKED, &charged())).await;
        let decide = "decide --fence FENCE --step receipt --start 5d1c --happened {\"id\":7}";
        change(&cluster, "k", decide).await;
        cluster.kill(0);
        cluster.start(0, &[]);
        cluster.ready().await;
        let public = record(&cluster, "k").await.to_string();
        assert!(!public.contains("5d1c") && !public.contains(CHARGE_KEY), "{public}");

        let expected = "; provider=0; required; database=\"a\"; entry=always; open=\"receipt\"; \
            stores; report; finished=1; decision=happened; step=\"receipt\"; \
            start=\"5d1c\"; result=\"eyJpZCI6N30\"; remembered=86400";
        for (marker, status) in [
            (BLOCKED.to_owned(), "library_too_old"),
            (with_report("incomplete", &json!({})), "pending"),
            (with_report("incomplete", &json!({ "decision": "applied" })), "applied"),
        ] {
            let header = attempt(&cluster, "k", &marker).await;
            assert!(header.ends_with(expected), "{header}");
            assert_eq!(shown(ops, "k").await["progress"]["decision"]["status"], status);
            change(&cluster, "k", "resume").await;
        }
        assert!(
            attempt(&cluster, "k", "complete")
                .await
                .ends_with("entry=always; open=\"receipt\"; stores; report; finished=1")
        );
    });
}

#[test]
fn client_neither_sees_a_report_nor_sends_a_decision() {
    run(async {
        let upstream = Upstream::start().await;
        let (cluster, ops) = start_at(upstream.address, ANONYMOUS).await;
        let blocked: &str = with_report(BLOCKED, &charged()).leak();
        script(&upstream, vec![(500, blocked)].leak());
        let own = "\"k\"; since=1; decision=new_key; step=\"receipt\"; start=\"5d1c\"";
        let own = [(JOURNAL, own), ("idempotency-grant", "other")];
        let headers = [&own[..], &[("idempotency-key", "gateway")]].concat();
        let post = async || send(cluster.gateway(0), Method::POST, "/orders", &headers, "").await;
        let refused = post().await.unwrap();
        assert_eq!((&*refused.code(), refused.header(JOURNAL)), ("outcome-indeterminate", None));

        let grant = claim_http(&cluster, "middleware", &own).await;
        let ended = complete_http(&cluster, &grant, response(500, Some(blocked))).await;
        assert_eq!(marker(&ended["response"]), Some(BLOCKED));

        for key in ["gateway", "middleware"] {
            let body = decision(&shown(ops, key).await, &json!({ "result_json": "null" }));
            assert_eq!(ops.post("records/decide", &body).await.status, 200);
        }
        post().await.unwrap();
        let grants = [grant, claim_http(&cluster, "middleware", &own).await];
        let granted = grants.map(|it| it["journal"].to_string()).to_vec();
        for sent in [journals(&upstream, "gateway"), granted] {
            assert!(!sent[0].contains("decision") && sent[1].contains("=happened"), "{sent:?}");
        }
    });
}

#[test]
#[ignore = "needs Chromium, Node.js, Playwright and FastAPI"]
fn console_repairs_the_steps_of_a_python_handler() {
    run(async {
        let (scenario, folder) = (Scenario::find("steps.cjs"), tempfile::tempdir().unwrap());
        let app = App::start(|address| {
            let mut command = Command::new(tools::python("sdk"));
            command.env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("sdk/python/src"));
            command.current_dir(&folder).arg(tools::app("console").join("shop.py"));
            command.args([address.ip().to_string(), address.port().to_string()]);
            command
        });
        let app = app.await;
        let settings = format!("{SHORT}resume_for = '1h'\nsecond_approval = true");
        let (cluster, _) = start_at(app.address, &settings).await;
        scenario.run(&[cluster.api(0), cluster.gateway(0), app.address]).await;
    });
}
