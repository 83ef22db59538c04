//! Finds the held keys whose sender may not be the caller whose request executed.
//!
//! After a restore, a held key belongs to whoever sends it first. If strangers share their keys,
//! nothing shows that this caller also sent the lost cluster's request, so neither a lookup nor an
//! unwary operator may complete the key.
//!
//! The active policy cannot say which keys those are. A record keeps its first sender when callers
//! begin to authenticate in another way, and a former naming still leads that sender to it. So the
//! answer comes from the record, the policy that named it, and the policies before that one.

use protocol::RecordName;
use protocol::internal::record::{Generation, State};

use crate::config::Policy;
use crate::config::policy::reserved::ROTATING_CREDENTIAL;
use crate::config::reconcile::tenants_with_strangers;
use crate::service::claim_input::is_from_anyone;

/// Whether `generation` is a held one that a stranger may have started.
pub(crate) fn is_sender_unproven(
    policy: &Policy,
    name: &RecordName,
    generation: &Generation,
) -> bool {
    let State::Indeterminate { since: held_at } = generation.state else { return false };
    let Some(scope) = name.scope().filter(|_| generation.is_held()) else { return false };

    // Only the fingerprint shows a guest of middleware, who has the application's tenant.
    if is_from_anyone(&generation.print) {
        return true;
    }
    if let Some(credential) = &scope.credential {
        return credential == ROTATING_CREDENTIAL;
    }

    let operation = scope.operation.as_deref().or(generation.operation.as_deref());
    let operation = operation.unwrap_or_default();
    let origin = policy.origin_of(operation, generation.id);
    let shared = tenants_with_strangers(origin, origin.of_record(operation).settings);
    if shared.contains(scope.tenant.as_str()) {
        return true;
    }

    // A verified sender may have taken the key of a stranger whom the lost cluster admitted.
    let precedent = policy.precedents.of(policy.of_stored(operation).settings);
    let shared_since = precedent.and_then(|lost| lost.shared_since.get(&scope.tenant));
    shared_since.is_some_and(|since| *since <= held_at)
}
