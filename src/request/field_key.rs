//! Extracts keys from the query and the body, for `natural_key` and `key_from`.

mod unread;

use std::fmt::Display;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use protocol::IdempotencyKey;
use protocol::fields::JsonDocument;
use protocol::fingerprint::{is_form, is_multipart_form};
use protocol::key::{NaturalKey, NaturalKeyError};
use serde_json::Value;

pub(crate) use self::unread::{UnreadKey, can_rule_out_key};
use super::input::HttpRequest;
use crate::config::{Field, OperationSettings, RouteMatch, Source};
use crate::net::raw_json::mentions;
use crate::net::rpc::protobuf;
use crate::problem::{Code, Problem};
use crate::protocols::{ParsedBody, ParsedJson};

/// Whether the body of a request with these headers can contain `field`.
pub(crate) fn may_be_in_body(
    field: &Source,
    settings: &OperationSettings,
    headers: &HeaderMap,
) -> bool {
    let Source::Field(field) = field else {
        return field.is_proto() && protobuf::is_protobuf(headers);
    };
    let media_type = headers.get(CONTENT_TYPE).map_or(&[][..], |value| value.as_bytes());
    match field {
        Field::Json(_) => settings.protocol().may_hold_json(headers),
        Field::Form(_) => is_form(media_type) || is_multipart_form(media_type),
        Field::Header(_) | Field::Query(_) => false,
    }
}

impl HttpRequest {
    /// What the JSON pointers among `fields` refer to, or `None` if there are none.
    ///
    /// # Errors
    ///
    /// If one of them may have a value elsewhere.
    pub(crate) fn json<'a>(
        &self,
        settings: &OperationSettings,
        fields: impl Iterator<Item = &'a Field>,
    ) -> Result<Option<ParsedJson>, Problem> {
        let pointers = fields.filter_map(|field| match field {
            Field::Json(pointer) => Some(pointer),
            _ => None,
        });
        let pointers: Vec<_> = pointers.collect();
        if pointers.is_empty() {
            return Ok(None);
        }
        let unshared = ParsedBody::default();
        let parsed = self.parsed.as_deref().unwrap_or(&unshared);
        settings.protocol().json(&self.fields(), &self.content.body, &pointers, parsed).map(Some)
    }

    /// Builds the natural key of an operation. Values outside a JSON body count as JSON strings.
    ///
    /// # Errors
    ///
    /// If a field is missing, empty, ambiguous or too long.
    pub(crate) fn natural_key(&self, settings: &OperationSettings) -> Result<NaturalKey, Problem> {
        let (fields, members) = (&settings.keys.natural, &settings.keys.members);
        let document = self.json(settings, fields.iter().filter_map(Source::field))?;
        let document = document.and_then(|it| it.document);
        let mut values = Vec::with_capacity(fields.len());
        for source in fields {
            let text = match source {
                Source::Field(Field::Json(pointer)) => {
                    let value =
                        document.as_ref().ok_or(NaturalKeyError::NoDocument)?.scalar(pointer);
                    let value =
                        value.map_err(|_| NaturalKeyError::NotScalar(pointer.to_string()))?;
                    let value =
                        value.ok_or_else(|| NaturalKeyError::Missing(pointer.to_string()))?;
                    values.push(value.to_owned());
                    continue;
                }
                _ => self.key_text(source, settings, None)?,
            };
            let text = text.ok_or_else(|| NaturalKeyError::Missing(source.to_string()))?;
            values.push(Value::from(text).to_string());
        }
        Ok(NaturalKey::from_text(&format!("[{}]", values.join(",")), members)?)
    }

    /// The key that the client sent in any `key_from` field.
    ///
    /// # Errors
    ///
    /// If a key is invalid, ambiguous or longer than `limit`, or if two fields disagree.
    pub(crate) fn field_key(
        &self,
        settings: &OperationSettings,
        limit: usize,
    ) -> Result<Option<IdempotencyKey>, Problem> {
        let fields = &settings.keys.client;
        let document = self.json(settings, fields.iter().filter_map(Source::field))?;
        let document = document.and_then(|it| it.document);
        let mut found = None;
        for field in fields {
            let Some(text) = self.key_text(field, settings, document.as_deref())? else { continue };
            let key = IdempotencyKey::from_text(&text, limit)?;
            if *found.get_or_insert_with(|| key.clone()) != key {
                return Err(malformed(field, "differs from another key field; send only one key"));
            }
        }
        Ok(found)
    }

    /// Whether a `key_from` field is present, valid or not.
    pub(crate) fn has_field_key(&self, route: &RouteMatch<'_>) -> bool {
        !matches!(self.field_key(route.settings, route.settings.key_max), Ok(None))
    }

    fn key_text(
        &self,
        field: &Source,
        settings: &OperationSettings,
        document: Option<&JsonDocument>,
    ) -> Result<Option<String>, Problem> {
        let in_body = may_be_in_body(field, settings, &self.headers);
        if in_body && self.content.encoding.is_some() {
            return Err(malformed(field, "cannot be read with this Content-Encoding"));
        }
        if let Source::Field(Field::Json(pointer)) = field {
            match document.map(|document| document.scalar(pointer)) {
                Some(Ok(Some("true" | "false"))) => {
                    return Err(malformed(field, "must be a string or a number"));
                }
                // A more lenient parser might find a key, which must not be silently ignored.
                None if in_body && mentions(&self.content.body, pointer) => {
                    return Err(malformed(
                        field,
                        "is in invalid JSON, or JSON with duplicate names",
                    ));
                }
                _ => {}
            }
        }
        self.fields().read_submitted(field, document).map_err(|why| malformed(field, why))
    }
}

fn malformed(field: &impl Display, why: &str) -> Problem {
    Problem::new(Code::KeyMalformed, format!("the key field \"{field}\" {why}"))
}
