//! GraphQL requests under `profile = "graphql"`.
//!
//! An operation arrives as the whole body, as an element of a batch, or in the `operations` part of
//! an upload. The JSON pointers of keys and scopes refer to the operation, wherever it is.

mod normalize;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use protocol::fields::{JsonDocument, JsonPointer};
use protocol::fingerprint::{is_form, is_multipart_form, parts_named};
use serde_json::value::RawValue;

pub(crate) use normalize::normalized;

use super::raw_json::{self, mentions};
use super::sub_account::FieldSource;
use crate::problem::Problem;

/// Whether a request with these headers is a multipart upload.
pub(crate) fn is_upload(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| is_multipart_form(it.as_bytes()))
}

/// The part of `body` that holds the operation or the batch, if there is exactly one.
pub(crate) fn operations<'a>(content_type: Option<&[u8]>, body: &'a [u8]) -> Option<&'a [u8]> {
    match content_type.filter(|it| is_multipart_form(it)) {
        None => Some(body),
        Some(content_type) => match parts_named(content_type, body, "operations")?[..] {
            [only] => Some(only),
            _ => None,
        },
    }
}

/// The JSON text that `pointers` refer to.
///
/// # Errors
///
/// If one of them may have a value elsewhere. Ignoring it could execute a keyed request twice.
pub(super) fn operation<'a>(
    request: &FieldSource<'a>,
    pointers: &[&JsonPointer],
) -> Result<&'a [u8], Problem> {
    let reject = |is_there: &dyn Fn(&JsonPointer) -> bool, place: &str| {
        let Some(pointer) = pointers.iter().find(|it| is_there(it)) else { return Ok(()) };
        Err(Problem::invalid(format!("the field \"{pointer}\" is {place}; nothing was executed")))
    };
    reject(&|it| is_in_parameter(request, it), "in a URL-encoded parameter; send it as JSON")?;
    let Some(document) = operations(request.content_type, request.body).and_then(raw_json::parse)
    else {
        let place = "not in a valid JSON body or a single \"operations\" part";
        return reject(&|it| mentions(request.body, it), place).map(|()| request.body);
    };
    let operation = match batch(document).as_deref() {
        None => document,
        Some(&[only]) => only,
        // A retry may be batched with other operations, so one record cannot protect them.
        Some(several) => {
            let several = several.iter().filter_map(|it| JsonDocument::read(it.get().as_bytes()));
            let several: Vec<_> = several.collect();
            let place = "in a batch of several operations; send this operation on its own";
            reject(&|pointer| several.iter().any(|it| it.scalar(pointer) != Ok(None)), place)?;
            document
        }
    };
    Ok(operation.get().as_bytes())
}

fn batch(document: &RawValue) -> Option<Vec<&RawValue>> {
    document.get().starts_with('[').then(|| serde_json::from_str(document.get()).ok())?
}

/// Whether `pointer` may lead into a parameter such as `variables={…}`, which some servers accept.
fn is_in_parameter(request: &FieldSource<'_>, pointer: &JsonPointer) -> bool {
    let query = request.target.split_once('?').map_or("", |(_, query)| query);
    let form = if request.content_type.is_some_and(is_form) { request.body } else { &[] };
    let mut parameters =
        form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(form));
    let text = pointer.to_string();
    parameters.any(|(name, value)| {
        text.starts_with(&format!("/{name}/"))
            && mentions(format!("\"{name}\"{value}").as_bytes(), pointer)
    })
}
