//! `oncegate verify` against handlers without a journal. `sdk/tests` covers those with one.

mod declarations;
mod denials;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use futures_util::future::join_all;
use http::StatusCode;
use http::request::Parts;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::signer::Key;
use crate::support::{run, until};

const AUTH: &str = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n";
const PAY: &str = "[[operation]]\nmatch = 'POST /pay'\n";
const RESUME: &str = "on_unknown = 'resume'\njournal = 'always'";
const TAKEOVER: &str = "on_unknown = 'takeover'\ndownstream = [{ idempotent = true }]\n";
const CUT_BEFORE: &str = "connection cut before the handler";
const CUT_AFTER: &str = "connection cut after the handler";
const WAITS: &str = "would wait for an operator";

/// An API that appends each payment to the file `effects`. Words in the request select its manner.
struct Shop {
    folder: TempDir,
    address: std::net::SocketAddr,
}

async fn handle(State(file): State<PathBuf>, head: Parts, body: String) -> (StatusCode, String) {
    let effects = fs::read_to_string(&file).unwrap();
    if head.method == "GET" {
        let found = effects.contains(head.uri.query().unwrap_or_default());
        return (StatusCode::OK, json!({ "paid": found }).to_string());
    }
    let line = format!("{} {:?} {body}\n", head.uri, head.headers);
    let key = head.headers.get("idempotency-key").map_or("", |it| it.to_str().unwrap());
    let append = move || {
        let mut file = fs::OpenOptions::new().append(true).open(file).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    };
    if body.contains("signed") && head.headers["signature"] != body {
        return (StatusCode::UNAUTHORIZED, String::new());
    } else if let Some(status) = head.headers.get("refuse-with")
        && !format!("{:?}", head.headers).contains("valid-secret")
    {
        return (StatusCode::from_bytes(status.as_bytes()).unwrap(), String::new());
    } else if body.contains("unique") && effects.contains(&body) {
        return (StatusCode::CONFLICT, "the order exists".into());
    } else if body.contains("declined") {
        if body.contains("too late") {
            append();
        }
        return (StatusCode::PAYMENT_REQUIRED, String::new());
    } else if body.contains("later") {
        tokio::spawn(async {
            tokio::time::sleep(Duration::from_millis(400)).await;
            append();
        });
    } else if !(body.contains("deduplicated") && effects.contains(key)) {
        append();
    }
    (StatusCode::CREATED, json!({ "paid": true }).to_string())
}

/// Stands for a journal's library, and sends the marker that the header `Mark` asks for.
async fn marked(file: State<PathBuf>, head: Parts, body: String) -> impl IntoResponse {
    let marker = head.headers.get("mark").map(|it| [("idempotency-journal", it.clone())]);
    (marker, handle(file, head, body).await)
}

