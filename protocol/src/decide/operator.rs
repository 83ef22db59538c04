//! Operator and upstream service commands: resolve, correct, forget, revise and erase. `None` means
//! the command is stale.

use crate::command::{Outcome, ReleaseEvidence, Verdict};
use crate::lease::{FORGET_WAIT, Fence};
use crate::lineage::Handover;
use crate::record::{Generation, HISTORY_MAX, REVISIONS_MAX, Resolution, Revision, State};
use crate::response::{StoredBody, StoredResponse};
use crate::steps::Steps;
use crate::stored::Obstacle;

use super::row::{Completion, Row};
use super::{Context, Decision};

/// The arguments of a resolve command.
pub(super) struct OperatorDecision<'a> {
    pub(super) verdict: &'a Verdict,
    pub(super) by: &'a str,
    pub(super) reason: &'a str,
    pub(super) force: bool,
    pub(super) handover: Handover,
}

/// Resolves an indeterminate record under a new fence, which makes later holder commands stale.
/// Only a release waits for the drain period, since storing an outcome cannot cause an execution.
pub(super) fn resolve(
    context: &Context,
    row: Row<'_>,
    fence: Fence,
    decree: &OperatorDecision<'_>,
) -> Option<Decision> {
    let conflict = Decision::keep(Outcome::Conflict);
    let released = matches!(decree.verdict, Verdict::Released(_));
    let ends_journal = decree.handover.ends_journal();
    let drops_keys = decree.handover == Handover::DropKeys;
    let free = match row {
        Row::Released(kept, _) if released && ends_journal && kept.keeps_rejection() => Some(kept),
        Row::Released(kept, _) if released && drops_keys && kept.keeps_derived_key() => Some(kept),
        _ => None,
    };
    let Some(generation) = current(row).or(free) else { return Some(conflict) };
    if generation.fence != fence {
        return None;
    }
    if *decree.verdict == Verdict::Released(ReleaseEvidence::Lookup) && generation.has_hit() {
        return Some(conflict);
    }
    let early = released && free.is_none() && context.now < generation.drained_at();
    let is_unfinished = matches!(row, Row::Indeterminate(_))
        || matches!(row, Row::Over(..) if generation.journal.is_some());
    if !(is_unfinished || free.is_some()) || (early && !decree.force) {
        return Some(conflict);
    }
    let fence = context.next_fence;
    let history = remembering(
        generation,
        Resolution {
            at: context.now,
            generation: generation.id,
            fence,
            released,
            forced: early,
            by: decree.by.to_owned(),
            reason: decree.reason.to_owned(),
        },
    );
    let outcome = Outcome::Resolved { fence };
    if free.is_some() {
        let freed = match drops_keys {
            true => generation.clone().without_derived_keys(),
            // Its journal is finished, so the next request replaces it under the same key.
            false => generation.clone().without_rejections(),
        };
        let freed = Generation { history, ..freed };
        return Some(Decision::put(freed.freed(context), outcome).with_fence());
    }
    let generation =
        if ends_journal { &generation.clone().with_ended_journal() } else { generation };
    let decision = match decree.verdict {
        Verdict::Released(_)
            if decree.handover == Handover::Queued && generation.may_have_steps() =>
        {
            let queued = generation.clone().refenced(context).unblocked();
            Decision::put(Generation { history, stored: None, ..queued }, outcome)
        }
        Verdict::Released(_) => match generation.to_tombstone_with(context, history) {
            tombstone
                if generation.trail().is_none()
                    && generation.journal.is_none()
                    && generation.ended_journals() == 0 =>
            {
                Decision::put(tombstone, outcome)
            }
            tombstone => {
                let handed_over = generation.clone().handed_over(decree.handover);
                Decision::put(handed_over.released(tombstone), outcome)
            }
        },
        Verdict::Completed(response) => {
            let state = generation.done(context, response.clone(), true);
            let resolved = Generation { fence, history, ..generation.in_state(state) };
            Decision::put(resolved, outcome)
        }
    };
    Some(decision.with_fence())
}

/// Replaces an outcome. Its new fence defeats a forget that was decided for the former one.
pub(super) fn correct(
    context: &Context,
    row: Row<'_>,
    seen: Fence,
    response: &StoredResponse,
    by: &str,
    reason: &str,
) -> Option<Decision> {
    let Row::Done(generation, done) = row else { return Some(Decision::keep(Outcome::Conflict)) };
    if generation.fence != seen {
        return None;
    }
    let (at, fence) = (context.now, context.next_fence);
    let (by, reason) = (by.to_owned(), reason.to_owned());
    let resolution = Resolution {
        at,
        generation: generation.id,
        fence,
        released: false,
        forced: false,
        by,
        reason,
    };
    let Completion { completed_at, retain_until, .. } = done;
    let revisions = vec![Revision { at, response: response.clone() }];
    let state = State::Done { completed_at, retain_until, revisions, by_operator: true };
    let history = remembering(generation, resolution);
    let corrected = Generation { fence, history, ..generation.in_state(state) };
    Some(Decision::put(corrected, Outcome::Resolved { fence }).with_fence())
}

/// Keeps the answer to a lookup, unless the record has changed since.
pub(super) fn note_answer(row: Row<'_>, fence: Fence, answer: &[u8]) -> Decision {
    match row {
        Row::Indeterminate(generation) if generation.fence == fence => {
            Decision::put(generation.clone().with_answer(answer), Outcome::Nothing)
        }
        _ => Decision::keep(Outcome::Nothing),
    }
}

