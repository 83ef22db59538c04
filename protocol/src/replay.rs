//! What a retry gets from a completed record.

use serde::{Deserialize, Serialize};

use crate::lease::Fence;
use crate::record::{Generation, State};
use crate::response::StoredResponse;
use crate::time::Timestamp;

/// The stored outcome returned to a retry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replay {
    /// The stored response: the first outcome.
    pub response: StoredResponse,
    /// The latest revision, if the outcome was revised.
    pub newest: Option<StoredResponse>,
    /// The generation that was completed.
    pub generation: Fence,
    /// When it was completed.
    pub completed_at: Timestamp,
    /// When retention ends, or `None` if it never does.
    pub retain_until: Option<Timestamp>,
}

impl Replay {
    /// Returns the replay for `generation`, or `None` if it has no outcome. The caller must check
    /// retention.
    pub fn stored_in(generation: &Generation) -> Option<Self> {
        let State::Done { completed_at, retain_until, revisions, .. } = &generation.state else {
            return None;
        };
        let (first, later) = revisions.split_first()?;
        Some(Self {
            response: first.response.clone(),
            newest: later.last().map(|newest| newest.response.clone()),
            generation: generation.id,
            completed_at: *completed_at,
            retain_until: *retain_until,
        })
    }
}
