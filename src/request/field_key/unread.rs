//! Tells a request that has no key from one whose key field cannot be read.
//!
//! The API may find a key where oncegate does not, and its client then retries in the belief that
//! this is safe. No key is guessed here, because a wrong guess would replay another request.

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode;
use protocol::fingerprint::{is_form, is_json, is_multipart_form, parts_named};
use serde_json::value::RawValue;

use crate::config::{Field, OperationSettings, Source};
use crate::net::rpc::{RpcProtocol, protobuf};
use crate::net::{form, json, raw_json};
use crate::problem::{Code, Problem};
use crate::protocols::{FieldSource, Protocol, is_server_action};
use crate::request::input::HttpRequest;

/// How many unexpected arrays and strings are opened, each of which is read once more.
const WRAPPERS_MAX: u8 = 2;

/// A request without a readable key may still have one.
#[derive(Clone, Debug)]
pub(crate) struct UnreadKey {
    /// Why the key cannot be read, and what the client can do.
    pub(crate) detail: String,
    /// Whether the request must not pass unprotected.
    pub(crate) is_refused: bool,
}

impl UnreadKey {
    pub(crate) fn new(settings: &OperationSettings, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), is_refused: settings.money || settings.required }
    }

    /// For a body over `limit`. A key header may not help, because a written limit covers it too.
    pub(crate) fn too_large(settings: &OperationSettings, limit: u64) -> Self {
        let detail = format!(
            "a body over {limit} bytes cannot be searched for a key; send a smaller one, or raise \
             gateway.max_request_body"
        );
        Self::new(settings, detail)
    }

    /// Fails if the request must not pass unprotected.
    pub(crate) fn check(&self) -> Result<(), Problem> {
        match self.is_refused {
            true => Err(Problem::new(Code::KeyMissing, self.detail.clone())),
            false => Ok(()),
        }
    }
}

/// Whether a body with these headers can show that it has no key, although no field is read from
/// its format. That takes a format in which fields have names.
pub(crate) fn can_rule_out_key(settings: &OperationSettings, headers: &HeaderMap) -> bool {
    let has_names =
        |it: &[u8]| is_multipart_form(it) || is_json(it) || it.starts_with(b"text/plain");
    let mut fields = settings.keys.client.iter().filter_map(Source::field);
    fields.any(|it| matches!(it, Field::Json(_) | Field::Form(_)))
        && RpcProtocol::of_body(headers).is_none()
        && headers.get(CONTENT_TYPE).is_some_and(|it| has_names(it.as_bytes()))
}

impl HttpRequest {
    /// Examines a request in which [`Self::field_key`] found nothing. `omits_body` means that it
    /// has a body which was not buffered, because no field can be read from its format.
    pub(crate) fn unread_key(
        &self,
        settings: &OperationSettings,
        omits_body: bool,
    ) -> Option<UnreadKey> {
        let (fields, source) = (&settings.keys.client, self.fields());
        let document = settings.protocol().document(&source);
        let is_any_form =
            source.content_type.is_some_and(|it| is_form(it) || is_multipart_form(it));
        let is_searched = |field: &Source| match field {
            Source::Field(Field::Json(_)) => document.is_some() || self.is_valid_form(),
            Source::Field(Field::Form(_)) => document.is_some() || is_any_form,
            Source::Proto(_) => protobuf::is_protobuf(&self.headers),
            Source::Field(_) | Source::Path(_) => false,
        };
        let is_opaque = (omits_body || !source.body.is_empty()) && !fields.iter().any(is_searched);
        // An RPC has no query, so its key can only be in its message.
        let is_rpc = RpcProtocol::of_request(&self.headers).is_some();
        let (field, why) = fields.iter().find_map(|field| {
            if is_opaque && (is_rpc || !matches!(field, Source::Field(Field::Query(_)))) {
                return Some((field, "cannot be read from a body in this format"));
            }
            let why = "seems to be in another place, spelling or encoding";
            self.is_misplaced(field.field()?, document, settings.protocol()).then_some((field, why))
        })?;
        let header = settings.headers.first().map_or("", |name| name.as_str());
        let detail =
            format!("the key field \"{field}\" {why}; send the key in the header {header}");
        Some(UnreadKey::new(settings, detail))
    }

    fn is_valid_form(&self) -> bool {
        let FieldSource { content_type, body, .. } = self.fields();
        match content_type.filter(|_| self.content.encoding.is_none()) {
            Some(it) if is_multipart_form(it) => parts_named(it, body, "").is_some(),
            Some(it) => is_form(it) && form::has_only_pairs(body),
            None => false,
        }
    }

