//! Extracts a request's sub-account: the values of its `scope_by` fields.
//!
//! Sub-accounts give a reseller's customers separate key spaces. A missing, empty or `null` field
//! has the empty value. Ambiguous fields are rejected, because another parser could assign the key
//! to a different account.

use std::fmt::Display;

use http::header::HOST;
use protocol::fields::JsonDocument;
use protocol::fingerprint::{is_form, is_json, is_multipart_form, parts_named};

use crate::config::policy::services::request_host;
use crate::config::{Field, PathParameter, Source};
use crate::net::form::pairs_named;
use crate::problem::Problem;
use crate::protocols::{FieldSource, submitted_values};

/// Maximum field length in bytes; enough for an account ID, address or domain name.
pub(crate) const VALUE_BYTES_MAX: usize = 255;

impl FieldSource<'_> {
    /// Returns the values of `fields`, in order.
    ///
    /// # Errors
    ///
    /// `invalid-request` if a field is repeated, malformed, not a scalar or longer than
    /// [`VALUE_BYTES_MAX`], or if a JSON body is invalid.
    pub(crate) fn values(&self, fields: &[Source]) -> Result<Vec<String>, Problem> {
        let needs_json = fields.iter().any(|field| matches!(field, Source::Field(Field::Json(_))));
        let document = needs_json.then(|| JsonDocument::read(self.body));
        self.values_in(document.as_ref().map(|it| (self.body, it.as_ref())), fields)
    }

    /// Like [`Self::values`], with JSON pointers that refer to `json`: a text and its document.
    pub(super) fn values_in(
        &self,
        json: Option<(&[u8], Option<&JsonDocument>)>,
        fields: &[Source],
    ) -> Result<Vec<String>, Problem> {
        if let Some((text, None)) = json
            && self.claims_to_be_json(text)
        {
            return Err(Problem::invalid("the body must be valid, unambiguous JSON"));
        }
        let document = json.and_then(|(_, document)| document);
        fields.iter().map(|field| self.value(field, document)).collect()
    }

    fn value(&self, source: &Source, document: Option<&JsonDocument>) -> Result<String, Problem> {
        let value = self.read(source, document);
        checked(source, value.map_err(|why| refused(source, why))?.unwrap_or_default())
    }

    /// Like [`Self::text`], for any source.
    pub(super) fn read(
        &self,
        source: &Source,
        document: Option<&JsonDocument>,
    ) -> Result<Option<String>, &'static str> {
        match source {
            Source::Field(field) => self.text(field, document),
            Source::Path(parameter) => self.parameter(parameter),
            Source::Proto(path) => path.read(self.headers, self.body),
        }
    }

    /// Like [`Self::read`], but also finds a field of the form that a server action receives.
    /// Sub-accounts are not read this way, because that would rename existing records.
    pub(super) fn read_submitted(
        &self,
        source: &Source,
        document: Option<&JsonDocument>,
    ) -> Result<Option<String>, &'static str> {
        match (self.read(source, document)?, source) {
            (None, Source::Field(Field::Form(name))) => {
                single(submitted_values(self, name).into_iter().map(|it| utf8(it.to_vec())))
            }
            (found, _) => Ok(found),
        }
    }

    fn parameter(&self, of: &PathParameter) -> Result<Option<String>, &'static str> {
        single(of.value(self.target.split('?').next().unwrap_or_default()).into_iter())
    }

    /// The field's value, or `None` if it is missing or `null`. An error is a phrase that follows
    /// the field's name.
    pub(super) fn text(
        &self,
        field: &Field,
        document: Option<&JsonDocument>,
    ) -> Result<Option<String>, &'static str> {
        match field {
            Field::Header(name) if name == HOST => {
                single(self.headers.get_all(HOST).iter().map(|_| request_host(self.headers)))
            }
            Field::Header(name) => {
                let lines = self.headers.get_all(name).iter().map(|line| line.to_str());
                let lines: Result<Vec<_>, _> = lines.collect();
                let lines = lines.map_err(|_| "must be visible ASCII")?;
                single(lines.into_iter().map(|line| line.trim().to_owned()))
            }
            Field::Json(pointer) => {
                let found = document.map(|document| document.scalar(pointer)).transpose();
                Ok(found.map_err(|_| "is an array or an object")?.flatten().map(text_of_scalar))
            }
            Field::Query(name) => {
                let query = self.target.split_once('?').map_or("", |(_, query)| query);
                single(pairs_named(query.as_bytes(), name).map(utf8))
            }
            Field::Form(name) if self.content_type.is_some_and(is_form) => {
                single(pairs_named(self.body, name).map(utf8))
            }
            Field::Form(name)
                if self.content_type.is_some_and(is_multipart_form) && !self.body.is_empty() =>
            {
                let parts = parts_named(self.content_type.unwrap_or_default(), self.body, name);
                let parts = parts.ok_or("is in a malformed form")?;
                single(parts.into_iter().map(|it| utf8(it.to_vec())))
            }
            Field::Form(_) => Ok(None),
        }
    }

    /// Whether a text that cannot be parsed is bad JSON, as opposed to another format.
    fn claims_to_be_json(&self, text: &[u8]) -> bool {
        matches!(text.trim_ascii_start(), [b'{' | b'[', ..])
            || (self.content_type.is_some_and(is_json) && !text.is_empty())
    }
}

