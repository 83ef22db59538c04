//! React's server actions, as Next.js serves them.
//!
//! A call that has a form among its arguments is a multipart body. Its part `0` is the JSON array
//! of arguments, in which `"$K2"` stands for the form whose fields are the parts `_2_NAME`, or
//! `2_NAME` in older versions. The submitted form is the last argument. An earlier one may be the
//! previous result of `useActionState`, which can hold another form with another key.

use http::{HeaderMap, HeaderName};
use memchr::memmem;
use protocol::fingerprint::{is_multipart_form, parts_named};
use serde_json::value::RawValue;

use super::{FieldSource, Normalized};
use crate::net::{json, raw_json};

/// The version of fingerprints that cover a [`normalized`] call. Feature version 9 writes them.
pub(super) const FINGERPRINT_VERSION: u8 = 0x83;

/// Identifies the action.
const ACTION: HeaderName = HeaderName::from_static("next-action");

/// The response headers that the client's router acts on.
pub(super) const RESULT_HEADERS: [&str; 5] = [
    "x-action-redirect",
    "x-action-revalidated",
    "x-nextjs-action-not-found",
    "x-nextjs-deployment-id",
    "x-nextjs-prerender",
];

/// Whether the body is a list of an action's arguments.
pub(crate) fn is_server_action(headers: &HeaderMap) -> bool {
    headers.contains_key(ACTION)
}

/// The values of a field of the submitted form. There are none unless the request is a call.
pub(crate) fn submitted_values<'a>(request: &FieldSource<'a>, name: &str) -> Vec<&'a [u8]> {
    let named =
        |prefix| parts_named(request.content_type?, request.body, &format!("{prefix}{name}"));
    prefixes(request, raw_json::parse).into_iter().flatten().filter_map(named).flatten().collect()
}

/// The JSON array of arguments, if the call has a form among them.
pub(super) fn arguments<'a>(request: &FieldSource<'a>) -> Option<&'a [u8]> {
    let content_type = request.content_type.filter(|it| is_multipart_form(it))?;
    let [arguments] = parts_named(content_type, request.body, "0")?[..] else { return None };
    Some(arguments)
}

/// What precedes the name of each field of the submitted form.
fn prefixes(
    request: &FieldSource<'_>,
    parse: fn(&[u8]) -> Option<&RawValue>,
) -> Option<[String; 2]> {
    let references = json::elements(parse(arguments(request)?)?).filter_map(json::string);
    let forms = references.filter_map(|it| u32::from_str_radix(it.strip_prefix("$K")?, 16).ok());
    forms.last().map(|form| [format!("_{form}_"), format!("{form}_")])
}

/// The action and its submitted form. The browser sends the second of two clicks when the first has
/// ended: with that result as an argument, and to the page that it has redirected to.
pub(super) fn normalized(request: &FieldSource<'_>) -> Option<Normalized> {
    const NAME: &[u8] = b"\r\nContent-Disposition: form-data; name=\"";
    let action = request.headers.get(ACTION)?.to_str().ok()?;
    let prefixes = prefixes(request, raw_json::parse_strictly)?;
    let (first_line, mut rest) = request.body.split_at(memmem::find(request.body, b"\r\n")?);
    let (delimiter, mut body) = ([b"\r\n", first_line].concat(), first_line.to_vec());
    while let Some(end) = memmem::find(rest, &delimiter) {
        let (part, after) = rest.split_at(end + delimiter.len());
        let (_, named) =
            part.split_at_checked(NAME.len()).filter(|it| it.0.eq_ignore_ascii_case(NAME))?;
        if let Some(field) = prefixes.iter().find_map(|it| named.strip_prefix(it.as_bytes())) {
            body.extend_from_slice(NAME);
            body.extend_from_slice(field);
        }
        rest = after;
    }
    body.extend_from_slice(rest);
    Some(Normalized { target: Some(format!("/{action}")), body })
}
