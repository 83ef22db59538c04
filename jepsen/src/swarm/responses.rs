//! What the API answers in each protocol, and how a client reads the answer.
//!
//! The errors imitate nginx, grpcio, Hasura, Apollo, MCP servers and Dapr subscribers.

use serde_json::{Value, json};

use super::feature::Route;
use super::intent::Intent;
use super::ledger::Answer;
use super::wire::{Response, grpc_frame};

const RECEIPT: &str = "receipt-";
const REJECTED: &str = "come-back-later";

/// What grpcio says when it closes a connection under a running handler.
pub(super) const CONNECTION_AGE: &str = "max connection age";

/// The text that proves to a client whose request succeeded.
pub(super) fn receipt(intent: usize) -> String {
    format!("{RECEIPT}{intent}.")
}

pub(super) fn success(intent: &Intent, attempt: usize) -> Response {
    let receipt = receipt(intent.id);
    match intent.route {
        Route::Grpc | Route::Protobuf => {
            Response::new(200, "application/grpc", grpc_frame(&receipt)).with("grpc-status", "0")
        }
        Route::Graphql => Response::json(200, &json!({ "data": { "charge": receipt, "ship": 1 } })),
        Route::JsonRpc => {
            let result = json!({ "jsonrpc": "2.0", "id": attempt, "result": { "text": receipt } });
            if intent.form < 30 { Response::json(200, &result) } else { event(&result) }
        }
        Route::Event => Response::json(200, &json!({ "status": "SUCCESS", "receipt": receipt })),
        _ => Response::json(201, &json!({ "receipt": receipt })),
    }
}

/// An error that may follow an effect.
pub(super) fn failure(intent: &Intent, attempt: usize) -> Response {
    match (intent.route, intent.form % 3) {
        (Route::Grpc | Route::Protobuf, 0) => grpc_status("14", CONNECTION_AGE),
        (Route::Grpc | Route::Protobuf, 1) => grpc_status("13", "the handler failed"),
        (Route::Grpc | Route::Protobuf, _) => {
            Response { status: 204, ..Response::default() }.with("grpc-status", "14")
        }
        (Route::Graphql, 0) => graphql_error("FORBIDDEN", "ship is forbidden"),
        (Route::Graphql, 1) => {
            let errors = json!([{ "message": "too many shipments", "path": ["ship"] }]);
            Response::json(
                429,
                &json!({ "data": { "charge": null, "ship": null }, "errors": errors }),
            )
        }
        (Route::JsonRpc, 0) => {
            event(&json!({ "jsonrpc": "2.0", "method": "notifications/message" }))
        }
        (Route::JsonRpc, 1) => {
            let error = json!({ "code": -32603, "message": "the handler failed" });
            Response::json(200, &json!({ "jsonrpc": "2.0", "id": attempt, "error": error }))
        }
        (_, form) => Response::json([502, 504, 500][form], &json!({ "error": "failed" })),
    }
}

/// An error that precedes every effect and invites a retry.
pub(super) fn rejection(intent: &Intent) -> Response {
    match intent.route {
        Route::Grpc | Route::Protobuf => {
            grpc_status(["8", "16"][intent.form % 2], REJECTED).with("grpc-retry-pushback-ms", "0")
        }
        Route::Graphql => {
            graphql_error(["invalid-jwt", "invalid-headers"][intent.form % 2], REJECTED)
        }
        Route::Event => Response::json(200, &json!({ "status": "RETRY", "reason": REJECTED })),
        _ => {
            let status = [401, 429, 503][intent.form % 3];
            let refusal = Response::json(status, &json!({ "error": REJECTED }));
            if status == 429 { refusal.with("idempotency-outcome", "retryable") } else { refusal }
        }
    }
}

fn grpc_status(status: &str, message: &str) -> Response {
    let empty = Response::new(200, "application/grpc", "");
    empty.with("grpc-status", status).with("grpc-message", message)
}

fn graphql_error(code: &str, message: &str) -> Response {
    Response::json(
        200,
        &json!({ "errors": [{ "message": message, "extensions": { "code": code } }] }),
    )
}

fn event(document: &Value) -> Response {
    Response::new(200, "text/event-stream", format!("event: message\ndata: {document}\n\n"))
}

/// What a client learns from the response to an attempt.
pub(super) fn read(response: &Response, attempt: usize) -> Answer {
    let (text, document) = (response.text(), response.document());
    if document["jsonrpc"].is_string() && document["id"].is_number() && document["id"] != attempt {
        return Answer::OtherCall;
    }
    if let Some(problem) = response.header("idempotency-problem") {
        let mut parts = problem.split(';').map(str::trim);
        let code = parts.next().unwrap_or_default().to_owned();
        let executed = parts.find_map(|part| match part {
            "executed=yes" => Some(true),
            "executed=no" => Some(false),
            _ => None,
        });
        return Answer::Problem { code, executed };
    }
    let owner = text.split_once(RECEIPT).and_then(|(_, rest)| rest.split_once('.')?.0.parse().ok());
    let replayed = response.header("idempotent-replayed").is_some();
    match owner {
        Some(intent) => Answer::Receipt(intent),
        None if text.contains(REJECTED) => Answer::Rejection { replayed },
        None => Answer::Failure { replayed },
    }
}
