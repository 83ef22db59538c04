//! Policies from documents as frameworks write them.

use std::fs;
use std::path::Path;
use std::process::Command;

use http::Method;
use serde_json::{Value, json};

use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::run;
use crate::support::upstream::Upstream;

const SWAGGER: &str = r##"
swagger: 2.0
basePath: /api/
securityDefinitions: { password: { type: basic } }
paths: { $ref: "paths/all%20paths.yaml" }
definitions: { $ref: definitions.json }
x-unused: { $ref: missing.yaml }
"##;

const PATHS: &str = r##"
/payments:
  post:
    parameters:
      - { in: body, name: body, schema: { $ref: "../api.yaml#/definitions/envelope" } }
      - { in: cookie, name: _ga }
/{name}:refund:
  post:
    parameters:
      - { in: path, name: name, pattern: "shops/[^/]+" }
      - { in: query, name: requestId, description: Makes the call idempotent. }
/{parent=shops/*}/notes:
  post: { parameters: [{ in: formData, name: idempotency_key, required: true }] }
"##;

const DEFINITIONS: &str = r##"{
  "envelope": { "properties": { "payment": { "$ref": "#/payment" } } },
  "payment": { "properties": { "idempotency_key": {}, "parent": { "$ref": "#/payment" } } }
}"##;

/// Whether a command succeeded, its output and its messages.
fn cli(folder: &Path, command: &str) -> (bool, String, String) {
    let mut binary = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    let output = binary.current_dir(folder).args(command.split(' ')).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}

/// The settings and warnings for one route. `config check` must accept the policy.
fn generate(method: &str, operation: &Value) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    let scheme = json!({ "type": "apiKey", "in": "header", "name": "Api-Key" });
    let document = json!({
        "openapi": "3.1.0",
        "paths": { "/a": { method: operation } },
        "components": { "securitySchemes": { "key": scheme } },
        "x-output": { "readOnly": true },
    });
    fs::write(folder.path().join("api.json"), document.to_string()).unwrap();
    let (_, policy, warnings) = cli(folder.path(), "policy from-openapi api.json");
    fs::write(folder.path().join("policy.toml"), &policy).unwrap();
    let (is_fine, out, err) = cli(folder.path(), "config check policy.toml --openapi api.json");
    assert!(is_fine && policy.contains("[[operation]]"), "{warnings}{out}{err}");
    assert_eq!((out + &err).contains("\" may be "), warnings.contains("\" may be "));
    (policy.split_inclusive('\n').filter(|it| !it.starts_with('#')).collect(), warnings)
}

fn with_body(properties: &Value) -> Value {
    let schema = json!({ "required": ["idempotency_key"], "properties": properties });
    let content = json!({ "application/json": { "schema": schema } });
    json!({ "requestBody": { "required": true, "content": content } })
}

#[test]
fn swagger_in_several_files_gives_a_policy_that_executes_once() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("paths")).unwrap();
    let files =
        [("api.yaml", SWAGGER), ("paths/all paths.yaml", PATHS), ("definitions.json", DEFINITIONS)];
    for (name, text) in files {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let (is_fine, policy, warnings) = cli(folder.path(), "policy from-openapi api.yaml");
    assert!(is_fine && warnings.matches("is taken for").count() == 2, "{warnings}");
    run(async {
        let upstream = Upstream::start().await;
        let cluster = Setup::single(policy, upstream.address).start().await;
        for (target, media_type, body) in [
            ("/api/payments", "application/json", r#"{"payment":{"idempotency_key":"1"}}"#),
            ("/api/shops/7:refund?requestId=2", "application/json", "{}"),
            ("/api/shops/7/notes", "application/x-www-form-urlencoded", "idempotency_key=3"),
        ] {
            for (cookie, is_retry) in [("_ga=1", false), ("_ga=2", true)] {
                let caller = ("authorization", "Basic YTpi");
                let headers = [caller, ("content-type", media_type), ("cookie", cookie)];
                let response = send(cluster.gateway(0), Method::POST, target, &headers, body);
                assert_eq!(response.await.unwrap().is_replay(), is_retry, "{target}");
            }
        }
        assert_eq!(upstream.ledger().len(), 3);
    });
}

#[test]
fn references_stay_under_the_folder() {
    let parent = tempfile::tempdir().unwrap();
    let (folder, outside) = (parent.path().join("api"), parent.path().join("api.yaml"));
    fs::create_dir_all(folder.join("empty")).unwrap();
    fs::write(&outside, "post: {}").unwrap();
    fs::write(folder.join("loop.yaml"), "$ref: 'api.json#/paths/~1a'").unwrap();
    std::os::unix::fs::symlink(&outside, folder.join("link.yaml")).unwrap();
    for (target, cause) in [
        ("../api.yaml", "outside"),
        ("%2e%2e/api.yaml", "outside"),
        ("link.yaml", "outside"),
        (outside.to_str().unwrap(), "outside"),
        (&format!("file://{}", outside.display()), "not fetched"),
        ("empty", "not a regular file"),
        ("missing.yaml", "cannot read \"missing.yaml\""),
        ("loop.yaml", "circular"),
    ] {
        let document = json!({ "openapi": "3.0.0", "paths": { "/a": { "$ref": target } } });
        fs::write(folder.join("api.json"), document.to_string()).unwrap();
        let (is_fine, _, error) = cli(&folder, "policy from-openapi api.json");
        assert!(!is_fine && error.contains(cause), "{target}: {error}");
    }
}

#[test]
fn doubtful_keys_are_pointed_out_but_not_used() {
    let keyed = json!({ "properties": { "idempotency_key": {} } });
    let described = |text: &str| json!({ "description": text });
    for (method, properties, field) in [
        ("post", json!({ "amount": {}, "payment": keyed }), "/payment/idempotency_key"),
        ("patch", json!({ "payment": keyed }), "/payment/idempotency_key"),
        ("post", json!({ "data": keyed, "meta": keyed }), "/meta/idempotency_key"),
        ("post", json!({ "a/b": { "items": keyed } }), "/a~1b/*/idempotency_key"),
        ("post", json!({ "a": { "additionalProperties": keyed } }), "/a/*/idempotency_key"),
        ("post", json!({ "requestId": described("A unique ID.") }), "/requestId"),
        ("post", json!({ "reference": described("The idempotency key.") }), "/reference"),
        ("post", json!({ "requestId": described("Isn't an idempotency key.") }), "/requestId"),
    ] {
        let (policy, warnings) = generate(method, &with_body(&properties));
        assert!(!policy.contains("key_from"), "{policy}");
        assert!(warnings.contains(&format!("\"json:{field}\" may be")), "{field}: {warnings}");
    }
    let form = json!({ "multipart/form-data": { "schema": { "properties": { "data": keyed } } } });
    let (policy, warnings) = generate("post", &json!({ "requestBody": { "content": form } }));
    assert!(!policy.contains("key_from") && warnings.contains("inside a part"), "{warnings}");
}

