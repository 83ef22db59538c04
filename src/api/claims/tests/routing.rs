//! Middleware requests that the application routes by another path than their target.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::*;

const EXPRESS: &str = "?ignore_case=true&ignore_trailing_slash=true";
const STRICT: &str = "?ignore_case=false&ignore_trailing_slash=false";

fn serve_routes() -> Served {
    let routes = r#"
        [[operation]]
        match = "POST /Carts/{id}:Pay"
        natural_key = ["/order_id"]
        [[operation]]
        match = "POST /required"
        required = true
        store = { 400 = "release" }
    "#;
    serve_policy(&format!("{POLICY}{routes}"))
}

/// Sends a request, completes it with `status` if it is granted, and says what happened.
async fn send(served: &Served, query: &str, target: &str, key: bool, status: u16) -> String {
    let mut headers = vec![("content-type", "application/json")];
    headers.extend(key.then_some(("idempotency-key", "k")));
    let request = json!({"caller": "alice", "attempt": rand::random::<u64>().to_string(),
        "method": "POST", "target": target, "headers": headers,
        "body_base64": BASE64_STANDARD.encode(r#"{"order_id":1,"sku":2}"#)});
    let body = served.call(&format!("/http{query}"), request).await.body;
    if body["state"] == "claimed" {
        let response = json!({"status": status, "headers": [], "body_base64": ""});
        let completion = json!({"handle": body["handle"], "response": response});
        assert_eq!(served.call("/http/complete", completion).await.status, 200);
    }
    match body["state"].as_str().unwrap() {
        "respond" => body["response"]["status"].to_string(),
        state => state.to_owned(),
    }
}

#[tokio::test]
async fn every_path_of_a_route_shares_its_natural_key() {
    let requests = [
        ("", "/shipments?a"),
        (EXPRESS, "/shipments/?a"),
        (EXPRESS, "/SHIPMENTS?a"),
        ("?path=/shipments", "/api/shipments?a"),
        ("?path=/shipments", "/?a"),
    ];
    for (query, target) in requests {
        let served = serve_routes();
        assert_eq!(send(&served, query, target, false, 201).await, "claimed", "{target}");
        for (query, target) in requests {
            assert_eq!(send(&served, query, target, true, 201).await, "201", "{target}");
        }
    }
}

#[tokio::test]
async fn header_key_survives_a_change_of_middleware_in_both_directions() {
    let requests = [
        ("?path=/orders", "/api/orders"),
        ("?path=/required", "/api/required"),
        (EXPRESS, "/Orders/"),
        (EXPRESS, "/shipments/"),
    ];
    for (query, target) in requests {
        for (first, second) in [("", query), (query, ""), (query, query)] {
            let served = serve_routes();
            assert_eq!(send(&served, first, target, true, 201).await, "claimed", "{target}");
            assert_eq!(send(&served, second, target, true, 201).await, "201", "{first} {target}");
        }
    }
}

#[tokio::test]
async fn settings_of_the_listed_route_apply_under_a_root_path() {
    let (served, query) = (serve_routes(), "?path=/required");
    assert_eq!(send(&served, query, "/api/required", false, 201).await, "400");
    assert_eq!(send(&served, query, "/api/required", true, 400).await, "claimed");
    assert_eq!(send(&served, query, "/api/required", true, 201).await, "claimed");
}

#[tokio::test]
async fn literals_ignore_case_and_parameters_keep_it() {
    let served = serve_routes();
    assert_eq!(send(&served, EXPRESS, "/carts/aB:pay/", false, 201).await, "claimed");
    assert_eq!(send(&served, "", "/Carts/aB:Pay", false, 201).await, "201");
    assert_eq!(send(&served, EXPRESS, "/carts/ab:pay", false, 201).await, "422");
    for query in ["", STRICT, "?path=/other", "?path=%C3%A9%3F"] {
        assert_eq!(send(&served, query, "/carts/aB:pay", false, 201).await, "201");
    }
}

#[tokio::test]
async fn listed_target_keeps_its_operation() {
    let served = serve_routes();
    assert_eq!(send(&served, "?path=/required", "/orders", false, 201).await, "pass");
}
