//! The marker in protocols that report failures under status 200.

use super::*;

/// Serves the markers and bodies in turn. Only the last one must reach the client, and be replayed.
async fn assert_resent(profile: &str, request: &'static str, responses: &'static [(&str, &str)]) {
    let (cluster, upstream) = start(&format!("profile = '{profile}'")).await;
    upstream.on("/orders", move |number, _| {
        let (marker, body) = responses[number - 1];
        let response = Response::builder().header("content-type", "application/json");
        response.header(JOURNAL, marker).body(whole(body)).unwrap()
    });
    let token = format!("Bearer {}", api_key("a"));
    let headers = [("authorization", &*token), ("idempotency-key", "k")];
    let last: Value = serde_json::from_str(responses.last().unwrap().1).unwrap();
    for is_replay in [false, true] {
        let got =
            send(cluster.gateway(0), Method::POST, "/orders", &headers, request).await.unwrap();
        assert_eq!((got.is_replay(), &got.json()), (is_replay, &last));
    }
    assert_eq!(journals(&upstream, "k").len(), responses.len());
}

#[test]
fn graphql_mutation_is_resent_until_its_journal_is_complete() {
    let responses = &[
        ("incomplete", r#"{"data":null,"errors":[{"path":["pay"]}]}"#),
        ("complete", r#"{"data":{"pay":1}}"#),
    ];
    run(assert_resent("graphql", r#"{"query":"mutation { pay }"}"#, responses));
}

#[test]
fn tool_call_is_resent_until_its_journal_is_complete() {
    let responses = &[
        ("incomplete", r#"{"jsonrpc":"2.0","id":1,"result":{"isError":true}}"#),
        ("complete", r#"{"jsonrpc":"2.0","id":1,"error":{"code":-32603}}"#),
        ("complete", r#"{"jsonrpc":"2.0","id":1,"result":{}}"#),
    ];
    run(assert_resent("json-rpc", r#"{"id":1,"method":"tools/call"}"#, responses));
}
