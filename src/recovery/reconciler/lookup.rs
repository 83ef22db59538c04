//! Builds a lookup from a record and interprets the response. Performs no I/O.

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE, LOCATION, USER_AGENT};
use http::{HeaderName, HeaderValue, Request, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use protocol::fields::JsonPointer;
use protocol::reconcile::{Finding, Hit};
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use serde_json::Value;
use serde_json::value::RawValue;

use super::targets::Target;
use super::values::Values;
use crate::config::reconcile::{BodyMapping, Condition, Placeholder, Test};
use crate::net::raw_json;
use crate::request::details::truncated;

const JSON: &str = "application/json";
const HEADER_BYTES_MAX: usize = 8 << 10;

/// The limits of what a record keeps of a response.
const ANSWER_VALUES_MAX: usize = 8;
const ANSWER_VALUE_BYTES_MAX: usize = 128;

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The lookup for one record.
#[derive(Clone)]
pub(super) struct Lookup {
    pub(super) target: Target,
    pub(super) values: Values,
}

impl Lookup {
    /// Builds the request. Clients chose the values, so each is escaped for its position.
    pub(super) fn request(
        &self,
        secret: impl Fn(&str) -> Result<String, String>,
    ) -> Result<Request<Bytes>, String> {
        let settings = &self.target.settings.request;
        let url = settings.url.render(|placeholder, before| match placeholder {
            Placeholder::Random => Ok(format!("{:032x}", rand::random::<u128>())),
            other => escape_url(&self.values.get(other)?, before),
        })?;
        let mut request = Request::builder()
            .method(&settings.method)
            .uri(url)
            .header(ACCEPT, JSON)
            .header(ACCEPT_ENCODING, "identity")
            .header(CACHE_CONTROL, "no-cache")
            .header(USER_AGENT, "oncegate-reconciler");
        let mut body = String::new();
        if let Some(template) = &settings.body {
            request = request.header(CONTENT_TYPE, JSON);
            body = template.render(|it, _| {
                let quoted = Value::from(self.values.get(it)?).to_string();
                Ok(quoted[1..quoted.len() - 1].to_owned())
            })?;
        }
        let mut request = request.body(body.into()).map_err(|error| error.to_string())?;
        for (name, template) in &settings.headers {
            let value = template.render(|placeholder, _| match placeholder {
                Placeholder::Secret(name) => secret(name),
                other => self.values.get(other),
            })?;
            request.headers_mut().insert(name, header_value(name, &value)?);
        }
        Ok(request)
    }

    /// Decides what `response` proves. Fails if it is no answer to the lookup at all.
    pub(super) fn interpret(&self, response: &Response<Bytes>) -> Result<Finding, String> {
        let (settings, status) = (&self.target.settings, response.status());
        let may_be_absent = settings.not_found_status.contains(&status.as_u16());
        if may_be_absent && settings.not_found.is_empty() {
            return Ok(Finding::NotFound);
        }
        if !may_be_absent && !status.is_success() {
            return Err(format!("the lookup returned {status}"));
        }
        let document = raw_json::parse(response.body())
            .ok_or_else(|| format!("the lookup returned {status} without valid JSON"))?;
        let found = status.is_success() && self.matches(&settings.found, document)?;
        let absent = may_be_absent && self.matches(&settings.not_found, document)?;
        match (found, absent) {
            (true, false) if let Some(status) = self.stored_status(document) => {
                self.hit(status, document)
            }
            (false, true) => Ok(Finding::NotFound),
            _ => Ok(Finding::Inconclusive),
        }
    }

    /// Whether `response` matches `found` and has an outcome, even one that cannot be stored.
    pub(super) fn is_hit(&self, response: &Response<Bytes>) -> bool {
        let document = raw_json::parse(response.body()).filter(|_| response.status().is_success());
        document.is_some_and(|document| {
            self.matches(&self.target.settings.found, document) == Ok(true)
                && self.stored_status(document).is_some()
        })
    }

    /// The scalars of `response` that the settings test, as a JSON object by pointer. Empty if
    /// there are none. Values that must equal the request's are left out, because a different one
    /// may be another caller's.
    pub(super) fn answer(&self, response: &Response<Bytes>) -> Vec<u8> {
        let (settings, document) = (&self.target.settings, raw_json::parse(response.body()));
        let conditions = settings.found.iter().chain(&settings.not_found);
        let pointers = conditions.filter_map(|condition| match &condition.test {
            Test::OneOf(texts) if texts.iter().all(|it| it.placeholders().next().is_none()) => {
                condition.pointer.as_ref()
            }
            _ => None,
        });
        let values = settings.response.status.pointer().into_iter().chain(pointers);
        let values = values.filter_map(|pointer| {
            let value = raw_json::scalar(raw_json::select(document?, pointer)?)?;
            Some((pointer.to_string(), Value::from(truncated(&value, ANSWER_VALUE_BYTES_MAX))))
        });
        let values = serde_json::Map::from_iter(values.take(ANSWER_VALUES_MAX));
        if values.is_empty() { Vec::new() } else { Value::Object(values).to_string().into() }
    }

    fn stored_status(&self, document: &RawValue) -> Option<u16> {
        let mapping = &self.target.settings.response.status;
        let value = mapping.pointer().and_then(|it| raw_json::select(document, it));
        let status = mapping.status(value.and_then(raw_json::scalar).as_deref());
        status.filter(|status| *status < 400 || self.target.stores_declines)
    }

    fn hit(&self, status: u16, document: &RawValue) -> Result<Finding, String> {
        match self.values.attribution.hit(status) {
            Hit::Ambiguous => Ok(Finding::Ambiguous),
            Hit::Response if self.target.settings.response.is_given => {
                self.stored_response(status, document).map(Finding::Found)
            }
            Hit::Response | Hit::StatusOnly => {
                let needs_no_body = self.target.is_webhook || matches!(status, 204 | 205);
                let body = if needs_no_body {
                    StoredBody::Whole(Bytes::new())
                } else {
                    StoredBody::Omitted
                };
                Ok(Finding::Found(StoredResponse { status, headers: Vec::new(), body }))
            }
        }
    }

    fn matches(&self, predicate: &[Condition], document: &RawValue) -> Result<bool, String> {
        for condition in predicate {
            if !condition.holds(document, |it| self.values.get(it))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn stored_response(&self, status: u16, document: &RawValue) -> Result<StoredResponse, String> {
        let mapping = &self.target.settings.response;
        let missing = |pointer: &JsonPointer| format!("the response has no value at {pointer}");
        let select = |it: &JsonPointer| raw_json::select(document, it).ok_or_else(|| missing(it));
        let body = match &mapping.body {
            _ if matches!(status, 204 | 205) => String::new(),
            BodyMapping::Value(None) => document.to_string(),
            BodyMapping::Value(Some(pointer)) => select(pointer)?.to_string(),
            BodyMapping::Object(members) => {
                let members = members.iter().map(|(name, pointer)| {
                    select(pointer).map(|value| format!("{}:{value}", Value::from(name.as_str())))
                });
                format!("{{{}}}", members.collect::<Result<Vec<_>, _>>()?.join(","))
            }
        };
        if body.len() as u64 > self.target.max_snapshot {
            return Err(format!("the response of {} bytes exceeds max_snapshot", body.len()));
        }
        let mut headers = Vec::new();
        // A declined request has created nothing that `Location` could point to.
        for (name, template) in mapping.headers.iter().filter(|it| status < 400 || it.0 != LOCATION)
        {
            let value = template.render(|placeholder, _| match placeholder {
                Placeholder::Response(it) => {
                    raw_json::scalar(select(it)?).ok_or_else(|| missing(it))
                }
                other => self.values.get(other),
            })?;
            let value = header_value(name, &value)?.as_bytes().to_vec();
            headers.push(StoredHeader { name: name.to_string(), value });
        }
        if !body.is_empty() && !mapping.headers.iter().any(|(name, _)| name == CONTENT_TYPE) {
            headers.push(StoredHeader { name: CONTENT_TYPE.to_string(), value: JSON.into() });
        }
        Ok(StoredResponse { status, headers, body: StoredBody::Whole(body.into()) })
    }
}

/// Percent-encodes a value that follows `before` in a URL.
///
/// Many servers decode a path before they route it. A slash or dot segment would then reach another
/// resource, or get a 404 that says nothing about the request.
fn escape_url(value: &str, before: &str) -> Result<String, String> {
    if !before.contains('?') && (value.contains(['/', '\\']) || matches!(value, "." | "..")) {
        return Err("a value is not a valid path segment; pass it in the query".to_owned());
    }
    Ok(utf8_percent_encode(value, ESCAPED).to_string())
}

/// Rejects values that would not arrive unchanged.
fn header_value(name: &HeaderName, value: &str) -> Result<HeaderValue, String> {
    let fits = value.len() <= HEADER_BYTES_MAX && value.trim_ascii() == value;
    let value = HeaderValue::from_str(value).ok().filter(|_| fits);
    value.ok_or_else(|| format!("the value of the header {name} is invalid or too long"))
}
