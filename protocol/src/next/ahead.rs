//! Says who acts next before the record shows it: after an attempt, or after an operator's command.

use super::{Actor, Next, Operation, Reason, next};
use crate::Fence;
use crate::command::{Command, ShardPosition};
use crate::decide::{self, Context};
use crate::execution::resend::Resender;
use crate::execution::{ClientResponse, UnknownCause};
use crate::journal::Progress;
use crate::record::Record;
use crate::stored::Obstacle;

/// Whether the attempts of a stored request, which end with `response`, leave it for the cluster to
/// finish. `has_sent` is whether one of them got its journal, and `has_journal` is as in
/// [`Operation`].
pub fn is_left_to_cluster(
    attempts: &Resender,
    response: &ClientResponse,
    has_sent: bool,
    has_journal: Option<bool>,
) -> bool {
    let Some(journal) = attempts.journal().filter(|journal| journal.stop.is_none()) else {
        return false;
    };
    let is_unfinished = match response {
        ClientResponse::OutcomeUnknown(cause) => *cause != UnknownCause::GrantLost,
        ClientResponse::Unreachable { .. } => journal.is_continued,
        other => *other == ClientResponse::OutcomePending,
    };

    is_unfinished
        && (journal.is_continued || has_sent)
        && journal.is_kept_by_handler(has_journal)
        && attempts.progress().is_none_or(Progress::invites_resend)
}

/// The record that an operator's `command` makes of one that was read at `read`, and who acts next
/// on it. `None` if the command changes nothing, or ends the request.
pub fn after_command(
    command: &Command,
    record: &Record,
    read: ShardPosition,
    operation_of: impl FnOnce(&Record) -> Option<Operation>,
) -> Option<(Record, Next)> {
    let ShardPosition { epoch, index, time: now } = read;
    let next_fence = Fence::new(epoch, 1);
    let context = Context { now, index, epoch, next_fence, quarantine: None, claimable_from: 0 };
    let decide::RecordChange::Put(changed) = decide::decide(&context, Some(record), command).next
    else {
        return None;
    };
    let mut next = next(&changed, &operation_of(&changed)?, now)?;

    // That report blocks nothing, and only the next attempt shows whether the rule has changed.
    if next.reason == Reason::TimeoutName {
        next.reason = if next.finishes_alone { Reason::Resend } else { Reason::Retry };
    }

    // Resuming makes a gateway check these obstacles again, but does not remove them.
    let noted = record.generation().and_then(|before| before.stored.as_ref()?.obstacle);
    if let Some(
        obstacle @ (Obstacle::CredentialRejected | Obstacle::Rerouted | Obstacle::Unreadable),
    ) = noted
        && next.actor() == Actor::Gateway
    {
        next.reason = Reason::NotResent(obstacle);
        next.at = None;
    }
    Some((changed, next))
}
