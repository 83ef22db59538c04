//! Reads `scope_by`: the request fields included in a record name.

use std::fmt;

use http::HeaderName;
use http::header::HOST;
use protocol::fields::JsonPointer;

use super::is_free_header;
use crate::config::Route;
use crate::config::route::PathParameter;
use crate::config::syntax::section::{Located, Section};
use crate::net::rpc::protobuf::FieldPath;

/// Maximum number of fields. At [`VALUE_BYTES_MAX`](crate::request::sub_account) each, record names
/// stay well within their limit.
const FIELDS_MAX: usize = 8;

/// The longest name of a query or form field, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// A field of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// A header. `Host` is compared in lowercase and without its port.
    Header(HeaderName),
    /// A member of a JSON body.
    Json(JsonPointer),
    /// A parameter of the query.
    Query(String),
    /// A field of an `application/x-www-form-urlencoded` body.
    Form(String),
}

impl Field {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        const EXAMPLES: &str = "must be a list of fields such as \"header:Stripe-Account\", \
            \"json:/merchantAccount\", \"query:account\" or \"form:account\"";
        let (kind, name) = text.split_once(':').ok_or(EXAMPLES)?;
        let named = || match name.len() {
            1..=NAME_BYTES_MAX => Ok(name.to_owned()),
            _ => Err(format!("may name fields of 1 to {NAME_BYTES_MAX} bytes")),
        };
        match kind {
            "header" => match name.parse::<HeaderName>().ok().filter(is_free_header) {
                Some(name) => Ok(Self::Header(name)),
                None => Err(format!("cannot read the header \"{name}\"")),
            },
            "json" => one_member(name).map(Self::Json),
            "query" => named().map(Self::Query),
            "form" => named().map(Self::Form),
            "proto" => Err("can be used only in \"key_from\" and \"references\"".to_owned()),
            _ => Err(EXAMPLES.to_owned()),
        }
    }
}

/// Where a reference or a part of a record's name comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Field(Field),
    /// A parameter of the operation's route.
    Path(PathParameter),
    /// A string in a protobuf message.
    Proto(FieldPath),
}

impl Source {
    /// The field, unless this is a route parameter or in a protobuf message.
    pub(crate) fn field(&self) -> Option<&Field> {
        match self {
            Self::Field(field) => Some(field),
            Self::Path(_) | Self::Proto(_) => None,
        }
    }

    /// Parses `path:NAME`, if `text` has that form, for the operation in `section`.
    pub(super) fn parse_path(section: &Section<'_>, text: &str) -> Option<Result<Self, String>> {
        let name = text.strip_prefix("path:")?;
        let route = section.own_text("match").and_then(|it| Route::parse(it.value).ok());
        let missing = || format!("needs an operation whose \"match\" has one \"{{{name}}}\"");
        Some(route.and_then(|route| route.parameter(name)).map(Self::Path).ok_or_else(missing))
    }

    /// Parses `proto:NUMBERS`, if `text` has that form.
    pub(super) fn parse_proto(text: &str) -> Option<Result<Self, String>> {
        Some(FieldPath::parse(text.strip_prefix("proto:")?).map(Self::Proto))
    }

    pub(crate) fn is_proto(&self) -> bool {
        matches!(self, Self::Proto(_))
    }

    /// The header that it reads, if any.
    pub(crate) fn header(&self) -> Option<&HeaderName> {
        match self {
            Self::Field(Field::Header(name)) => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(field) => field.fmt(f),
            Self::Path(parameter) => write!(f, "path:{}", parameter.name),
            Self::Proto(path) => write!(f, "proto:{path}"),
        }
    }
}

/// Parses a pointer to a single member. `*` is a wildcard in fingerprint rules; here it would match
/// nothing and give all requests the same name.
///
/// # Errors
///
/// If the pointer is invalid or has a wildcard.
pub(crate) fn one_member(text: &str) -> Result<JsonPointer, String> {
    if text.split('/').any(|token| token == "*") {
        return Err("must name one member; the wildcard \"*\" is not allowed".to_owned());
    }
    JsonPointer::parse(text).map_err(|error| error.to_string())
}

/// Formats the field in policy syntax.
impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header(name) if name == HOST => f.write_str("host"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Json(pointer) => write!(f, "json:{pointer}"),
            Self::Query(name) => write!(f, "query:{name}"),
            Self::Form(name) => write!(f, "form:{name}"),
        }
    }
}

/// Warns about a field such as `"query: key"`, whose name includes the space.
pub(super) fn lint_spaces(section: &Section<'_>, setting: &str, field: &Located<&str>) {
    if field.value.split([':', '/']).any(|name| name.trim() != name) {
        let message = format!(
            "\"{setting}\": \"{}\" matches only a name that starts or ends with a space; remove \
             the space",
            field.value
        );
        section.findings.warn(&field.at, "space-in-field-name", message);
    }
}

/// Reads `scope_by`.
pub(crate) fn scope_by(section: &Section<'_>) -> Option<Vec<Source>> {
    let Some(texts) = section.exact_names("scope_by") else {
        return (!section.has("scope_by")).then(Vec::new);
    };
    let mut fields = Vec::with_capacity(texts.len());
    for text in &texts {
        lint_spaces(section, "scope_by", text);
        let field = || match text.value {
            "host" => Ok(Field::Header(HOST)),
            text => Field::parse(text),
        };
        let source = Source::parse_path(section, text.value);
        match source.unwrap_or_else(|| field().map(Source::Field)) {
            Ok(field) if fields.contains(&field) => {
                let message = format!("\"scope_by\" lists \"{field}\" twice");
                section.findings.error(&text.at, "duplicate", message);
            }
            Ok(field) => fields.push(field),
            Err(message) => {
                let message = format!("\"scope_by\": \"{}\": {message}", text.value);
                section.findings.error(&text.at, "wrong-value", message);
            }
        }
    }
    if texts.len() > FIELDS_MAX {
        section.wrong_value("scope_by", &format!("may list at most {FIELDS_MAX} fields"));
        return None;
    }
    (fields.len() == texts.len()).then_some(fields)
}

#[cfg(test)]
mod tests;
