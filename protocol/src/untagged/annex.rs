//! What claims and generations carry from feature version 7.
//!
//! Neither has room for more fields. Both hold a [`RequestDigest`], whose encoding is versioned, so
//! the annex is stored there.

use serde::{Deserialize, Serialize};

use super::{Generation, RequestDigest};
use crate::annex::{Lookup, QuarantineRule, Release};
use crate::time::Timestamp;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Annex {
    pub(crate) terms: Vec<u64>,
    /// In claims only.
    pub(crate) quarantine: Option<QuarantineRule>,
    /// In generations only.
    pub(crate) trail: Option<Box<Trail>>,
}

/// What happened to a generation after its outcome became unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Trail {
    /// When the generation became indeterminate.
    pub indeterminate_since: Option<Timestamp>,
    /// The latest lookup that did not resolve it.
    pub lookup: Option<Lookup>,
    /// How many such lookups there were.
    pub lookups: u32,
    /// Whether the API's latest answer was inconclusive, whatever
    /// errors followed. The request may still be running there.
    pub may_be_pending: bool,
    pub(crate) release: Option<Release>,
}

impl RequestDigest {
    /// Opaque digests under which the record store indexes the record.
    pub fn search_terms(&self) -> &[u64] {
        self.annex().map_or(&[], |annex| &annex.terms)
    }

    /// Replaces the search terms. Needs feature version 7, unless there are none.
    pub fn set_search_terms(&mut self, mut terms: Vec<u64>) {
        terms.sort_unstable();
        terms.dedup();
        self.update_annex(|annex| annex.terms = terms);
    }

    /// A claim's rule for a shard in quarantine.
    pub fn quarantine_rule(&self) -> Option<QuarantineRule> {
        self.annex()?.quarantine
    }

    /// Sets or clears [`Self::quarantine_rule`]. Setting one needs feature version 7.
    pub fn set_quarantine_rule(&mut self, rule: Option<QuarantineRule>) {
        if rule != self.quarantine_rule() {
            self.update_annex(|annex| annex.quarantine = rule);
        }
    }

    /// Whether only feature version 7 can decode the digest.
    pub fn has_annex(&self) -> bool {
        self.annex().is_some()
    }
}

impl Generation {
    /// What happened after the outcome became unknown, if that was recorded.
    pub fn trail(&self) -> Option<&Trail> {
        self.print.annex()?.trail.as_deref()
    }
}
