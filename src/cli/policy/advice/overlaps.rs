//! Leaves out a general finding if a more specific one in the same block covers it.
//!
//! For example, a payment without a key is both `unprotected` and a `keyless-payment`. The JSON has
//! both, but a reader should get the question only once.

use crate::api::responses::RouteView;

/// The findings that explain each of oncegate's errors.
const REFUSALS: [(&str, &[&str]); 9] = [
    ("unauthenticated", &["unlisted-credential"]),
    ("key-reused", &["other-credential", "json-rpc-id"]),
    ("operation-mismatch", &["key-collision"]),
    ("invalid-request", &["keyed-batch"]),
    ("body-too-large", &["large-request"]),
    ("response-not-replayable", &["large-response", "buffered-stream", "long-stream"]),
    ("outcome-pending", &["slow-response"]),
    ("outcome-unknown", &["unknown-outcome"]),
    ("outcome-indeterminate", &["unknown-outcome"]),
];

/// Whether the finding `code` of `route` adds nothing to its other findings, which have `codes`.
pub(super) fn is_explained(code: &str, route: &RouteView, codes: &[&str]) -> bool {
    let has_any = |wanted: &[&str]| wanted.iter().any(|code| codes.contains(code));
    let explains = |refusal: &String| {
        refusal == "key-in-progress"
            || REFUSALS.iter().any(|(name, findings)| name == refusal && has_any(findings))
    };
    match code {
        "unprotected" => has_any(&["keyless-payment", "misspelled-key", "ignored-key"]),
        "refused" => route.refusals.keys().all(explains),
        "replayed-error" => {
            route.stored_errors.len() == 1 && has_any(&["stored-refusal", "stored-no-route"])
        }
        "incomplete-replay" => route.omitted_headers == ["set-cookie"] && has_any(&["lost-cookie"]),
        _ => false,
    }
}
