//! `oncegate verify` finds a policy that does not fit, and the lines that it prints cure that.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use futures_util::future::join_all;
use serde_json::Value;

use super::*;
use crate::support::cluster::Node;
use crate::support::run;
use crate::support::tools::program;

pub(super) const AS_LIVE: &str = "--header=Authorization: Bearer live";
const COOKIES: &str = "cookies that a replay lacks";
const LOST: &str = "lost an effect";
const HINDERED: &str = "failed only with a key";

pub(super) async fn verify(
    api: SocketAddr,
    policy: &str,
    target: &str,
    arguments: &[&str],
) -> Value {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, policy).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.arg("verify").arg(file.path()).args(["POST", target, "--accept-effects", "--json"]);
    command.arg(format!("--upstream=http://{api}")).args(arguments);

    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(report["passed"], output.status.success());
    report
}

#[track_caller]
pub(super) fn line<'a>(report: &'a Value, name: &str, verdict: &str) -> &'a Value {
    let mut lines = report["scenarios"].as_array().unwrap().iter();
    let found = lines.find(|line| line["name"] == name && line["verdict"] == verdict);
    found.unwrap_or_else(|| panic!("{name} is not {verdict:?}: {report:#}"))
}

#[track_caller]
fn assert_no_finding(report: &Value) {
    // The API sets its session cookie with every response, which no policy cures.
    let lines = report["scenarios"].as_array().unwrap().iter();
    let mut lines = lines.filter(|line| line["name"] != COOKIES);
    assert!(report["passed"] == true && lines.all(|line| line["warning"] == false), "{report:#}");
}

#[test]
fn each_variant_that_a_shared_id_harms_is_found_and_cured() {
    let rotating = "credentials = \"rotating\"";
    let rows = [
        ("Authorization: test", "used", LOST, rotating),
        ("Authorization: service", "used", LOST, rotating),
        ("Authorization: read-only", "used", "got another caller's response", rotating),
        ("X-Branch: b", "used", LOST, "scope_by = [\"header:x-branch\"]"),
        ("X-Form-Method: PUT", "used", LOST, "headers = [\"x-form-method\"]"),
        ("Authorization: pay-only", "new", HINDERED, rotating),
        ("Authorization: stale", "new", "refused", rotating),
        ("Authorization:\nCookie: sessionid=user", "used", LOST, rotating),
    ];
    let mut arguments =
        vec![AS_LIVE, "-HX-Desk: 1", "-HX-Workspace: 1", "-HAccept: */*", "-HX-Request-Id: 1"];
    arguments.extend(rows.iter().flat_map(|(variant, ..)| ["--variant", variant]));

    run(async {
        let api = Api::start().await.address;
        let cured = first_policy(taught("header:X-Branch"));
        let (before, after) = tokio::join!(
            verify(api, BY_ID, "/a", &arguments),
            verify(api, &cured, "/a", &arguments)
        );

        assert_eq!(before["passed"], false);
        for ((_, key, verdict, cure), number) in rows.into_iter().zip(1..) {
            let found = line(&before, &format!("variant {number}, {key} key"), verdict);
            assert!(found["cure"].as_str().unwrap().contains(cure), "{found:#}");
        }
        assert_eq!(line(&before, "renewed session", HINDERED)["warning"], true);
        assert_eq!(line(&before, "headers outside the policy", "not checked")["detail"], "x-desk");
        assert_no_finding(&after);
        assert_eq!(line(&after, COOKIES, "not checked")["detail"], "sessionid");
        assert_eq!(after["untested"][0]["how"], "add --count");
    });
}

#[test]
fn printed_policy_admits_a_request_that_failed_only_with_a_key() {
    let signup = "[[operation]]\nmatch = 'POST /signup'\ntenant = 'app'\nisolate = 'tenant'";
    let guests = format!("{BY_ID}{signup}");
    let check = async |(target, header): (&str, &str)| {
        let api = Api::start().await.address;
        let report = verify(api, &guests, target, &["-H", header]).await;
        assert!(!report.to_string().contains("hunter2"), "{report:#}");

        let cure = line(&report, "clean request", HINDERED)["cure"].as_str().unwrap();
        let cured = format!("{cure}\n[defaults]\nscope = 'account'");
        assert_no_finding(&verify(api, &cured, target, &["-H", header]).await);
    };
    run(async {
        let requests = [
            ("/a", "X-Service-Key: hunter2"),
            ("/a", "Cookie: form_session=hunter2"),
            ("/a?api_key=hunter2", "Accept: */*"),
            ("/signup", "Cookie: sessionid=anonymous"),
        ];
        join_all(requests.map(&check)).await;
    });
}

#[test]
fn crashes_of_a_handler_that_may_run_again_need_a_count() {
    let takeover = "[[operation]]\nmatch = 'POST /a'\non_unknown = 'takeover'\n\
        downstream = [{ idempotent = true }]";
    run(async {
        let api = Api::start().await.address;
        let report = verify(api, &first_policy(takeover), "/a", &[AS_LIVE, "--strict"]).await;
        line(&report, "retry", "ran once");
        assert_eq!(line(&report, "crashes", "not checked")["failed"], true);
    });
}

#[test]
fn misnamed_session_cookie_on_a_route_for_guests_is_listed() {
    run(async {
        let api = Api::start().await.address;
        let policy = first_policy(taught("/v1/signup"));
        let report = verify(api, &policy, "/v1/signup", &["-HCookie: badge=1"]).await;
        assert_eq!(line(&report, "headers outside the policy", "not checked")["detail"], "cookie");
    });
}

#[test]
#[ignore = "needs nginx"]
fn proxy_whose_503_frees_a_key_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let nginx = |address: SocketAddr, locations: &str| {
        let file = folder.path().join(address.to_string());
        let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = kinds.map(|kind| format!("{kind}_temp_path .;")).concat();
        let text = format!(
            "daemon off; master_process off; pid {address}.pid; error_log stderr; events {{}}\n\
             http {{ access_log off; {paths} server {{ listen {address}; {locations} }} }}"
        );
        fs::write(&file, text).unwrap();
        format!(
            "{} -p {} -c {}",
            program("nginx").display(),
            folder.path().display(),
            file.display()
        )
    };
    let check = async |answers_from: &str| {
        let Node { api: handler, gateway: proxy, .. } = Node::reserve();
        let forwarding = format!(
            "location / {{ proxy_pass http://{handler}; error_page 502 = @down; }}\n\
             location @down {{ return 503 down; }}"
        );
        let command = format!("{} & {}", nginx(proxy, &forwarding), nginx(handler, "return 201;"));
        let arguments = [AS_LIVE, "--run", &command, "--answers-from", answers_from];
        verify(proxy, &first_policy(""), "/a", &arguments).await
    };

    run(async {
        let (before, after) = tokio::join!(check("application"), check("proxy"));
        let name = "proxy's 503 after the handler";
        let cure = line(&before, name, "ran twice")["cure"].as_str().unwrap();
        assert!(cure.contains("gateway.answers_from=proxy"), "{cure}");
        line(&after, name, "would be blocked until its key expires");
        assert_no_finding(&after);
    });
}
