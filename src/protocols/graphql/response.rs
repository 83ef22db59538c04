//! Reads from a GraphQL response whether its request executed, which the status does not tell.
//!
//! The specification omits `data` only if execution never began. Servers also omit it after a crash
//! or a timeout, and Hasura after any error, so each error must be recognizable as a rejection too.
//! Servers can also rewrite their errors, so a missing `path` proves nothing.

use std::borrow::Cow;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use protocol::fingerprint::is_json;
use protocol::policy::Effect;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::net::json::{elements, is_array, is_null, member, members, string};
use crate::protocols::Protocol;
use crate::protocols::effect::evidence::Evidence;
use crate::protocols::effect::{EffectRules, ResponseParts, declared_outcome};

/// The server lacks the document. Some servers add `"data": null` to these errors.
const UNKNOWN_DOCUMENT: [&str; 5] = [
    "PERSISTED_QUERY_NOT_FOUND",
    "PERSISTED_QUERY_NOT_IN_LIST",
    "PERSISTED_QUERY_NOT_SUPPORTED",
    "PersistedQueryNotFound",
    "PersistedQueryNotSupported",
];

/// Rejections of the whole request. The lowercase codes are Hasura's.
const REQUEST_REJECTED: [&str; 7] = [
    "GRAPHQL_PARSE_FAILED",
    "GRAPHQL_VALIDATION_FAILED",
    "OPERATION_RESOLUTION_FAILURE",
    "invalid-headers",
    "invalid-jwt",
    "jwt-invalid-claims",
    "jwt-missing-role-claims",
];

/// Rejections that may concern only one field, after others have run.
const FIELD_REJECTED: [&str; 4] =
    ["FORBIDDEN", "UNAUTHENTICATED", "access-denied", "validation-failed"];

/// Codes that resolvers use too. They count only with a 4xx status other than 406, because Apollo
/// Server checks `Accept` after it has executed.
const BAD_INPUT: [&str; 2] = ["BAD_REQUEST", "BAD_USER_INPUT"];

/// What a request selects, which limits what can have run before an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) enum RootFields {
    /// One root field, with only scalars below it.
    Flat,
    /// One root field, below which another service may be called.
    Nested,
    /// Possibly more than one, as in a batch or a persisted query.
    #[default]
    Several,
}

/// The result of one operation. A member is `None` only if it is absent.
struct OperationResult<'a> {
    data: Option<&'a RawValue>,
    errors: Option<&'a RawValue>,
}

/// An element of `errors`, which can have any shape.
#[derive(Clone, Copy)]
struct GraphqlError<'a>(&'a RawValue);

impl EffectRules {
    pub(in crate::protocols) fn graphql_evidence(
        &self,
        response: &ResponseParts<'_>,
        by_status: Effect,
    ) -> Option<Evidence> {
        if self.protocol != Protocol::Graphql {
            return None;
        }
        let fields = self.request.root_fields;
        if is_rejected(response, fields) {
            return declared_outcome(response.headers).is_none().then_some(Evidence::NotExecuted);
        }
        (by_status == Effect::Release && may_have_executed(response, fields))
            .then_some(Evidence::MayHaveExecuted)
    }
}

/// Whether a response with these headers can show that nothing executed.
pub(in crate::protocols) fn is_readable(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| is_json(it.as_bytes()))
}

/// Whether every operation was rejected before it began to execute.
fn is_rejected(response: &ResponseParts<'_>, fields: RootFields) -> bool {
    let body = response.body.filter(|_| is_readable(response.headers)).unwrap_or_default();
    let is_rejected = |it: OperationResult<'_>| it.is_rejected(response, fields);
    serde_json::from_slice(body).is_ok_and(|it| is_true_of_all(results(it), is_rejected))
}

/// Whether a resolver may have done work, although the status is one such as 401 or 429. Another
/// resolver, or another operation of a batch, may have set that status.
fn may_have_executed(response: &ResponseParts<'_>, fields: RootFields) -> bool {
    let body = response.body.unwrap_or_default();
    let Ok(document) = serde_json::from_slice::<&RawValue>(body) else {
        // Results also come in multipart bodies and event streams.
        let has_result = |text: &str| text.contains("\"data\"") || text.contains("\"errors\"");
        return body.utf8_chunks().any(|chunk| has_result(chunk.valid()));
    };
    let mut results = results(document);
    let Some(result) = results.next() else { return false };
    match (result.data, result.errors) {
        _ if results.next().is_some() => true,
        (Some(data), _) => !result.is_failure_of_only_field(data),
        (None, Some(_)) => {
            result.errors().any(GraphqlError::has_path)
                || (fields == RootFields::Several && response.status != 401)
        }
        // This is no GraphQL result. It comes from a rate limiter, for example.
        (None, None) => false,
    }
}

