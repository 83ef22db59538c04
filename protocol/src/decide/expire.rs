//! Time-based transitions.

use crate::command::Outcome;
use crate::record::{Record, State};

use super::row::Row;
use super::{Context, Decision};

/// Applies the transition that is due, if any. Another command may have applied it since the leader
/// proposed this one.
pub(super) fn expire(context: &Context, row: Row<'_>, record: Option<&Record>) -> Decision {
    let nothing = Decision::keep(Outcome::Nothing);
    match row {
        Row::Absent if record.is_some() => Decision::remove(Outcome::Expired),
        Row::Lapsed(generation) => Decision::put(generation.lapsed(context), Outcome::Expired),
        Row::Over(generation, _) | Row::Indeterminate(generation)
            if let Some((at, obstacle)) = generation.stored_expiry()
                && at <= context.now =>
        {
            Decision::put(generation.clone().postponed(Some(obstacle), None), Outcome::Expired)
        }
        Row::Over(_, Some(_)) => nothing,
        Row::Indeterminate(held) if context.quarantine.is_none() && held.ends_with_quarantine() => {
            Decision::put(held.freed(context), Outcome::Expired)
        }
        Row::Over(generation, None) | Row::Indeterminate(generation) => match generation.state {
            State::Indeterminate { .. } => nothing,
            _ => Decision::put(
                generation.in_state(generation.state_after_lease(context)),
                Outcome::Expired,
            ),
        },
        Row::Absent | Row::Tombstone(_) | Row::Released(..) => nothing,
        Row::Leased(..) | Row::Done(..) | Row::Forgotten(..) => nothing,
    }
}
