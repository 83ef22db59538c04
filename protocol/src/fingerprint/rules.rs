//! Rules that select which parts of a request are fingerprinted.
//!
//! A record stores the rules used for its fingerprint. After a mismatch, a sender with different
//! rules recomputes its fingerprint with the record's rules, so a policy change never turns a retry
//! into key reuse.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::digest::PartsDigest;

/// The maximum number of field selectors.
pub const PLACES_MAX: usize = 32;

/// The maximum number of headers.
pub const HEADERS_MAX: usize = 16;

/// The maximum total size of selectors and header names. Every record stores a copy.
pub const RULES_BYTES_MAX: usize = 1024;

/// The maximum number of segments in a pointer.
pub const STEPS_MAX: usize = 16;

/// The parts of a request to compare, in addition to the method, path and media type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rules {
    counted: Selection,
    /// The included header names, lowercase and sorted.
    headers: Vec<String>,
}

/// The query and body fields to include. Selectors are sorted and unique.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Selection {
    /// All fields.
    #[default]
    All,
    /// All fields except these.
    AllBut(Vec<Place>),
    /// Only these fields.
    Only(Vec<Place>),
}

/// A selector for fields of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Place {
    /// JSON values that match these pointer segments.
    Pointer(Vec<Step>),
    /// Query parameters with this decoded name.
    Query(String),
    /// Form fields with this decoded name.
    Form(String),
    /// Multipart parts with this name.
    Part(String),
}

/// A segment of a JSON pointer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Step {
    /// Matches every member or element.
    Any,
    /// Matches the member with this name or the element with this index.
    Named(String),
}

/// Why a field selector is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PlaceError {
    /// The prefix is not recognized.
    #[error("must have the form \"/pointer\", \"query:name\", \"form:name\" or \"part:name\"")]
    UnknownKind,
    /// The name after the prefix is empty.
    #[error("needs a name after the colon")]
    NoName,
    /// A `~` that is followed by neither 0 nor 1 (RFC 6901).
    #[error("has an invalid escape; use \"~0\" for \"~\" and \"~1\" for \"/\"")]
    BadEscape,
    /// The pointer has too many segments.
    #[error("has more than {STEPS_MAX} segments")]
    TooDeep,
}

/// Why fingerprint rules are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RulesError {
    /// Too many field selectors.
    #[error("may list at most {PLACES_MAX} fields")]
    TooManyPlaces,
    /// Too many header fields.
    #[error("may list at most {HEADERS_MAX} headers")]
    TooManyHeaders,
    /// The total size exceeds the limit.
    #[error("may total at most {RULES_BYTES_MAX} bytes, because every record stores a copy")]
    TooLong,
}

impl Rules {
    /// Creates rules that exclude `places` and include `headers`.
    ///
    /// # Errors
    ///
    /// Fails if a count or size limit is exceeded.
    pub fn ignoring(places: Vec<Place>, headers: Vec<String>) -> Result<Self, RulesError> {
        let counted = |places: Vec<Place>| match places.is_empty() {
            true => Selection::All,
            false => Selection::AllBut(places),
        };
        Self::new(counted, places, headers)
    }

    /// Creates rules that include `headers` and, from the query and body, only `places`.
    ///
    /// # Errors
    ///
    /// Fails if a count or size limit is exceeded.
    pub fn only(places: Vec<Place>, headers: Vec<String>) -> Result<Self, RulesError> {
        Self::new(Selection::Only, places, headers)
    }

    fn new(
        counted: impl FnOnce(Vec<Place>) -> Selection,
        mut places: Vec<Place>,
        headers: Vec<String>,
    ) -> Result<Self, RulesError> {
        let mut headers: Vec<_> = headers.iter().map(|name| name.to_ascii_lowercase()).collect();
        places.sort();
        places.dedup();
        headers.sort();
        headers.dedup();
        if places.len() > PLACES_MAX {
            return Err(RulesError::TooManyPlaces);
        }
        if headers.len() > HEADERS_MAX {
            return Err(RulesError::TooManyHeaders);
        }
        let rules = Self { counted: counted(places), headers };
        if rules.bytes() > RULES_BYTES_MAX { Err(RulesError::TooLong) } else { Ok(rules) }
    }

