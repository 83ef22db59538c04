//! Reads from a GraphQL response whether its request executed, which the status does not tell.
//!
//! The specification omits `data` only if execution never began. Servers also omit it after a crash
//! or a timeout, so each error must be recognizable as a rejection too.

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use protocol::fingerprint::is_json;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::ResponseParts;

/// The media type of servers that report a rejection with status 400.
const GRAPHQL_RESPONSE: &[u8] = b"application/graphql-response+json";

/// The server lacks the document. Some servers add `"data": null` to these errors.
const UNKNOWN_DOCUMENT: [&str; 5] = [
    "PERSISTED_QUERY_NOT_FOUND",
    "PERSISTED_QUERY_NOT_IN_LIST",
    "PERSISTED_QUERY_NOT_SUPPORTED",
    "PersistedQueryNotFound",
    "PersistedQueryNotSupported",
];

/// Rejections of the document or the caller.
const REJECTED: [&str; 5] = [
    "FORBIDDEN",
    "GRAPHQL_PARSE_FAILED",
    "GRAPHQL_VALIDATION_FAILED",
    "OPERATION_RESOLUTION_FAILURE",
    "UNAUTHENTICATED",
];

/// Codes that resolvers use too. They count only with a 4xx status.
const BAD_INPUT: [&str; 2] = ["BAD_REQUEST", "BAD_USER_INPUT"];

/// The result of one operation.
#[derive(Deserialize)]
struct OperationResult<'a> {
    /// `None` only if the member is absent.
    #[serde(default, borrow, deserialize_with = "present")]
    data: Option<&'a RawValue>,
    errors: Option<Vec<GraphqlError>>,
}

#[derive(Deserialize)]
struct GraphqlError {
    message: Option<String>,
    path: Option<Vec<IgnoredAny>>,
    locations: Option<Vec<IgnoredAny>>,
    extensions: Option<Extensions>,
}

#[derive(Deserialize)]
struct Extensions {
    code: Option<serde_json::Value>,
}

/// Whether a response with these headers can show that nothing executed.
pub(super) fn is_readable(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| is_json(it.as_bytes()))
}

/// Whether every operation was rejected before it began to execute.
pub(super) fn is_rejected(response: &ResponseParts<'_>) -> bool {
    let results = results(response);
    !results.is_empty()
        && results.iter().all(|it| it.as_ref().is_some_and(|it| it.is_rejected(response)))
}

/// Whether some resolver may have returned. Another one, or another operation of a batch, may still
/// have set a status such as 401 or 429.
pub(super) fn has_executed(response: &ResponseParts<'_>) -> bool {
    results(response).iter().flatten().any(OperationResult::has_executed)
}

/// One result, or those of a batch. `None` stands for a result that cannot be read.
fn results<'a>(response: &ResponseParts<'a>) -> Vec<Option<OperationResult<'a>>> {
    let body = response.body.filter(|_| is_readable(response.headers)).unwrap_or_default();
    let Ok(document) = serde_json::from_slice::<&RawValue>(body) else { return Vec::new() };
    let batch: Vec<&RawValue> = match document.get().starts_with('[') {
        true => serde_json::from_str(document.get()).unwrap_or_default(),
        false => vec![document],
    };
    let objects = batch.into_iter().map(|it| Some(it.get()).filter(|it| it.starts_with('{')));
    objects.map(|text| serde_json::from_str(text?).ok()).collect()
}

impl OperationResult<'_> {
    fn errors(&self) -> &[GraphqlError] {
        self.errors.as_deref().unwrap_or_default()
    }

    fn is_rejected(&self, response: &ResponseParts<'_>) -> bool {
        let is_rejection = |error: &GraphqlError| match self.data.map(RawValue::get) {
            _ if error.depth() > 0 => false,
            None => error.is_unknown_document() || error.is_rejection(response),
            Some(data) => data == "null" && error.is_unknown_document(),
        };
        !self.errors().is_empty() && self.errors().iter().all(is_rejection)
    }

    fn has_executed(&self) -> bool {
        type Fields<'a> = std::collections::HashMap<String, &'a RawValue>;
        let fields = self.data.and_then(|data| serde_json::from_str::<Fields<'_>>(data.get()).ok());
        let is_erased = fields.is_none();
        let mut fields = fields.iter().flatten();
        fields.any(|(name, value)| name != "__typename" && value.get() != "null")
            // An error below a root field follows that field's resolver.
            || self.errors().iter().any(|error| error.depth() > 1)
            // A non-null root field that fails erases the results of the fields before it.
            || (is_erased && self.errors().iter().any(|error| error.depth() > 0))
    }
}

impl GraphqlError {
    /// The length of the path to the field that failed. It is 0 if the error has no field.
    fn depth(&self) -> usize {
        self.path.as_ref().map_or(0, Vec::len)
    }

    fn code(&self) -> &str {
        let code = self.extensions.as_ref().and_then(|it| it.code.as_ref()?.as_str());
        code.unwrap_or_default()
    }

