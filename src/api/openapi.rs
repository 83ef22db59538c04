//! `GET /openapi.json`: the OpenAPI 3.1 document, derived from the handlers and their types.
//!
//! Handlers declare only their successful responses. This module adds what all of them share.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use serde_json::{Value, json};
use utoipa::OpenApi;

use super::JSON;
use super::admin::routes::AdminApi;
use super::claims::ClaimsApi;
use crate::problem::{Code, Executed};

const SCHEMAS: &str = "#/components/schemas/";

pub(super) async fn serve() -> Response {
    static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());
    ([(CONTENT_TYPE, JSON)], TEXT.as_str()).into_response()
}

fn document() -> Value {
    let mut document = json!(ClaimsApi::openapi().merge_from(AdminApi::openapi()));
    document["info"]["description"] = "The claims and admin APIs.".into();
    for (path, methods) in members(&mut document["paths"]) {
        let api = if path.starts_with("/v1/admin") { "admin" } else { "claims" };
        members(methods).for_each(|(_, operation)| complete_operation(operation, api));
    }
    let components = &mut document["components"];
    let derived = components["schemas"].clone();
    members(&mut components["schemas"]).for_each(|(_, schema)| flatten_options(schema, &derived));
    components["schemas"]["Problem"] = problem_schema();
    components["responses"]["Problem"] = json!({
        "description": "An error. Act on `code` and `retryable`.",
        "headers": {
            "Retry-After": { "description": "Seconds to wait", "schema": { "type": "integer" } },
        },
        "content": {
            "application/problem+json": { "schema": { "$ref": format!("{SCHEMAS}Problem") } },
        },
    });
    let bearer = |text: &str| json!({ "type": "http", "scheme": "bearer", "description": text });
    components["securitySchemes"] = json!({
        "claims": bearer("A tenant's API key with `use = [\"claims\"]`"),
        "admin": bearer("An admin token, or a JWT of the identity provider in `[sso]`"),
    });
    document
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

fn complete_operation(operation: &mut Value, api: &str) {
    operation["tags"] = json!([api]);
    operation["security"] = json!([{ api: [] }]);
    for class in ["4XX", "5XX"] {
        operation["responses"][class] = json!({ "$ref": "#/components/responses/Problem" });
    }
    // A handler's comment starts with its route, which the document already shows.
    let comment = operation["summary"].as_str().unwrap_or_default().replace('\n', " ");
    let summary = comment.split_once("`: ").and_then(|(_, text)| text.split_at_checked(1));
    if let Some((initial, rest)) = summary {
        operation["summary"] = (initial.to_uppercase() + rest).into();
    }
}

/// Makes the fields of a flattened `Option<T>` optional. utoipa describes it as "null or `T`",
/// which an object without those fields does not satisfy.
fn flatten_options(schema: &mut Value, schemas: &Value) {
    for part in schema.get_mut("allOf").and_then(Value::as_array_mut).into_iter().flatten() {
        let mut choices = part["oneOf"].as_array().into_iter().flatten();
        if let Some(name) = choices.find_map(|it| it["$ref"].as_str()?.strip_prefix(SCHEMAS)) {
            *part = json!({ "type": "object", "properties": schemas[name]["properties"] });
        }
    }
}

fn problem_schema() -> Value {
    let codes = BTreeSet::from(Code::ALL.map(Code::name));
    let executed = [Executed::No, Executed::Yes, Executed::Unknown].map(Executed::as_str);
    let field = |kind: &str, text: &str| json!({ "type": kind, "description": text });
    json!({
        "type": "object",
        "description": "An RFC 9457 problem. Some codes add further members.",
        "required":
            ["type", "title", "status", "detail", "instance", "code", "retryable", "executed"],
        "properties": {
            "type": field("string", "The path of an explanation page"),
            "title": field("string", "A summary of the code"),
            "status": field("integer", "The HTTP status"),
            "detail": field("string", "Human-readable text, which may change"),
            "instance": field("string", "The unique ID of this error"),
            "code": { "type": "string", "enum": codes },
            "retryable": field("boolean", "Whether to resend the request unchanged"),
            "executed": { "type": "string", "enum": executed },
            "differs": { "type": "array", "items": field("string", "A field that changed") },
            "differs_in": { "type": "array", "items": field("string", "A part that changed") },
            "other_operation": field("string", "The operation that has used the key"),
            "fence": field("integer", "The fence of this attempt's expired grant"),
            "token": field("string", "The token of this attempt's expired grant"),
        },
    })
}

#[cfg(test)]
mod console_types;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_resolves() {
        let document = document();
        for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
            let (pointer, _) = rest.split_once('"').unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
