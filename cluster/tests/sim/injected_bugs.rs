//! Injected bugs, which verify that the checks detect real violations.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use cluster::failpoint::{Bug, is_planted, plant};
use protocol::command::Claim;
use protocol::execution::{Action, ClientResponse, Event, Failure};
use protocol::record::State;
use protocol::{
    Command, CommandOutput, Millis, Outcome, Record, RecordName, ReleaseEvidence, ShardPosition,
};

use super::{checks, run, text};

/// The number of runs within which an injected bug must be detected.
const RUNS_MAX: u64 = 50;

/// Bugs that nearly every run detects. The others are left to the extended suite.
const CHEAP: [Bug; 11] = [
    Bug::LocalClock,
    Bug::AnswersOutOfOrder,
    Bug::TenantLeftOut,
    Bug::ReleasedAfterSent,
    Bug::CompleteOverwrites,
    Bug::GivesUp,
    Bug::NoMemory,
    Bug::FencePerRecord,
    Bug::ReleasedEarly,
    Bug::RenewRevives,
    Bug::ResendNamesNoGrant,
];

thread_local! {
    /// The latest "in progress" reply for each key.
    static IN_USE: RefCell<BTreeMap<RecordName, CommandOutput>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// The first run that finds the bug, and the rule that it breaks.
fn hunt(bug: Bug) -> Option<(u64, String)> {
    plant(Some(bug));
    let caught = (1..=RUNS_MAX).find_map(|seed| {
        IN_USE.take();
        let violations = checks::check(&run::simulate(seed));
        violations.first().map(|violation| (seed, violation.to_string()))
    });
    plant(None);
    caught
}

fn hunt_all(bugs: &[Bug]) {
    let (next, escaped) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            match hunt(*bug) {
                Some((seed, what)) => println!("{bug:?}: run {seed}, {what}"),
                None => {
                    println!("{bug:?}: not found");
                    escaped.lock().unwrap().push(*bug);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let escaped = escaped.into_inner().unwrap();
    assert!(escaped.is_empty(), "not found in {RUNS_MAX} runs: {escaped:?}");
}

#[test]
fn shallow_injected_bugs_are_found() {
    hunt_all(&CHEAP);
}

/// `SIM_BUGS=GivesUp,SendsLate` selects a subset.
#[test]
#[ignore = "takes minutes; part of the nightly set"]
fn every_injected_bug_is_found() {
    let only = text("SIM_BUGS");
    let wanted = |bug: &Bug| {
        let names = only.as_deref().map(|names| names.split(','));
        names.is_none_or(|mut names| names.any(|name| name == format!("{bug:?}")))
    };
    hunt_all(&Bug::ALL.into_iter().filter(wanted).collect::<Vec<_>>());
}

/// Whether the gateway abandons the request at this action.
pub(crate) fn gives_up(action: &Action) -> bool {
    (is_planted(Bug::GivesUp) || looks_first())
        && matches!(action, Action::Answer(ClientResponse::ShardUnavailable))
}

/// Whether the gateway checks for a grant before abandoning its claim. By then, the first copy has
/// expired, but the newest may still be granted.
pub(crate) fn looks_first() -> bool {
    is_planted(Bug::GivesUpByFirstCopy)
}

/// Whether a claim holds the record.
pub(crate) fn is_held(record: Option<&Record>, claim: &Claim) -> bool {
    let Some(Record::Live(generation)) = record else { return false };
    let resolved = matches!(generation.state, State::Done { .. } | State::Forgotten { .. });
    generation.holder == Some(claim.holder) && !resolved
}

/// Whether the gateway skips the lease check between connecting and sending.
pub(crate) fn sends_late() -> bool {
    is_planted(Bug::SendsLate)
}

/// The gateway's lease clock, which a bug may distort while it is connecting.
pub(crate) fn clock(
    now: Millis,
    connecting: Option<Millis>,
    copies: &BTreeMap<u32, Millis>,
) -> Millis {
    let Some(since) = connecting else { return now };
    let (first, newest) = (copies.values().min(), copies.values().max());
    match (first, newest) {
        _ if sends_late() => since,
        (Some(first), Some(newest)) if is_planted(Bug::LeaseFromNewestCopy) => {
            now.minus(newest.minus(*first))
        }
        _ => now,
    }
}

/// The gateway's interpretation of a submission's reply.
pub(crate) fn misheard(
    mut number: u32,
    command: &Command,
    mut reply: Result<CommandOutput, Failure>,
    copies: &BTreeMap<u32, Millis>,
) -> Event {
    match (command, &mut reply) {
        (Command::Claim(_), _) if is_planted(Bug::OldReplyBelieved) => {
            number = copies.keys().max().copied().unwrap_or(number).max(number);
        }
        (Command::Claim(claim), _) if is_planted(Bug::InProgressFromBehind) => {
            reply = from_behind(claim, reply);
        }
        (Command::Release { .. }, Err(Failure::Indefinite))
            if is_planted(Bug::ClaimsAgainUnconfirmed) =>
        {
            reply =
                Ok(CommandOutput { outcome: Outcome::Released, basis: ShardPosition::default() });
        }
        (
            Command::Complete { .. },
            Ok(CommandOutput { outcome: outcome @ Outcome::Stale { .. }, .. }),
        ) if is_planted(Bug::OwnAnswerOnStale) => {
            *outcome = Outcome::Completed;
        }
        _ => {}
    }
    Event::Reply { number, reply }
}

/// A stale replica's reply to a claim whose real reply was lost.
fn from_behind(
    claim: &Claim,
    reply: Result<CommandOutput, Failure>,
) -> Result<CommandOutput, Failure> {
    IN_USE.with_borrow_mut(|in_use| match reply {
        Ok(decided) => {
            if let Outcome::InProgress { .. } = decided.outcome {
                in_use.insert(claim.name.clone(), decided.clone());
            }
            Ok(decided)
        }
        Err(failure) => in_use
            .get(&claim.name)
            .filter(|known| match known.outcome {
                Outcome::InProgress { lease_until } => claim.seen.time < lease_until,
                _ => false,
            })
            .cloned()
            .ok_or(failure),
    })
}

/// The gateway's interpretation of an upstream status.
pub(crate) fn status(status: u16) -> u16 {
    if is_planted(Bug::InUseIsFinal) { 201 } else { status }
}

/// The release, and its fence, that a buggy gateway submits after a failed renewal.
pub(crate) fn release_instead(command: &Command, failed: bool) -> Option<(Command, u64)> {
    let Command::Renew { name, grant, .. } = command else { return None };
    let release =
        Command::Release { name: name.clone(), grant: *grant, evidence: ReleaseEvidence::NotSent };
    let is_injected = failed && is_planted(Bug::ReleasesOnFailedRenewal);
    is_injected.then(|| (release, grant.fence.as_number()))
}

/// Makes a buggy gateway's resend look like a client's retry.
pub(crate) fn forget_grant(command: &mut Command) {
    if let Command::Claim(Claim { journal: Some(journal), .. }) = command {
        journal.resends.take_if(|_| is_planted(Bug::ResendNamesNoGrant));
    }
}