    /// Returns the total size of the selectors and header names.
    pub(crate) fn bytes(&self) -> usize {
        let places = match &self.counted {
            Selection::All => &[][..],
            Selection::AllBut(places) | Selection::Only(places) => places,
        };
        let places = places.iter().map(|place| place.to_string().len());
        places.chain(self.headers.iter().map(String::len)).sum()
    }

    /// The default rules: the whole query and body, and no headers.
    pub const DEFAULT: Self = Self { counted: Selection::All, headers: Vec::new() };

    /// Whether these are the default rules.
    pub fn are_default(&self) -> bool {
        *self == Self::DEFAULT
    }

    /// Returns the excluded fields.
    pub fn ignored_places(&self) -> &[Place] {
        match &self.counted {
            Selection::AllBut(places) => places,
            Selection::All | Selection::Only(_) => &[],
        }
    }

    /// Returns the allowlist of query and body fields, if there is one.
    pub fn only_places(&self) -> Option<&[Place]> {
        match &self.counted {
            Selection::Only(places) => Some(places),
            Selection::All | Selection::AllBut(_) => None,
        }
    }

    /// Returns the included header names in lowercase.
    pub fn headers(&self) -> impl ExactSizeIterator<Item = &str> {
        self.headers.iter().map(String::as_str)
    }

    pub(super) fn counted(&self) -> &Selection {
        &self.counted
    }

    /// Hashes the rules, so fingerprints computed with different rules never match.
    pub(super) fn put(&self, digest: &mut PartsDigest) {
        let (kind, places): (&[u8], &[Place]) = match &self.counted {
            Selection::All => (b"all", &[]),
            Selection::AllBut(places) => (b"all but", places),
            Selection::Only(places) => (b"only", places),
        };
        digest.part(kind);
        digest.count(places.len());
        for place in places {
            digest.part(place.to_string().as_bytes());
        }
        // Header names are hashed later, with their values.
    }
}

impl Selection {
    /// Whether the query parameter with this decoded name is included.
    pub(super) fn query(&self, name: &str) -> bool {
        self.holds(|place| matches!(place, Place::Query(it) if it == name))
    }

    /// Whether the field whose selector satisfies `is_it` is included.
    pub(super) fn holds(&self, is_it: impl Fn(&Place) -> bool) -> bool {
        match self {
            Self::All => true,
            Self::AllBut(places) => !places.iter().any(is_it),
            Self::Only(places) => places.iter().any(is_it),
        }
    }

    /// Returns how much of a body is included. `is_kind` matches the selectors for its format.
    ///
    /// If an allowlist has body selectors only for other formats, the body is unexpected and is
    /// included in full.
    pub(super) fn of_body(&self, is_kind: impl Fn(&Place) -> bool) -> BodyCoverage {
        match self {
            Self::Only(places) if places.iter().any(&is_kind) => BodyCoverage::Some,
            Self::Only(places) if places.iter().all(|it| matches!(it, Place::Query(_))) => {
                BodyCoverage::Nothing
            }
            Self::AllBut(places) if places.iter().any(is_kind) => BodyCoverage::Some,
            _ => BodyCoverage::All,
        }
    }
}

/// How much of a body is fingerprinted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyCoverage {
    /// All of it.
    All,
    /// The fields selected by the rules.
    Some,
    /// Nothing.
    Nothing,
}

impl Place {
    /// Parses a selector in policy syntax.
    ///
    /// # Errors
    ///
    /// Fails if the selector is malformed or has too many segments.
    pub fn parse(text: &str) -> Result<Self, PlaceError> {
        if let Some(steps) = text.strip_prefix('/') {
            let steps: Vec<_> = steps.split('/').map(Step::parse).collect::<Result<_, _>>()?;
            return match steps.len() > STEPS_MAX {
                true => Err(PlaceError::TooDeep),
                false => Ok(Self::Pointer(steps)),
            };
        }
        let (kind, name) = text.split_once(':').ok_or(PlaceError::UnknownKind)?;
        let place = match kind {
            "query" => Self::Query(name.to_owned()),
            "form" => Self::Form(name.to_owned()),
            "part" => Self::Part(name.to_owned()),
            _ => return Err(PlaceError::UnknownKind),
        };
        if name.is_empty() { Err(PlaceError::NoName) } else { Ok(place) }
    }
}

