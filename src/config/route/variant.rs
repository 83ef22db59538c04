//! The variants of a path: those that differ only by slashes, encoding or the case of literals.
//!
//! The canonical form is part of record names and fingerprints, so it must never change.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use super::percent::normal_segments;
use super::{RequestPath, Route, Segment, segment};

/// What the canonical form encodes, besides the bytes outside ASCII.
const ENCODED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'#').add(b'%').add(b'/').add(b'<').add(b'>').add(b'?').add(b'`');

/// What clients encode in a value that they insert into a path.
const IN_VALUES: &AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A letter takes up to four bytes, and percent-encoding triples each.
const ENCODED_LETTER_BYTES_MAX: usize = 12;

/// Stands for a parameter's value in a pattern.
const VALUE: &str = "{}";

impl Route {
    /// Whether `path` is any variant of a path of this route.
    pub(in crate::config) fn has_spelling(&self, path: &RequestPath<'_>) -> bool {
        let mut texts = path.folded().iter();
        self.filled().all(|own| texts.next().is_some_and(|text| own.has_spelling(text)))
            && (self.rest || texts.next().is_none())
    }

    /// Whether `path` has the literals and slashes of this route, byte for byte.
    pub(crate) fn is_spelled_by(&self, path: &str) -> bool {
        let segments = path.split('/').skip(1).map(Cow::from).collect();
        self.matches(&self.method, &RequestPath::of_segments(segments))
    }

    /// A variant of `path` that this catch-all matches, and that no route with a longer prefix
    /// does: it has a double slash where `{*rest}` begins.
    pub(crate) fn spelling_in_rest(&self, path: &str) -> Option<String> {
        let (at, _) = path.match_indices('/').nth(self.segments.len() - 1)?;
        let (prefix, rest) = path.split_at(at);
        Some(format!("{prefix}/{rest}")).filter(|spelling| self.is_of(&self.method, spelling))
    }

    /// Whether some path is a variant of both routes, or of one while it matches the other.
    pub(crate) fn shares_spelling(&self, other: &Self) -> bool {
        let reaches = |one: &Self, other: &Self| {
            one.filled().count() == other.filled().count()
                || (one.rest && one.filled().count() <= other.filled().count() + 1)
        };
        let meet = |pair: (&Segment, &Segment)| match pair {
            (Segment::Literal(text), any) | (any, Segment::Literal(text)) => {
                any.has_spelling(&folded(text))
            }
            (Segment::Parameter { suffix: one }, Segment::Parameter { suffix: other }) => {
                folded(one).ends_with(&*folded(other)) || folded(other).ends_with(&*folded(one))
            }
        };
        self.method == other.method
            && (reaches(self, other) || reaches(other, self))
            && self.filled().zip(other.filled()).all(meet)
    }

    /// The canonical path of `to` with the parameters of `path`, which is a variant of this route.
    /// Parameters are paired by name if both routes have the same names, and otherwise by position.
    /// `keeps_rest` leaves the slashes in the value of `{*rest}` as they are.
    pub(crate) fn respell(&self, path: &str, to: &Self, keeps_rest: bool) -> Option<String> {
        let (names, wanted) = (self.parameter_names(), to.parameter_names());
        let values = self.values(path, keeps_rest).filter(|it| it.len() == wanted.len())?;
        let by_name = names != wanted && names.iter().all(|name| wanted.contains(name));
        let mut values = wanted.iter().enumerate().map(|(position, name)| {
            &values[names.iter().position(|it| by_name && it == name).unwrap_or(position)]
        });
        let segments = to.segments.iter().map(|segment| match segment {
            Segment::Literal(text) => Some(format!("/{text}")),
            Segment::Parameter { suffix } => Some(format!("/{}{suffix}", values.next()?)),
        });
        segments.collect()
    }

    /// How `path` spells this route's literals and slashes, with `{}` for each value; see [`fill`].
    pub(crate) fn pattern_of(&self, path: &str) -> Option<String> {
        let mut own = self.filled();
        let texts = path.split('/').map(|text| match (!text.is_empty()).then(|| own.next()) {
            None | Some(Some(Segment::Literal(_))) => Some(text.to_owned()),
            Some(Some(Segment::Parameter { suffix })) => {
                Some([VALUE, text.get(text.len().checked_sub(suffix.len())?..)?].concat())
            }
            Some(None) => Some(VALUE.to_owned()),
        });
        let pattern = texts.collect::<Option<Vec<_>>>()?.join("/");
        self.has_spelling(&RequestPath::new(&pattern)).then_some(pattern)
    }

    pub(crate) fn parameter_names(&self) -> Vec<&str> {
        self.path.split('/').filter_map(segment::parameter).map(|(name, _)| name).collect()
    }

