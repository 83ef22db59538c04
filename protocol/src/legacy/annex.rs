//! What claims and generations carry from feature version 7.
//!
//! [`Claim`](crate::Claim) and [`Generation`] can be built as literals, so they cannot gain fields.
//! Both hold a [`RequestDigest`], whose encoding is versioned, and the annex is stored there.

use serde::{Deserialize, Serialize};

use crate::fingerprint::RequestDigest;
use crate::internal::annex::Release;
use crate::record::{Generation, Record, Tombstone};
use crate::time::Timestamp;

pub use crate::internal::annex::{Lookup, LookupResult, QuarantineRule};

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
#[non_exhaustive]
pub struct Trail {
    /// When the generation became indeterminate.
    pub indeterminate_since: Option<Timestamp>,
    /// The latest lookup that did not resolve it.
    pub lookup: Option<Lookup>,
    /// How many such lookups there were.
    pub lookups: u32,
    /// Whether the API's latest answer was [inconclusive](LookupResult::Inconclusive), whatever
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

    /// Whether this is an unresolved claim on a key that the backup of a restored shard lacks.
    ///
    /// It stands for the generation that the lost cluster may have had, whose first grant is no
    /// earlier than `first_granted_at` and whose last is no later than `granted_at`.
    pub fn is_held(&self) -> bool {
        self.internal().is_held()
    }

    /// Whether the end of a quarantine frees the key.
    pub fn is_freed_by_quarantine_end(&self) -> bool {
        self.internal().is_freed_by_quarantine_end()
    }

    /// The tombstone that a released generation stands for. Such a generation decides no request,
    /// and is kept only for its details. Its state is `Forgotten`.
    pub fn tombstone(&self) -> Option<Tombstone> {
        let Release { watermark, keep_until } = self.release()?;
        Some(Tombstone { watermark, keep_until, history: self.history.clone() })
    }

    pub(crate) fn release(&self) -> Option<Release> {
        self.trail()?.release
    }
}

impl Record {
    /// The generation, unless the key has been released.
    pub fn generation(&self) -> Option<&Generation> {
        match self {
            Self::Live(generation) if generation.release().is_none() => Some(generation),
            Self::Live(_) | Self::Tombstone(_) => None,
        }
    }

    /// See [`RequestDigest::search_terms`].
    pub fn search_terms(&self) -> &[u64] {
        match self {
            Self::Live(generation) => generation.print.search_terms(),
            Self::Tombstone(_) => &[],
        }
    }
}
