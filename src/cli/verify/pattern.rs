//! A path whose IDs have been found by comparing two clean requests.

use std::fmt;

use crate::advice::headers::mentions;

/// The words that a report may show. No rule about its letters can tell a secret from a name.
const WORDS: &str = "\
    account api authorization authorize balance bank bill booking call cancel capture card \
    charge chat checkout confirm create credit customer debit delivery effect email event \
    graphql hold hook intent inventory invoice item job json label ledger mail message method \
    notification notify oauth oauth2 order pay payment payout post price publish queue quote \
    receipt refund release reservation reserve reversal search seat send service session setup \
    ship shipment sms status stock subscription tax ticket token transaction transfer update \
    user void webhook";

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

    /// Whether a fixed segment contains one of `words`, even if reports hide that segment.
    pub(super) fn mentions(&self, words: &[&str]) -> bool {
        self.0.iter().flatten().any(|segment| mentions(segment, words))
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        let mut pairs = self.0.iter().zip(path.split('/'));
        path.split('/').count() == self.0.len()
            && pairs.all(|(fixed, found)| fixed.as_ref().is_none_or(|fixed| fixed == found))
    }
}

/// Shows only known words, because some providers take their credential in the path.
impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.iter().map(|segment| segment.as_deref().filter(|text| is_known(text)));
        f.write_str(&Vec::from_iter(words.map(|word| word.unwrap_or("*"))).join("/"))
    }
}

/// Accepts `payment_intents`, `sendMessage` and `v71`.
fn is_known(segment: &str) -> bool {
    let is_version = segment.strip_prefix('v').is_some_and(|number| number.parse::<u8>().is_ok());
    let mut spaced = String::new();
    for character in segment.chars() {
        if character.is_ascii_uppercase() {
            spaced.push('_');
        }
        spaced.push(character.to_ascii_lowercase());
    }

    let mut words = spaced.split(['_', '-', '.']).filter(|word| !word.is_empty());
    is_version
        || words.all(|word| {
            WORDS.split(' ').any(|known| word == known || word.strip_suffix('s') == Some(known))
        })
}
