//! Lets an import resolve a request that was unfinished in the backup of a restored cluster.

use protocol::Fingerprint;
use protocol::internal::command::{Import, Replay, Verdict};
use protocol::internal::lineage::Handover;
use protocol::internal::{Command, Outcome, Record, RequestDigest};

use crate::api::admin::Call;
use crate::problem::Problem;
use crate::service::backend::Store;
use crate::service::claim_input::normalized_fingerprint;

/// Returns whether the record now has the imported outcome, from this call or an earlier one.
pub(super) async fn resolve(
    store: &Store,
    call: &Call<'_>,
    import: Import,
) -> Result<bool, Problem> {
    let Import { name, operation, print, response, .. } = import;
    let found = store.read(&name, call.deadline).await?;
    let is_same_request = |stored: &RequestDigest| {
        [stored.fingerprint, Fingerprint::UNKNOWN].contains(&print.fingerprint)
            || normalized_fingerprint(stored) == normalized_fingerprint(&print)
    };
    let restored = found.record.as_ref().and_then(Record::generation).filter(|it| {
        it.id.epoch() < found.basis.epoch && it.operation == operation && is_same_request(&it.print)
    });
    let Some(generation) = restored else { return Ok(false) };
    if let Some(stored) = Replay::stored_in(generation) {
        return Ok(stored.response == response);
    }
    let command = Command::Resolve {
        name,
        fence: generation.fence,
        verdict: Verdict::Completed(response),
        by: call.admin.name.clone(),
        reason: "imported after a restore".to_owned(),
        force: false,
        handover: Handover::None,
    };
    Ok(matches!(store.submit(command, call.deadline).await?.outcome, Outcome::Resolved { .. }))
}
