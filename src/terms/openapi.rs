//! The terms as a fragment of an OpenAPI 3.1 document: paths to be merged into the API's own.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{OperationTerms, PublishedTerms};
use crate::problem::Code;

impl PublishedTerms {
    /// The fragment, as JSON (which is YAML as well).
    pub fn to_openapi(&self) -> Value {
        let mut paths = Map::new();
        for operation in &self.operations {
            let (Some(method), Some(path)) = (&operation.method, &operation.path) else { continue };
            // OpenAPI has no rest-of-path syntax; `x-idempotency` keeps the exact pattern.
            let path = &path.replace("{*", "{");
            // OpenAPI treats paths that differ only in parameter names as identical.
            let same = paths.keys().find(|other| shape(other).eq(shape(path)));
            let path = same.unwrap_or(path).clone();
            let parameters = parameters(operation, &path);
            let item = paths.entry(path).or_insert_with(|| json!({}));
            // The most specific route comes first.
            if item.get(method.to_lowercase()).is_some() {
                continue;
            }
            item[method.to_lowercase()] = json!({
                "parameters": parameters,
                "responses": responses(operation),
                "x-idempotency": operation,
            });
        }
        json!({
            "paths": paths,
            "components": {
                "headers": {
                    "Idempotent-Replayed": header(
                        "\"true\" if the response is replayed from an earlier request.",
                        json!({"type": "string", "const": "true"}),
                    ),
                    "Idempotency-Expires": header(
                        "Seconds until the stored response expires.",
                        json!({"type": "integer", "minimum": 0}),
                    ),
                    "Retry-After": header(
                        "Seconds to wait before retrying.",
                        json!({"type": "integer", "minimum": 1}),
                    ),
                },
                "schemas": { "IdempotencyProblem": problem_schema() },
            },
            "x-idempotency": { "unlisted": self.unlisted, "not_honoured": self.not_honoured },
        })
    }
}

/// The path's segments, without parameter names.
fn shape(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').map(|part| &part[part.find('}').unwrap_or(0)..])
}

/// The parameter name, if the segment is a parameter.
fn parameter(part: &str) -> Option<&str> {
    Some(part.strip_prefix('{')?.split_once('}')?.0)
}

fn header(description: &str, schema: Value) -> Value {
    json!({ "description": description, "schema": schema })
}

fn parameters(operation: &OperationTerms, path: &str) -> Vec<Value> {
    let header = &operation.header;
    let sources = [&header.names[..], &header.key_from].concat();
    let one_of = if sources.len() > 1 {
        format!(" Send one of {}.", sources.join(", "))
    } else {
        String::new()
    };
    let quoted = if header.quoted { ", in quotes (RFC 9651)" } else { "" };
    let described = format!(
        "Identifies the request. A retry with the same key gets the stored response and is not \
         executed again. Retention: {}. At most {} bytes{quoted}.{one_of}",
        operation.retention.text(),
        header.key_max_bytes,
    );
    // Within quotes every byte may be escaped.
    let longest = header.key_max_bytes * if header.quoted { 2 } else { 1 };
    let longest = longest + if header.quoted { 2 } else { 0 };
    let keys = header.names.iter().map(|name| {
        json!({
            "name": name,
            "in": "header",
            "required": header.required && sources.len() == 1,
            "description": described,
            "schema": { "type": "string", "minLength": 1, "maxLength": longest },
        })
    });
    let in_path: BTreeSet<_> = path.split('/').filter_map(parameter).collect();
    let in_path = in_path.into_iter().map(|name| {
        json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } })
    });
    in_path.chain(keys).collect()
}

/// The error responses that the gateway can return.
fn responses(operation: &OperationTerms) -> Map<String, Value> {
    let response = |codes: &[Code]| {
        let lines: Vec<_> =
            codes.iter().map(|code| format!("`{}`: {}", code.name(), code.explanation())).collect();
        let schema = match operation.error_body {
            "problem+json" => json!({ "$ref": "#/components/schemas/IdempotencyProblem" }),
            _ => json!({ "type": "object" }),
        };
        let mut response = json!({
            "description": lines.join("\n\n"),
            "content": { &operation.media_type: { "schema": schema } },
        });
        if codes.iter().any(|code| code.retryable()) {
            let retry_after = json!({ "$ref": "#/components/headers/Retry-After" });
            response["headers"] = json!({ "Retry-After": retry_after });
        }
        response
    };
    let refusals = operation.refusals();
    refusals.iter().map(|(status, codes)| (status.to_string(), response(codes))).collect()
}

fn problem_schema() -> Value {
    let mut codes: Vec<_> = Code::ALL.iter().map(|code| code.name()).collect();
    codes.sort_unstable();
    codes.dedup();
    json!({
        "type": "object",
        "required": ["type", "title", "status", "code", "retryable", "executed"],
        "properties": {
            "type": { "type": "string", "format": "uri-reference" },
            "title": { "type": "string" },
            "status": { "type": "integer" },
            "detail": { "type": "string" },
            "instance": { "type": "string", "format": "uri" },
            "code": { "type": "string", "enum": codes },
            "retryable": {
                "type": "boolean",
                "description": "Whether to retry automatically, with the same key.",
            },
            "executed": {
                "type": "string",
                "enum": ["no", "yes", "unknown"],
                "description": "Whether the request may have been executed.",
            },
        },
    })
}