/// Removes an outcome. The key is freed once no replica can still replay it. Idempotent.
pub(super) fn forget(context: &Context, row: Row<'_>, fence: Fence) -> Option<Decision> {
    let Some(generation) = current(row) else { return Some(Decision::keep(Outcome::Conflict)) };
    if generation.fence != fence {
        return None;
    }
    Some(match row {
        Row::Done(_, done) => {
            let until = context.now.plus(FORGET_WAIT);
            let forgotten = generation.in_state(State::Forgotten { until });
            // The rejection of a first attempt may have come from a layer in front of the journal.
            let is_rejection = done.first().response.status >= 300;
            let forgotten =
                forgotten.with_journal(|it| it.is_restored &= is_rejection && !it.is_continued);
            Decision::put(forgotten, Outcome::Forgotten { until })
        }
        Row::Forgotten(_, until) => Decision::keep(Outcome::Forgotten { until }),
        _ => Decision::keep(Outcome::Conflict),
    })
}

/// Appends a revision, preserving the original outcome. Resending the latest revision has no
/// effect, so the command can be retried.
pub(super) fn revise(
    context: &Context,
    row: Row<'_>,
    meant: Option<Fence>,
    operation: Option<&str>,
    response: &StoredResponse,
) -> Decision {
    let Row::Done(generation, done) = row else { return Decision::keep(Outcome::Conflict) };
    if meant.is_some_and(|meant| meant != generation.id) {
        return Decision::keep(Outcome::Conflict);
    }
    if generation.operation.as_deref() != operation {
        return Decision::keep(Outcome::OtherOperation);
    }
    let Completion { completed_at, retain_until, revisions, by_operator } = done;
    if done.latest().response == *response {
        return Decision::keep(revised(revisions));
    }
    if revisions.len() >= REVISIONS_MAX {
        return Decision::keep(Outcome::Conflict);
    }
    let newest = Revision { at: context.now, response: response.clone() };
    let revisions: Vec<_> = revisions.iter().cloned().chain([newest]).collect();
    let outcome = revised(&revisions);
    let state = State::Done { completed_at, retain_until, revisions, by_operator };
    Decision::put(generation.in_state(state), outcome)
}

/// Removes the content of a completed generation. The fingerprint stays, so retries are still
/// recognised and never execute. Of a released generation, only the tombstone stays, and what its
/// retry inherits. An unfinished one loses its stored request.
pub(super) fn erase(row: Row<'_>, id: Fence) -> Decision {
    let (generation, done) = match row {
        Row::Done(generation, done) if generation.id == id => (generation, done),
        Row::Leased(generation, _) | Row::Over(generation, _) | Row::Indeterminate(generation)
            if generation.id == id && generation.stored.is_some() =>
        {
            let erased = generation.clone().postponed(Some(Obstacle::Deleted), None);
            return Decision::put(erased, Outcome::Nothing);
        }
        Row::Released(generation, _)
            if let Some(tombstone) = generation.tombstone().filter(|_| generation.id == id) =>
        {
            let record = match generation.outlives_release() {
                true => without_details(generation.clone()).released(tombstone),
                false => tombstone.into(),
            };
            return Decision::put(record, Outcome::Revised { revision: 0 });
        }
        _ => return Decision::keep(Outcome::Conflict),
    };
    let Completion { completed_at, retain_until, revisions, by_operator } = done;
    let outcome = revised(revisions);
    let status_only = |revision: &Revision| {
        let status = revision.response.status;
        let response = StoredResponse { status, headers: Vec::new(), body: StoredBody::Omitted };
        Revision { at: revision.at, response }
    };
    let revisions = revisions.iter().map(status_only).collect();
    let state = State::Done { completed_at, retain_until, revisions, by_operator };
    let erased = without_details(generation.in_state(state));
    if erased == *generation { Decision::keep(outcome) } else { Decision::put(erased, outcome) }
}

pub(super) fn without_details(mut generation: Generation) -> Generation {
    if let Some(lineage) = &mut generation.lineage {
        lineage.erase();
    }
    let generation = generation.with_journal(|it| it.steps = Steps::default());
    let (print, search_terms) = (generation.print.erased(), Vec::new());
    Generation { print, search_terms, provisional: false, cause: None, trail: None, ..generation }
}

/// Returns the unexpired generation, if any.
fn current(row: Row<'_>) -> Option<&Generation> {
    match row {
        Row::Leased(generation, _)
        | Row::Over(generation, _)
        | Row::Indeterminate(generation)
        | Row::Done(generation, _)
        | Row::Forgotten(generation, _) => Some(generation),
        Row::Absent | Row::Tombstone(_) | Row::Released(..) | Row::Lapsed(_) => None,
    }
}

/// Returns the history with `resolution` appended, dropping the oldest entry if it is full.
fn remembering(generation: &Generation, resolution: Resolution) -> Vec<Resolution> {
    let forgotten = (generation.history.len() + 1).saturating_sub(HISTORY_MAX);
    generation.history.iter().skip(forgotten).cloned().chain([resolution]).collect()
}

fn revised(revisions: &[Revision]) -> Outcome {
    let newest = u32::try_from(revisions.len() - 1).expect("a record keeps few revisions");
    Outcome::Revised { revision: newest }
}
