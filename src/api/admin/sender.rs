//! Keeps an operator's response from a stranger who may have sent a held key first.
//!
//! A completion goes to the key's first sender, whoever that is, so it stores only the status. An
//! import names the lost request and its caller, and so may store the whole response.

use bytes::Bytes;
use protocol::response::{StoredBody, StoredResponse};
use protocol::{Record, RecordName};

use super::Call;
use crate::problem::Problem;
use crate::recovery::quarantine::is_sender_unproven;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// The advice on such a record, once it waits for an operator.
pub(super) const ADVICE: &str = "The lost cluster may have executed a request with this key, and \
    a stranger may have sent it first since. Check upstream. If the request executed, import it, \
    or complete it, which stores no body. Otherwise release it.";

/// Accompanies a completion that has lost its content.
pub(super) const WARNING: &str = "only the status is stored, because this key's first sender since \
    the restore may be a stranger. Retries get response-not-replayable. To give the owner the \
    whole response, use `oncegate records import`";

/// Removes the headers and the body, and returns whether there were any.
pub(super) fn withhold_content(response: &mut StoredResponse) -> bool {
    let has_content =
        !response.headers.is_empty() || response.body != StoredBody::Whole(Bytes::new());
    if has_content {
        response.headers.clear();
        response.body = StoredBody::Omitted;
    }
    has_content
}

pub(super) fn is_unproven(policy: &ClusterPolicy, name: &RecordName, record: &Record) -> bool {
    matches!(record, Record::Live(generation) if is_sender_unproven(policy, name, generation))
}

/// Like [`is_unproven`], for a record that has not been read yet.
pub(super) async fn find_unproven(
    backend: &Store,
    call: &Call<'_>,
    name: &RecordName,
) -> Result<bool, Problem> {
    let is_restored = backend.with_quarantine(|_, _| ()).is_some();
    if !is_restored {
        return Ok(false);
    }
    let record = backend.read(name, call.deadline).await?.record;
    Ok(record.is_some_and(|record| is_unproven(call.policy, name, &record)))
}
