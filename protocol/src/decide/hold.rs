//! Holder commands: renew, complete, release, withdraw, unknown and listen. `None` means stale.

use crate::cause::Cause;
use crate::command::{Grant, Outcome};
use crate::journal::Stop;
use crate::lease::Token;
use crate::lineage::AttemptOutcome;
use crate::record::{Generation, OnUnknown, State};
use crate::response::{StoredBody, StoredResponse};
use crate::time::Millis;

use super::row::Row;
use super::{Context, Decision};

/// Extends a valid lease, up to a cap based on `max_execution`. An expired lease cannot be renewed,
/// because a takeover or resolution may be in progress.
pub(super) fn renew(
    context: &Context,
    row: Row<'_>,
    grant: &Grant,
    lease: Millis,
) -> Option<Decision> {
    let Row::Leased(generation, lease_until) = row else { return None };
    holds(generation, grant).then(|| {
        let cap = generation.granted_at.plus(generation.terms.max_execution).plus(generation.lease);
        let requested_until = context.now.plus(lease).min(cap).max(lease_until);
        if requested_until == lease_until && !generation.provisional {
            return Decision::keep(Outcome::Renewed { lease_until });
        }
        let renewed = generation
            .in_state(State::InFlight { lease_until: requested_until })
            .provisional(false);
        Decision::put(renewed, Outcome::Renewed { lease_until: requested_until })
    })
}

/// Stores the outcome, even after the lease expires, unless the record was taken over or resolved.
/// The command is idempotent, and may be resent to add the summary of an omitted body.
pub(super) fn complete(
    context: &Context,
    row: Row<'_>,
    grant: &Grant,
    response: &StoredResponse,
) -> Option<Decision> {
    if let Some(generation) = unfinished(row, grant) {
        let done = generation.done(context, response.clone(), false);
        return Some(Decision::put(
            generation.in_state(done).provisional(false),
            Outcome::Completed,
        ));
    }
    let Row::Done(generation, done) = row else { return None };
    let first = &done.first().response;
    if !proves(generation, grant) || !first.is_same_answer(response) {
        return None;
    }
    if first.body == response.body || response.body == StoredBody::Omitted {
        return Some(Decision::keep(Outcome::Completed));
    }
    Some(Decision::put(generation.in_state(done.measured(response)), Outcome::Completed))
}

/// Releases a grant whose request did not execute. Frees the key immediately unless an earlier
/// attempt of the generation may have executed.
pub(super) fn release(context: &Context, row: Row<'_>, grant: &Grant) -> Option<Decision> {
    let generation =
        unfinished(row, grant)?.clone().with_attempt_outcome(AttemptOutcome::NotExecuted);
    if !generation.tainted {
        // In quarantine, the key stays free only for the request that it was released for.
        let keeps_request = context.quarantine.is_some() && generation.trail().is_some();
        let record = if keeps_request {
            generation.released(generation.to_tombstone(context))
        } else {
            generation.freed_unused(context)
        };
        return Some(Decision::put(record, Outcome::Released));
    }
    let state = match generation.state {
        State::Indeterminate { since } => State::Indeterminate { since },
        _ => generation.state_after_lease(context),
    };
    let unheld = Generation { holder: None, ..generation.in_state(state) };
    let unheld = unheld.with_journal(|journal| {
        journal.watermark = None;
        journal.note_unused();
    });
    Some(Decision::put(unheld, Outcome::Released))
}

/// Releases a provisional grant. One from a backup may have been renewed after the backup.
pub(super) fn withdraw(context: &Context, row: Row<'_>, token: Token) -> Decision {
    let released = match row {
        Row::Leased(generation, _) | Row::Over(generation, _) | Row::Indeterminate(generation)
            if generation.provisional && generation.fence.epoch() == context.epoch =>
        {
            release(context, row, &Grant { fence: generation.fence, token })
        }
        _ => None,
    };
    released.unwrap_or(Decision::keep(Outcome::Nothing))
}

/// Marks the outcome as unknown. The holder is retained so that it can still complete.
pub(super) fn unknown(
    context: &Context,
    row: Row<'_>,
    grant: &Grant,
    cause: Cause,
) -> Option<Decision> {
    let generation = unfinished(row, grant)?;
    Some(match row {
        _ if cause == Cause::Crashing && generation.is_resumable() => {
            let queued = generation.in_state(State::Indeterminate { since: context.now });
            let stopped = queued.with_journal(|it| it.stop = Some(Stop::Blocked(None)));
            Decision::put(stopped.caused_by(cause), Outcome::Unknown { takeover: false })
        }
        Row::Leased(..) if generation.terms.on_unknown == OnUnknown::Forget => {
            Decision::put(generation.to_tombstone(context), Outcome::Unknown { takeover: true })
        }
        Row::Leased(..) => {
            let state = generation.state_after_lease(context);
            let takeover = matches!(state, State::Over { .. }) || generation.is_resumable();
            Decision::put(
                generation.in_state(state).provisional(false).caused_by(cause),
                Outcome::Unknown { takeover },
            )
        }
        _ => Decision::keep(Outcome::Unknown {
            takeover: matches!(row, Row::Over(..)) || generation.is_resumable(),
        }),
    })
}

/// Marks the outcome as unknown after a timeout, and notes when the holder hangs up. The holder
/// sends a shorter `span` only after a response, so the order of its commands does not matter.
pub(super) fn listen(
    context: &Context,
    row: Row<'_>,
    grant: &Grant,
    span: Millis,
) -> Option<Decision> {
    let generation = unfinished(row, grant)?;
    let unknown = match generation.state {
        State::InFlight { .. } => generation
            .in_state(generation.state_after_lease(context))
            .provisional(false)
            .caused_by(Cause::Timeout),
        _ => generation.clone(),
    };
    let takeover = matches!(unknown.state, State::Over { .. });
    Some(Decision::put(
        unknown.with_trail(|trail| trail.listens_for = span),
        Outcome::Unknown { takeover },
    ))
}

/// Returns the generation if `grant` holds it and it has no outcome yet.
pub(super) fn unfinished<'a>(row: Row<'a>, grant: &Grant) -> Option<&'a Generation> {
    match row {
        Row::Leased(generation, _) | Row::Over(generation, _) | Row::Indeterminate(generation) => {
            holds(generation, grant).then_some(generation)
        }
        Row::Absent | Row::Tombstone(_) | Row::Released(..) => None,
        Row::Done(..) | Row::Forgotten(..) | Row::Lapsed(_) => None,
    }
}

/// Whether `grant` is current and has not been released.
fn holds(generation: &Generation, grant: &Grant) -> bool {
    generation.holder.is_some() && proves(generation, grant)
}

fn proves(generation: &Generation, grant: &Grant) -> bool {
    generation.fence == grant.fence && generation.token == grant.token
}
