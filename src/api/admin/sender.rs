//! Warns operators of the held keys that a stranger may have sent first.
//!
//! An import names the lost request and its caller, and so is safe. A completion is the operator's
//! declaration that this caller and the key's first sender are the same.

use protocol::RecordName;
use protocol::internal::Record;

use super::Call;
use crate::config::Policy;
use crate::problem::Problem;
use crate::service::backend::Store;
use crate::service::quarantine::is_sender_unproven;

/// The advice on such a record, once it waits for an operator.
pub(super) const ADVICE: &str = "The lost cluster may have executed a request with this key, and \
    a stranger may have sent it first since. Check upstream. If the request executed, import it, \
    or complete it with a response that holds nothing private, because the first sender receives \
    that response. Otherwise release it, or finish the restore.";

/// Accompanies the completion of such a record.
pub(super) const WARNING: &str = "this key's first sender since the restore receives the response, \
    and may be a stranger. If the response holds anything private, use `oncegate records import` \
    instead, or correct the response if the key is completed already. Do not forget the key, \
    because it would execute again";

pub(super) fn is_unproven(policy: &Policy, name: &RecordName, record: &Record) -> bool {
    matches!(record, Record::Live(generation) if is_sender_unproven(policy, name, generation))
}

/// Like [`is_unproven`], for a record that has not been read yet.
pub(super) async fn find_unproven(
    backend: &Store,
    call: &Call<'_>,
    name: &RecordName,
) -> Result<bool, Problem> {
    let is_restored = backend.with_quarantine(|_, _| ()).is_some();
    if !is_restored && !backend.hides_quarantine() {
        return Ok(false);
    }
    let record = backend.read(name, call.deadline).await?.record;
    Ok(record.is_some_and(|record| is_unproven(call.policy, name, &record)))
}
