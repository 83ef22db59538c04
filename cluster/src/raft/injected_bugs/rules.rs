//! Injected protocol violations. Commands are applied one at a time, so that a bug can alter the
//! command, and the record before and after it.

use std::cell::RefCell;
use std::collections::BTreeMap;

use protocol::lease::TOMBSTONE_LIFE;
use protocol::machine::{ExtendedMachine, LogEntry};
use protocol::record::{Generation, State, Tombstone, Watermark};
use protocol::{
    Batch, Command, CommandOutput, HolderId, Machine, Millis, Outcome, Record, RecordStore,
    ShardPosition, Timestamp,
};

use super::super::record_store::{ApplyError, PendingRecords};
use crate::runtime::failpoint::{Bug, is_planted};

/// The rules that are broken here.
const RULES: [Bug; 13] = [
    Bug::NoMemory,
    Bug::GrantedAttemptsOnly,
    Bug::TimeToLiveOnly,
    Bug::LeaseEndFrees,
    Bug::RetentionEndFrees,
    Bug::FencePerRecord,
    Bug::ResolveTakesNoFence,
    Bug::ResolveWithoutCompare,
    Bug::ReleasedEarly,
    Bug::ForgottenIsFree,
    Bug::RenewRevives,
    Bug::UnheldCounts,
    Bug::TombstoneTooShort,
];

