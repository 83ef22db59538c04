//! The JSON of the held `money` keys, in the cluster's status and after `end-quarantine`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::service::quarantine::{HeldPayment, HeldPayments};

/// The most keys that one response names.
const LISTED_MAX: usize = 10_000;

/// Keys of `money` operations whose requests may have executed after the backup.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct HeldKeysView {
    pub(crate) count: usize,
    /// False if there may be more, because a shard has not listed all its keys in time.
    pub(crate) complete: bool,
    /// The oldest 10,000. The cluster's status has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys: Vec<HeldKeyView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct HeldKeyView {
    pub(crate) tenant: String,
    pub(crate) operation: String,
    pub(crate) key: Option<String>,
    /// The values of the operation's `references` in the request.
    pub(crate) references: BTreeMap<String, String>,
}

impl HeldKeysView {
    /// Only the number; `None` if there are certainly no such keys.
    pub(super) fn counted(held: &HeldPayments<'_>) -> Option<Self> {
        let view = Self { count: held.keys.len(), complete: held.is_complete, keys: Vec::new() };
        (view.count > 0 || !view.complete).then_some(view)
    }

    /// Like [`Self::counted`], with the keys.
    pub(super) fn listed(held: HeldPayments<'_>) -> Option<Self> {
        let counted = Self::counted(&held)?;
        let keys = held.keys.into_iter().take(LISTED_MAX).map(HeldKeyView::from).collect();
        Some(Self { keys, ..counted })
    }
}

impl From<HeldPayment<'_>> for HeldKeyView {
    fn from(HeldPayment { tenant, route, key, references }: HeldPayment<'_>) -> Self {
        Self { tenant, operation: route.name.into_owned(), key, references }
    }
}
