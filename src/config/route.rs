//! Route patterns and request matching.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::fmt;
use std::ops::Range;

pub(crate) use foreign::respell_segment;
use http::Method;
pub(crate) use parameter::PathParameter;
use percent::normal_segments;
use segment::Segment;
use thiserror::Error;

use super::policy::lookup::OPERATION_BYTES_MAX;
use super::syntax::diagnostic::Diagnostics;

mod foreign;
mod framework;
mod parameter;
mod percent;
mod segment;
pub(crate) mod variant;

/// A method and a path pattern: `POST /v1/charges/{id}/capture`, `POST /v1/jobs/{id}:cancel` or
/// `POST /v1/files/{*rest}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    method: Method,
    /// The configured path, including parameter names.
    path: String,
    segments: Vec<Segment>,
    /// Whether the last segment, a parameter, extends to the end of the path.
    rest: bool,
}

/// Why a `match` is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RouteError {
    /// It is not a method, a space and a path.
    #[error("must be a method, a space and a path, such as \"POST /v1/orders\"")]
    Form,
    /// The method's requests are never protected.
    #[error(
        "must use POST or PATCH, because the key of any other method is ignored; if such a request \
         is not safe to repeat, send it as a POST, or claim its key in the handler"
    )]
    Method,
    /// A segment has a brace but does not start with `{name}`.
    #[error("has a misplaced brace; \"{{name}}\" must start a path segment")]
    Brace,
    /// A segment uses another router's pattern syntax. Matching it literally would protect nothing.
    #[error("does not support \"*\" or \":name\" patterns; use \"{{name}}\" or \"{{*rest}}\"")]
    Pattern,
    /// The path exceeds the request path limit.
    #[error("exceeds the maximum request path length")]
    TooLong,
    /// The path has a query, an encoded letter or a dot segment.
    #[error("must be a plain path: no query, no \"//\", no dot segments, letters not encoded")]
    Path,
}

/// A request's path, decoded once for comparison with any number of routes.
pub(crate) struct RequestPath<'a> {
    segments: Vec<Cow<'a, str>>,
    folded: OnceCell<Vec<Cow<'a, str>>>,
}

impl<'a> RequestPath<'a> {
    pub(crate) fn new(path: &'a str) -> Self {
        Self::of_segments(normal_segments(path))
    }

    fn of_segments(segments: Vec<Cow<'a, str>>) -> Self {
        Self { segments, folded: OnceCell::new() }
    }

    /// The segments that are not empty, fully decoded and in lowercase.
    fn folded(&self) -> &[Cow<'a, str>] {
        self.folded.get_or_init(|| {
            let filled = self.segments.iter().filter(|segment| !segment.is_empty());
            let fold = |segment: &Cow<'a, str>| match segment {
                Cow::Borrowed(text) => variant::folded(text),
                Cow::Owned(text) => variant::folded(text).into_owned().into(),
            };
            filled.map(fold).collect()
        })
    }
}

impl Route {
    /// The route that a `match` text describes.
    ///
    /// # Errors
    /// See [`RouteError`].
    pub fn parse(text: &str) -> Result<Self, RouteError> {
        if text.len() > OPERATION_BYTES_MAX {
            return Err(RouteError::TooLong);
        }
        let (method, path) = text.split_once(' ').ok_or(RouteError::Form)?;
        let path = path.strip_prefix('/').ok_or(RouteError::Form)?;
        let method: Method = method.parse().map_err(|_| RouteError::Form)?;
        if !matches!(method, Method::POST | Method::PATCH) {
            return Err(RouteError::Method);
        }
        let segments: Vec<Segment> =
            path.split('/').map(Segment::parse).collect::<Result<_, _>>()?;
        let inner_empty = segments.iter().rev().skip(1).any(|s| *s == Segment::Literal("".into()));
        let plain = format!("/{path}");
        let normal = normal_segments(&plain);
        if inner_empty || normal.iter().map(|s| &**s).ne(path.split('/')) {
            return Err(RouteError::Path);
        }
        let rest = path.rsplit('/').next().is_some_and(segment::is_rest);
        Ok(Self { method, path: plain.clone(), segments, rest })
    }

    /// The method.
    pub fn method(&self) -> &Method {
        &self.method
    }

    /// The configured path, such as `/v1/charges/{id}/capture`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Whether the route ends in `{*name}`.
    pub(crate) fn has_rest(&self) -> bool {
        self.rest
    }

    /// Makes a final `{*name}` match a single segment.
    pub(super) fn disable_rest(&mut self) {
        self.rest = false;
    }

    /// Reports the segments that do not mean what they appear to mean. [`Self::parse`] accepts
    /// them all, because a stored policy may have them.
    pub(super) fn check_segments(&self, findings: &Diagnostics<'_>, at: &Range<usize>) {
        for message in self.foreign_segments() {
            findings.error(at, "misleading-route", message);
        }
        for message in self.misleading_segments() {
            findings.warn(at, "misleading-route", message);
        }
    }

