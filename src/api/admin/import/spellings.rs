//! The ways in which a client may have encoded the path of an import.
//!
//! An unlisted route is named by its path as sent, but applications usually store the decoded path.
//! A record under that name alone would let the retry execute again.

use percent_encoding::{percent_decode_str, percent_encode_byte};

use super::ImportBody;
use crate::api::extract;
use crate::config::Policy;
use crate::problem::Problem;

/// The characters that only some clients encode. Most libraries encode the first group in a URL,
/// the first two in a value that they insert into a path, or all three.
const OPTIONAL: [&[u8]; 3] = [b"\"%[\\]^{|}", b"$&+,:;=@", b"!'()*"];

/// A path with up to this many optional characters is spelled with every combination of them,
/// because a URL template mixes encoded values with literal text, as in `/a%40b:cancel`.
const COMBINED_MAX: usize = 3;

/// Converts a hexadecimal digit to upper or lower case.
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
    let mut bodies = Vec::<ImportBody<'a>>::new();
    for (choice, case) in choices(path).iter().flat_map(|it| CASES.map(|case| (it, case))) {
        let name = format!("{method} /{}", encode(path, choice, case));
        if name == operation || bodies.iter().any(|body| body.operation == name) {
            continue;
        }
        let mut body = ImportBody { operation: name.into(), ..extract::body(json)? };
        if let Some(request) = &mut body.request {
            let target = &request.target;
            let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
            request.target = (encode(path, choice, case) + &encode(query, &[], case)).into();
        }
        bodies.push(body);
    }
    Ok(bodies)
}

fn group_of(byte: u8) -> Option<usize> {
    OPTIONAL.iter().position(|group| group.contains(&byte))
}

/// Each choice says, for every optional character of `path` in turn, whether a client encoded it.
fn choices(path: &str) -> Vec<Vec<bool>> {
    // A path with an escape has not been decoded, but its case may have been normalised.
    if percent_decode_str(path).count() < path.len() {
        return vec![Vec::new()];
    }
    let groups: Vec<usize> = path.bytes().filter_map(group_of).collect();
    if groups.len() <= COMBINED_MAX {
        let subset = |bits: usize| (0..groups.len()).map(|it| (bits >> it) & 1 == 1).collect();
        return (0..1 << groups.len()).map(subset).collect();
    }
    (0..=OPTIONAL.len()).map(|end| groups.iter().map(|group| *group < end).collect()).collect()
}

/// Percent-encodes the chosen characters and those outside ASCII. All escapes get the same case.
fn encode(text: &str, choice: &[bool], case: Case) -> String {
    let (mut encoded, mut choice, mut digits_left) = (String::new(), choice.iter(), 0_u8);
    for byte in text.bytes() {
        if !byte.is_ascii() || (group_of(byte).is_some() && choice.next() == Some(&true)) {
            encoded.extend(percent_encode_byte(byte).chars().map(|it| case(&it)));
            digits_left = 0;
        } else {
            let is_digit = digits_left > 0 && byte.is_ascii_hexdigit();
            encoded.push(if is_digit { case(&byte.into()) } else { byte.into() });
            digits_left = if byte == b'%' { 2 } else { digits_left.saturating_sub(1) };
        }
    }
    encoded
}
