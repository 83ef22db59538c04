//! Generating a policy, explaining it, and its schemas.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use http::Method;
use serde_json::Value;

use crate::support::app::App;
use crate::support::cluster::Setup;
use crate::support::http::{Order, send};
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{run, tools};

const BINARY: &str = env!("CARGO_BIN_EXE_oncegate");

const OPERATIONS: &str = "
[[operation]]
match = ['POST /charges', 'POST /refunds']
money = true
required = true
store = { 404 = 'release' }
[[operation]]
match = 'POST /notes'
key_from = ['/key']
[[operation]]
match = 'POST /search'
protect = false
";

/// The output of `oncegate policy COMMAND FILE ARGUMENTS`, for a file with this text.
fn policy_command(command: &str, text: &str, arguments: &[&str]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let output =
        Command::new(BINARY).args(["policy", command]).arg(file.path()).args(arguments).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn explain(policy: &str, target: &str, headers: &[(&str, &str)], body: &str) -> Value {
    let headers: Vec<_> =
        headers.iter().map(|(name, value)| format!("-H{name}: {value}")).collect();
    let mut arguments = vec!["POST", target, "--json", "--body", body];
    arguments.extend(headers.iter().map(String::as_str));
    serde_json::from_str(&policy_command("explain", policy, &arguments)).unwrap()
}

/// The effect that a report predicts for a status.
fn effect(report: &Value, status: u64) -> &str {
    let covers = |range: &Value| (range[0].as_u64()..=range[1].as_u64()).contains(&Some(status));
    let mut effects = report["statuses"].as_object().unwrap().iter();
    effects.find(|(_, ranges)| ranges.as_array().unwrap().iter().any(covers)).unwrap().0
}

#[test]
fn explain_predicts_what_the_gateway_does() {
    run(async {
        let (upstream, rules) = (Upstream::start().await, policy(&["a"], OPERATIONS));
        let cluster = Setup::single(rules.clone(), upstream.address).start().await;
        let (caller, key) = (("authorization", "Bearer secret of a"), |it| ("idempotency-key", it));
        for (path, status, headers, body, expected) in [
            ("/charges", 201, vec![caller, key("1")], "", "store"),
            ("/refunds", 404, vec![caller, key("1")], "", "release"),
            ("/refunds", 503, vec![caller, key("2")], "", "unknown"),
            ("/other", 503, vec![caller, key("3")], "", "release"),
            ("/charges", 201, vec![caller], "", "key-missing"),
            ("/charges", 201, vec![key("4")], "", "unauthenticated"),
            ("/notes", 201, vec![caller], r#"{"key":"5"}"#, "store"),
            ("/notes", 201, vec![caller, key("6")], r#"{"key":"7"}"#, "key-malformed"),
            ("/notes", 201, vec![caller], "{}", "pass"),
            ("/search", 201, vec![caller, key("8")], "", "pass"),
        ] {
            let (target, before) = (format!("{path}?status={status}"), upstream.ledger().len());
            let report = explain(&rules, &target, &headers, body);
            let predicted = match report["action"].as_str().unwrap() {
                "protect" => effect(&report, status),
                action => report["problem"].as_str().unwrap_or(action),
            };
            assert_eq!(predicted, expected, "{report}");
            let post = || send(cluster.gateway(0), Method::POST, &target, &headers, body);
            let (_, retry) = (post().await.unwrap(), post().await.unwrap());
            let executions = upstream.ledger().len() - before;
            match predicted {
                "store" => assert_eq!((executions, retry.is_replay()), (1, true)),
                "release" | "pass" => assert_eq!(executions, 2),
                "unknown" => assert_eq!((executions, &*retry.code()), (1, "outcome-indeterminate")),
                code => assert_eq!((executions, &*retry.code()), (0, code)),
            }
        }
    });
}

#[test]
fn explain_contacts_no_auth_server() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let url = format!("url = 'http://{}'\ntenant = 'a'", server.local_addr().unwrap());
    // The token's header is {"alg":"RS256","kid":"k"}.
    let token = ("authorization", "Bearer eyJhbGciOiJSUzI1NiIsImtpZCI6ImsifQ.e30.AAAA");
    for rules in [
        format!("[auth.forward]\ncaller_header = 'X-User'\n{url}"),
        format!("[auth.jwt]\nissuer = 'i'\naudience = 'a'\njwks_{url}"),
    ] {
        let report = explain(&rules, "/orders", &[token, ("idempotency-key", "1")], "");
        assert!(report.to_string().contains("was not contacted"), "{report}");
    }
    assert!(server.accept().is_err());
}

#[test]
#[ignore = "needs fastapi"]
fn policy_from_fastapi_document_protects_the_application() {
    run(async {
        let app = App::fastapi().await;
        let document = send(app.address, Method::GET, "/openapi.json", &[], "").await.unwrap();
        let rules = policy_command("from-openapi", &document.text(), &[]);
        // Only the generated routes are then protected.
        let rules = format!("protect = 'listed'\n{rules}");
        let cluster = Setup::single(rules.clone(), app.address).start().await;
        for is_retry in [false, true] {
            let response = Order::new("1").path("/orders").post(cluster.gateway(0)).await;
            assert_eq!((response.status.as_u16(), response.is_replay()), (201, is_retry));
        }
        fs::write(cluster.folder.path().join("api.json"), document.text()).unwrap();
        fs::write(cluster.folder.path().join("typo.toml"), rules.replace("/orders", "/ordres"))
            .unwrap();
        let error = cluster.cli("config check typo.toml --openapi api.json").await.unwrap_err();
        assert!(error.contains("did you mean \"POST /orders\"?"), "{error}");
    });
}

#[test]
#[ignore = "needs sdk"]
fn schemas_accept_the_manual_and_reject_mistakes() {
    let script = tools::app("sdk").join("schemas.py");
    assert!(Command::new(tools::python("sdk")).arg(script).arg(BINARY).status().unwrap().success());
}
