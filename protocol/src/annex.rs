//! Quarantine rules, lookup trails and released generations.

use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::record::{Generation, Record, State, Tombstone, Watermark};
use crate::time::{Millis, Timestamp};

/// How a restored shard treats a claim whose key may have executed since the backup. Without a
/// rule, the claim is rejected and leaves no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QuarantineRule {
    /// Stores the claim as a [held](Generation::is_held) generation.
    Hold {
        /// The lost cluster granted nothing after this time.
        restored_at: Timestamp,
        /// Set if a reconciler decides such keys, up to this long after the backup. Until then,
        /// claims are told to retry.
        lookup_max_age: Option<Millis>,
    },
    /// An operator has ended the quarantine for the claim's tenant or operation, and frees its key.
    Exempt {
        /// The restore epoch of that quarantine.
        epoch: u8,
    },
    /// Like `Hold`, but the generation stays when the shard leaves its quarantine. Needs feature
    /// version 8.
    HoldUntilDecided {
        /// As for `Hold`.
        restored_at: Timestamp,
        /// As for `Hold`.
        lookup_max_age: Option<Millis>,
    },
    /// Like `Exempt`, but a key that is held stays so. Needs feature version 8.
    ExemptUnlessHeld {
        /// As for `Exempt`.
        epoch: u8,
        /// As for `Hold`.
        lookup_max_age: Option<Millis>,
    },
}

impl QuarantineRule {
    /// How long after the backup a reconciler decides held keys, if one does.
    pub const fn lookup_max_age(self) -> Option<Millis> {
        match self {
            Self::Hold { lookup_max_age, .. }
            | Self::HoldUntilDecided { lookup_max_age, .. }
            | Self::ExemptUnlessHeld { lookup_max_age, .. } => lookup_max_age,
            Self::Exempt { .. } => None,
        }
    }
}

/// What happened to a generation after its outcome became unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Trail {
    /// When the generation became indeterminate.
    pub indeterminate_since: Option<Timestamp>,
    /// The latest lookup that did not resolve it.
    pub lookup: Option<Lookup>,
    /// How many such lookups there were.
    pub lookups: u32,
    /// Whether the API's latest answer was [inconclusive](LookupResult::Inconclusive) or
    /// [ambiguous](LookupResult::Ambiguous), whatever errors followed, or any answer was a hit. The
    /// request may have run there, or still be running.
    pub may_be_pending: bool,
    /// Whether a held generation stays when its shard leaves the quarantine.
    pub outlasts_quarantine: bool,
    /// For how long after the grant its holder [waits for a late response](super::Command::Listen).
    pub listens_for: Millis,
    /// When a lookup first matched `found`. Only an operator can then release the generation.
    pub found_at: Option<Timestamp>,
}

/// Makes a generation stand for a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Release {
    pub(crate) watermark: Watermark,
    pub(crate) keep_until: Timestamp,
}

/// One lookup by the reconciler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lookup {
    /// When it was sent, in shard time.
    pub at: Timestamp,
    /// What it showed.
    pub result: LookupResult,
    /// The API's status code, if it responded.
    pub status: Option<u16>,
    /// When the next one is due; `None` if the reconciler has given up.
    pub next_at: Option<Timestamp>,
}

/// Why a lookup did not resolve a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LookupResult {
    /// The API has no trace of the request. A later miss can release the key.
    NotFound,
    /// Likewise, but this lookup can never release the key.
    Unproven,
    /// The response shows neither an execution nor its absence, as for a pending payment.
    Inconclusive,
    /// The API did not answer the lookup.
    Error,
    /// No lookup was sent, because it could not identify the request.
    Skipped,
    /// The API reports a decline, but the request may still be running. Needs feature version 8.
    Declined,
    /// The API has an outcome with the request's values, but it may be that of another request.
    #[serde(serialize_with = "crate::envelope::unit_since::<20, _>")]
    Ambiguous,
}

impl Lookup {
    /// See the fields.
    pub fn new(
        at: Timestamp,
        result: LookupResult,
        status: Option<u16>,
        next_at: Option<Timestamp>,
    ) -> Self {
        Self { at, result, status, next_at }
    }
}

impl LookupResult {
    /// The name used in the admin API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::Unproven => "unproven",
            Self::Inconclusive => "inconclusive",
            Self::Error => "error",
            Self::Skipped => "skipped",
            Self::Declined => "declined",
            Self::Ambiguous => "ambiguous",
        }
    }

    /// Whether more lookups are unlikely to resolve the record.
    pub const fn needs_operator(self) -> bool {
        matches!(self, Self::Unproven | Self::Skipped | Self::Ambiguous)
    }
}

impl Generation {
    /// What happened after the outcome became unknown, if that was recorded.
    pub fn trail(&self) -> Option<&Trail> {
        self.trail.as_deref()
    }

    /// Whether a lookup has [found](Trail::found_at) an outcome with this request's values.
    pub fn has_hit(&self) -> bool {
        self.trail().is_some_and(|trail| trail.found_at.is_some())
    }

    /// Whether this is an unresolved claim on a key that the backup of a restored shard lacks.
    ///
    /// It stands for the generation that the lost cluster may have had, whose first grant is no
    /// earlier than `first_granted_at` and whose last is no later than `granted_at`.
    pub fn is_held(&self) -> bool {
        matches!(self.state, State::Indeterminate { .. }) && self.cause() == Cause::Quarantined
    }

    /// Whether an operator who ends the quarantine can free the key.
    pub fn is_freed_by_quarantine_end(&self) -> bool {
        self.is_held() && !self.trail().is_some_and(|trail| trail.may_be_pending)
    }

    /// Whether the key is free once its shard has left the quarantine, whatever ended that.
    pub(crate) fn ends_with_quarantine(&self) -> bool {
        self.is_freed_by_quarantine_end() && !self.trail().is_some_and(|it| it.outlasts_quarantine)
    }

    /// The tombstone that a released generation stands for. Such a generation decides no request,
    /// and is kept only for its details. Its state is `Forgotten`.
    pub fn tombstone(&self) -> Option<Tombstone> {
        let Release { watermark, keep_until } = self.release?;
        Some(Tombstone { watermark, keep_until, history: self.history.clone() })
    }

    /// Changes the trail, after starting one if there is none.
    pub(crate) fn with_trail(mut self, update: impl FnOnce(&mut Trail)) -> Self {
        update(self.trail.get_or_insert_default());
        self
    }
}

impl Record {
    /// The generation, unless the key has been released.
    pub fn generation(&self) -> Option<&Generation> {
        match self {
            Self::Live(generation) if generation.release.is_none() => Some(generation),
            Self::Live(_) | Self::Tombstone(_) => None,
        }
    }

    /// See [`Generation::search_terms`].
    pub fn search_terms(&self) -> &[u64] {
        match self {
            Self::Live(generation) => &generation.search_terms,
            Self::Tombstone(_) => &[],
        }
    }
}
