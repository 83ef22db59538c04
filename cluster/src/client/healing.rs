//! Client operations on dead and drained nodes.

use std::time::{Duration, Instant};

use protocol::Millis;

use super::Client;
use crate::error::SubmitError;
use crate::health::HealingStatus;
use crate::meta::{HealingChange, LayoutChange, Refusal};
use crate::types::NodeId;

impl Client {
    /// The state of self-healing. Reads only memory.
    pub fn healing(&self) -> HealingStatus {
        self.health().healing()
    }

    /// Keeps leaders off `node` and exempts it from being declared dead, or ends that.
    ///
    /// # Errors
    /// As [`Client::change`]; the call is safe to repeat. Gets [`Refusal::Node`] for an unknown
    /// node, and [`Refusal::Placement`] if all replicas of a shard would be drained.
    pub async fn set_drained(
        &self,
        node: NodeId,
        is_drained: bool,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let change = if is_drained { HealingChange::Drain } else { HealingChange::Undrain };
        self.change_layout(0, LayoutChange::Healing(change(node)), deadline).await
    }

    /// Sets how long a node must be unreachable before its replicas are rebuilt elsewhere.
    ///
    /// # Errors
    /// As [`Client::change`]; the call is safe to repeat.
    pub async fn set_dead_after(
        &self,
        delay: Duration,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let delay = Millis::new(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        let change = LayoutChange::Healing(HealingChange::DeadAfter(delay));
        self.change_layout(0, change, deadline).await
    }
}
