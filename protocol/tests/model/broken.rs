//! Injects shard bugs by altering the inputs or outputs of the production decision code.

use protocol::ShardPosition;
use protocol::cause::Cause;
use protocol::command::{Claim, Command, Outcome};
use protocol::lease::{Fence, TOMBSTONE_LIFE};
use protocol::record::{Generation, Record, Retention, State, Tombstone, Watermark};
use protocol::time::{Millis, Timestamp};

use super::config::Config;
use super::shard::live;
use super::variant::Variant;
use super::world::{Shard, World, holder};

/// The placeholder holder that a variant assigns to a released grant.
const NOBODY: usize = 255;

/// Alters a command before the shard decides it.
pub(crate) fn command(config: &Config, world: &World, command: &Command) -> Command {
    match (config.variant, command.clone()) {
        (Some(Variant::GrantedAttemptsOnly), Command::Claim(claim)) => {
            let known = world
                .gateways
                .iter()
                .enumerate()
                .any(|(place, gateway)| holder(place) == claim.holder && gateway.was_granted);
            if known { command.clone() } else { all_seen(&never_too_old(command)) }
        }
        (Some(Variant::TimeToLiveOnly), command) => all_seen(&command),
        (Some(Variant::WatermarkOnly), command) => never_too_old(&command),
        (Some(Variant::NoMemory), command) => all_seen(&never_too_old(&command)),
        (
            Some(Variant::ResolveWithoutCompare),
            Command::Resolve { name, fence, verdict, by, reason, force, handover },
        ) => {
            let fence =
                live(world.shard.record.as_ref()).map_or(fence, |generation| generation.fence);
            Command::Resolve { name, fence, verdict, by, reason, force, handover }
        }
        (Some(variant), Command::Listen { name, grant, .. })
            if variant == Variant::ListensUnrecorded
                || (variant == Variant::ListensPastRestore && world.shard.epoch > 0) =>
        {
            Command::Unknown { name, grant, cause: Cause::Timeout }
        }
        (_, command) => command,
    }
}

/// Makes a claim pass every watermark check.
pub(crate) fn all_seen(command: &Command) -> Command {
    seeing(command, |seen| ShardPosition { index: u64::MAX, ..seen })
}

/// Alters the record before the shard decides `command`.
pub(crate) fn record(config: &Config, record: Option<Record>, command: &Command) -> Option<Record> {
    let Some(Record::Live(mut generation)) = record else { return record };
    match (config.variant, &generation.state, command) {
        (Some(Variant::CompleteOverwrites), State::Done { .. }, Command::Complete { .. }) => {
            generation.state = State::Indeterminate { since: Timestamp::ZERO };
        }
        (Some(Variant::ExpiresUndrained), State::Indeterminate { .. }, Command::Claim(_)) => {
            generation.granted_at = Timestamp::ZERO;
        }
        (Some(Variant::ExpiresUnretained), State::Indeterminate { .. }, Command::Claim(_)) => {
            generation.terms.retention = Retention::For(Millis::ZERO);
        }
        (Some(Variant::UnheldCounts), _, _) if generation.holder.is_none() => {
            generation.holder = Some(holder(NOBODY));
        }
        _ => {}
    }
    Some(Record::Live(generation))
}

/// Alters the record produced by the decision at position `at`.
pub(crate) fn result(
    config: &Config,
    before: Option<&Record>,
    after: Option<Record>,
    outcome: &Outcome,
    at: ShardPosition,
) -> Option<Record> {
    match (config.variant, after) {
        (Some(Variant::TombstoneTooShort), Some(Record::Tombstone(tombstone))) => {
            let keep_until = tombstone.watermark.time;
            Some(Record::Tombstone(Tombstone { keep_until, ..tombstone }))
        }
        (Some(Variant::ForgetsAtOnce), Some(Record::Live(generation)))
            if matches!(generation.state, State::Forgotten { .. }) =>
        {
            let watermark = Watermark { index: at.index, time: at.time };
            let keep_until = at.time.plus(TOMBSTONE_LIFE);
            Some(Record::Tombstone(Tombstone { watermark, keep_until, history: Vec::new() }))
        }
        (Some(Variant::ForgetsFirstRun), Some(Record::Live(generation))) => {
            Some(Generation { tainted: false, ..*generation }.into())
        }
        (Some(Variant::CompleteOverwrites), Some(Record::Live(generation)))
            if matches!(outcome, Outcome::Resolved { .. }) =>
        {
            let fence = live(before).map_or(generation.fence, |generation| generation.fence);
            Some(Generation { fence, ..*generation }.into())
        }
        (_, after) => after,
    }
}

/// The fence that the next grant takes.
pub(crate) fn next_fence(config: &Config, shard: &Shard) -> Fence {
    let of_record = live(shard.record.as_ref()).map_or(0, |record| record.fence.as_number());
    let given = if config.breaks(Variant::FencePerRecord) { of_record } else { shard.grants };
    Fence::new(shard.epoch, given + 1)
}

/// Makes a claim pass every TTL check.
fn never_too_old(command: &Command) -> Command {
    seeing(command, |seen| ShardPosition { time: Timestamp::MAX, ..seen })
}

fn seeing(command: &Command, change: impl Fn(ShardPosition) -> ShardPosition) -> Command {
    match command {
        Command::Claim(claim) => {
            Command::Claim(Claim { seen: change(claim.seen), ..claim.clone() })
        }
        other => other.clone(),
    }
}
