//! The shard's part in changing record names under traffic.

use super::convert::internal_record;
use crate::{Fence, Record, Timestamp};

pub use crate::internal::naming::{NameStatus, Qualifier};

impl NameStatus {
    /// Summarizes `record`. `last_fence` must be read after it.
    pub fn new(record: Option<&Record>, last_fence: Fence) -> Self {
        Self::of(internal_record(record).as_ref(), last_fence)
    }
}

impl Qualifier {
    /// Whether the command may be decided from this record, in the log or by a replica.
    pub fn admits(&self, now: Timestamp, record: Option<&Record>) -> bool {
        self.applies_to(now, internal_record(record).as_ref())
    }
}