thread_local! {
    /// The index of each holder's first grant, which is the same on every replica.
    static GRANTED: RefCell<BTreeMap<HolderId, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Applies a batch with any injected bug.
pub(super) fn decided(
    state: &mut ExtendedMachine,
    records: &mut PendingRecords,
    index: u64,
    entry: &LogEntry,
) -> Result<Vec<CommandOutput>, ApplyError> {
    let Some(rule) = RULES.into_iter().find(|rule| is_planted(*rule)) else {
        return state.apply(records, index, entry);
    };
    let batch = &entry.batch;
    let shard_wide = Batch { commands: Vec::new(), ..*batch };
    let shard_wide = LogEntry::new(shard_wide, entry.directives.clone());
    let mut responses = state.apply(records, index, &shard_wide)?;
    for command in &batch.commands {
        let one = Batch { order: None, commands: vec![command.clone()], ..*batch };
        responses.extend(one_decided(rule, &mut state.machine, records, index, one)?);
    }
    Ok(responses)
}

fn one_decided(
    rule: Bug,
    machine: &mut Machine,
    records: &mut PendingRecords,
    index: u64,
    mut batch: Batch,
) -> Result<Vec<CommandOutput>, ApplyError> {
    let name = batch.commands[0].name().clone();
    let now = machine.time.max(batch.at);
    let found = records.get(&name)?;
    let before = taken_for(rule, found.clone(), &batch.commands[0], now);
    if before != found {
        records.replace(&name, found.as_ref(), before.as_ref())?;
    }
    batch.commands[0] = reinterpret(rule, &batch.commands[0], before.as_ref(), index);
    let grants = machine.grants;
    if rule == Bug::FencePerRecord {
        machine.grants = live(before.as_ref()).map_or(0, |live| live.fence.as_number());
    }
    let mut responses = machine.apply(records, index, &batch)?;
    machine.grants = machine.grants.max(grants);
    let after = records.get(&name)?;
    let at = Watermark { index, time: now };
    let left = match responses[0].outcome {
        // A stale command leaves the original record.
        Outcome::Stale { .. } => found,
        _ => left_behind(rule, before.as_ref(), after.clone(), at),
    };
    if left != after {
        records.replace(&name, after.as_ref(), left.as_ref())?;
        if responses[0].outcome == Outcome::Superseded {
            // The bug erased the watermark, so the claim can proceed.
            responses = machine.apply(records, index, &batch)?;
        }
    }
    if let (Command::Claim(claim), Outcome::Granted { .. }) =
        (&batch.commands[0], &responses[0].outcome)
    {
        GRANTED.with_borrow_mut(|granted| *granted.entry(claim.holder).or_insert(index));
    }
    Ok(responses)
}

/// Alters the record before the command is applied.
fn taken_for(
    rule: Bug,
    record: Option<Record>,
    command: &Command,
    now: Timestamp,
) -> Option<Record> {
    let Some(Record::Live(mut generation)) = record else { return record };
    match (rule, command, &generation.state) {
        (
            Bug::ResolveTakesNoFence,
            Command::Complete { .. },
            State::Done { by_operator: true, .. },
        ) => generation.state = State::Indeterminate { since: Timestamp::ZERO },
        (Bug::RenewRevives, Command::Renew { .. }, State::Over { .. }) => {
            generation.state = State::InFlight { lease_until: now.plus(Millis::new(1)) };
        }
        (Bug::UnheldCounts, Command::Complete { .. }, _) if generation.holder.is_none() => {
            generation.holder = Some(HolderId::of(b"nobody", b""));
        }
        _ => {}
    }
    Some(Record::Live(generation))
}

/// Alters the command according to the injected bug.
fn reinterpret(rule: Bug, command: &Command, record: Option<&Record>, index: u64) -> Command {
    let mut command = command.clone();
    match &mut command {
        Command::Claim(claim) => {
            let ShardPosition { index: seen, time, .. } = &mut claim.seen;
            let was_granted = GRANTED.with_borrow(|granted| {
                granted.get(&claim.holder).is_some_and(|granted| *granted < index)
            });
            if rule == Bug::TimeToLiveOnly {
                *seen = u64::MAX;
            } else if rule == Bug::NoMemory || (rule == Bug::GrantedAttemptsOnly && !was_granted) {
                (*seen, *time) = (u64::MAX, Timestamp::MAX);
            }
        }
        Command::Resolve { fence, force, .. } => {
            *force |= rule == Bug::ReleasedEarly;
            if let (Bug::ResolveWithoutCompare, Some(live)) = (rule, live(record)) {
                *fence = live.fence;
            }
        }
        _ => {}
    }
    command
}

/// Alters the record after the command is applied.
fn left_behind(
    rule: Bug,
    before: Option<&Record>,
    after: Option<Record>,
    at: Watermark,
) -> Option<Record> {
    let unseen = Watermark { index: 0, ..at };
    let was_done = matches!(
        live(before),
        Some(Generation { state: State::Done { .. } | State::Forgotten { .. }, .. })
    );
    let was_leased = matches!(live(before), Some(Generation { state: State::InFlight { .. }, .. }));
    match (rule, after) {
        (Bug::TombstoneTooShort, Some(Record::Tombstone(_))) => None,
        (Bug::RetentionEndFrees, Some(Record::Tombstone(tombstone))) if was_done => {
            Some(Tombstone { watermark: unseen, ..tombstone }.into())
        }
        (_, Some(Record::Live(mut generation))) => {
            match (rule, &generation.state) {
                (Bug::LeaseEndFrees, State::Over { .. }) if was_leased => {
                    generation.state = State::Over { watermark: Some(unseen) };
                }
                (Bug::ForgottenIsFree, State::Forgotten { .. }) => {
                    let keep_until = at.time.plus(TOMBSTONE_LIFE);
                    return Some(
                        Tombstone { watermark: at, keep_until, history: Vec::new() }.into(),
                    );
                }
                (Bug::ResolveTakesNoFence, State::Done { by_operator: true, .. }) => {
                    generation.fence = live(before).map_or(generation.fence, |live| live.fence);
                }
                _ => {}
            }
            Some(Record::Live(generation))
        }
        (_, after) => after,
    }
}

/// The record's generation, where it is live.
fn live(record: Option<&Record>) -> Option<&Generation> {
    match record {
        Some(Record::Live(generation)) => Some(generation),
        _ => None,
    }
}
