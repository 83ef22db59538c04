//! Lets an import finish what a restore has left open: a request that was unfinished in the backup,
//! or a held key that an operator has completed without a body.

use protocol::cause::Cause;
use protocol::command::{Import, Replay, Verdict};
use protocol::lineage::Handover;
use protocol::record::Generation;
use protocol::response::StoredBody;
use protocol::{Command, Fingerprint, Outcome, Record, RequestDigest};

use crate::api::admin::Call;
use crate::problem::Problem;
use crate::request::input::normalized_fingerprint;
use crate::store::Store;

const REASON: &str = "imported after a restore";

/// Returns whether the record now has the imported outcome, from this call or an earlier one.
pub(super) async fn resolve(
    store: &Store,
    call: &Call<'_>,
    import: Import,
) -> Result<bool, Problem> {
    let found = store.read(&import.name, call.deadline).await?;
    let generation = found.record.as_ref().and_then(Record::generation);
    let Some(generation) = generation.filter(|it| it.operation == import.operation) else {
        return Ok(false);
    };
    let supplies_body = supplies_body(&import, generation);
    let Import { name, print, response, .. } = import;
    let is_restored = generation.id.epoch() < found.basis.epoch
        && (print.fingerprint == Fingerprint::UNKNOWN
            || is_same_request(&generation.print, &print));

    let fence = generation.fence;
    let by = call.admin.name.clone();
    let reason = REASON.to_owned();
    let command = match Replay::stored_in(generation) {
        _ if supplies_body => Command::Correct { name, fence, response, by, reason },
        _ if !is_restored => return Ok(false),
        Some(stored) => return Ok(stored.response == response),
        None => Command::Resolve {
            name,
            fence,
            verdict: Verdict::Completed(response),
            by,
            reason,
            force: false,
            handover: Handover::None,
        },
    };
    Ok(matches!(store.submit(command, call.deadline).await?.outcome, Outcome::Resolved { .. }))
}

/// Whether `generation` is a held key that was completed with the import's status and no body. The
/// same fingerprint proves that the key's first sender is the caller whom the import names.
fn supplies_body(import: &Import, generation: &Generation) -> bool {
    let Some(Replay { response, .. }) = Replay::stored_in(generation) else { return false };
    let has_body = matches!(&response.body, StoredBody::Whole(body) if !body.is_empty());
    generation.cause() == Cause::Quarantined
        && !has_body
        && response.status == import.response.status
        && is_same_request(&generation.print, &import.print)
}

fn is_same_request(stored: &RequestDigest, imported: &RequestDigest) -> bool {
    stored.fingerprint == imported.fingerprint
        || normalized_fingerprint(stored) == normalized_fingerprint(imported)
}
