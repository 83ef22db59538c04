//! Converts the server URLs and path templates of OpenAPI to routes.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;

use super::document::Parameter;
use crate::config::{Route, normalize_path, respell_segment};

/// What clients encode in a path, apart from non-ASCII text.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"');

/// Variables are substituted only while the URL is shorter than this.
const URL_BYTES_MAX: usize = 8 << 10;

/// The most routes that one path template becomes.
const SPELLINGS_MAX: usize = 16;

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

/// The routes that together match the requests to a path template.
pub(super) struct Routes {
    pub(super) list: Vec<Route>,
    /// Whether they also match other paths, because a parameter is inside a segment.
    pub(super) is_widened: bool,
}

impl Routes {
    /// `choices` gives all the values of a parameter, if the document lists them.
    pub(super) fn of(
        method: &str,
        template: &str,
        choices: impl Fn(&str) -> Option<Vec<String>>,
    ) -> Option<Self> {
        let template = with_braces(without_query(template));
        let exact = spell_out(&template, choices).and_then(|templates| {
            templates.iter().map(|it| route(method, it, exact_segment)).collect()
        });
        Some(match exact {
            Some(list) => Self { list, is_widened: false },
            None => Self { list: vec![route(method, &template, wide_segment)?], is_widened: true },
        })
    }
}

/// Rewrites the parameters of `/users/:id.:format` as `{id}` and `{format}`, and likewise those of
/// other routers.
fn with_braces(template: &str) -> String {
    let rewrite = |part: &str| {
        let Some(text) = part.strip_prefix(':') else { return part.to_owned() };
        let end = text.find(|it: char| !it.is_alphanumeric() && !"-_".contains(it));
        let (name, rest) = text.split_at(end.unwrap_or(text.len()));
        format!("{{{name}}}{rest}")
    };
    let respell = |segment: &str| respell_segment(segment).unwrap_or(segment.to_owned());
    let template = String::from_iter(template.split_inclusive('/').map(respell));
    template.split_inclusive(['/', '.']).map(rewrite).collect()
}

/// One template for each choice of the parameters that do not start their segment.
fn spell_out(template: &str, choices: impl Fn(&str) -> Option<Vec<String>>) -> Option<Vec<String>> {
    let mut templates = vec![String::new()];
    for part in template.split_inclusive('}') {
        let endings = match part.strip_suffix('}').and_then(|it| it.split_once('{')) {
            Some((before, name)) if !before.ends_with('/') => {
                choices(name)?.iter().map(|value| format!("{before}{value}")).collect()
            }
            _ => vec![part.to_owned()],
        };
        if !(1..=SPELLINGS_MAX).contains(&(templates.len() * endings.len())) {
            return None;
        }
        let extend = |start: String| endings.iter().map(move |end| format!("{start}{end}"));
        templates = templates.into_iter().flat_map(extend).collect();
    }
    Some(templates)
}

/// The values of a schema's `enum`, if each can stand in a path as it is.
pub(super) fn choices(schema: &Value) -> Option<Vec<String>> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || ".-_".contains(it);
    let text = |value: &Value| match value {
        Value::String(text) => text.chars().all(is_plain).then(|| text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    };
    schema["enum"].as_array()?.iter().map(text).collect()
}

fn route(method: &str, template: &str, segment: fn(&str) -> Option<String>) -> Option<Route> {
    let segments: Option<Vec<_>> = template.split('/').map(segment).collect();
    let route = Route::parse(&format!("{method} {}", normalize_path(&segments?.join("/"))));
    route.ok().filter(|route| route.foreign_segments().next().is_none())
}

/// A literal, or a parameter and its suffix. [`Route::parse`] refuses any other form.
fn exact_segment(text: &str) -> Option<String> {
    let Some(parameter) = text.strip_prefix('{') else {
        return Some(utf8_percent_encode(text, ENCODED).to_string());
    };
    let (name, suffix) = parameter.split_once('}')?;
    // Amazon API Gateway writes the rest of the path as `{proxy+}`.
    let rest = if name.ends_with('+') || name.starts_with('*') { "*" } else { "" };
    let name =
        name.trim_matches(['+', '*']).replace(|it: char| !it.is_alphanumeric() && it != '-', "_");
    Some(format!("{{{rest}{name}}}{suffix}"))
}

/// Widens a segment that a route cannot express, such as `v{major}.{minor}`, to its last parameter.
fn wide_segment(text: &str) -> Option<String> {
    let segment = exact_segment(&text[text.rfind('{').unwrap_or(0)..])?;
    match Route::parse(&format!("POST /{segment}")) {
        Ok(_) => Some(segment),
        Err(_) => segment.split_inclusive('}').next().map(str::to_owned),
    }
}
