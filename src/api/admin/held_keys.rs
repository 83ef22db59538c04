//! The JSON of the held `money` keys, in the cluster's status and after `end-quarantine`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::recovery::quarantine::HeldPayments;

/// Keys of `money` operations whose requests may have executed after the backup.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct HeldKeysView {
    pub(crate) count: usize,
    /// False if there may be more, because a shard has not listed all its keys in time.
    pub(crate) complete: bool,
}

impl HeldKeysView {
    /// `None` if there are certainly no such keys.
    pub(super) fn of(held: &HeldPayments) -> Option<Self> {
        let view = Self { count: held.count, complete: held.is_complete };
        (view.count > 0 || !view.complete).then_some(view)
    }
}
