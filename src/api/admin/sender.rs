//! Finds the records whose sender may not be the caller whose request executed.
//!
//! After a restore, a held key belongs to whoever sends it first. If strangers share their keys,
//! nothing shows that this caller also sent the lost cluster's request. An import names that
//! request and its caller, and so is safe. A completion is the operator's declaration that the two
//! callers are the same.

use protocol::Scope;
use protocol::internal::Record;

use super::{Call, Target};
use crate::config::reconcile::is_shared_by_strangers;
use crate::config::{OperationSettings, Policy};
use crate::problem::Problem;
use crate::service::backend::Store;

/// The advice on such a record, once it waits for an operator.
pub(super) const ADVICE: &str = "The lost cluster may have executed a request with this key, and \
    a stranger may have sent it first since. Check upstream. If the request executed, import it: a \
    completion would give its response to the first sender. Otherwise release it, or finish the \
    restore.";

/// Accompanies the completion of such a record.
pub(super) const WARNING: &str = "a completion gives the response to this key's first sender, who \
    may be a stranger; use `oncegate records import` instead, or correct the response of a key \
    that is completed already (a forgotten key would execute again)";

pub(super) fn is_unproven(
    policy: &Policy,
    operation: &OperationSettings,
    scope: &Scope,
    record: &Record,
) -> bool {
    is_held(record) && is_shared_by_strangers(policy, operation, scope)
}

/// Like [`is_unproven`], for a record that has not been read yet.
pub(super) async fn find_unproven(
    backend: &Store,
    call: &Call<'_>,
    target: &Target<'_>,
) -> Result<bool, Problem> {
    if !is_shared_by_strangers(call.policy, target.matched.settings, &target.scope) {
        return Ok(false);
    }
    Ok(backend.read(&target.name, call.deadline).await?.record.as_ref().is_some_and(is_held))
}

fn is_held(record: &Record) -> bool {
    matches!(record, Record::Live(generation) if generation.is_held())
}