impl Shop {
    async fn start(policy: &[&str]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let shop =
            Self { folder: TempDir::new().unwrap(), address: listener.local_addr().unwrap() };
        let policy = policy.concat().replace("ADDRESS", &shop.address.to_string());
        fs::write(shop.file("policy.toml"), policy).unwrap();
        fs::write(shop.file("effects"), "").unwrap();
        fs::create_dir(shop.file("tmp")).unwrap();
        let app = Router::new().fallback(marked).with_state(shop.file("effects"));
        tokio::spawn(async { axum::serve(listener, app).await });
        shop
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn effects(&self) -> String {
        fs::read_to_string(self.file("effects")).unwrap()
    }

    fn oncegate(&self, words: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.args(words.split(' ')).current_dir(&self.folder).env("TMPDIR", self.file("tmp"));
        command
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.oncegate("verify policy.toml POST /pay --accept-effects --json");
        command.arg(format!("--upstream=http://{}", self.address)).args(arguments);
        let defaults = [
            ["-H", "Authorization: Bearer a"],
            ["--count", "grep -c . effects"],
            ["--body", r#"{"order":"{id}"}"#],
        ];
        command.args(defaults.iter().filter(|it| !arguments.contains(&it[0])).flatten());
        command
    }

    async fn verify(&self, arguments: &[&str]) -> Report {
        let mut command = self.command(arguments);
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        Report::of(&output, &self.file("tmp"))
    }
}

struct Report(Value);

impl Report {
    fn of(output: &Output, temporary: &Path) -> Self {
        let report: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(output.status.code(), Some(i32::from(report["passed"] != true)), "{output:?}");
        assert!(!String::from_utf8_lossy(&output.stderr).contains("panicked"), "{output:?}");
        assert_eq!(fs::read_dir(temporary).unwrap().count(), 0);
        Self(report)
    }

    #[track_caller]
    fn passed(&self, passed: bool) -> &Self {
        assert!(self.0["passed"] == passed && self.0["error"].is_null(), "{:#}", self.0);
        self
    }

    #[track_caller]
    fn has(&self, name: &str, verdict: &str, advice: &str) -> &Self {
        let found = self.0["scenarios"].as_array().unwrap().iter().any(|it| {
            let given = it["advice"].as_str().unwrap_or_default();
            it["name"] == name && it["verdict"] == verdict && given.contains(advice)
        });
        assert!(found, "{name}: {:#}", self.0);
        self
    }

    #[track_caller]
    fn stopped(&self, error: &str) {
        let given = self.0["error"].as_str().unwrap_or_default();
        assert!(self.0["passed"] == false && given.contains(error), "{:#}", self.0);
    }
}

#[test]
fn api_that_is_still_starting_is_awaited() {
    run(async {
        let address = crate::support::cluster::Node::reserve().api;
        let shop = Shop { address, ..Shop::start(&[AUTH, PAY]).await };
        shop.verify(&["--timeout", "1s"]).await.stopped("cannot connect to --upstream");
        let app = Router::new().fallback(handle).with_state(shop.file("effects"));
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(2)).await;
            axum::serve(TcpListener::bind(address).await.unwrap(), app).await
        });
        shop.verify(&[]).await.passed(true);
    });
}

