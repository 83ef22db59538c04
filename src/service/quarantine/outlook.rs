//! Who decides each operation's unknown keys, and until when.

use protocol::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::endings::Endings;
use super::restored_at;
use crate::config::naming::{LookupReach, Precedent};
use crate::config::reconcile::{KeyKind, LookupRule};
use crate::config::{OperationSettings, Policy, Protect};
use crate::service::backend::Store;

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
    /// The time up to which the backup has every key.
    pub(crate) known_until: Timestamp,
    pub(crate) restored_at: Timestamp,
    /// The later of cluster time and wall time.
    pub(crate) now: Timestamp,
}

/// The quarantine of one operation.
pub(crate) struct Outlook {
    /// Empty for unlisted routes.
    pub(crate) operation: String,
    /// Whether the gateway protects its requests.
    pub(crate) is_enforced: bool,
    pub(crate) decider: Decider,
    /// Why it needs an operator.
    pub(crate) reason: Option<&'static str>,
    /// When the API may have forgotten the lost requests, if that is before `ends_at`.
    pub(crate) decided_until: Option<Timestamp>,
    /// When the lost cluster would have forgotten its last key.
    pub(crate) ends_at: Option<Timestamp>,
}

impl Outlook {
    /// The operations that are in quarantine for `tenant`, or for any tenant if that is empty.
    pub(crate) fn remaining(
        store: &Store,
        policy: &Policy,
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

    pub(crate) fn of(policy: &Policy, operation: &OperationSettings, times: Times) -> Self {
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

    /// Whether its new keys wait for an operator.
    pub(crate) fn is_blocked(&self) -> bool {
        self.decider == Decider::Operator
    }
}

/// What decides the operation's keys now and until when anything does, or why nothing does.
fn decider(
    policy: &Policy,
    operation: &OperationSettings,
    Times { known_until, now, .. }: Times,
) -> Result<(Decider, Timestamp), &'static str> {
    let precedent = policy.precedents.of(operation).ok_or("the backup's policy is not loaded")?;
    let takeover = operation.record_policy().repeatable_until(known_until, operation.lease);
    let lookup = lookup_max_age(policy, operation).and_then(|max_age| {
        let rule = operation.reconcile.as_ref().map(|it| LookupRule::new(policy, operation, it));
        match known_until.plus(max_age) {
            _ if rule.is_some_and(|it| it.check_operation().is_err()) => {
                Err("its lookup does not identify one request")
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
            Ok((Decider::Takeover, until.max(lookup.unwrap_or_default())))
        }
        (_, Ok(until)) => Ok((Decider::Lookup, until)),
        (Some(_), _) if precedent.keeps_key => Err("its downstream may have forgotten the keys"),
        _ if takeover.is_some() || operation.resume.is_some() => Err(OTHER_VALUES),
        (_, Err(reason)) => Err(reason),
    }
}

/// How long after the backup a lookup can release the operation's held keys, or why it cannot.
pub(super) fn lookup_max_age(
    policy: &Policy,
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
