//! Rejects an import whose values are not written as a request would give them.
//!
//! No retry would find such a record. The values are not corrected, because a worker that spells
//! them in the same way names its records by that variant.

use http::header::HOST;
use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use protocol::IdempotencyKey;

use super::Call;
use super::key::header_key;
use crate::config::{Field, RouteMatch, Source};
use crate::net::listener::escape_target;
use crate::problem::Problem;
use crate::protocols::FieldSource;
use crate::request::record_key::RecordKey;

impl Call {
    /// Checks that a request to `route` can have this call's key and sub-account.
    ///
    /// # Errors
    ///
    /// With the value to use instead, if there is one.
    pub(crate) fn check_reachable(&self, route: &RouteMatch<'_>) -> Result<(), Problem> {
        let target =
            self.request().map(|it| &*it.target).or((!route.listed).then_some(&self.operation));
        if target.is_some_and(|it| escape_target(it.as_bytes()) != it.as_bytes()) {
            return Err(Problem::invalid(
                "percent-encode < and >, quotes in the query and backticks in the path, as the \
                 gateway and middleware do",
            ));
        }
        let is_parameter = |segment: &str| segment.starts_with('{') && segment.ends_with('}');
        if !route.listed && self.request().is_none() && self.operation.split('/').any(is_parameter)
        {
            return Err(Problem::invalid(
                "the policy lacks this route; list it first, or give the path of the request",
            ));
        }
        for (source, value) in route.settings.scope_by.iter().zip(self.sub_account(route)?) {
            if source.header() == Some(&HOST) && value.is_empty() && self.sub_account.is_none() {
                let detail = "this operation uses the header host: add it to \"request.headers\"";
                return Err(Problem::invalid(detail));
            }
            self.check_value(source, &value)?;
        }
        let key = match self.key(route)? {
            RecordKey::Sent(key) => return self.check_key(route, &key),
            RecordKey::Natural(key) => key,
        };
        let values = route.settings.keys.natural.iter().zip(key.values());
        for (source, value) in values.filter(|(it, _)| !matches!(it.field(), Some(Field::Json(_))))
        {
            let text = serde_json::from_str::<String>(value).map_err(|_| {
                Problem::invalid(format!("the value of \"{source}\" in \"key\" must be a string"))
            })?;
            self.check_value(source, &text)?;
        }
        Ok(())
    }

    fn check_value(&self, source: &Source, value: &str) -> Result<(), Problem> {
        let is_in_host = |byte: u8| byte.is_ascii_graphic() && !b"/?#@\\".contains(&byte);
        let read = match source {
            _ if source.header() == Some(&HOST) && !value.trim().bytes().all(is_in_host) => None,
            Source::Field(field @ Field::Header(name)) => {
                HeaderValue::from_str(value.trim()).ok().and_then(|line| {
                    let headers = &HeaderMap::from_iter([(name.clone(), line)]);
                    let request =
                        FieldSource { headers, target: "", content_type: None, body: &[] };
                    request.text(field, None).ok()?
                })
            }
            // Only the request can show that an escape is part of the decoded value.
            Source::Path(_) | Source::Field(Field::Query(_) | Field::Form(_))
                if self.request().is_none() =>
            {
                percent_decode_str(value).decode_utf8().ok().map(String::from)
            }
            _ => return Ok(()),
        };
        Err(Problem::invalid(match read {
            Some(read) if read == value => return Ok(()),
            Some(read) => format!(
                "a request with {value:?} in \"{source}\" has the value {read:?}; import that \
                 value, or leave it to \"request\""
            ),
            None => format!("a request cannot have {value:?} in \"{source}\""),
        }))
    }

    fn check_key(&self, route: &RouteMatch<'_>, key: &IdempotencyKey) -> Result<(), Problem> {
        let sent = self.request().and_then(|it| header_key(&it.headers, route).ok()?);
        if let Some(sent) = sent {
            let detail = "\"key\" does not match the key header of the \"request\"";
            return if sent.key == *key { Ok(()) } else { Err(Problem::invalid(detail)) };
        }
        // Other stores often keep the header's value as it was sent.
        let lines = [[key.as_str().as_bytes()]];
        let read = IdempotencyKey::from_headers(lines, route.settings.key_max).ok().flatten();
        if read.is_some_and(|it| it != *key)
            && !self.request().is_some_and(|it| it.has_field_key(route))
        {
            return Err(Problem::invalid(
                "the quotes or spaces around a key header are not part of the key; remove them \
                 from \"key\", or add the header to \"request.headers\"",
            ));
        }
        Ok(())
    }
}
