//! Recognizes the parameters of other routers, which a route would match as literal text.
//!
//! `POST /orders/<int:id>/pay` matches no real request, so its payments would get the rules of an
//! ordinary route. Brackets and parentheses also occur in real paths, such as `/items[0]` and
//! OData's `/Orders(1)`, so those alone prove nothing.

use super::Route;

/// Parts of the regular expressions of Django and Rails that no real path has.
const REGEX_PARTS: [&str; 5] = ["\\d", "\\w", "]+", ".+", "(.:"];

impl Route {
    /// Explains each segment that is written for another router, with its right spelling.
    pub(crate) fn foreign_segments(&self) -> impl Iterator<Item = String> {
        self.path.split('/').filter(|text| is_foreign(text)).map(|text| {
            let without_format = text.strip_suffix("(.:format)").map(str::to_owned);
            let spelling = respell_segment(text).or(without_format);
            let spelling = spelling.unwrap_or_else(|| "{id}".to_owned());
            format!(
                "{text:?} is another router's pattern, and would match only that text; write \
                 {spelling:?}. \"{{name}}\" stands for one segment, and a final \"{{*rest}}\" for \
                 the rest of the path"
            )
        })
    }
}

pub(super) fn is_foreign(segment: &str) -> bool {
    let is_literal = !segment.starts_with('{');
    // A URL must encode angle brackets (RFC 3986, 3.3), and clients do.
    let is_pattern = segment.contains('<') || REGEX_PARTS.iter().any(|it| segment.contains(it));
    is_literal && (is_pattern || respell_segment(segment).is_some())
}

/// Respells a segment that starts with a parameter of Flask, Django, Next.js or SvelteKit.
pub(crate) fn respell_segment(segment: &str) -> Option<String> {
    let (name, is_rest, suffix) = if let Some(text) = segment.strip_prefix('<') {
        let (inner, suffix) = text.split_once('>')?;
        let (converter, name) = inner.rsplit_once(':').unwrap_or(("", inner));
        (name, converter == "path", suffix)
    } else {
        let text = segment.strip_prefix("[[").or(segment.strip_prefix('['))?;
        let (inner, suffix) = text.split_once("]]").or(text.split_once(']'))?;
        let inner = inner.split_once('=').map_or(inner, |(name, _matcher)| name);
        let rest_name = inner.strip_prefix("...");
        (rest_name.unwrap_or(inner), rest_name.is_some(), suffix)
    };

    let is_name = name.starts_with(|it: char| it.is_alphabetic() || it == '_')
        && name.chars().all(|it| it.is_alphanumeric() || "_-".contains(it));
    let star = if is_rest { "*" } else { "" };
    is_name.then(|| format!("{{{star}{name}}}{suffix}"))
}
