//! The model's shard: production decisions, invariant checks and bug injection.

use protocol::ShardPosition;
use protocol::command::{Command, CommandOutput, Grant, Outcome, Verdict};
use protocol::decide::{Context, RecordChange, decide};
use protocol::lease::Fence;
use protocol::record::{Generation, Record, State};
use protocol::time::Timestamp;

use super::broken;
use super::config::Config;
use super::reconciler::RECONCILER;
use super::upstream::{DONE_STATUS, OPERATOR_STATUS};
use super::variant::Variant;
use super::witness::{Rule, Witness};
use super::world::{Shard, World, holder};

impl World {
    /// Applies `command` as the next log entry. `meant` is the generation that an operator
    /// targeted.
    pub(crate) fn apply(
        &mut self,
        config: &Config,
        command: &Command,
        meant: Option<Fence>,
    ) -> CommandOutput {
        self.enter_log(config);
        let before = self.shard.record.clone();
        let command = &broken::command(config, self, command);
        let mut outcome = self.shard.decide(config, command);
        let freed = outcome == Outcome::Superseded && self.shard.record != before;
        let at_once = match self.shard.record {
            Some(Record::Tombstone(_)) => config.breaks(Variant::RetentionEndFrees),
            _ => config.breaks(Variant::LeaseEndFrees),
        };
        if freed && at_once {
            // Injected bug: the claim that makes the key claimable is also admitted.
            outcome = self.shard.decide(config, &broken::all_seen(command));
        }
        self.check_command(before.as_ref(), command, &outcome, meant);
        CommandOutput { outcome, basis: self.shard.shard_position() }
    }

    /// Starts a log entry stamped with the leader's time.
    pub(crate) fn enter_log(&mut self, config: &Config) {
        self.shard.time = self.shard.time.max(self.leader_time(config));
        self.shard.index += 1;
    }

    /// Checks a command's effect against the invariants.
    fn check_command(
        &mut self,
        before: Option<&Record>,
        command: &Command,
        outcome: &Outcome,
        meant: Option<Fence>,
    ) {
        let witness = &mut self.witness;
        let after = self.shard.record.as_ref();
        let changed = before != after;
        if let Some(grant) = proof(command) {
            if changed && !is_held(before, grant) {
                witness.breaks(Rule::StaleChangesNothing);
            }
            if changed && by_operator(before) {
                witness.breaks(Rule::OperatorDecisionHolds);
            }
        }
        if let (Some(meant), Some(Record::Live(generation))) = (meant, before)
            && changed
            && generation.id != meant
        {
            witness.breaks(Rule::OperatorDecisionHolds);
        }
        if let (Command::Claim(claim), Outcome::Granted { .. }) = (command, outcome) {
            let holds = |place: &usize| holder(*place) == claim.holder;
            let place = (0..self.gateways.len()).find(holds).expect("a gateway claims");
            self.gateways[place].was_granted = true;
        }
        match outcome {
            Outcome::Granted { grant, .. } if changed => {
                let generation = live(after).map_or(grant.fence, |generation| generation.id);
                witness.fence_given(grant.fence, generation);
            }
            Outcome::Resolved { fence } => {
                let generation = live(before).expect("only a live record is settled");
                witness.fence_given(*fence, generation.id);
                check_resolution(generation, command, witness);
            }
            Outcome::Released => {
                let grant = proof(command).expect("a release proves its grant");
                let ends = matches!(after, Some(Record::Tombstone(_)));
                witness.gives_back(grant.fence, ends);
            }
            _ => {}
        }
        if let (Some(generation), None) = (live(before), live(after))
            && matches!(outcome, Outcome::Expired | Outcome::Superseded)
        {
            check_expiry(generation, self.shard.time, witness);
        }
        if let Some(generation) = live(after) {
            look_at(generation, witness);
        }
    }
}

impl Shard {
    /// Returns the shard position.
    pub(crate) fn shard_position(&self) -> ShardPosition {
        ShardPosition { epoch: self.epoch, index: self.index, time: self.time }
    }

    /// Decides a command and applies the result.
    pub(crate) fn decide(&mut self, config: &Config, command: &Command) -> Outcome {
        let context = Context {
            now: self.time,
            index: self.index,
            epoch: self.epoch,
            next_fence: broken::next_fence(config, self),
            quarantine: self.quarantine,
            claimable_from: self.claimable_from,
        };
        let before = broken::record(config, self.record.clone(), command);
        let decision = decide(&context, before.as_ref(), command);
        let after = match decision.next {
            RecordChange::Keep => self.record.clone(),
            RecordChange::Put(record) => Some(record),
            RecordChange::Remove => None,
        };
        self.record = broken::result(
            config,
            before.as_ref(),
            after,
            &decision.outcome,
            self.shard_position(),
        );
        self.grants += u64::from(decision.took_fence);
        decision.outcome
    }
}

/// Returns the record's generation, if it is live.
pub(crate) fn live(record: Option<&Record>) -> Option<&Generation> {
    match record {
        Some(Record::Live(generation)) => Some(generation),
        _ => None,
    }
}

/// Returns the grant presented by a holder command.
fn proof(command: &Command) -> Option<&Grant> {
    match command {
        Command::Renew { grant, .. }
        | Command::Complete { grant, .. }
        | Command::Release { grant, .. }
        | Command::Unknown { grant, .. }
        | Command::Listen { grant, .. } => Some(grant),
        _ => None,
    }
}

fn is_held(record: Option<&Record>, grant: &Grant) -> bool {
    live(record).is_some_and(|generation| {
        generation.holder.is_some()
            && generation.fence == grant.fence
            && generation.token == grant.token
    })
}

fn by_operator(record: Option<&Record>) -> bool {
    live(record)
        .is_some_and(|generation| matches!(generation.state, State::Done { by_operator: true, .. }))
}

/// Records an applied resolution. Unlike an operator, the reconciler must never be wrong.
fn check_resolution(generation: &Generation, command: &Command, witness: &mut Witness) {
    let Command::Resolve { verdict, by, .. } = command else { return };
    let released = matches!(verdict, Verdict::Released(_));
    if released {
        witness.operator_releases(generation.id);
    }
    if by == RECONCILER && released == (witness.executions_of(generation.id) > 0) {
        witness.breaks(Rule::ReconcilerIsRight);
    }
}

/// Records that time alone has ended a generation at `now`.
fn check_expiry(generation: &Generation, now: Timestamp, witness: &mut Witness) {
    let State::Indeterminate { since } = generation.state else { return };
    witness.expires(generation.id);

    let is_retained = generation.terms.retention.until(since).is_none_or(|end| now < end);
    if is_retained || !generation.terms.expires_unknown {
        witness.breaks(Rule::UnknownIsRetained);
    }
}

/// Checks the invariants of a generation.
fn look_at(generation: &Generation, witness: &mut Witness) {
    match &generation.state {
        State::InFlight { lease_until } => {
            let longest = generation.terms.max_execution.plus(generation.lease);
            if *lease_until > generation.granted_at.plus(longest) {
                witness.breaks(Rule::LeaseEnds);
            }
        }
        State::Done { revisions, by_operator, .. } => {
            let first = &revisions.first().expect("an outcome was stored").response;
            witness.outcome(generation.id, first);
            let operators = first.status == OPERATOR_STATUS;
            let real = if operators {
                *by_operator
            } else {
                first.status == DONE_STATUS && witness.executions_of(generation.id) > 0
            };
            if !real {
                witness.breaks(Rule::RealOutcome);
            }
        }
        State::Over { .. } | State::Indeterminate { .. } | State::Forgotten { .. } => {}
    }
}
