//! Finds the held keys that may have been sent by a different caller than the lost request was.
//!
//! After a restore, a held key belongs to whoever sends it first. Suppose that Alice and Bob are
//! anonymous clients, who share one set of keys. Bob learns the key of Alice's lost payment, and
//! sends it before she retries. Completing that key with the payment's response would give Alice's
//! response to Bob. Nothing shows which of them sent the lost request, so a lookup must not
//! complete the key, and an operator is warned. Callers with rotating credentials share their keys
//! in the same way.
//!
//! The active policy alone cannot identify these keys. A record keeps its first sender when callers
//! begin to authenticate in another way, and a previous key scheme still leads that sender to the
//! record. So the check uses the record, the policy that named the record, and the earlier policies
//! since the backup.

use protocol::RecordName;
use protocol::record::{Generation, State};

use crate::config::policy::reserved::ROTATING_CREDENTIAL;
use crate::config::reconcile::tenants_with_strangers;
use crate::request::context;
use crate::request::input::is_from_anyone;
use crate::schemes::ClusterPolicy;

/// Whether `generation` is held, and nothing proves that its sender also sent the lost request.
pub(crate) fn is_sender_unproven(
    policy: &ClusterPolicy,
    name: &RecordName,
    generation: &Generation,
) -> bool {
    generation.is_held() && is_name_shared(policy, name, generation)
}

/// Whether another caller than the sender of `generation` may have used its record's name before.
pub(crate) fn is_name_shared(
    policy: &ClusterPolicy,
    name: &RecordName,
    generation: &Generation,
) -> bool {
    let Some(scope) = name.scope() else { return true };

    // Middleware stores an anonymous client's request under the application's tenant, so the record
    // name does not show that the client was anonymous. Only the fingerprint does.
    if is_from_anyone(&generation.print) {
        return true;
    }
    // A record name with a credential belongs to that credential alone, except for the placeholder
    // that all rotating credentials share.
    if let Some(credential) = &scope.credential {
        return credential == ROTATING_CREDENTIAL;
    }

    // The record is shared within its tenant, whose users only its context may tell apart.
    if context::names_user(generation.print.context()) {
        return true;
    }

    // Check whether the policy that named the record let anonymous clients or rotating credentials
    // use the same keys.
    let operation = scope.operation.as_deref().or(generation.operation.as_deref());
    let operation = operation.unwrap_or_default();
    let origin = policy.origin_of(operation, generation.id);
    let shared = tenants_with_strangers(origin, origin.of_record(operation).settings);
    if shared.contains(scope.tenant.as_str()) {
        return true;
    }

    // Even a verified sender may have taken the key of an unverified caller, if a policy since the
    // backup let such callers share the tenant's keys before this key was held.
    let State::Indeterminate { since: held_at } = generation.state else { return false };
    let precedent = policy.precedents.of(policy.of_stored(operation).settings);
    let shared_since = precedent.and_then(|lost| lost.shared_since.get(&scope.tenant));
    shared_since.is_some_and(|since| *since <= held_at)
}
