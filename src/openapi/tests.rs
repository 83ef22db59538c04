use http::Method;
use serde_json::json;

use super::*;
use crate::config::Policy;

const SHOP: &str = r##"
openapi: 3.1
servers: [{ url: "https://shop.example/{version}/", variables: { version: { default: v1 } } }]
security: [{ key: [] }]
paths:
  /charges:
    parameters: [{ $ref: "#/components/parameters/a~1b%20c" }]
    post: { responses: { 200: { example: [1.5, .inf, 123456789012345678901234567890] } } }
    patch: { parameters: [{ name: x-idempotency-key, in: Header }, { name: y, in: query }] }
    get: {}
  /guests: { $ref: "#/components/pathItems/guests" }
  /payouts:
    post:
      servers: [{ url: /v2 }]
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/payout" } } }
components:
  securitySchemes: { key: { type: apiKey, in: header, name: X-Shop-Key } }
  parameters: { a/b c: { name: X-Idempotency-Key, in: header, required: true } }
  pathItems: { guests: { post: { security: [] } } }
  schemas:
    payout:
      required: [idempotency_key]
      allOf:
        - $ref: "#/components/schemas/payout"
        - properties: { idempotency_key: {}, original_idempotency_key: {} }
"##;

fn api(text: &str) -> Api {
    Api::parse(Path::new("api"), text, None).unwrap()
}

fn parsed(text: &str) -> Policy {
    let (policy, warnings) = Policy::parse(Path::new("policy.toml"), text).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    policy
}

fn with_paths(paths: &Value) -> String {
    json!({ "openapi": "3.0.3", "paths": paths }).to_string()
}

fn findings(policy: &str) -> String {
    let findings = check(&[api(SHOP)], Path::new("policy.toml"), policy, &parsed(policy));
    findings.iter().map(|it| format!("{it}\n")).collect()
}

#[test]
fn policy_has_the_routes_and_keys_of_the_document() {
    let (text, omitted) = api(SHOP).policy().unwrap();
    let policy = parsed(&text);
    let operation = |name| policy.named(name).filter(|it| it.listed).unwrap().settings;
    assert_eq!((policy.listed().count(), omitted.len()), (4, 0));
    assert!(operation("POST /v1/charges").required && !operation("PATCH /v1/charges").required);
    assert_eq!(operation("POST /v1/charges").headers, ["idempotency-key", "x-idempotency-key"]);
    assert_eq!(operation("POST /v1/charges").callers.tenant, None);
    assert_eq!(operation("POST /v1/guests").callers.tenant.as_deref(), Some("app"));
    assert!(text.contains("key_from = [\"json:/idempotency_key\"]\nrequired = true"), "{text}");
    assert!(operation("POST /v2/payouts").required);
    assert_eq!(findings(&text), "");
}

#[test]
fn each_scheme_names_its_header_or_cookie() {
    let key = |place, name| json!({ "type": "apiKey", "in": place, "name": name });
    for (scheme, source) in [
        (key("header", "Api-Key"), "header:Api-Key"),
        (json!({ "type": "http", "scheme": "Basic" }), "header:Authorization"),
        (json!({ "type": "http", "scheme": "bearer" }), "header:Authorization"),
        (json!({ "type": "oauth2" }), "header:Authorization"),
        (key("header", "X-Auth-Token"), "header:X-Auth-Token"),
        (json!({ "type": "ApiKey ", "in": "Header", "name": "Key" }), "header:Key"),
        (key("cookie", "key"), "cookie:key"),
        (key("query", "key"), "header:Authorization"),
    ] {
        let mut security = Security::default();
        security.add_scheme("a", &scheme);
        assert!(security.sources().contains(source), "{scheme}");
    }
}

#[test]
fn undeclared_authentication_admits_no_anonymous_caller() {
    let post = json!({ "parameters": [{ "name": "x-token", "in": "header" }] });
    let (text, _) = api(&with_paths(&json!({ "/a": { "post": post } }))).policy().unwrap();
    assert!(parsed(&text).with_unlisted().all(|it| it.callers.tenant.is_none()));
    assert!(text.contains("# DECIDE: no security scheme declares \"header:x-token\""), "{text}");
    assert!(text.contains("\nfrom = [\"header:Authorization\"]\n"), "{text}");
}

#[test]
fn offered_settings_give_a_valid_policy() {
    let (text, _) = api(SHOP).policy().unwrap();
    let offered = text.lines().skip_while(|line| *line != "# [auth.forward]").take(4);
    let expire = text.lines().find(|line| line.starts_with("# on_unknown")).unwrap();
    let lines: Vec<_> = offered.chain(["# [defaults]", expire]).map(|line| &line[2..]).collect();
    let (policy, _) = Policy::parse(Path::new("policy.toml"), &lines.join("\n")).unwrap();
    assert!(policy.auth.forward.is_some());
}

#[test]
fn templates_become_routes_that_match_their_requests() {
    for (template, request) in [
        ("/a/{id}:cancel", "/a/7:cancel"),
        ("/v{major}.{minor}/a/", "/v1.2/a/"),
        ("/users({id})", "/users(7)"),
        ("/users/:id", "/users/7"),
        ("/users/<int:id>/[...page]", "/users/7/a/b"),
        ("/café menu", "/caf%c3%a9%20menu"),
        ("/files/{proxy+}", "/files/a/b"),
        ("/#Action=Send", "/"),
    ] {
        let routes = Routes::of("POST", template, |_| None).unwrap();
        assert!(routes.list[0].is_of(&Method::POST, request), "{template}");
    }
    for url in ["https://a.example/v1.0", "//a/v1.0/", "a.example/v1.0", "./v1.0", "{host}/v1.0"] {
        assert_eq!(Server::read(&json!({ "url": url })).path, "/v1.0", "{url}");
    }
    let moved = Api::parse(Path::new("api"), SHOP, Some("/")).unwrap();
    assert_eq!(moved.endpoints[0].label, "POST /charges");
}