#[test]
fn plain_handler_passes_wherever_its_key_is() {
    let hook =
        "profile = 'webhook'\nstore.500 = 'unknown'\ntenant = 'hooks'\nnatural_key = ['/id']";
    let service = "service = 'b'\nlease = '1m'\n[[service]]\nname = 'b'\nhosts = ['b.test']\n\
        [encryption]\nrequired_key = '2f8faa878e9b5f3d'\ndigest_key = '2f8faa878e9b5f3d'";
    let cases: [(&str, &[&str], &str); 6] = [
        ("profile = 'draft-07'\nretention = '1d'\nkey_max = 20\nwait = '5s'", &[], "key\": \"\\\""),
        ("key_from = ['/meta/key']", &[], r#"{"meta":{"key":""#),
        ("key_from = ['/k', 'form:k']", &["--body", "k=fixed&a=1"], " a=1&k="),
        ("key_from = ['query:k']", &["--count", "echo -$(wc -l <effects).50"], "/pay?k="),
        (
            hook,
            &["--body", r#"{"id":"a","signed":1}"#, "--prepare", "echo Signature: $(cat)"],
            "id",
        ),
        (service, &["-H", "Authorization: a", "-H", "Host: b.test"], "b.test"),
    ];
    run(async {
        join_all(cases.map(|(settings, arguments, sent)| async move {
            let shop = Shop::start(&[AUTH, PAY, settings]).await;
            let report = shop.verify(arguments).await;
            for name in ["retry", "concurrent duplicates", "lost response", "respelled path"] {
                report.passed(true).has(name, "ran once", "");
            }
            for name in [CUT_BEFORE, CUT_AFTER, "gateway dies"] {
                report.has(name, WAITS, "journal");
            }
            // This API accepts a damaged credential too, which a webhook is not sent.
            let expected = if settings == hook { 8 } else { 9 };
            let effects = shop.effects();
            assert_eq!(
                effects.lines().filter(|it| it.contains(sent)).count(),
                expected,
                "{effects}"
            );
            assert!(!effects.contains("verify"), "{effects}");
        }))
        .await;
    });
}

#[test]
fn takeover_passes_only_if_the_handler_deduplicates() {
    run(async {
        let shop = Shop::start(&[AUTH, PAY, TAKEOVER]).await;
        let report = shop.verify(&["--body", "deduplicated"]).await;
        report.passed(true).has(CUT_AFTER, "ran once", "").has("gateway dies", "ran once", "");
        report.has("refreshed credential", "not checked", "");
        let report = shop.verify(&["--body", "later", "--settle", "1s"]).await;
        report.passed(false).has("retry", "ran once", "").has(CUT_BEFORE, "ran once", "");
        report.has(CUT_AFTER, "ran twice", "deduplicate").has("gateway dies", "ran twice", "");
    });
}

#[test]
fn expected_refusal_must_happen_and_leave_no_effect() {
    let verify = |body: &'static str| async move {
        let shop = Shop::start(&[AUTH, PAY, TAKEOVER]).await;
        shop.verify(&["--expect-refusal", "--body", body]).await
    };
    run(async {
        let reports = join_all(["declined", "declined too late", "paid"].map(verify)).await;
        for name in ["retry", CUT_BEFORE, CUT_AFTER, "gateway dies"] {
            reports[0].passed(true).has(name, "refused", "");
        }
        reports[1].passed(false).has("clean request", "lost an effect", "Undo it");
        reports[2].passed(false).has("clean request", "reached the handler", "it was served");

        let shop = Shop::start(&[AUTH, PAY]).await;
        shop.verify(&["--body", "declined"]).await.stopped("add --expect-refusal");
    });
}

#[test]
fn declared_journal_needs_a_recent_library() {
    let verify = |(marker, advice): (&'static str, &'static str)| async move {
        let shop = Shop::start(&[AUTH, PAY, RESUME]).await;
        let mark = format!("Mark: {marker}");
        let report = shop.verify(&["-H", "Authorization: a", "-H", &mark]).await;
        report.passed(false).has("clean request", "not checked", advice);
    };
    run(async {
        let cases = [
            ("none", "keeps no journal"),
            ("not-begun", "succeeded without one"),
            ("complete", "does not name the journal's database"),
        ];
        join_all(cases.map(verify)).await;
    });
}

#[test]
fn refreshed_token_and_unlisted_route_are_reported() {
    run(async {
        let shop = Shop::start(&[&AUTH.replace("rotating", "mixed")]).await;
        let others = ["--refreshed=Authorization: a2", "--second-caller=Authorization: b"];
        let report = shop.verify(&others).await;
        report.passed(false).has("refreshed credential", "ran twice", "rotating");
        report.has("second caller", "ran once", "").has("respelled path", "ran twice", "operation");
        let report = shop.verify(&[others[1], "--body", "deduplicated"]).await;
        report.has("second caller", "lost an effect", "scoped");

        let safe = Shop::start(&[AUTH, PAY]).await;
        safe.verify(&others).await.passed(true).has("refreshed credential", "ran once", "");
        for words in ["config check policy.toml", "policy explain policy.toml POST /pay"] {
            let warns = |shop: &Shop| {
                let output = shop.oncegate(words).arg("--json").output().unwrap();
                String::from_utf8_lossy(&output.stdout).contains("refreshed token")
            };
            assert!(warns(&shop) && !warns(&safe), "{words}");
        }
    });
}

#[test]
fn jwt_users_lose_no_request_with_or_without_keys_of_their_own() {
    let auth = "[auth.jwt]\nissuer = 'i'\naudience = 'a'\njwks_file = 'jwks.json'\ntenant = 't'\n";
    let key = Key::ec();
    let [first, refreshed, other] = [("ann", 1), ("ann", 2), ("bob", 3)].map(|(user, n)| {
        let claims = json!({"iss": "i", "aud": "a", "sub": user, "exp": 4_102_444_800_u64 + n});
        format!("Authorization: Bearer {}", key.sign(Some("k"), &claims))
    });
    run(async {
        for isolate in ["", "isolate = 'credential'"] {
            let shop = Shop::start(&[auth, PAY, isolate]).await;
            fs::write(shop.file("jwks.json"), json!({"keys": [key.jwk("k")]}).to_string()).unwrap();
            let arguments = ["-H", &first, "--refreshed", &refreshed, "--second-caller", &other];
            let report = shop.verify(&arguments).await;
            report.passed(true).has("refreshed credential", "ran once", "");
            report.has("second caller", "ran once", "");
            shop.verify(&[]).await.stopped("unauthenticated");
        }
    });
}

#[test]
fn lookup_must_find_exactly_the_requests_that_ran() {
    let verify = |target: &'static str| async move {
        let lookup = format!(
            "forward.key = 'derived'\n[operation.reconcile]\nurl = 'http://ADDRESS/{target}'\n\
             found = {{ '/paid' = true }}\nnot_found = {{ '/paid' = false }}\nrelease_after = '10m'"
        );
        Shop::start(&[AUTH, PAY, &lookup]).await.verify(&[]).await
    };
    run(async {
        let targets = ["?{upstream_key}", "?other{upstream_key}", "{upstream_key}"];
        let reports = join_all(targets.map(verify)).await;
        let (before, after) = ("lookup before the request ran", "lookup after the request ran");
        for name in [before, after, CUT_BEFORE, CUT_AFTER, "gateway dies"] {
            reports[0].passed(true).has(name, "ran once", "");
        }
        for name in [after, CUT_AFTER] {
            reports[1].passed(false).has(name, "ran twice", "does not find");
        }
        for name in [before, CUT_BEFORE] {
            reports[2].passed(false).has(name, "lost an effect", "never ran");
        }
    });
}

