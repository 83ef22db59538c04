//! GraphQL requests under `profile = "graphql"`.
//!
//! An operation arrives as the whole body, as an element of a batch, or in the `operations` part of
//! an upload. The JSON pointers of keys and scopes refer to the operation, wherever it is.

mod document;
mod normalize;
mod response;
mod upload;

use protocol::fields::JsonPointer;
use protocol::fingerprint::{is_form, is_multipart_form, parts_named};
use serde_json::value::RawValue;

pub(super) use self::normalize::normalized;
pub(super) use self::response::{RootFields, is_readable};
pub(crate) use self::upload::leading_operations;
use super::FieldSource;
use crate::net::form::pairs_named;
use crate::net::json;
use crate::net::raw_json::{self, mentions};
use crate::problem::Problem;

/// How many variables are looked up in one GraphQL operation, each by a scan of all of them.
const LOOKUPS_MAX: usize = 16;

/// The part of `body` that holds the operation or the batch, if there is exactly one.
pub(super) fn operations<'a>(content_type: Option<&[u8]>, body: &'a [u8]) -> Option<&'a [u8]> {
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
    if let Some(operation) = only_operation(document) {
        return Ok(operation.get().as_bytes());
    }
    // A retry may be batched with other operations, so one record cannot protect them.
    let is_in_batch = |pointer: &JsonPointer| {
        let path = raw_json::tokens(pointer);
        let mut values = json::elements(document).filter_map(|it| raw_json::follow(it, &path));
        values.any(|value| !json::is_null(value))
    };
    reject(&is_in_batch, "in a batch of several operations; send this operation on its own")?;
    Ok(document.get().as_bytes())
}

/// The text of the request's operation, if it has exactly one.
pub(super) fn single_operation<'a>(request: &FieldSource<'a>) -> Option<&'a [u8]> {
    let document = raw_json::parse(operations(request.content_type, request.body)?)?;
    Some(only_operation(document)?.get().as_bytes())
}

/// The document itself, or the element of a batch of one.
fn only_operation(document: &RawValue) -> Option<&RawValue> {
    if !json::is_array(document) {
        return Some(document);
    }
    let mut batch = json::elements(document);
    batch.next().filter(|_| batch.next().is_none())
}

/// What the request selects, as far as its text shows.
pub(super) fn root_fields(request: &FieldSource<'_>) -> RootFields {
    const OTHER_DOCUMENTS: [&str; 4] = ["documentId", "doc_id", "id", "queryId"];
    let query = request.target.split_once('?').map_or("", |(_, query)| query);
    let text = || {
        let document = raw_json::parse(operations(request.content_type, request.body)?)?;
        let operation = only_operation(document)?;
        // Servers differ in which document they execute if the request names two.
        let is_ambiguous = json::members(operation).any(|it| OTHER_DOCUMENTS.contains(&&*it.0))
            || form_urlencoded::parse(query.as_bytes())
                .any(|(name, _)| name == "query" || OTHER_DOCUMENTS.contains(&&*name));
        json::string(json::member(operation, "query").filter(|_| !is_ambiguous)?)
    };
    text().map_or(RootFields::Several, |text| document::root_fields(&text))
}

/// Whether `pointer` may lead into a parameter such as `variables={…}`, which some servers accept.
pub(super) fn is_in_parameter(request: &FieldSource<'_>, pointer: &JsonPointer) -> bool {
    let query = request.target.split_once('?').map_or("", |(_, query)| query);
    let form = if request.content_type.is_some_and(is_form) { request.body } else { &[] };
    let [name, _, ..] = &raw_json::tokens(pointer)[..] else { return false };
    let mut values = pairs_named(query.as_bytes(), name).chain(pairs_named(form, name));
    values.any(|mut value| {
        value.extend(format!("\"{name}\"").bytes());
        mentions(&value, pointer)
    })
}

/// Whether a mutation has the field at `path` in its text, or in a variable with another name.
pub(super) fn hides_field(operations: &RawValue, path: &[String]) -> bool {
    json::elements(operations).chain([operations]).any(|it| is_in_mutation(it, path))
}

fn is_in_mutation(operation: &RawValue, path: &[String]) -> bool {
    let text = json::member(operation, "query").and_then(json::string);
    if text.as_deref().is_some_and(|it| !document::is_mutation(it)) {
        return false;
    }
    let variables = json::member(operation, "variables").unwrap_or(RawValue::NULL);
    let mut lookups = 0..LOOKUPS_MAX;
    let is_set = |name: &str| {
        lookups.next().is_none()
            || json::member(variables, name).is_some_and(|it| !json::is_null(it))
    };
    let below = path.get(2..).filter(|it| !it.is_empty());
    let is_in_variable = |below: &[String]| {
        let mut values = json::members(variables).filter_map(|it| raw_json::follow(it.1, below));
        values.any(|value| !json::is_null(value))
    };
    text.zip(path.last()).is_some_and(|(text, name)| document::has_argument(&text, name, is_set))
        || below.is_some_and(is_in_variable)
}
