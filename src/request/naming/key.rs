//! Extracts the client's idempotency key from a request.

use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::IdempotencyKey;
use protocol::key::{KeyError, Malformed, is_quoted};

use crate::config::{FALLBACK_KEY_HEADER, OperationSettings, RouteMatch, Source};
use crate::problem::{Code, Problem};
use crate::request::input::HttpRequest;

/// A parsed key and its original spelling.
#[derive(Clone, Debug)]
pub(crate) struct SentKey {
    /// The key.
    pub(crate) key: IdempotencyKey,
    /// The original header value.
    pub(crate) raw: HeaderValue,
    /// Whether it is from the fallback header.
    pub(crate) is_fallback: bool,
}

impl SentKey {
    /// The value to forward. With `idempotent_downstream` it is normalized, because the request may
    /// be resent and the downstream may compare keys byte for byte.
    pub(crate) fn raw(self, operation: &OperationSettings) -> HeaderValue {
        let spelled = operation
            .idempotent_downstream
            .then(|| self.key.to_header(operation.quoted_keys).try_into().ok());
        spelled.flatten().unwrap_or(self.raw)
    }
}

/// Whether a key header is present, valid or not.
pub(crate) fn brings_key(headers: &HeaderMap, operation: &OperationSettings) -> bool {
    operation.key_headers().any(|name| headers.contains_key(name))
}

/// Whether only the fallback header can hold the key, apart from a field.
fn needs_fallback(headers: &HeaderMap, operation: &OperationSettings) -> bool {
    !operation.headers.iter().any(|it| headers.contains_key(it)) && brings_key(headers, operation)
}

/// The headers from which the operation takes the key of this request.
fn read_headers<'a>(headers: &HeaderMap, operation: &'a OperationSettings) -> &'a [HeaderName] {
    match needs_fallback(headers, operation) {
        true => std::slice::from_ref(&FALLBACK_KEY_HEADER),
        false => &operation.headers,
    }
}

/// Parses the key from the operation's key headers.
///
/// # Errors
///
/// Fails if the key is missing or invalid. An invalid key is never silently ignored.
pub(crate) fn sent_key(
    headers: &HeaderMap,
    operation: &OperationSettings,
) -> Result<SentKey, Problem> {
    let accepted = read_headers(headers, operation);
    let lines = |name| headers.get_all(name).iter().map(HeaderValue::as_bytes);
    let key = IdempotencyKey::from_headers(accepted.iter().map(lines), operation.key_max)?;
    if operation.quoted_keys && !accepted.iter().flat_map(lines).all(is_quoted) {
        return Err(KeyError::from(Malformed::Bare).into());
    }
    let raw = accepted.iter().find_map(|name| headers.get(name));
    match (key, raw) {
        (Some(key), Some(raw)) => {
            Ok(SentKey { key, raw: raw.clone(), is_fallback: needs_fallback(headers, operation) })
        }
        _ => {
            let names: Vec<_> = accepted.iter().map(HeaderName::as_str).collect();
            let detail = format!("missing idempotency key; set the header {}", names.join(" or "));
            Err(Problem::new(Code::KeyMissing, detail))
        }
    }
}

/// The key in the headers, or `None` if the key has to be read from the query or the body.
///
/// # Errors
///
/// As for [`sent_key`].
pub(crate) fn header_key(
    headers: &HeaderMap,
    route: &RouteMatch<'_>,
) -> Result<Option<SentKey>, Problem> {
    let (operation, keys) = (route.settings, &route.settings.keys);
    let has_own = || brings_key(headers, operation) && !needs_fallback(headers, operation);
    let is_expected = keys.client.is_empty() || has_own();
    (keys.natural.is_empty() && is_expected).then(|| sent_key(headers, operation)).transpose()
}

/// Combines the key in the headers with the one in the `key_from` fields. A field takes precedence
/// over the fallback header, which has never had to agree with it.
///
/// # Errors
///
/// Fails if there is no key, if a field is invalid, or if the keys differ.
pub(crate) fn client_key(
    header: Option<SentKey>,
    request: &HttpRequest,
    route: &RouteMatch<'_>,
) -> Result<SentKey, Problem> {
    let (operation, fields) = (route.settings, &route.settings.keys.client);
    match (header, request.field_key(route.settings, operation.key_max)?) {
        (Some(header), Some(key)) if header.key != key => {
            let detail = "the key header and the key field differ; send only one key";
            Err(Problem::new(Code::KeyMalformed, detail))
        }
        (Some(header), _) => Ok(header),
        (None, Some(key)) => {
            let raw = key.to_header(operation.quoted_keys).try_into();
            Ok(SentKey { key, raw: raw.expect("a key is printable ASCII"), is_fallback: false })
        }
        (None, None) if brings_key(&request.headers, operation) => {
            sent_key(&request.headers, operation)
        }
        (None, None) => {
            let names: Vec<_> = fields.iter().map(Source::to_string).collect();
            let detail = format!("missing idempotency key; set the field {}", names.join(" or "));
            let unread = operation.required.then(|| request.unread_key(route.settings, false));
            Err(Problem::new(Code::KeyMissing, unread.flatten().map_or(detail, |it| it.detail)))
        }
    }
}
