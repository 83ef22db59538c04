//! Checks whether the API would recognize the retry of a request that a restored backup lacks.
//!
//! After a restore, an unknown key may run if a journal, a takeover or a lookup would detect that
//! the lost cluster has already run it. That works only if the API received the lost request with
//! the same values that the active policy would send. Suppose that `forward.key` has changed since
//! the backup. A lookup would then ask for a key that the API never saw, find nothing, and let a
//! payment run again.
//!
//! A lost request has no record, so a previous key scheme cannot supply its old values. Instead,
//! the active policy is compared with every policy under which the lost cluster may have sent it.
//! The result for one operation is its [`Precedent`]. A precedent starts by trusting everything
//! that the active policy offers, and each comparison can only take trust away.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use protocol::lease::DRAIN_MARGIN;
use protocol::record::Retention;
use protocol::{Millis, Timestamp};

use super::{Ancestry, ClusterPolicy, PolicyChange};
use crate::config::OperationSettings;
use crate::config::reconcile::{KeyKind, LookupRule, tenants_with_strangers};

/// How far a reconciler's lookup can be trusted for a lost request, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LookupReach {
    /// The lookup finds the request if the request executed.
    Complete,
    /// The API may know the request by other values, so a miss proves nothing.
    MayMiss,
    /// The lookup may miss the request, and may also find the request of a different caller.
    MayMistake,
}

/// A summary of how one operation's requests were sent under all policies since the backup.
#[derive(Clone, Debug)]
pub(crate) struct Precedent {
    /// Whether the requests always had a journal, under the same journal key as now. A retry then
    /// continues the journal of its lost request.
    pub(crate) keeps_journal: bool,
    /// Whether the same downstream always received the same key for the same account. It can then
    /// deduplicate a takeover.
    pub(crate) keeps_key: bool,
    pub(crate) lookup: LookupReach,
    /// The longest grace period, which is how long a lost request may have kept running.
    pub(crate) drain: Millis,
    /// The longest retention, which is how long the lost cluster would have remembered a key.
    pub(crate) retention: Retention,
    pub(crate) ancestry: Ancestry,
    /// The tenants in which a replaced policy let anonymous clients or rotating credentials share
    /// the operation's keys, each with the earliest time at which it did.
    pub(crate) shared_since: BTreeMap<String, Timestamp>,
}

impl Precedent {
    /// Adds to `shared_since` the tenants in which `policy` let unverified callers share the keys
    /// of `operation`.
    fn note_shared_tenants(
        &mut self,
        policy: &ClusterPolicy,
        operation: &OperationSettings,
        since: Timestamp,
    ) {
        for tenant in tenants_with_strangers(policy, operation) {
            let earliest = self.shared_since.entry(tenant.to_owned()).or_insert(since);
            *earliest = since.min(*earliest);
        }
    }
}

/// The precedent of each operation, by name. Empty until the policies have been compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Precedents(HashMap<String, Precedent>);

impl Precedents {
    /// Returns the precedents if `active` has been the only policy.
    pub(crate) fn new(active: &ClusterPolicy) -> Self {
        let own = |operation: &OperationSettings| Precedent {
            keeps_journal: operation.resume().is_some() && operation.is_enforced(),
            keeps_key: true,
            lookup: LookupReach::Complete,
            drain: drain(operation),
            retention: operation.retention,
            ancestry: Ancestry::new(operation),
            shared_since: BTreeMap::new(),
        };
        Self(active.with_unlisted().map(|it| (it.name.clone(), own(it))).collect())
    }

    pub(crate) fn of(&self, operation: &OperationSettings) -> Option<&Precedent> {
        self.0.get(&operation.name)
    }

    /// Takes an earlier policy into account. Policies must be added from newest to oldest.
    ///
    /// `change` compares the earlier policy (`old`) with the active policy (`new`). The earlier
    /// policy was active `during` that range of time, until `next` replaced it.
    pub(crate) fn add(
        &mut self,
        change: &PolicyChange<'_>,
        next: &ClusterPolicy,
        during: Range<Timestamp>,
    ) {
        let (renamed, has_same_callers) = (change.renamed(), !change.changes_callers());
        let comparison = Comparison { change, renamed, has_same_callers };
        for new in change.new.with_unlisted() {
            let Some(precedent) = self.0.get_mut(&new.name) else { continue };
            for old in precedent.ancestry.add(new, change, next, during.end) {
                comparison.narrow(precedent, old, new);
                precedent.note_shared_tenants(change.old, old, during.start);
            }
        }
    }

    /// Takes into account a policy that the new cluster had before the restore.
    ///
    /// That policy may be a copy of the lost cluster's last policy, or only a placeholder. So only
    /// the routes that it lists are compared, and their callers are assumed to be unchanged.
    pub(crate) fn add_initial(&mut self, change: &PolicyChange<'_>) {
        for new in change.new.listed() {
            let old = change.old.listed().find(|old| has_same_route(old, new));
            let Some((old, precedent)) = old.zip(self.0.get_mut(&new.name)) else { continue };
            precedent.drain = precedent.drain.max(drain(old));
            precedent.note_shared_tenants(change.old, old, Timestamp::ZERO);
            precedent.keeps_journal &= old.resume().is_some() && old.name == new.name;
            if !old.forwards_key_like(new) || (new.is_key_scoped() && old.name != new.name) {
                precedent.keeps_key = false;
                precedent.lookup = precedent.lookup.max(LookupReach::MayMiss);
            }
        }
    }