#[test]
fn what_cannot_be_measured_is_an_error() {
    let cases: [(&str, &[&str], &str); 7] = [
        ("", &["--count", "echo 7"], "a clean request moved no count"),
        ("", &["--body", "unique"], "Put {id}"),
        ("", &["--count", "echo 0; echo no such table >&2; exit 1"], "no such table"),
        ("", &["--count", "echo 1 2"], "not one number"),
        ("", &["--count", "sleep 100", "--timeout", "1s"], "did not end within 1s"),
        ("", &["--count", "echo >>noise; wc -l noise"], "no request was running"),
        ("mode = 'shadow'", &[], "shadow mode"),
    ];
    run(async {
        join_all(cases.map(|(settings, arguments, error)| async move {
            Shop::start(&[AUTH, PAY, settings]).await.verify(arguments).await.stopped(error);
        }))
        .await;
        let shop = Shop::start(&[AUTH, PAY]).await;
        let words =
            format!("verify policy.toml POST /pay --count : --upstream http://{}", shop.address);
        assert_eq!(shop.oncegate(&words).output().unwrap().status.code(), Some(2));
        assert_eq!(shop.effects(), "");
    });
}

#[test]
fn run_needs_a_command_that_serves_a_free_port() {
    run(async {
        let shop = Shop::start(&[AUTH, PAY]).await;
        shop.verify(&["--run", "touch started"]).await.stopped("already listens");
        assert!(!shop.file("started").exists());

        let shop = Shop { address: crate::support::cluster::Node::reserve().api, ..shop };
        let command = "echo variable=$ONCEGATE_VERIFY >&2; exit 3";
        shop.verify(&["--run", command]).await.stopped("(exit status: 3)\nvariable=1");
        shop.verify(&["--run", "sleep 100", "--timeout", "1s"]).await.stopped("did not listen");
    });
}