/// Formats the selector in policy syntax.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pointer(steps) => steps.iter().try_for_each(|step| write!(f, "/{step}")),
            Self::Query(name) => write!(f, "query:{name}"),
            Self::Form(name) => write!(f, "form:{name}"),
            Self::Part(name) => write!(f, "part:{name}"),
        }
    }
}

impl Step {
    fn parse(text: &str) -> Result<Self, PlaceError> {
        if text == "*" {
            return Ok(Self::Any);
        }
        let escapes = text.split('~').skip(1);
        if !escapes.clone().all(|rest| rest.starts_with(['0', '1'])) {
            return Err(PlaceError::BadEscape);
        }
        Ok(Self::Named(text.replace("~1", "/").replace("~0", "~")))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Named(name) => f.write_str(&escaped(name)),
        }
    }
}

/// Escapes a name for use in a JSON pointer (RFC 6901).
pub(super) fn escaped(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> Step {
        Step::Named(name.to_owned())
    }

    #[test]
    fn locations_are_parsed_as_written() {
        let pointer = Place::Pointer;
        for (text, place) in [
            ("/a", pointer(vec![named("a")])),
            ("/", pointer(vec![named("")])),
            ("/a/*/b c/0", pointer(vec![named("a"), Step::Any, named("b c"), named("0")])),
            ("/a~1b/~0~01/**", pointer(vec![named("a/b"), named("~~1"), named("**")])),
            ("query:sent at", Place::Query("sent at".into())),
            ("form:a/b", Place::Form("a/b".into())),
            ("part:part:x", Place::Part("part:x".into())),
        ] {
            assert_eq!(Place::parse(text), Ok(place.clone()), "{text}");
            assert_eq!(place.to_string(), text);
        }
    }

    #[test]
    fn invalid_locations_are_rejected() {
        for (text, error) in [
            ("", PlaceError::UnknownKind),
            ("sent_at", PlaceError::UnknownKind),
            ("$.sent_at", PlaceError::UnknownKind),
            ("header:x", PlaceError::UnknownKind),
            ("Query:x", PlaceError::UnknownKind),
            ("query:", PlaceError::NoName),
            ("form:", PlaceError::NoName),
            ("part:", PlaceError::NoName),
            ("/a~", PlaceError::BadEscape),
            ("/a~2", PlaceError::BadEscape),
        ] {
            assert_eq!(Place::parse(text), Err(error), "{text}");
        }
        assert!(Place::parse(&"/a".repeat(STEPS_MAX)).is_ok());
        assert_eq!(Place::parse(&"/a".repeat(STEPS_MAX + 1)), Err(PlaceError::TooDeep));
    }

    #[test]
    fn the_order_of_places_and_headers_does_not_matter() {
        let places = |texts: &[&str]| texts.iter().map(|t| Place::parse(t).unwrap()).collect();
        let headers = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let one = Rules::ignoring(places(&["/b", "query:a", "/b"]), headers(&["X-B", "x-a"]));
        assert_eq!(one, Rules::ignoring(places(&["query:a", "/b"]), headers(&["x-a", "x-b"])));
        assert_ne!(one, Rules::only(places(&["query:a", "/b"]), headers(&["x-a", "x-b"])));
        assert!(Rules::ignoring(vec![], vec![]).unwrap().are_default());
    }

    #[test]
    fn rules_are_bounded() {
        let places = |count: usize, long: usize| {
            (0..count).map(|nth| Place::Form(format!("{nth:0long$}"))).collect::<Vec<_>>()
        };
        let names = |count: usize| (0..count).map(|nth| format!("x-{nth}")).collect::<Vec<_>>();
        assert!(Rules::only(places(PLACES_MAX, 3), names(HEADERS_MAX)).is_ok());
        let refused = [
            (places(PLACES_MAX + 1, 3), names(0), RulesError::TooManyPlaces),
            (places(0, 3), names(HEADERS_MAX + 1), RulesError::TooManyHeaders),
            (places(2, RULES_BYTES_MAX / 2 - 4), names(0), RulesError::TooLong),
        ];
        for (places, headers, error) in refused {
            assert_eq!(Rules::ignoring(places, headers), Err(error));
        }
    }
}
