//! The model's reconciler, which runs the production [`Reconciliation`].
//!
//! A lookup sees the upstream at the instant of the read, the earliest possible time and so the
//! worst case for "not found". Its verdict can be delayed, duplicated and outlive the leader.

use std::sync::Arc;

use protocol::command::Command;
use protocol::lineage::Handover;
use protocol::reconcile::{Finding, Reconciliation, ReleasePolicy};
use protocol::time::Millis;

use super::config::Config;
use super::shard::live;
use super::upstream::OPERATOR_STATUS;
use super::variant::Variant;
use super::world::{Address, Parcel, ShardRequest, World, name, response};

/// The author of the reconciler's verdicts.
pub(crate) const RECONCILER: &str = "reconciler";

/// The most aggressive policy that can be configured.
const RELEASE: ReleasePolicy = ReleasePolicy { after: Millis::ZERO, confirmations: 2 };

impl World {
    /// The reconciler's progress on the current fence, while it has lookups left.
    pub(crate) fn reconciliation(&self) -> Option<Reconciliation> {
        let generation = live(self.shard.record.as_ref()).filter(|_| self.left.lookups > 0)?;
        let known = self.reconciler.filter(|progress| progress.fence() == generation.fence);
        Some(known.unwrap_or_else(|| Reconciliation::new(generation).immediate()))
    }

    pub(crate) fn may_look_up(&self, config: &Config) -> bool {
        let record = live(self.shard.record.as_ref());
        self.reconciliation().zip(record).is_some_and(|(progress, generation)| {
            let early = config.breaks(Variant::LooksUpEarly);
            let now = self.shard.time.max(self.leader_time(config));
            progress.may_look_up(generation, if early { progress.due_at() } else { now })
        })
    }

    pub(crate) fn look_up(&mut self, config: &Config, fails: bool) {
        let Some(mut progress) = self.reconciliation() else { return };
        let Some(record) = live(self.shard.record.as_ref()) else { return };
        let drained_at = record.drained_at();
        let release = match config.listens_for {
            Some(span) if !config.breaks(Variant::IgnoresLostListener) => {
                RELEASE.for_listening_holder(record, Millis::new(span))
            }
            _ => RELEASE,
        };
        self.left.lookups -= 1;
        self.enter_log(config);
        let mut read = self.shard.shard_position();
        if config.breaks(Variant::LooksUpEarly) {
            read.time = progress.due_at().max(drained_at);
        }
        let generation = self.witness.generation_of(progress.fence());
        let finding = match (fails, self.witness.executions_of(generation)) {
            (true, _) if config.breaks(Variant::LookupErrorIsNotFound) => Finding::NotFound,
            (true, _) => Finding::Inconclusive,
            (false, 0) => Finding::NotFound,
            (false, _) => Finding::Found(response(OPERATOR_STATUS, 1)),
        };
        let verdict = progress.observe(read, finding, Some(release));
        self.reconciler = (self.left.lookups > 0).then_some(progress);
        let Some(verdict) = verdict else { return };
        let request = ShardRequest::Command(Command::Resolve {
            name: name(),
            fence: progress.fence(),
            verdict,
            by: RECONCILER.to_owned(),
            reason: String::new(),
            force: false,
            handover: Handover::None,
        });
        let address = Address { sender: None, number: 200 + u32::from(self.left.lookups) };
        self.wire.insert(address, Parcel::new(Arc::new(request), Some(generation)));
    }
}
