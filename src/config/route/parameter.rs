//! Reads a route parameter from a request's path.

use percent_encoding::percent_decode_str;

use super::percent::normal_segments;
use super::{Route, segment};

/// A named parameter of a route, and where its value is in the paths that the route matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PathParameter {
    pub(crate) name: String,
    segment: usize,
    /// The literal text after the parameter.
    suffix: String,
    /// Whether it extends to the end of the path.
    is_rest: bool,
}

impl Route {
    /// The parameter called `name`, if there is exactly one.
    pub(in crate::config) fn parameter(&self, name: &str) -> Option<PathParameter> {
        let mut found = self.path.split('/').skip(1).enumerate().filter_map(|(segment, text)| {
            let is_rest = self.rest && segment + 1 == self.segments.len();
            let (own, suffix) = segment::parameter(text)?;
            let (own, suffix) = (if is_rest { &own[1..] } else { own }, suffix.to_owned());
            (own == name).then(|| PathParameter { name: name.to_owned(), segment, suffix, is_rest })
        });
        found.next().filter(|_| found.next().is_none())
    }

    /// The parameters that each stand for one segment, and so may identify something.
    pub(crate) fn segment_parameters(&self) -> impl Iterator<Item = PathParameter> {
        let parameters = self.parameter_names().into_iter().filter_map(|name| self.parameter(name));
        parameters.filter(|parameter| !parameter.is_rest)
    }
}

impl PathParameter {
    /// The number of the segment that holds its whole value, counting from 1.
    pub(crate) fn position(&self) -> Option<usize> {
        (!self.is_rest).then_some(self.segment + 1)
    }

    /// The decoded value, as an application's router would see it. Invalid UTF-8 is replaced.
    pub(crate) fn value(&self, path: &str) -> Option<String> {
        let segments = normal_segments(path);
        let end = if self.is_rest { segments.len() } else { self.segment + 1 };
        let text = segments.get(self.segment..end)?.join("/");
        Some(percent_decode_str(&text).decode_utf8_lossy().strip_suffix(&self.suffix)?.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_the_same_for_every_spelling_of_a_path() {
        for (route, name, path, value) in [
            ("POST /a/{x}/b/{y}", "y", "/a/1/b/2", "2"),
            ("POST /a/{x}/b/{y}", "x", "/a/./caf%c3%A9/b/2", "café"),
            ("POST /a/{x}", "x", "/a/%37%40b", "7@b"),
            ("POST /a/{x}:cancel", "x", "/a/7%3Acancel", "7"),
            ("POST /a/{*rest}", "rest", "/a/b/c", "b/c"),
        ] {
            let parameter = Route::parse(route).unwrap().parameter(name).unwrap();
            assert_eq!(parameter.value(path).as_deref(), Some(value), "{route}");
        }
    }

    #[test]
    fn missing_or_repeated_name_is_no_parameter() {
        for route in ["POST /a/{y}", "POST /x", "POST /{x}/{x}"] {
            assert_eq!(Route::parse(route).unwrap().parameter("x"), None, "{route}");
        }
    }
}
