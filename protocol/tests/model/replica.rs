//! A lagging replica that serves claims from applied state.
//!
//! Completed records use the production [`answer_applied`]. Production never reports "in progress"
//! without the log; the model checks the rule that doing so would require.

use protocol::ShardPosition;
use protocol::command::{Claim, Command, CommandOutput, Outcome};
use protocol::decide::answer_applied;
use protocol::record::State;

use super::config::Config;
use super::shard::live;
use super::variant::Variant;
use super::world::{Replica, ShardRequest, World, stamp};

/// How long a replica may serve reads after a quorum confirms its position, in milliseconds.
pub(crate) const FRESH_FOR: u64 = 2_000;

impl World {
    /// The replica catches up.
    pub(crate) fn catch_up(&mut self) {
        self.replica = Some(Replica {
            record: self.shard.record.clone(),
            time: self.shard.time,
            index: self.shard.index,
            fresh_at: self.now,
        });
    }

    /// Returns the replica's reply to the gateway's latest claim, if it may serve one.
    pub(crate) fn replica_replay(
        &self,
        config: &Config,
        gateway: usize,
    ) -> Option<(u32, CommandOutput)> {
        let replica = self.replica.as_ref()?;
        if self.now > replica.fresh_at + FRESH_FOR {
            return None;
        }
        let (number, claim) = self.newest_claim(gateway)?;
        let generation = live(replica.record.as_ref())?;
        let clock = stamp(self.now, 0);
        let outcome = match &generation.state {
            State::Done { .. } => answer_applied(replica.record.as_ref(), claim, clock)?,
            State::InFlight { lease_until } => {
                let others = generation.holder != Some(claim.holder);
                let same = generation.print == claim.print;
                let seen = replica.index >= claim.seen.index
                    || config.breaks(Variant::InProgressFromBehind);
                if !(others && same && seen && clock < *lease_until) {
                    return None;
                }
                Outcome::InProgress { lease_until: *lease_until }
            }
            _ => return None,
        };
        let position = ShardPosition { epoch: 0, index: replica.index, time: replica.time };
        Some((number, CommandOutput { outcome, basis: position }))
    }

    /// Delivers the replica's reply.
    pub(crate) fn replay_from_replica(&mut self, config: &Config, gateway: usize) {
        if let Some((number, decided)) = self.replica_replay(config, gateway) {
            self.reply(config, gateway, number, decided);
        }
    }

    fn newest_claim(&self, gateway: usize) -> Option<(u32, &Claim)> {
        let (number, request) = self.gateways[gateway].awaited.last_key_value()?;
        match &**request {
            ShardRequest::Command(Command::Claim(claim)) => Some((*number, claim)),
            _ => None,
        }
    }
}
