//! Recognizes the headers that a rate limiter puts on its 429.
//!
//! Frameworks also answer 429 when a handler throws the error of a provider that it has called.
//! They copy that error's status, but seldom its headers.

use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderName, HeaderValue};

/// Whether the headers say when to retry, or that a quota is used up.
pub(super) fn has_refused(headers: &HeaderMap) -> bool {
    headers.contains_key(RETRY_AFTER) || headers.iter().any(shows_none_remaining)
}

fn shows_none_remaining((name, value): (&HeaderName, &HeaderValue)) -> bool {
    let value = value.to_str().unwrap_or_default();
    let mut items = value.split([',', ';']).map(str::trim);
    match name.as_str() {
        // The IETF's drafts have `remaining=0` up to the seventh, and `"policy";r=0` since.
        "ratelimit" => items.any(|item| matches!(item, "remaining=0" | "r=0")),
        name => is_remainder(name) && items.any(|item| item.parse() == Ok(0.0)),
    }
}

/// Matches names such as `X-Rate-Limit-Remaining` and Kong's `X-RateLimit-Remaining-Minute`.
fn is_remainder(name: &str) -> bool {
    (name.contains("ratelimit") || name.contains("rate-limit")) && name.contains("remaining")
}
