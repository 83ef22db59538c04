//! Tests admins who are limited to tenants, and users of an identity provider.

use http::HeaderMap;
use protocol::Timestamp;

use super::*;
use crate::api::admin::records::visible_position;
use crate::auth::admin::Admins;
use crate::auth::admin::tests::provider::{MockProvider, sign};
use crate::auth::admin::tests::static_admin;

const LIMITED: &str = "role = 'operator'\ntenants = ['A']";

fn team_policy(provider: &MockProvider, settings: &str) -> String {
    let group = format!("[[admin]]\nname = 'team'\ngroup = 'team'\n{settings}\n");
    [policy(), provider.settings(), group, static_admin("own", settings)].concat()
}

/// Every way in which a route that serves limited admins can name a record or a tenant.
fn calls(route: &str, record: &Value) -> Option<Vec<(String, Value)>> {
    let (id, tenant) = (record["record"].as_str().unwrap(), record["tenant"].as_str().unwrap());
    let by_key = json!({ "tenant": tenant, "operation": "charge", "key": "k" });
    let selectors = [by_key.clone(), with(by_key.clone(), "key", json!("absent"))];
    let selectors = selectors.into_iter().chain([json!({ "record": id })]);
    let changes = selectors.map(|it| with(with(it, "fence", json!(1)), "reason", json!("r")));
    let bodies = match route {
        "GET /v1/admin/record" => {
            let queries = [format!("record={id}"), format!("tenant={tenant}&operation=a&key=k")];
            return Some(queries.map(|query| (query, Value::Null)).into());
        }
        "POST /v1/admin/records/resolve" => {
            changes.map(|it| with(it, "verdict", json!("released"))).collect()
        }
        "POST /v1/admin/records/forget" => changes.collect(),
        "POST /v1/admin/records/lookup" => vec![json!({ "record": id }), by_key],
        "POST /v1/admin/records/decide" => vec![json!({ "record": id, "reason": "r", "fence": 1,
            "step": "a", "start": "1", "verdict": "happened", "result_json": "1" })],
        "POST /v1/admin/records/pause"
        | "POST /v1/admin/records/resume"
        | "POST /v1/admin/records/reject" => vec![json!({ "record": id, "reason": "r" })],
        "POST /v1/admin/records/erase" => vec![json!({ "tenant": tenant, "reason": "r" })],
        "POST /v1/admin/records/import" => vec![with(by_key, "response", json!({ "status": 200 }))],
        _ => return None,
    };
    Some(bodies.into_iter().map(|body| (String::new(), body)).collect())
}

#[tokio::test]
async fn no_route_gives_a_limited_admin_access_to_another_tenant() {
    let provider = MockProvider::start().await;
    let others = "[auth.passthrough]\ntenant = 'B'\ncredentials = 'rotating'\n\
                  [[operation]]\nmatch = 'POST /hook'\nname = 'B'\nprofile = 'webhook'\n\
                  store.500 = 'unknown'\ntenant = 'B'\nnatural_key = ['/id']\n";
    let served = serve_under(&(team_policy(&provider, LIMITED) + others), MemoryBackend::default());
    for tenant in ["A", "B"] {
        served.lose(tenant, "k").await;
    }
    let before = served.list("").await;
    let (own, other) = (&before["records"][0], &before["records"][1]);
    assert_eq!((&own["tenant"], &other["tenant"]), (&json!("A"), &json!("B")));
    let (_, document) = served.send("GET", "/openapi.json", "", Value::Null).await;
    let paths = document["paths"].as_object().unwrap().iter();
    let routes = paths.filter(|(path, _)| path.starts_with("/v1/admin")).flat_map(|(path, it)| {
        it.as_object().unwrap().keys().map(move |method| (method.to_uppercase(), path))
    });
    let tokens = ["own".to_owned(), sign(&provider.claims("ann", &["team"]))];
    for ((method, path), token) in routes.flat_map(|it| tokens.iter().map(move |t| (it.clone(), t)))
    {
        let route = format!("{method} {path}");
        let send = async |(query, body): (String, Value)| {
            served.send(&method, &format!("{path}?{query}"), token, body).await
        };
        if matches!(
            &path["/v1/admin/".len()..],
            "records" | "records/steps" | "operations" | "whoami" | "audit"
        ) {
            let (status, body) = send((String::new(), Value::Null)).await;
            assert!(status == 200 && !body.to_string().contains("\"B\""), "{route}: {body}");
            continue;
        }
        if route == "GET /v1/admin/records/erasure" {
            // It names only nodes, and this backend has made no erasure.
            assert_eq!(send(("id=1".to_owned(), Value::Null)).await.0, 400);
            continue;
        }
        // The credential route needs a valid body. All others refuse before they read it.
        let unlisted = vec![(String::new(), json!({ "headers": {} }))];
        for call in calls(&route, other).unwrap_or(unlisted) {
            let (status, problem) = send(call).await;
            let is_limited = problem["detail"].as_str().is_some_and(|it| it.contains("limited to"));
            assert!(status == 403 && is_limited, "{route}: {problem}");
        }
        for call in calls(&route, own).unwrap_or_default() {
            let (status, body) = send(call).await;
            assert!(!matches!(status, 401 | 403), "{route}: {body}");
        }
    }
    assert_eq!(served.list("?tenant=B").await["records"], json!([other]));
    let get = async |it| served.send("GET", &format!("/v1/admin/{it}"), "own", Value::Null).await;
    for path in ["records", "records?tenant=A"] {
        assert_eq!(get(path).await.1["records"], json!([own]));
    }
    for path in
        ["records?tenant=B", "records?tenant=B&q=k", "records/steps?tenant=B", "audit?tenant=B"]
    {
        assert_problem(&get(path).await, 403, "forbidden");
    }
}

