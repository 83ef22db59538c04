//! The ways in which a client may have encoded the path of an import.
//!
//! An unlisted route is named by its path as sent, but applications usually store the decoded path.
//! A record under that name alone would let the retry execute again.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::ImportBody;
use crate::api::extract;
use crate::config::Policy;
use crate::problem::Problem;

/// What a client encodes in a whole URL, besides the characters outside ASCII.
const IN_URL: &AsciiSet =
    &CONTROLS.add(b'"').add(b'[').add(b'\\').add(b']').add(b'^').add(b'{').add(b'|').add(b'}');

/// What a client encodes in a value that it inserts into a path.
const IN_SEGMENT: &AsciiSet =
    &IN_URL.add(b'$').add(b'&').add(b'+').add(b',').add(b':').add(b';').add(b'=').add(b'@');

/// Returns the import in `json` once for each further spelling of its `operation`.
pub(super) fn encoded<'a>(
    policy: &Policy,
    operation: &str,
    json: &'a [u8],
) -> Result<Vec<ImportBody<'a>>, Problem> {
    // A path with an escape has not been decoded.
    let may_be_decoded = !operation.contains('%');
    let is_unlisted = policy.named(operation).is_some_and(|route| !route.listed);
    let Some((method, path)) = operation.split_once(" /").filter(|_| may_be_decoded && is_unlisted)
    else {
        return Ok(Vec::new());
    };
    let mut bodies = Vec::<ImportBody<'a>>::new();
    for set in [IN_URL, IN_SEGMENT] {
        let name = format!("{method} /{}", utf8_percent_encode(path, set));
        if name == operation || bodies.iter().any(|body| body.operation == name) {
            continue;
        }
        let mut body = ImportBody { operation: name.into(), ..extract::body(json)? };
        if let Some(request) = &mut body.request {
            let target = &request.target;
            let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
            let parts = utf8_percent_encode(path, set).chain(utf8_percent_encode(query, CONTROLS));
            request.target = parts.collect::<String>().into();
        }
        bodies.push(body);
    }
    Ok(bodies)
}