    /// Many frameworks merge the query with the body, and accept several spellings of a name.
    fn is_misplaced(&self, field: &Field, document: Option<&RawValue>, protocol: Protocol) -> bool {
        let path = match field {
            Field::Json(pointer) => raw_json::tokens(pointer),
            Field::Query(name) | Field::Form(name) => vec![name.clone()],
            Field::Header(_) => return false,
        };
        let (source, name) = (self.fields(), path.concat());
        let query = source.target.split_once('?').map_or("", |(_, query)| query);
        // A form may carry the JSON document in one of its values.
        let member = path.last().filter(|_| matches!(field, Field::Json(_)));
        let is_in_body = match (document, source.content_type) {
            // Its arguments have no fixed places.
            _ if is_server_action(&self.headers) => path
                .last()
                .is_some_and(|it| has_quoted(source.body, it) || has_part(source.body, it)),
            (Some(document), _) => {
                may_hold(document, &path, WRAPPERS_MAX) || protocol.hides_field(document, &path)
            }
            (None, Some(media_type)) if is_multipart_form(media_type) => {
                has_part(source.body, &name) || member.is_some_and(|it| has_quoted(source.body, it))
            }
            (None, _) => {
                has_parameter(source.body, &name)
                    || member.is_some_and(|it| has_label(source.body, it))
            }
        };
        is_in_body || has_parameter(query.as_bytes(), &name)
    }
}

/// Whether a lenient reader could find something other than null at `path`.
fn may_hold(value: &RawValue, path: &[String], wrappers: u8) -> bool {
    let Some((name, rest)) = path.split_first() else { return !json::is_null(value) };
    let is_inside = |inner: &RawValue| wrappers == 0 || may_hold(inner, path, wrappers - 1);
    if let Some(text) = json::string(value) {
        return !text.is_empty() && serde_json::from_str(&text).ok().is_none_or(is_inside);
    }
    let is_below = |child: &RawValue| may_hold(child, rest, wrappers);
    match (json::is_array(value), name.parse()) {
        (true, Ok(index)) => json::elements(value).nth(index).is_some_and(is_below),
        (true, Err(_)) => json::elements(value).any(is_inside),
        (false, _) => json::members(value).any(|it| is_alike(it.0.bytes(), name) && is_below(it.1)),
    }
}

/// Some servers also separate parameters with semicolons.
fn has_parameter(pairs: &[u8], name: &str) -> bool {
    let pairs = pairs.split(|byte| matches!(byte, b'&' | b';'));
    let mut names = pairs.filter_map(|pair| pair.split(|byte| *byte == b'=').next());
    names.any(|found| !found.is_empty() && is_alike(percent_decode(found), name))
}

/// Unlike the reader of keys, this also finds a part that is a file or has a numeric prefix.
fn has_part(form: &[u8], name: &str) -> bool {
    let parameters = form.split(|byte| matches!(byte, b';' | b'\r')).map(<[u8]>::trim_ascii_start);
    let mut names = parameters.filter_map(|it| it.strip_prefix(b"name="));
    names.any(|found| {
        let unnumbered =
            found.iter().copied().skip_while(|it| matches!(it, b'"' | b'_' | b'0'..=b'9'));
        is_alike(found.iter().copied(), name) || is_alike(unnumbered, name)
    })
}

/// Whether `name` appears in quotes, as that of a JSON member or of a part does.
fn has_quoted(body: &[u8], name: &str) -> bool {
    body.split(|byte| *byte == b'"').any(|found| is_alike(found.iter().copied(), name))
}

/// Whether `name` introduces a value anywhere in a URL-encoded form, as in `order[name]=`,
/// `"name":` or `<name>`.
fn has_label(pairs: &[u8], name: &str) -> bool {
    let text = Vec::from_iter(form::decode(pairs));
    let is_separator =
        |it: &u8| it.is_ascii() && !it.is_ascii_alphanumeric() && !b"_-".contains(it);
    let before_values = text.rsplit(|byte| b"=:>".contains(byte)).skip(1);
    let mut labels =
        before_values.filter_map(|it| it.rsplit(is_separator).find(|it| !it.is_empty()));
    labels.any(|found| is_alike(found.iter().copied(), name))
}

/// Whether two names differ at most in case and punctuation, as `requestId` and `request_id` do.
fn is_alike(found: impl Iterator<Item = u8>, name: &str) -> bool {
    let letter =
        |it: u8| (it.is_ascii_alphanumeric() || !it.is_ascii()).then(|| it.to_ascii_lowercase());
    found.filter_map(letter).eq(name.bytes().filter_map(letter))
}