    fn is_unknown_document(&self) -> bool {
        let message = self.message.as_deref().unwrap_or_default();
        UNKNOWN_DOCUMENT.contains(&self.code()) || UNKNOWN_DOCUMENT.contains(&message)
    }

    /// Whether this error, in a result without `data`, is known to precede execution.
    fn is_rejection(&self, &ResponseParts { status, headers, .. }: &ResponseParts<'_>) -> bool {
        let media_type = headers.get(CONTENT_TYPE).map_or(&[][..], |it| it.as_bytes());
        let is_in_document = self.locations.as_ref().is_some_and(|it| !it.is_empty());
        REJECTED.contains(&self.code())
            || (is_in_document && status < 500)
            || (BAD_INPUT.contains(&self.code()) && (400..500).contains(&status))
            || (status == 400 && media_type.starts_with(GRAPHQL_RESPONSE))
    }
}

fn present<'de, D: Deserializer<'de>>(member: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(member).map(Some)
}

#[cfg(test)]
mod tests {
    use protocol::policy::Effect::{Release, Store, Unknown};
    use protocol::policy::ResponseSource::Application;

    use super::super::tests::{effect, rules};

    const JSON: &str = "content-type: application/json; charset=utf-8";
    const PROFILE: &str = "profile = 'graphql'";
    const MISS: &str = r#"{"errors":[{"extensions":{"code":"PERSISTED_QUERY_NOT_FOUND"}}]}"#;

    /// A result with one error that has this code and these further members.
    fn error(data: &str, code: &str, more: &str) -> String {
        format!(r#"{{{data}"errors":[{{"message":"m","extensions":{{"code":"{code}"}}{more}}}]}}"#)
    }

    #[test]
    fn only_errors_that_precede_execution_release_the_key() {
        let (null, path) = (r#""data":null,"#, r#","path":["pay"]"#);
        let located = r#","locations":[{"line":1,"column":1}]"#;
        for (status, body, expected) in [
            (200, MISS.to_owned(), Release),
            (200, format!("[{MISS},{MISS}]"), Release),
            (200, error(null, "PERSISTED_QUERY_NOT_FOUND", ""), Release),
            (400, error("", "GRAPHQL_VALIDATION_FAILED", ""), Release),
            (400, error("", "BAD_USER_INPUT", ""), Release),
            (500, error("", "UNAUTHENTICATED", ""), Release),
            (200, error("", "OTHER", located), Release),
            (200, error("", "BAD_USER_INPUT", ""), Store),
            (200, error("", "OTHER", ""), Store),
            (500, error("", "INTERNAL_SERVER_ERROR", located), Store),
            (200, error(null, "GRAPHQL_VALIDATION_FAILED", located), Store),
            (200, error("", "UNAUTHENTICATED", path), Store),
            (200, error(null, "PERSISTED_QUERY_NOT_FOUND", path), Store),
            (200, error(r#""data":{},"#, "PERSISTED_QUERY_NOT_FOUND", ""), Store),
            (200, MISS.replace("}]", "},{}]"), Store),
            (200, format!(r#"[{MISS},{{"data":null}}]"#), Store),
            (200, format!("[{MISS},7]"), Store),
            (200, r#"{"errors":[]}"#.to_owned(), Store),
            (200, "[]".to_owned(), Store),
        ] {
            for settings in [PROFILE.to_owned(), format!("{PROFILE}\nmoney = true")] {
                let rules = rules(&settings, Application);
                assert_eq!(effect(&rules, (status, JSON, &body)), expected, "{status} {body}");
            }
            assert_eq!(effect(&rules("", Application), (status, JSON, &body)), Store, "{body}");
        }
    }

    #[test]
    fn headers_can_confirm_or_override_a_rejection() {
        let rules = rules(PROFILE, Application);
        let (strict, unknown) =
            ("content-type: application/graphql-response+json", error("", "X", ""));
        assert_eq!(effect(&rules, (400, strict, &unknown)), Release);
        assert_eq!(effect(&rules, (400, JSON, &unknown)), Store);
        assert_eq!(effect(&rules, (200, "content-type: text/plain", MISS)), Store);
        assert_eq!(
            effect(&rules, (200, &format!("{JSON}\nidempotency-outcome: final"), MISS)),
            Store
        );
    }

    #[test]
    fn status_does_not_release_the_key_after_a_resolver_returned() {
        let rules = rules(PROFILE, Application);
        for status in [401, 429, 503] {
            for (body, expected) in [
                (
                    error(r#""data":{"pay":null,"__typename":"M"},"#, "X", r#","path":["pay"]"#),
                    Release,
                ),
                (error(r#""data":{"pay":1,"mail":null},"#, "X", r#","path":["mail"]"#), Unknown),
                (error(r#""data":null,"#, "X", r#","path":["pay","card"]"#), Unknown),
                (error(r#""data":null,"#, "X", r#","path":["mail"]"#), Unknown),
                (format!(r#"[{MISS},{{"data":{{"pay":1}}}}]"#), Unknown),
            ] {
                assert_eq!(effect(&rules, (status, JSON, &body)), expected, "{status} {body}");
            }
        }
    }
}
