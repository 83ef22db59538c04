//! Strict parsing of request bodies and query strings.

use axum::extract::Query;
use http::Uri;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::net::json;
use crate::problem::Problem;

/// Reads a body.
///
/// # Errors
/// `invalid-request`, saying what is wrong and where.
pub(super) fn body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Problem> {
    // Serde would otherwise accept an array as positional fields.
    if body.trim_ascii_start().first() == Some(&b'[') {
        return Err(Problem::invalid("the body must be a JSON object"));
    }
    json::parse(body).map_err(|error| Problem::invalid(format!("invalid body: {error}")))
}

/// Reads a query.
///
/// # Errors
/// `invalid-request`, saying what is wrong.
pub(super) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, Problem> {
    let read = Query::<T>::try_from_uri(uri);
    let read = read.map_err(|error| format!("invalid query: {}", error.body_text()));
    read.map(|Query(query)| query).map_err(Problem::invalid)
}