#[test]
fn parameter_inside_a_segment_is_spelled_out_or_omitted() {
    let parameter = |name, schema| json!({ "name": name, "in": "path", "schema": schema });
    let post = json!({ "post": { "parameters": [
        parameter("format", json!({ "enum": ["json", "xml"] })),
        parameter("major", json!({ "enum": [1] })),
        parameter("odd", json!({ "enum": ["a/b"] })),
        parameter("many", json!({ "enum": Vec::from_iter(0..17) })),
    ] } });
    for (template, expected) in [
        ("/entries.{format}", &["/entries.json", "/entries.xml"][..]),
        ("/entries/{id}.{format}", &["/entries/{id}.json", "/entries/{id}.xml"]),
        ("/entries/:id.:format", &["/entries/{id}.json", "/entries/{id}.xml"]),
        ("/v{major}/{format}", &["/v1/{format}"]),
        ("/entries/:id.json", &["/entries/{id}.json"]),
        ("/entries.{type}", &[]),
        ("/entries.:type", &[]),
        ("/entries.{odd}", &[]),
        ("/entries.{many}", &[]),
        ("/users({id})", &[]),
        ("/@{user}/posts", &[]),
        ("/{base}...{head}", &[]),
        ("/{id}@cancel", &[]),
        ("/files{proxy+}", &[]),
    ] {
        let (text, warnings) = api(&with_paths(&json!({ template: post }))).policy().unwrap();
        let policy = parsed(&text);
        let is_listed = |path: &str| policy.matching(&Method::POST, path).listed;
        assert_eq!(policy.listed().count(), expected.len(), "{template}: {text}");
        assert!(expected.iter().all(|path| text.contains(&format!("\"POST {path}\""))), "{text}");
        assert!(!is_listed("/login"), "{template}");
        let is_reported = warnings.iter().any(|it| it.contains("inside a segment"));
        assert_eq!(is_reported, expected.is_empty(), "{template}");
    }
}

#[test]
fn check_accepts_a_path_of_an_omitted_template() {
    let api = api(&with_paths(&json!({ "/entries.{format}": { "post": {} } })));
    let policy = "[[operation]]\nmatch = 'POST /entries.json'";
    assert!(check(&[api], Path::new("policy.toml"), policy, &parsed(policy)).is_empty());
}

#[test]
fn omitted_routes_are_reported_and_stay_comments() {
    let post = json!({ "post": {} });
    let paths = json!({ "/a/{x}": post, "/{y}/b": post, "/*\n[[tenant]]\nname='x'\n#": post });
    let (text, omitted) = api(&with_paths(&paths)).policy().unwrap();
    let policy = parsed(&text);
    assert_eq!((policy.listed().count(), omitted.len(), policy.tenants.len()), (2, 1, 0));
}

#[test]
fn bad_documents_get_their_cause() {
    let reference = |target| with_paths(&json!({ "/a": { "$ref": target } }));
    for (text, cause) in [
        (" \n", "is empty"),
        ("<!doctype html>", "HTML"),
        ("{\"openapi\": ", "invalid JSON"),
        ("a: [", "invalid YAML"),
        ("```yaml\nopenapi: 3.1.0\n```", "Markdown code fence"),
        ("openapi: 3.1.0\npaths:\n\u{a0}\u{a0}/a: {}", "non-breaking"),
        ("openapi:\u{a0}3.1.0\npaths: {}", "non-breaking"),
        ("// exported\n{}", "no comments"),
        ("openapi: 3.1.0\npaths: {/a: {post: {parameters: [{name: a, in: head}]}}}", "\"in\" of"),
        ("swagger: '1.2'", "is 1.2"),
        ("openapi: 4.0.0", "is 4.0.0"),
        ("openapi: 3.1.0", "no \"paths\""),
        (&reference("a.yaml"), "in no folder"),
        (&reference("#/b"), "points to nothing"),
        (&reference("#/paths/~1a"), "circular"),
    ] {
        let error = Api::parse(Path::new("api"), text, None).err().unwrap().message;
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn check_finds_mistyped_and_unprotected_routes() {
    let listing = |rest| format!("[[operation]]\nmatch = [\n'POST {rest}");
    for (policy, expected) in [
        (listing("/v1/chargs']"), "policy.toml:3:1: error[unknown-route]"),
        (listing("/charges']"), "did you mean \"POST /v1/charges\"?"),
        (
            listing("/v1/charges']\nheaders = ['Idempotency-Key']"),
            "add \"X-Idempotency-Key\" to \"headers\"",
        ),
        (listing("/v2/payouts']"), "add \"json:/idempotency_key\" to \"key_from\""),
        (listing("/v1/charges']\nprotect = false"), "warning[unprotected-route]"),
        ("protect = 'listed'".to_owned(), "no operation matches it"),
    ] {
        assert!(findings(&policy).contains(expected), "{policy}: {}", findings(&policy));
    }
    assert!(!findings(&listing("/{*rest}']")).contains("unknown-route"));
}
