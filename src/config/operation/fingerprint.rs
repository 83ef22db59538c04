//! Reads `fingerprint = { ignore, only, headers }`.

use std::fmt;

use http::HeaderName;
use http::header::HOST;
use protocol::fingerprint::rules::PlaceError;
use protocol::fingerprint::{Place, Rules};
use protocol::policy::check_compared_header;

use crate::config::syntax::section::Section;

/// An entry of `ignore` that concerns a request's context, and not its fingerprint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ignored {
    /// `Cookie` stands for every cookie.
    Header(HeaderName),
    Cookie(String),
    Host,
}

/// The most entries of that kind. Every record keeps them.
const IGNORED_MAX: usize = 32;

impl Ignored {
    /// `None` if `text` is of another kind.
    fn parse(text: &str) -> Option<Result<Self, &'static str>> {
        // Cookie names have the same syntax as header names, but are case-sensitive.
        let checked = |name: &str| name.parse::<HeaderName>().or(Err("has an invalid name"));
        Some(match text.split_once(':') {
            None if text == "host" => Ok(Self::Host),
            Some(("header", name)) => {
                checked(name).map(|name| if name == HOST { Self::Host } else { Self::Header(name) })
            }
            Some(("cookie", name)) => checked(name).map(|_| Self::Cookie(name.to_owned())),
            _ => return None,
        })
    }
}

/// Formats it in policy syntax.
impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Cookie(name) => write!(f, "cookie:{name}"),
            Self::Host => f.write_str("host"),
        }
    }
}

/// Reads the headers, the cookies and the host in `ignore`. [`rules`] reports their errors.
pub(super) fn ignored(section: &Section<'_>) -> Vec<Ignored> {
    let texts = section.table("fingerprint").and_then(|table| table.texts("ignore"));
    texts.iter().flatten().filter_map(|text| Ignored::parse(text.value)?.ok()).collect()
}

/// Reads an operation's fingerprint rules. `keys` lists its key headers.
pub(crate) fn rules(section: &Section<'_>, keys: Option<&[HeaderName]>) -> Option<Rules> {
    let Some(table) = section.table("fingerprint") else {
        return (!section.has("fingerprint")).then_some(Rules::DEFAULT);
    };
    let (ignore, only) = (places(&table, "ignore"), places(&table, "only"));
    let headers = headers(&table, keys.unwrap_or_default());
    table.finish();
    let (ignore, only, headers) = (ignore?, only?, headers?);
    let (name, rules) = match (ignore.is_empty(), only.is_empty()) {
        (false, false) => {
            table.wrong_value("only", "and \"ignore\" are mutually exclusive; remove one");
            return None;
        }
        (true, false) => ("only", Rules::only(only, headers)),
        (_, true) => ("ignore", Rules::ignoring(ignore, headers)),
    };
    rules.map_err(|error| table.wrong_value(name, &format!("and \"headers\": {error}"))).ok()
}

fn places(table: &Section<'_>, name: &'static str) -> Option<Vec<Place>> {
    let Some(texts) = table.exact_names(name) else {
        return (!table.has(name)).then(Vec::new);
    };
    let mut places = Vec::with_capacity(texts.len());
    let mut ignored = 0;
    for text in &texts {
        let error = match (Ignored::parse(text.value), Place::parse(text.value)) {
            (Some(Ok(_)), _) if name == "ignore" => {
                ignored += 1;
                continue;
            }
            (_, Ok(place)) => {
                places.push(place);
                continue;
            }
            (Some(Err(error)), _) if name == "ignore" => error.to_owned(),
            (_, Err(error @ PlaceError::UnknownKind)) if name == "ignore" => {
                format!("{error}, or be \"header:Name\", \"cookie:name\" or \"host\"")
            }
            (_, Err(error)) => error.to_string(),
        };
        let message = format!("\"{name}\": \"{}\" {error}", text.value);
        table.findings.error(&text.at, "no-place", message);
    }
    if ignored > IGNORED_MAX {
        table.wrong_value(name, &format!("may list at most {IGNORED_MAX} headers and cookies"));
    }
    (places.len() + ignored == texts.len()).then_some(places)
}

fn headers(table: &Section<'_>, keys: &[HeaderName]) -> Option<Vec<String>> {
    let Some(texts) = table.exact_names("headers") else {
        return (!table.has("headers")).then(Vec::new);
    };
    let mut names = Vec::with_capacity(texts.len());
    for text in &texts {
        let Ok(name) = text.value.parse::<HeaderName>() else {
            let message = format!("\"{}\" is not a valid header name", text.value);
            table.findings.error(&text.at, "wrong-value", message);
            continue;
        };
        let refused = match keys.contains(&name) {
            true => Some("it carries the idempotency key".to_owned()),
            false => check_compared_header(name.as_str()).err().map(|error| error.to_string()),
        };
        match refused {
            None => names.push(name.as_str().to_owned()),
            Some(reason) => {
                let message = format!("\"{}\" cannot be compared: {reason}", text.value);
                table.findings.error(&text.at, "forbidden-header", message);
            }
        }
    }
    (names.len() == texts.len()).then_some(names)
}
