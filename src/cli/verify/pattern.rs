//! A path whose IDs have been found by comparing two clean requests.

use std::fmt;

/// The segments, of which `None` matches any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PathPattern(Vec<Option<String>>);

impl PathPattern {
    /// What two paths have in common, if they have the same number of segments.
    pub(super) fn common(one: &str, other: &str) -> Option<Self> {
        let pairs = one.split('/').zip(other.split('/'));
        let pattern = Self(pairs.map(|(one, other)| (one == other).then(|| one.into())).collect());
        (pattern.matches(one) && pattern.matches(other)).then_some(pattern)
    }

    pub(super) fn wildcards(&self) -> usize {
        self.0.iter().filter(|segment| segment.is_none()).count()
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        let mut pairs = self.0.iter().zip(path.split('/'));
        path.split('/').count() == self.0.len()
            && pairs.all(|(fixed, found)| fixed.as_ref().is_none_or(|fixed| fixed == found))
    }
}

/// Shows only words, because some providers take their credential in the path.
impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.iter().map(|segment| segment.as_deref().filter(|text| is_word(text)));
        f.write_str(&Vec::from_iter(words.map(|word| word.unwrap_or("*"))).join("/"))
    }
}

/// Accepts `payment_intents`, `sendMessage` and `v71`.
fn is_word(text: &str) -> bool {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_-.".contains(&byte));
    let capitals = text.bytes().filter(u8::is_ascii_uppercase).count();
    text.len() <= 3 || (is_plain && capitals <= 2 && text.len() <= 24)
}
