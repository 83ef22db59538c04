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

/// What a client encodes if it keeps only the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &IN_SEGMENT.add(b'!').add(b'\'').add(b'(').add(b')').add(b'*');

/// Converts the hexadecimal digits of an escape to upper or lower case.
type Case = fn(&char) -> char;

const CASES: [Case; 2] = [char::to_ascii_uppercase, char::to_ascii_lowercase];

/// Returns the import in `json` once for each further spelling of its `operation`.
pub(super) fn encoded<'a>(
    policy: &Policy,
    operation: &str,
    json: &'a [u8],
) -> Result<Vec<ImportBody<'a>>, Problem> {
    let is_unlisted = policy.named(operation).is_some_and(|route| !route.listed);
    let Some((method, path)) = operation.split_once(" /").filter(|_| is_unlisted) else {
        return Ok(Vec::new());
    };
    // A path with an escape has not been decoded, but its case may have been normalised.
    let sets: &[&AsciiSet] =
        if path.contains('%') { &[CONTROLS] } else { &[CONTROLS, IN_URL, IN_SEGMENT, RESERVED] };
    let mut bodies = Vec::<ImportBody<'a>>::new();
    for (set, case) in sets.iter().flat_map(|set| CASES.map(|case| (*set, case))) {
        let name = format!("{method} /{}", encode(path, set, case));
        if name == operation || bodies.iter().any(|body| body.operation == name) {
            continue;
        }
        let mut body = ImportBody { operation: name.into(), ..extract::body(json)? };
        if let Some(request) = &mut body.request {
            let target = &request.target;
            let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
            request.target = (encode(path, set, case) + &encode(query, CONTROLS, case)).into();
        }
        bodies.push(body);
    }
    Ok(bodies)
}

/// Percent-encodes `text`, and writes all of its escapes in one case.
fn encode(text: &str, set: &'static AsciiSet, case: Case) -> String {
    let mut digits_left = 0_u8;
    let convert = |character: char| {
        let is_digit = digits_left > 0 && character.is_ascii_hexdigit();
        digits_left = if character == '%' { 2 } else { digits_left.saturating_sub(1) };
        if is_digit { case(&character) } else { character }
    };
    utf8_percent_encode(text, set).flat_map(str::chars).map(convert).collect()
}
