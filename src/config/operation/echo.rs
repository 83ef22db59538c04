//! `echo_headers`: the request headers that every response repeats.

use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::policy::{NeverStored, check_stored_header};

use super::is_free_header;
use super::stored::is_stored_header;
use crate::config::syntax::section::Section;
use crate::telemetry::request_id::random_uuid;

const HEADERS_MAX: usize = 8;

/// FAPI requires a new UUID in the response if the request has no value.
const INTERACTION_ID: &str = "x-fapi-interaction-id";

/// Headers that browsers act on and that are not stored by default, or prefixes of those.
const DIRECTIVES: [&str; 5] =
    ["access-control-", "alt-svc", "clear-site-data", "refresh", "strict-transport-security"];

#[derive(Clone, Debug)]
pub(crate) struct EchoHeaders(Vec<HeaderName>);

impl EchoHeaders {
    /// Reports invalid names, which rejects the policy.
    pub(super) fn read(section: &Section<'_>) -> Self {
        let mut names = Vec::new();
        for text in section.texts("echo_headers").unwrap_or_default() {
            match text.value.parse().ok().filter(may_be_echoed) {
                Some(name) if names.contains(&name) => {}
                Some(name) => names.push(name),
                None => {
                    let message = format!(
                        "{:?} cannot be echoed; name a correlation header such as \"X-Request-Id\"",
                        text.value
                    );
                    section.findings.error(&text.at, "forbidden-header", message);
                }
            }
        }
        if names.len() > HEADERS_MAX {
            section.wrong_value("echo_headers", &format!("may list at most {HEADERS_MAX} headers"));
        }
        Self(names)
    }

    pub(crate) fn names(&self) -> &[HeaderName] {
        &self.0
    }

    /// The lines of a request that replace those of its response.
    pub(crate) fn of_request(&self, sent: &HeaderMap) -> HeaderMap {
        let lines = self.names().iter().flat_map(|name| {
            sent.get_all(name).into_iter().map(move |value| (name.clone(), value.clone()))
        });
        lines.collect()
    }

    /// Gives a response the values for a request that sent none. Those in a replay belong to
    /// another request.
    pub(crate) fn set_defaults(&self, response: &mut HeaderMap) {
        for name in self.names() {
            if response.contains_key("idempotent-replayed") {
                response.remove(name);
            }
            if name == INTERACTION_ID
                && !response.contains_key(name)
                && let Ok(id) = HeaderValue::try_from(random_uuid())
            {
                response.insert(name, id);
            }
        }
    }
}

/// A client must not choose the headers that frame, describe or secure a response.
fn may_be_echoed(name: &HeaderName) -> bool {
    let text = name.as_str();
    matches!(check_stored_header(text), Ok(()) | Err(NeverStored::Id))
        && is_free_header(name)
        && !is_stored_header(&[], name)
        && !text.contains('*')
        && !DIRECTIVES.iter().any(|prefix| text.starts_with(prefix))
}
