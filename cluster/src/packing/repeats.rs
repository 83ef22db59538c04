//! Recognises a repeated command whose earlier copy was stored in another form.
//!
//! A shard compares stored bytes, which change with the feature version, the version of zstd and
//! the encryption key. The sender therefore compares the original responses too.

use protocol::record::State;
use protocol::{Command, CommandOutput, Outcome, Record};

use crate::error::SubmitError;
use crate::raft::RecordLookup;

/// Whether a shard compares the response of `command` with a stored one.
pub fn is_compared(command: &Command) -> bool {
    matches!(command, Command::Complete { .. } | Command::Import(_) | Command::Revise { .. })
}

/// Returns the output of `submit`, or the one that a repeated command must get. `original` is the
/// command if it [is compared](is_compared), and `read` reads its record linearizably. All three
/// have responses in their original form.
///
/// # Errors
/// Those of `submit` and `read`.
pub async fn submit_unless_repeated<Submit, Read>(
    original: Option<&Command>,
    submit: impl FnOnce() -> Submit,
    read: impl Fn() -> Read,
) -> Result<CommandOutput, SubmitError>
where
    Submit: Future<Output = Result<CommandOutput, SubmitError>>,
    Read: Future<Output = Result<RecordLookup, SubmitError>>,
{
    // The shard would append a revision that it does not recognise, so that check comes first.
    if let Some(revision @ Command::Revise { .. }) = original
        && let Some(output) = repeated(revision, &Box::pin(read()).await?)
    {
        return Ok(output);
    }

    let output = submit().await?;
    let Some(original) = original else { return Ok(output) };
    let found = match (original, &output.outcome) {
        (Command::Complete { .. }, Outcome::Stale { record }) => {
            RecordLookup { record: record.as_deref().cloned(), basis: output.basis }
        }
        (Command::Import(_), Outcome::Conflict) => Box::pin(read()).await?,
        _ => return Ok(output),
    };
    Ok(repeated(original, &found).unwrap_or(output))
}

/// The output of `command`, if the record shows that an earlier copy took effect.
fn repeated(command: &Command, found: &RecordLookup) -> Option<CommandOutput> {
    let Some(Record::Live(stored)) = &found.record else { return None };
    let State::Done { revisions, retain_until, .. } = &stored.state else { return None };
    if retain_until.is_some_and(|end| end <= found.basis.time) {
        return None;
    }

    let first = &revisions.first()?.response;
    let outcome = match command {
        Command::Complete { grant, response, .. } => {
            let is_holder = stored.fence == grant.fence && stored.token == grant.token;
            (is_holder && first.is_same_answer(response)).then_some(Outcome::Completed)
        }
        Command::Import(import) => {
            let is_same_request = stored.print.fingerprint == import.print.fingerprint
                && stored.operation == import.operation;
            (is_same_request && *first == import.response).then_some(Outcome::Kept)
        }
        Command::Revise { generation, operation, response, .. } => {
            let is_meant =
                generation.is_none_or(|meant| meant == stored.id) && *operation == stored.operation;
            let revision = u32::try_from(revisions.len() - 1).ok()?;
            (is_meant && revisions.last()?.response == *response)
                .then_some(Outcome::Revised { revision })
        }
        _ => None,
    };
    Some(CommandOutput { outcome: outcome?, basis: found.basis })
}