    /// Takes into account a policy that can no longer be read. It could have sent anything, so no
    /// journal, takeover or lookup is trusted.
    pub(crate) fn add_unknown(&mut self) {
        for precedent in self.0.values_mut() {
            (precedent.keeps_journal, precedent.keeps_key) = (false, false);
            precedent.lookup = LookupReach::MayMistake;
        }
    }
}

/// The comparison of one earlier policy with the active policy.
struct Comparison<'a> {
    change: &'a PolicyChange<'a>,
    /// The earlier policy's operations whose requests may have different record names now.
    renamed: BTreeSet<String>,
    has_same_callers: bool,
}

impl Comparison<'_> {
    /// Removes from `precedent` the guarantees that do not hold for requests which were sent under
    /// `old`, and whose retries now reach `new`.
    fn narrow(&self, precedent: &mut Precedent, old: &OperationSettings, new: &OperationSettings) {
        let (before, after) = (self.change.old, self.change.new);
        let same_caller =
            self.has_same_callers && (&old.callers, &old.scope_by) == (&new.callers, &new.scope_by);
        let same_name = same_caller
            && old.name == new.name
            && old.is_enforced()
            && !self.renamed.contains(&old.name);
        // A scoped key is derived from the record's name, so it changes with that name.
        let same_key = old.forwards_key_like(new) && (same_name || !new.is_key_scoped());
        let same_account = same_caller
            && (&before.services, &old.service) == (&after.services, &new.service)
            && old.forward.tenant_header == new.forward.tenant_header
            && old.forward.authorization == new.forward.authorization;
        precedent.drain = precedent.drain.max(drain(old));
        precedent.retention = precedent.retention.max(old.retention);
        precedent.keeps_journal &= same_name && old.resume().is_some();
        precedent.keeps_key &= same_key && same_account;

        let Some(lookup) = &new.reconcile else { return };
        let rule = LookupRule::new(after, new, lookup);
        let same_values = (same_key || !rule.selects_key())
            && (old.fingerprint == new.fingerprint || !lookup.sends_reference());
        if rule.may_find_stranger(&LookupRule::new(before, old, lookup)) {
            precedent.lookup = LookupReach::MayMistake;
        } else if !(same_values && same_account) {
            precedent.lookup = precedent.lookup.max(LookupReach::MayMiss);
        }
    }
}

impl<'a> PolicyChange<'a> {
    /// Returns the operations of the old policy that may have received requests which now go to
    /// `new`.
    pub(crate) fn sources(&self, new: &OperationSettings) -> Vec<&'a OperationSettings> {
        let is_added = !self.old.with_unlisted().any(|old| has_same_route(old, new));
        let is_removed =
            |old: &OperationSettings| !self.new.with_unlisted().any(|it| has_same_route(old, it));
        let is_source = |old: &&OperationSettings| {
            // A worker sends an operation's name instead of a route, so a shared name counts too.
            self.shares_name(old, new)
                || has_same_route(old, new)
                || (may_overlap(old, new) && (is_added || is_removed(old)))
        };
        self.old.with_unlisted().filter(is_source).collect()
    }
}

impl OperationSettings {
    /// Whether both operations read the key from the same place, and forward it in the same form.
    pub(crate) fn forwards_key_like(&self, other: &Self) -> bool {
        fn inputs(it: &OperationSettings) -> impl PartialEq {
            let kind = KeyKind::of(it);
            let spelling = (it.quoted_keys, it.idempotent_downstream && kind == KeyKind::Client);
            (kind, spelling, &it.headers, &it.keys.client, &it.keys.natural, it.is_enforced())
        }
        inputs(self) == inputs(other)
    }
}

/// Whether two operations have the same service, route and aliases, apart from parameter names.
pub(super) fn has_same_route(one: &OperationSettings, other: &OperationSettings) -> bool {
    let shape =
        |it: &OperationSettings| Vec::from_iter(it.routes().map(|it| (it.shape(), it.has_rest())));
    one.service == other.service && may_overlap(one, other) && shape(one) == shape(other)
}

/// Whether one request could match both operations.
///
/// The unlisted routes overlap with every operation. Routes that differ by a prefix, such as
/// `/orders` and `/api/orders`, overlap too, because middleware may match a route under a prefix.
pub(super) fn may_overlap(one: &OperationSettings, other: &OperationSettings) -> bool {
    let mut pairs = one.routes().flat_map(|a| other.routes().map(move |b| (a, b))).peekable();
    pairs.peek().is_none() || pairs.any(|(a, b)| a.shares_spelling(b) || a.resembles(b))
}

/// Returns the operation's grace period: the time for which an attempt may still be running.
fn drain(operation: &OperationSettings) -> Millis {
    operation.lease.plus(operation.max_execution).plus(DRAIN_MARGIN)
}