    fn values(&self, path: &str, keeps_rest: bool) -> Option<Vec<String>> {
        let (texts, mut values) = (normal_segments(path), Vec::new());
        let mut texts = texts.iter().map(|it| encoded(it, ENCODED));
        for segment in self.filled().take(self.segments.len() - usize::from(self.rest)) {
            let text = texts.find(|it| !it.is_empty())?;
            if let Segment::Parameter { suffix } = segment {
                values.push(text[..text.len().checked_sub(suffix.len())?].to_owned());
            }
        }
        let rest = texts.filter(|it| keeps_rest || !it.is_empty());
        values.extend(self.rest.then(|| Vec::from_iter(rest).join("/")));
        Some(values)
    }

    /// The segments without the empty one after a trailing slash.
    pub(super) fn filled(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.segments.iter().filter(|it| !it.matches(""))
    }
}

impl Segment {
    /// `text` must be [`folded`].
    fn has_spelling(&self, text: &str) -> bool {
        match self {
            Self::Literal(literal) => folded(literal) == text,
            Self::Parameter { suffix } => {
                text.len() > suffix.len() && text.ends_with(&*folded(suffix))
            }
        }
    }
}

pub(super) fn folded(text: &str) -> Cow<'_, str> {
    match text.bytes().any(|it| it == b'%' || it.is_ascii_uppercase() || !it.is_ascii()) {
        true => percent_decode_str(text).decode_utf8_lossy().to_lowercase().into(),
        false => text.into(),
    }
}

fn encoded(segment: &str, set: &'static AsciiSet) -> String {
    percent_encode(&Cow::from(percent_decode_str(segment)), set).to_string()
}

/// A quick test for paths that are canonical for any route that they match, and without a route.
pub(in crate::config) fn is_plain(path: &str) -> bool {
    let is_plain = |pair: &[u8]| match pair[1] {
        b'/' | b'.' => pair[0] != b'/',
        byte => byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'),
    };
    !path.ends_with('/') && path.as_bytes().windows(2).all(is_plain)
}

/// The canonical form of a path without a route. Any segment may be a value, so each keeps its
/// case.
pub(in crate::config) fn of_unlisted(path: &str) -> String {
    let segments = Vec::from_iter(normal_segments(path).iter().map(|it| encoded(it, ENCODED)));
    format!("/{}", segments.join("/").trim_end_matches('/'))
}

/// A text that all variants of a path have in common, and that other paths may have too.
pub(crate) fn outline(path: &str) -> String {
    let segments = normal_segments(path);
    Vec::from_iter(segments.iter().filter(|it| !it.is_empty()).map(|it| folded(it))).join("/")
}

/// The ways in which most clients send a canonical path. It may list one several times.
pub(crate) fn usual(canonical: &str) -> impl Iterator<Item = String> + use<> {
    let path = canonical.trim_end_matches('/');
    let escaped = Vec::from_iter(path.split('/').map(|it| encoded(it, IN_VALUES))).join("/");
    let lowercase = |path: &str| {
        let is_digit = |at: usize| path.as_bytes()[at.saturating_sub(2)..at].contains(&b'%');
        let chars = path.char_indices();
        chars.map(|(at, it)| if is_digit(at) { it.to_ascii_lowercase() } else { it }).collect()
    };
    let paths: [String; 4] = [path.to_owned(), lowercase(path), lowercase(&escaped), escaped];
    let paths = paths.into_iter().chain(decode_non_ascii(path));
    paths.flat_map(|it| [it.clone(), it + "/"]).filter(|it| !it.is_empty())
}

/// Spells `path` as a [pattern](Route::pattern_of) does, if they have the same literals.
pub(crate) fn fill(pattern: &str, path: &str) -> Option<String> {
    let mut texts = path.split('/').filter(|it| !it.is_empty());
    let filled = pattern.split('/').map(|own| {
        let text = if own.is_empty() { "" } else { texts.next()? };
        match own.strip_prefix(VALUE) {
            Some(end) => Some([text.get(..text.len().checked_sub(end.len())?)?, end].concat()),
            None if text.len() > own.len() * ENCODED_LETTER_BYTES_MAX => None,
            None => (folded(own) == folded(text)).then(|| own.to_owned()),
        }
    });
    Some(filled.collect::<Option<Vec<_>>>()?.join("/"))
}

/// Decodes only the letters outside ASCII, which some clients send as they are.
pub(crate) fn decode_non_ascii(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut kept = pieces.next()?.to_owned();
    for piece in pieces {
        let is_ascii = piece.starts_with(|digit| matches!(digit, '0'..='7'));
        kept.extend([if is_ascii { "%25" } else { "%" }, piece]);
    }
    percent_decode_str(&kept).decode_utf8().ok().map(String::from)
}