/// Rejects an undecodable body that may contain the sub-account.
///
/// # Errors
///
/// `invalid-request` if any field is read from the body.
pub(crate) fn reject_compressed(fields: &[Source], encoding: &str) -> Result<(), Problem> {
    let of_body = |field: &&Source| matches!(field, Source::Field(Field::Json(_) | Field::Form(_)));
    match fields.iter().find(of_body) {
        Some(field) => {
            let why = format!("is in a body that cannot be decoded as {encoding:?}");
            Err(refused(field, &why))
        }
        None => Ok(()),
    }
}

/// Validates caller-supplied values, one per field.
///
/// # Errors
///
/// `invalid-request` if the count is wrong or a value is longer than [`VALUE_BYTES_MAX`].
pub(crate) fn given(fields: &[Source], values: &[String]) -> Result<Vec<String>, Problem> {
    if values.len() != fields.len() {
        return Err(missing(fields));
    }
    fields.iter().zip(values).map(|(field, value)| checked(field, value.clone())).collect()
}

/// Parses the values from a query parameter that holds a JSON list of strings.
///
/// # Errors
///
/// If the list is malformed.
pub(crate) fn listed(
    fields: &[Source],
    text: Option<&str>,
) -> Result<Option<Vec<String>>, Problem> {
    text.map(|text| serde_json::from_str(text).map_err(|_| missing(fields))).transpose()
}

/// The error for a missing or malformed `sub_account`.
pub(crate) fn missing(fields: &[Source]) -> Problem {
    if fields.is_empty() {
        return Problem::invalid("this operation's keys have no \"sub_account\"");
    }
    let names: Vec<String> = fields.iter().map(Source::to_string).collect();
    Problem::invalid(format!(
        "\"sub_account\" must be a list of strings, the values of {}; use \"\" for a missing value",
        names.join(", ")
    ))
}

/// The text of a JSON string; a number or a literal as it is written.
fn text_of_scalar(canonical: &str) -> String {
    serde_json::from_str(canonical).unwrap_or_else(|_| canonical.to_owned())
}

/// Invalid UTF-8 becomes one replacement character, which [`single`] rejects. Replacing each byte
/// would triple the size.
fn utf8(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|_| char::REPLACEMENT_CHARACTER.into())
}

fn single(mut values: impl Iterator<Item = String>) -> Result<Option<String>, &'static str> {
    let Some(value) = values.next() else { return Ok(None) };
    match values.next() {
        // Lossy decoding maps all invalid UTF-8 to this character, so distinct values could
        // collide.
        None if value.contains(char::REPLACEMENT_CHARACTER) => Err("is not UTF-8"),
        None => Ok(Some(value)),
        Some(_) => Err("appears more than once"),
    }
}

fn checked(field: &Source, value: String) -> Result<String, Problem> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(refused(field, &format!("is longer than {VALUE_BYTES_MAX} bytes")));
    }
    Ok(value)
}

fn refused(field: &impl Display, why: &str) -> Problem {
    Problem::invalid(format!("the key scope field \"{field}\" {why}"))
}

#[cfg(test)]
mod tests;