/// One result, or those of a batch.
fn results(document: &RawValue) -> impl Iterator<Item = OperationResult<'_>> {
    let results = elements(document).chain((!is_array(document)).then_some(document));
    results.map(|it| OperationResult { data: member(it, "data"), errors: member(it, "errors") })
}

/// Like [`Iterator::all`], but false if there are no items.
fn is_true_of_all<T>(items: impl Iterator<Item = T>, test: impl FnMut(T) -> bool) -> bool {
    let mut items = items.peekable();
    items.peek().is_some() && items.all(test)
}

impl OperationResult<'_> {
    fn errors(&self) -> impl Iterator<Item = GraphqlError<'_>> {
        self.errors.into_iter().flat_map(elements).map(GraphqlError)
    }

    fn is_rejected(&self, response: &ResponseParts<'_>, fields: RootFields) -> bool {
        is_true_of_all(self.errors(), |error| match self.data {
            _ if error.has_path() => false,
            None => error.is_unknown_document() || error.is_rejection(response, fields),
            Some(data) => is_null(data) && error.is_unknown_document(),
        })
    }

    /// Whether there was one root field and its own resolver failed. A null alone does not show
    /// that: a resolver can return null, and a non-null field that fails erases its parent.
    fn is_failure_of_only_field(&self, data: &RawValue) -> bool {
        let mut fields = members(data).filter(|(name, _)| name != "__typename");
        let (Some((name, value)), None) = (fields.next(), fields.next()) else { return false };
        let is_of_field = |error: GraphqlError<'_>| {
            let mut path = member(error.0, "path").into_iter().flat_map(elements);
            path.next().and_then(string).is_some_and(|it| it == name) && path.next().is_none()
        };
        is_null(value) && is_true_of_all(self.errors(), is_of_field)
    }
}

impl<'a> GraphqlError<'a> {
    fn has_path(self) -> bool {
        let is_empty = |it: &RawValue| is_null(it) || (is_array(it) && elements(it).count() == 0);
        member(self.0, "path").is_some_and(|path| !is_empty(path))
    }

    fn code(self) -> Cow<'a, str> {
        let code = member(self.0, "extensions").and_then(|it| member(it, "code"));
        code.and_then(string).unwrap_or_default()
    }

    fn is_unknown_document(self) -> bool {
        let message = member(self.0, "message").and_then(string).unwrap_or_default();
        UNKNOWN_DOCUMENT.contains(&&*self.code()) || UNKNOWN_DOCUMENT.contains(&&*message)
    }

    /// Whether this error, in a result without `data`, is known to precede execution.
    fn is_rejection(self, response: &ResponseParts<'_>, fields: RootFields) -> bool {
        let (status, code) = (response.status, self.code());
        // Hasura reports a failure during execution with status 200.
        let is_first_resolver = match fields {
            RootFields::Flat => true,
            RootFields::Nested => status >= 400,
            RootFields::Several => status >= 400 && code == "UNAUTHENTICATED",
        };
        if FIELD_REJECTED.contains(&&*code) {
            return is_first_resolver;
        }
        let is_located = member(self.0, "locations").is_some_and(|it| elements(it).count() > 0);
        let is_invalid = (is_located && status < 500)
            || (BAD_INPUT.contains(&&*code) && (400..500).contains(&status) && status != 406);
        REQUEST_REJECTED.contains(&&*code)
            || (is_invalid && (fields != RootFields::Several || matches!(status, 400 | 422)))
    }
}

#[cfg(test)]
mod tests {
    use protocol::policy::Effect::{Release, Store, Unknown};
    use protocol::policy::ResponseSource::Application;

    use super::RootFields;
    use crate::protocols::RequestShape;
    use crate::protocols::effect::tests::{effect, rules};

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
            (415, error("", "BAD_REQUEST", ""), Release),
            (406, error("", "BAD_REQUEST", ""), Store),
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
                let shape = RequestShape { root_fields: RootFields::Flat, ..Default::default() };
                let rules = rules(&settings, Application).for_request(shape);
                assert_eq!(effect(&rules, (status, JSON, &body)), expected, "{status} {body}");
            }
            assert_eq!(effect(&rules("", Application), (status, JSON, &body)), Store, "{body}");
        }
    }

    #[test]
    fn headers_can_override_a_rejection_but_not_prove_one() {
        let rules = rules(PROFILE, Application);
        let (strict, unknown) =
            ("content-type: application/graphql-response+json", error("", "X", ""));
        assert_eq!(effect(&rules, (400, strict, &unknown)), Store);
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