    /// Explains the segments that may be mistakes, but can also match real requests.
    fn misleading_segments(&self) -> impl Iterator<Item = String> {
        let segments = self.path.rsplit('/').skip(usize::from(self.rest));
        segments.filter(|text| !foreign::is_foreign(text)).filter_map(segment::misleading)
    }

    /// Whether a request matches this route.
    pub(crate) fn matches(&self, method: &Method, path: &RequestPath<'_>) -> bool {
        self.method == method
            && self.compared_with(path.segments.len()).is_some_and(|segments| {
                segments.iter().zip(&path.segments).all(|(segment, text)| segment.matches(text))
            })
    }

    /// The segments that a path of `length` segments must start with, if it can match at all.
    fn compared_with(&self, length: usize) -> Option<&[Segment]> {
        if self.rest && length > self.segments.len() {
            return self.segments.split_last().map(|(_, prefix)| prefix);
        }
        (length == self.segments.len()).then_some(&self.segments)
    }

    /// Normalizes `path` and checks whether the request matches.
    pub(crate) fn is_of(&self, method: &Method, path: &str) -> bool {
        self.matches(method, &RequestPath::new(path))
    }

    /// Like [`Self::matches`], for any spelling of the path.
    pub(crate) fn may_be_of(&self, method: &Method, path: &RequestPath<'_>) -> bool {
        self.matches(method, path) || (self.method == method && self.has_spelling(path))
    }

    /// Whether some request matches both routes.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let length = self.segments.len().max(other.segments.len());
        let both = self.compared_with(length).zip(other.compared_with(length));
        self.method == other.method
            && both.is_some_and(|(left, right)| {
                left.iter().zip(right).all(|(left, right)| left.covers(right) || right.covers(left))
            })
    }

    /// Whether adding this route may take requests from `other`.
    pub(crate) fn may_capture(&self, other: &Self) -> bool {
        self.overlaps(other) && (self.precedence() >= other.precedence() || self.crosses(other))
    }

    /// Among matching routes the highest wins: most literal segments, then longest suffixes, then
    /// a fixed length, then most segments.
    pub(crate) fn precedence(&self) -> (usize, usize, bool, usize) {
        let (mut literals, mut suffixes) = (0, 0);
        for segment in &self.segments {
            match segment {
                Segment::Literal(_) => literals += 1,
                Segment::Parameter { suffix } => suffixes += suffix.len(),
            }
        }
        (literals, suffixes, !self.rest, self.segments.len())
    }

    /// Whether both match the same requests.
    pub(crate) fn ambiguous_with(&self, other: &Self) -> bool {
        (&self.method, &self.segments, self.rest) == (&other.method, &other.segments, other.rest)
    }

    /// Whether routes of equal length overlap, and each has a segment that is narrower than the
    /// other's, as `/{id}/refund` and `/files/{name}` do.
    pub(super) fn crosses(&self, other: &Self) -> bool {
        let pairs = || self.segments.iter().zip(&other.segments);
        self.segments.len() == other.segments.len()
            && self.overlaps(other)
            && pairs().any(|(own, other)| !own.covers(other))
            && pairs().any(|(own, other)| !other.covers(own))
    }

    /// Whether this route is the narrower one in the first segment that differs. Of two routes that
    /// cross, that one wins.
    pub(super) fn is_narrower_first(&self, other: &Self) -> bool {
        let mut pairs = self.segments.iter().zip(&other.segments);
        pairs.find(|(own, other)| own != other).is_some_and(|(own, other)| other.covers(own))
    }

    /// The route without parameter names. `{*rest}` has the shape of `{name}`.
    pub(crate) fn shape(&self) -> String {
        let mut shape = format!("{} ", self.method);
        for segment in &self.segments {
            shape.push('/');
            match segment {
                Segment::Literal(text) => shape.push_str(text),
                Segment::Parameter { suffix } => shape.extend(["{}", suffix]),
            }
        }
        shape
    }
}

/// Formats the route as `match` spells it.
impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)
    }
}

/// A path in the form in which routes match it.
pub(crate) fn normalize_path(path: &str) -> String {
    format!("/{}", normal_segments(path).join("/"))
}

/// Whether a request can have this path and query. Clients may send UTF-8 without encoding it.
pub(crate) fn is_target(text: &str) -> bool {
    text.starts_with('/') && !text.bytes().any(|byte| byte == b' ' || byte.is_ascii_control())
}

/// Method and path of an operation that is not listed, named `METHOD /path`.
pub(crate) fn parse_unlisted(name: &str) -> Option<(Method, &str)> {
    let (method, path) = name.split_once(' ')?;
    let method: Method = method.parse().ok()?;
    let protected = matches!(method, Method::POST | Method::PATCH);
    (protected && is_target(path) && !path.contains(['?', '#'])).then_some((method, path))
}

#[cfg(test)]
mod tests;