#[test]
fn invalid_provider_is_refused_without_showing_its_url() {
    run(async {
        let shop = Shop::start(&[AUTH, PAY]).await;
        let address = shop.address;
        for (value, problem) in [
            (format!("http://{address}/secret"), "must be PORT=URL"),
            (format!("0=http://{address}/secret"), "must be PORT=URL"),
            (format!("12111=http://user:secret@{address}"), "must be http://HOST"),
            (format!("{}=http://{address}/secret", address.port()), "relay to itself"),
        ] {
            let output = shop.command(&["--provider", &value]).output().unwrap();
            let message = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{message}");
            assert!(message.contains(problem) && !message.contains("secret"), "{message}");
        }
    });
}

#[test]
fn last_line_names_a_provider_that_was_never_called() {
    run(async {
        let shop = Shop::start(&[AUTH, PAY]).await;
        let port = crate::support::cluster::Node::reserve().api.port();
        let mut command = shop.oncegate(&format!(
            "verify policy.toml POST /pay --accept-effects --strict -H Authorization:a \
             --upstream http://{0} --provider {port}=http://{0}",
            shop.address
        ));
        command.args(["--count", "grep -c . effects"]);
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();

        let text = String::from_utf8_lossy(&output.stdout);
        let expected = format!(
            "Not tested: faults of --provider {port} (point the application at \
             http://127.0.0.1:{port}); real kills (add --run); "
        );
        assert!(text.lines().last().is_some_and(|line| line.starts_with(&expected)), "{output:?}");
        assert_eq!(output.status.code(), Some(1));
    });
}

#[test]
fn interrupt_leaves_no_file_and_no_process() {
    run(async {
        let shop = Shop::start(&[AUTH, PAY]).await;
        let count = "if test -s effects; then echo $$ >new; mv new pid; exec sleep 100; fi; echo 0";
        let child = shop.command(&["--count", count]).stdout(Stdio::piped()).spawn().unwrap();
        until("the count hangs", || std::future::ready(shop.file("pid").exists())).await;
        kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT).unwrap();
        Report::of(&child.wait_with_output().unwrap(), &shop.file("tmp")).stopped("interrupted");
        let count = fs::read_to_string(shop.file("pid")).unwrap().trim().parse().unwrap();
        assert!(kill(Pid::from_raw(count), None).is_err());
    });
}

#[test]
fn gateway_passes_on_no_interruption() {
    run(async {
        let shop = Shop::start(&[]).await;
        let policy = [AUTH, PAY, RESUME].concat();
        let cluster = Setup::single(policy, shop.address).start().await;
        let value = "\"k\"; since=1; digest=\"d\"; verify; interrupt=after; at=\"charge\"";
        let headers = [
            ("idempotency-key", "1"),
            ("authorization", "a"),
            ("idempotency-journal", value),
            ("idempotency_journal", value),
        ];
        for (path, sent) in [("/pay", &headers[..]), ("/pay", &headers[1..]), ("/x", &headers[..])]
        {
            let response = send(cluster.gateway(0), http::Method::POST, path, sent, "").await;
            assert_eq!(response.unwrap().status, 201);
        }
        let effects = shop.effects();
        assert!(effects.contains("since=") && !effects.contains("verify"), "{effects}");
        assert!(!effects.contains("interrupt"), "{effects}");
    });
}

#[test]
fn malformed_header_is_not_printed() {
    for arguments in [
        ["verify", "--header"],
        ["verify", "--refreshed"],
        ["verify", "--second-caller"],
        ["probe", "--header"],
    ] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_oncegate"));
        let output = command.args(arguments).arg("Authorization user:hunter2").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("invalid value") && error.contains(arguments[1]), "{error}");
        assert!(!error.contains("user") && !error.contains("hunter2"), "{error}");
    }
}
