//! Bugs that tests can inject into a replica.

mod rules;

use protocol::machine::{ExtendedMachine, LogEntry};
use protocol::record::{Generation, State};
use protocol::{Batch, Command, CommandOutput, Record, RecordStore, Timestamp};

use super::record_store::{ApplyError, PendingRecords};
use crate::clock::{Clock, SystemClock};
use crate::codec::Enveloped;
use crate::runtime::failpoint::{Bug, is_planted};
use crate::storage::records::Chunk;
use crate::testing::simulation;

/// Applies a batch with any injected bug.
pub(super) fn decided(
    machine: &mut ExtendedMachine,
    records: &mut PendingRecords,
    index: u64,
    mut entry: LogEntry,
) -> Result<Vec<CommandOutput>, ApplyError> {
    entry.batch = twisted(entry.batch, records)?;
    Ok(shuffled(rules::decided(machine, records, index, &entry)?))
}

/// Corrupts a batch before it is applied.
fn twisted(mut batch: Batch, records: &mut PendingRecords) -> Result<Batch, ApplyError> {
    if is_planted(Bug::LocalClock) {
        let own = match simulation::Machine::current() {
            Some(machine) => machine.clock().wall(),
            None => SystemClock.wall(),
        };
        batch.at = batch.at.max(own);
    }
    for command in &mut batch.commands {
        let record = match records.get(command.name())? {
            Some(Record::Live(generation)) => generation,
            _ => continue,
        };
        match command {
            Command::Release { name, .. } if is_planted(Bug::FirstRunForgotten) => {
                let first = Generation { tainted: false, ..*record.clone() };
                records.replace(name, Some(&Record::Live(record)), Some(&first.into()))?;
            }
            Command::Complete { name, grant, .. }
                if is_planted(Bug::CompleteOverwrites)
                    && matches!(record.state, State::Done { by_operator: true, .. }) =>
            {
                (grant.fence, grant.token) = (record.fence, record.token);
                let state = State::Indeterminate { since: Timestamp::ZERO };
                let open = Generation { state, ..*record.clone() };
                records.replace(name, Some(&Record::Live(record)), Some(&open.into()))?;
            }
            Command::Complete { grant, .. } if is_planted(Bug::FenceIgnored) => {
                (grant.fence, grant.token) = (record.fence, record.token);
            }
            Command::Claim(claim) if is_planted(Bug::FingerprintIgnored) => {
                claim.print = record.print.clone();
            }
            Command::Claim(claim)
                if is_planted(Bug::IndeterminateRunsAgain)
                    && matches!(record.state, State::Indeterminate { .. }) =>
            {
                let before = Record::Live(record);
                records.replace(&claim.name, Some(&before), None)?;
            }
            _ => {}
        }
    }
    Ok(batch)
}

/// Drops records from a snapshot chunk.
pub(super) fn thinned(mut chunk: Chunk) -> Chunk {
    if is_planted(Bug::SnapshotWithoutRecords) {
        chunk.entries.truncate(1);
    }
    if is_planted(Bug::SnapshotWithoutInFlight) {
        chunk.entries.retain(|(_, bytes)| {
            let record = Record::decode(bytes);
            let Ok(Record::Live(generation)) = record else { return true };
            !matches!(generation.state, State::InFlight { .. })
        });
    }
    chunk
}

/// Reorders an entry's responses.
fn shuffled<T>(mut responses: Vec<T>) -> Vec<T> {
    if is_planted(Bug::AnswersOutOfOrder) {
        responses.reverse();
    }
    responses
}