#[test]
fn only_a_key_that_clients_must_send_is_required() {
    for (schema, expected) in [
        (json!({}), (true, true)),
        (json!({ "type": ["string", "null"] }), (true, false)),
        (json!({ "readOnly": true }), (false, false)),
        (json!({ "allOf": [{ "$ref": "#/x-output" }] }), (false, false)),
    ] {
        let (policy, _) = generate("post", &with_body(&json!({ "idempotency_key": schema })));
        assert_eq!(
            (policy.contains("key_from"), policy.contains("required")),
            expected,
            "{schema}"
        );
    }
}

#[test]
fn parameter_that_may_be_a_credential_is_only_suggested() {
    for (place, name, is_suggested) in [
        ("header", "x-session-token", true),
        ("header", "x-fapi-auth-date", false),
        ("header", "api-key", false),
        ("cookie", "_ga_X1", false),
        ("cookie", "_gateway", true),
    ] {
        let operation = json!({ "parameters": [{ "in": place, "name": name }] });
        let (policy, warnings) = generate("post", &operation);
        let declared = "from = [\"header:Api-Key\"]\ncredentials = \"rotating\"\n";
        assert!(policy.contains(declared), "{policy}");
        assert_eq!(warnings.contains(&format!("\"{place}:{name}\"")), is_suggested, "{warnings}");
    }
}

#[test]
fn too_many_tiny_objects_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(r#"{{"openapi":"3.0.0","x":[{}0]}}"#, r#"{"":0},"#.repeat(1_000_000));
    fs::write(folder.path().join("api.json"), text).unwrap();
    let (is_fine, _, error) = cli(folder.path(), "policy from-openapi api.json");
    assert!(!is_fine && error.contains("too many values"), "{error}");
}