#[tokio::test]
async fn viewer_of_the_cluster_who_operates_a_tenant_cannot_apply_a_policy() {
    let provider = MockProvider::start().await;
    let all = "[[admin]]\nname = 'all'\ngroup = 'all'\nrole = 'viewer'\n";
    let served = serve_under(&(team_policy(&provider, LIMITED) + all), MemoryBackend::default());
    let token = sign(&provider.claims("ann", &["all", "team"]));
    let (_, admin) = served.send("GET", "/v1/admin/whoami", &token, Value::Null).await;
    let expected =
        json!({ "name": "sso:ann@example.com", "role": "operator", "operator_tenants": ["A"] });
    assert_eq!(without(admin, "now"), expected);
    assert_eq!(served.send("GET", "/v1/admin/cluster", &token, Value::Null).await.0, 200);
    let applied = served.send("POST", "/v1/admin/policy", &token, json!({ "policy": policy() }));
    assert_problem(&applied.await, 403, "forbidden");
    let grant = served.lose("B", "k").await;
    assert_problem(&served.resolve(&token, completed(&grant, "B")).await, 403, "forbidden");
}

#[tokio::test]
async fn cursor_names_no_record_of_another_tenant() {
    let (policy, _) = Policy::parse(Path::new("p"), &static_admin("own", LIMITED)).unwrap();
    let header = (http::header::AUTHORIZATION, "Bearer own".parse().unwrap());
    let (admins, headers) = (Admins::new(&policy), HeaderMap::from_iter([header]));
    let admin = admins.identify(&headers, Timestamp::ZERO).await.unwrap();
    let at = |ms, tenant: &str| {
        let (tenant, sub_account) = (tenant.to_owned(), Vec::new());
        let scope = Scope { tenant, home: None, sub_account, credential: None, operation: None };
        let key = IdempotencyKey::from_text("k", 255).unwrap();
        (Timestamp::from_millis(ms), RecordName::new(&scope, &key))
    };
    let start = (Timestamp::from_millis(2), RecordName::from_bytes(Vec::new()));
    assert_eq!(visible_position(&admin, at(2, "A"), None), at(2, "A"));
    assert_eq!(visible_position(&admin, at(2, "B"), Some(at(1, "A"))), start);
    assert_eq!(visible_position(&admin, at(2, "B"), Some(at(2, "A"))), at(2, "A"));
}

#[tokio::test]
async fn approval_needs_another_person_and_a_requester_who_still_operates_the_tenant() {
    let (provider, backend) = (MockProvider::start().await, MemoryBackend::default());
    let under = |settings: &str| {
        let policy = team_policy(&provider, settings) + "[defaults]\nsecond_approval = true\n";
        serve_under(&policy, backend.clone())
    };
    let (served, ann) = (under(LIMITED), provider.claims("ann", &["team"]));
    let renamed = sign(&with(ann.clone(), "email", json!("new@example.com")));
    let other_subject = sign(&with(ann.clone(), "sub", json!("ann")));
    let (ann, bob) = (sign(&ann), sign(&provider.claims("bob", &["team"])));
    for (key, requester) in [("1", vec![&*ann, &renamed, &other_subject]), ("2", vec!["own"; 2])] {
        let mut release = with(released(&served.lose("A", key).await, "A"), "force", json!(true));
        for token in requester {
            let (status, response) = served.resolve(token, release.clone()).await;
            assert_eq!(status, 202);
            release["approves"] = response["pending_approval"]["id"].clone();
        }
        for settings in ["role = 'viewer'", "role = 'operator'\ntenants = ['B']"] {
            let (_, problem) = under(settings).resolve("ops", release.clone()).await;
            assert!(problem.to_string().contains("no longer an operator"), "{problem}");
        }
        assert_eq!(served.resolve(&bob, release).await.0, 200);
    }
    let path = "/v1/admin/record?tenant=A&operation=charge&key=1";
    served.claim("A", "1", "again").await;
    let decision = &served.send("GET", path, "eye", Value::Null).await.1["history"][0];
    assert_eq!(decision["by"], "sso:bob@example.com");
    assert!(decision["reason"].as_str().unwrap().contains("requested by sso:ann@example.com"));
}
