//! Advances model time from one deadline to the next.

use protocol::command::Command;
use protocol::execution::Event;
use protocol::lease::{DRAIN_MARGIN, claim_ttl, send_window};
use protocol::record::{Record, State};
use protocol::time::{Millis, Timestamp};

use super::config::Config;
use super::gateway::Stage;
use super::shard::live;
use super::world::{ShardRequest, World};

impl World {
    /// Returns the next time at which a timer fires or an action is last possible, if any.
    pub(crate) fn next_moment(&self, config: &Config) -> Option<u64> {
        let mut moments = Moments { now: self.now, next: None };
        self.moments_of_gateways(config, &mut moments);
        if !self.is_quiet() {
            self.moments_of_shard(config, &mut moments);
        }
        moments.next
    }

    /// Advances time and fires the timers that are due.
    pub(crate) fn pass(&mut self, config: &Config) {
        let Some(next) = self.next_moment(config) else { return };
        self.now = next;
        for place in 0..self.gateways.len() {
            let wakes_at = |world: &Self| world.gateways[place].wakes_at(config, world.now);
            if wakes_at(self).is_some_and(|at| at <= self.now) {
                self.tell(config, place, Event::Wake);
                let again = wakes_at(self).is_some_and(|at| at <= self.now);
                assert!(!again, "an execution that was woken has done what was due");
            }
        }
    }

    /// Whether the record is stable and no gateway or request remains that could observe it.
    fn is_quiet(&self) -> bool {
        let gone = |stage: &Stage| matches!(stage, Stage::Finished | Stage::Crashed);
        let resolved = match live(self.shard.record.as_ref()).map(|generation| &generation.state) {
            Some(State::InFlight { .. } | State::Over { watermark: None }) => false,
            Some(State::Indeterminate { .. }) => self.left.verdicts == 0 && self.left.lookups == 0,
            _ => true,
        };
        resolved && self.wire.is_empty() && self.gateways.iter().all(|gateway| gone(&gateway.stage))
    }

    fn moments_of_gateways(&self, config: &Config, moments: &mut Moments) {
        for gateway in &self.gateways {
            if let Some(at) = gateway.wakes_at(config, self.now) {
                // Sending is allowed until just before the connection attempt times out.
                // A late response is read until just before the gateway hangs up.
                let listens = config.listens_for.is_some() && gateway.request.is_some();
                if gateway.connecting.is_some() || listens {
                    moments.add(at - 1);
                }
                moments.add(at);
            }
            if let (Some((first, _)), None) = (gateway.copies, gateway.connecting) {
                // A grant that arrives after this is too late.
                moments.add(first + send_window(Millis::new(config.lease)).get());
            }
            if let Some(request) = gateway.request
                && !request.executed
            {
                moments.add(request.sent_at + config.max_execution);
                if let Some(until) = request.queued_until {
                    moments.add(until);
                }
            }
        }
    }

    fn moments_of_shard(&self, config: &Config, moments: &mut Moments) {
        let mut at = |time: Timestamp| moments.add(self.true_time(config, time));
        if let Some(due) = self.shard.record.as_ref().and_then(Record::due_at) {
            at(due);
            // A claim sent from this time on is still within its TTL at `due`.
            if self.gateways.iter().any(|gateway| gateway.stage == Stage::Idle) {
                let ttl = claim_ttl(Millis::new(config.lease));
                at(due.minus(ttl).unwrap_or_default());
            }
        }
        for parcel in self.wire.values().filter(|parcel| !parcel.arrived) {
            if let ShardRequest::Command(Command::Claim(claim)) = &*parcel.request {
                // Both sides of the TTL boundary.
                let last = claim.seen.time.plus(claim_ttl(claim.lease));
                at(last);
                at(last.plus(Millis::new(1)));
            }
        }
        if let Some(generation) = live(self.shard.record.as_ref())
            && matches!(generation.state, State::Indeterminate { .. })
        {
            let longest = generation.terms.max_execution.plus(generation.lease);
            at(generation.granted_at.plus(longest).plus(DRAIN_MARGIN));
            at(generation.drained_at());
            if let Some(span) = config.listens_for.filter(|_| config.queues) {
                at(generation.granted_at.plus(Millis::new(span)).plus(DRAIN_MARGIN));
            }
            if let Some(progress) = self.reconciliation() {
                at(progress.due_at());
            }
        }
        if let Some(replica) = &self.replica {
            moments.add(replica.fresh_at + super::replica::FRESH_FOR);
            moments.add(replica.fresh_at + super::replica::FRESH_FOR + 1);
        }
    }
}

/// Tracks the earliest future time among those added.
struct Moments {
    now: u64,
    next: Option<u64>,
}

impl Moments {
    fn add(&mut self, at: u64) {
        if at > self.now && self.next.is_none_or(|next| at < next) {
            self.next = Some(at);
        }
    }
}
