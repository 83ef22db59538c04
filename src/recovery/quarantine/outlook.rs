//! Predicts what decides each operation's unknown keys during a quarantine, and until when.
//!
//! After a restore, an operator needs to know which operations accept new keys. Suppose that
//! `payments` has a reconciler with a `max_age` of one day, and `emails` has no reconciler. Lookups
//! then decide the unknown keys of `payments` until the backup is a day old, while every unknown
//! key of `emails` waits for an operator.
//!
//! An [`Outlook`] holds this prediction for one operation, and the time at which its quarantine
//! ends by itself. The quarantine's status, its gauges and its automatic end all use it.

use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::endings::Endings;
use super::restored_at;
use crate::config::reconcile::{KeyKind, LookupRule};
use crate::config::{OperationSettings, Protect};
use crate::schemes::ClusterPolicy;
use crate::schemes::{LookupReach, Precedent};
use crate::store::Store;

/// The reason to report if the API may know a lost request by a different key, caller or reference
/// than the active policy would send.
const OTHER_VALUES: &str = "the lost cluster may have sent its requests with other values";

/// What decides a key that the backup lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decider {
    Journal,
    Takeover,
    Lookup,
    Operator,
}

/// The times on which an outlook depends.
#[derive(Clone, Copy)]
pub(crate) struct Times {
    /// The time up to which the backup has every key. Zero if that time is unknown.
    pub(crate) known_until: Timestamp,
    /// The time from which the grace period of the lost requests counts.
    pub(crate) restored_at: Timestamp,
    /// The later of cluster time and wall time.
    pub(crate) now: Timestamp,
}

/// What the quarantine means for one operation.
pub(crate) struct Outlook {
    /// The operation's name, which is empty for the unlisted routes.
    pub(crate) operation: String,
    /// Whether the gateway protects the operation's requests.
    pub(crate) is_enforced: bool,
    pub(crate) decider: Decider,
    /// Why only an operator can decide the operation's unknown keys. `None` for any other decider.
    pub(crate) reason: Option<&'static str>,
    /// When the API or its downstream may have forgotten the lost requests, so that unknown keys
    /// begin to need an operator. `None` unless that happens before `ends_at`.
    pub(crate) decided_until: Option<Timestamp>,
    /// When the quarantine ends by itself, because the lost cluster would have forgotten the
    /// operation's last key. `None` if the retention is unlimited or not known yet.
    pub(crate) ends_at: Option<Timestamp>,
}

impl Outlook {
    /// Returns the outlook of each operation that is still in quarantine for `tenant`. An empty
    /// `tenant` selects the operations that may be in quarantine for any tenant.
    pub(crate) fn remaining(
        store: &Store,
        policy: &ClusterPolicy,
        tenant: &str,
        known_until: Timestamp,
    ) -> Vec<Self> {
        let remaining = store.with_quarantine(|quarantine, scopes| {
            let (endings, clock) = (Endings { quarantine, scopes, policy }, store.cluster_time());
            let restored_at = restored_at(quarantine, clock);
            let times = Times { known_until, restored_at, now: clock.latest() };
            let is_closed = |it: &&OperationSettings| endings.of(tenant, it, &it.name).is_none();
            policy.with_unlisted().filter(is_closed).map(|it| Self::of(policy, it, times)).collect()
        });
        remaining.unwrap_or_default()
    }

    /// Returns the outlook of `operation`, on the assumption that it is in quarantine.
    pub(crate) fn of(policy: &ClusterPolicy, operation: &OperationSettings, times: Times) -> Self {
        let end = |it: &Precedent| it.retention.until(times.restored_at.plus(it.drain));
        let ends_at = policy.precedents.of(operation).and_then(end);
        let decided = decider(policy, operation, times);
        let until = decided.ok().map(|(_, until)| until);
        Self {
            operation: operation.name.clone(),
            is_enforced: operation.is_enforced()
                && (operation.route.is_some() || policy.protect == Protect::Keyed),
            decider: decided.map_or(Decider::Operator, |(decider, _)| decider),
            reason: decided.err(),
            decided_until: until.filter(|it| *it < ends_at.unwrap_or(Timestamp::MAX)),
            ends_at,
        }
    }

    /// Whether the operation refuses every unknown key, including new ones, until an operator acts.
    pub(crate) fn is_blocked(&self) -> bool {
        self.decider == Decider::Operator
    }
}

/// Returns what decides the operation's unknown keys now, and until when they are decided without
/// an operator. The error is the reason why they need an operator already.
///
/// A journal takes precedence over a takeover, and a takeover over a lookup.
fn decider(
    policy: &ClusterPolicy,
    operation: &OperationSettings,
    Times { known_until, now, .. }: Times,
) -> Result<(Decider, Timestamp), &'static str> {
    let precedent = policy.precedents.of(operation).ok_or("the backup's policy is not loaded")?;
    let takeover = operation.record_policy().repeatable_until(known_until, operation.lease);
    let lookup = lookup_max_age(policy, operation).and_then(|max_age| {
        let rule = operation.reconcile.as_ref().map(|it| LookupRule::new(policy, operation, it));
        match known_until.plus(max_age) {
            _ if rule.is_some_and(|it| it.check_operation().is_err()) => {
                Err("its lookup cannot search for a request")
            }
            _ if known_until == Timestamp::ZERO => {
                Err("a missing shard or a clock step hides the backup's age")
            }
            until if until < now => Err("the backup is older than its max_age"),
            until => Ok(until),
        }
    });
    match (takeover, lookup) {
        _ if precedent.keeps_journal => Ok((Decider::Journal, Timestamp::MAX)),
        (Some(until), _) if precedent.keeps_key && now <= until => {
            // Lookups may go on deciding keys after the downstream has forgotten them.
            Ok((Decider::Takeover, until.max(lookup.unwrap_or_default())))
        }
        (_, Ok(until)) => Ok((Decider::Lookup, until)),
        (Some(_), _) if precedent.keeps_key => Err("its downstream may have forgotten the keys"),
        _ if takeover.is_some() || operation.resume().is_some() => Err(OTHER_VALUES),
        (_, Err(reason)) => Err(reason),
    }
}

/// Returns for how long after the backup a lookup can release the operation's held keys. The error
/// is the reason why no lookup can.
///
/// The lookup is built from the retry, because the first attempt was lost. A miss therefore proves
/// something only if the lookup uses values that are the same in both attempts.
pub(super) fn lookup_max_age(
    policy: &ClusterPolicy,
    operation: &OperationSettings,
) -> Result<Millis, &'static str> {
    let lookup = operation.reconcile.as_ref().ok_or("it has no reconciler")?;
    if lookup.release.is_none() {
        Err("its reconciler has no release_after")
    } else if !lookup.spans_generations(KeyKind::of(operation))
        || (lookup.sends_reference() && !operation.fingerprint.are_default())
    {
        Err("its lookup uses a value that can differ between attempts")
    } else if policy.precedents.of(operation).is_some_and(|it| it.lookup != LookupReach::Complete) {
        Err(OTHER_VALUES)
    } else {
        Ok(lookup.max_age)
    }
}
