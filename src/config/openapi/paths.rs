//! Converts the server URLs and path templates of OpenAPI to routes.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;

use super::document::Parameter;
use crate::config::{Route, normalize_path};

/// What clients encode in a path, apart from non-ASCII text.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"');

/// Variables are substituted only while the URL is shorter than this.
const URL_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct Server {
    pub(super) host: String,
    /// Empty, or a path without a trailing slash.
    pub(super) path: String,
}

impl Server {
    pub(super) fn of_swagger(root: &Value) -> Self {
        let text = |field: &str| root[field].as_str().unwrap_or_default().trim();
        // Some documents put a part of the path in the host.
        let url = format!("{}{}", text("host"), prefix(text("basePath")));
        let (host, path) = url
            .rsplit("://")
            .next()
            .and_then(|it| it.split_once('/'))
            .unwrap_or((url.as_str(), ""));
        Self { host: host.to_owned(), path: prefix(path) }
    }

    /// Reads a server object. Its variables take their defaults.
    pub(super) fn read(server: &Value) -> Self {
        let mut url = String::new();
        for part in server["url"].as_str().unwrap_or_default().trim().split_inclusive('}') {
            let (text, name) = part.trim_end_matches('}').split_once('{').unwrap_or_default();
            match &server["variables"][name]["default"] {
                _ if url.len() > URL_BYTES_MAX => url += part,
                Value::String(value) => url += &format!("{text}{value}"),
                Value::Number(value) => url += &format!("{text}{value}"),
                _ => url += part,
            }
        }
        let absolute = url.split_once("://").map(|it| it.1).or(url.strip_prefix("//"));
        let rest = absolute.unwrap_or(&url);
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        // Documents often omit the scheme, although that makes the URL relative.
        let is_domain =
            host.rsplit_once('.').is_some_and(|it| it.1.starts_with(char::is_alphabetic));
        if absolute.is_some() || is_domain || host == "localhost" || host.contains([':', '{']) {
            return Self { host: host.to_owned(), path: prefix(path) };
        }
        Self { host: String::new(), path: prefix(rest) }
    }
}

/// A base path with one leading slash and no trailing one.
pub(super) fn prefix(path: &str) -> String {
    let path = without_query(path).trim_start_matches('/');
    normalize_path(&format!("/{path}")).trim_end_matches('/').to_owned()
}

/// Some documents add a query or a fragment to tell two operations on one path apart.
fn without_query(path: &str) -> &str {
    path.split(['?', '#']).next().unwrap_or_default()
}

/// Spells out the parameters that span segments. grpc-gateway writes one as `{name=shops/*}`, or as
/// `{name}` with the pattern `shops/[^/]+`.
pub(super) fn expand(template: &str, parameters: &[Parameter<'_>]) -> String {
    let pattern = |name: &str| {
        let own = parameters.iter().find(|it| it.place == "path" && it.name == name)?.definition;
        let pattern = own["pattern"].as_str().or(own["schema"]["pattern"].as_str())?;
        let pattern = pattern.trim_matches(['^', '$']).replace("[^/]+", "*").replace(".+", "**");
        pattern.contains('/').then_some(pattern)
    };
    let expanded = |part: &str| {
        let (before, name) = part.strip_suffix('}')?.split_once('{')?;
        let (name, pattern) = match name.split_once('=') {
            Some((name, pattern)) => (name, pattern.to_owned()),
            None => (name, pattern(name)?),
        };
        let is_literal = |it: char| it.is_alphanumeric() || "-_".contains(it);
        let segments = pattern.split('/').enumerate().map(|(index, text)| match text {
            "*" | "**" => Some(format!("{{{}{name}_{index}}}", &text[1..])),
            _ => (!text.is_empty() && text.chars().all(is_literal)).then(|| text.to_owned()),
        });
        Some(before.to_owned() + &segments.collect::<Option<Vec<_>>>()?.join("/"))
    };
    template.split_inclusive('}').map(|it| expanded(it).unwrap_or_else(|| it.to_owned())).collect()
}

/// The narrowest route that matches every request to this path template.
pub(super) fn route(method: &str, template: &str) -> Option<Route> {
    let segments: Option<Vec<_>> = without_query(template).split('/').map(segment).collect();
    Route::parse(&format!("{method} {}", normalize_path(&segments?.join("/")))).ok()
}

/// Widens a segment that a route cannot express, such as `v{major}.{minor}`, to one parameter.
fn segment(text: &str) -> Option<String> {
    if let Some(name) = text.strip_prefix(':') {
        return Some(format!("{{{name}}}"));
    }
    let Some((_, last)) = text.rsplit_once('{') else {
        return Some(utf8_percent_encode(text, ENCODED).to_string());
    };
    let (name, suffix) = last.split_once('}')?;
    // Amazon API Gateway writes the rest of the path as `{proxy+}`.
    let rest = if name.ends_with('+') || name.starts_with('*') { "*" } else { "" };
    let name =
        name.trim_matches(['+', '*']).replace(|it: char| !it.is_alphanumeric() && it != '-', "_");
    let exact = format!("{{{rest}{name}}}{suffix}");
    let is_valid = Route::parse(&format!("POST /{exact}")).is_ok();
    Some(if is_valid { exact } else { format!("{{{rest}{name}}}") })
}
