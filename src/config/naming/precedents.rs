//! Compares the active policy with those under which a lost cluster may have sent a request.
//!
//! A journal, a takeover or a lookup recognizes a request that the backup lacks only if the API
//! received it with the values that the active policy would send. Such a request has no record, so
//! a former naming cannot supply the old values.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use protocol::internal::record::Retention;
use protocol::lease::DRAIN_MARGIN;
use protocol::{Millis, Timestamp};

use super::{Ancestry, PolicyChange};
use crate::config::reconcile::{KeyKind, LookupRule, tenants_with_strangers};
use crate::config::{OperationSettings, Policy};

/// What an operation's lookup shows about a lost cluster's request, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LookupReach {
    /// It finds the request if that executed.
    Complete,
    /// The API may know the request by other values, so a miss proves nothing.
    MayMiss,
    /// It may also find the request of another caller.
    MayMistake,
}

/// How one operation's requests were sent since the backup.
#[derive(Clone, Debug)]
pub(crate) struct Precedent {
    /// Whether they always had the journal key that they have now.
    pub(crate) keeps_journal: bool,
    /// Whether the same downstream always received the same key for the same account.
    pub(crate) keeps_key: bool,
    pub(crate) lookup: LookupReach,
    /// The longest drain period.
    pub(crate) drain: Millis,
    /// The longest retention.
    pub(crate) retention: Retention,
    pub(crate) ancestry: Ancestry,
    /// The tenants in which a replaced policy let strangers share its keys, and since when.
    pub(crate) shared_since: BTreeMap<String, Timestamp>,
}

impl Precedent {
    fn note_strangers(&mut self, policy: &Policy, operation: &OperationSettings, since: Timestamp) {
        for tenant in tenants_with_strangers(policy, operation) {
            let earliest = self.shared_since.entry(tenant.to_owned()).or_insert(since);
            *earliest = since.min(*earliest);
        }
    }
}

/// The precedent of each operation, by name. It is empty until the policies have been compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Precedents(HashMap<String, Precedent>);

impl Precedents {
    /// The precedents if `active` has been the only policy.
    pub(crate) fn new(active: &Policy) -> Self {
        let own = |operation: &OperationSettings| Precedent {
            keeps_journal: operation.resume.is_some() && operation.is_enforced(),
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

    /// Accounts for an earlier policy, which was active `during` some time until `next` replaced
    /// it. Add the newest first.
    pub(crate) fn add(
        &mut self,
        change: &PolicyChange<'_>,
        next: &Policy,
        during: Range<Timestamp>,
    ) {
        let (renamed, has_same_callers) = (change.renamed(), !change.changes_callers());
        let comparison = Comparison { change, renamed, has_same_callers };
        for new in change.new.with_unlisted() {
            let Some(precedent) = self.0.get_mut(&new.name) else { continue };
            for old in precedent.ancestry.add(new, change, next, during.end) {
                comparison.narrow(precedent, old, new);
                precedent.note_strangers(change.old, old, during.start);
            }
        }
    }

    /// Accounts for a policy that the new cluster had before the restore. It may be the lost
    /// cluster's last one or a placeholder, so only the keys of the routes that it lists count.
    pub(crate) fn add_initial(&mut self, change: &PolicyChange<'_>) {
        for new in change.new.listed() {
            let old = change.old.listed().find(|old| has_same_route(old, new));
            let Some((old, precedent)) = old.zip(self.0.get_mut(&new.name)) else { continue };
            precedent.drain = precedent.drain.max(drain(old));
            precedent.note_strangers(change.old, old, Timestamp::ZERO);
            precedent.keeps_journal &= old.resume.is_some() && old.name == new.name;
            if !old.forwards_key_like(new) || (new.is_key_scoped && old.name != new.name) {
                precedent.keeps_key = false;
                precedent.lookup = precedent.lookup.max(LookupReach::MayMiss);
            }
        }
    }

    /// Accounts for a policy that cannot be read any more.
    pub(crate) fn add_unknown(&mut self) {
        for precedent in self.0.values_mut() {
            (precedent.keeps_journal, precedent.keeps_key) = (false, false);
            precedent.lookup = LookupReach::MayMistake;
        }
    }
}

struct Comparison<'a> {
    change: &'a PolicyChange<'a>,
    renamed: BTreeSet<String>,
    has_same_callers: bool,
}

impl Comparison<'_> {
    /// Accounts for the requests of `new` that were sent as requests of `old`.
    fn narrow(&self, precedent: &mut Precedent, old: &OperationSettings, new: &OperationSettings) {
        let (before, after) = (self.change.old, self.change.new);
        let same_caller =
            self.has_same_callers && (&old.callers, &old.scope_by) == (&new.callers, &new.scope_by);
        let same_name = same_caller
            && old.name == new.name
            && old.is_enforced()
            && !self.renamed.contains(&old.name);
        let same_key = old.forwards_key_like(new) && (same_name || !new.is_key_scoped);
        let same_account = same_caller
            && (&before.services, &old.service) == (&after.services, &new.service)
            && old.forward.tenant_header == new.forward.tenant_header
            && old.forward.authorization == new.forward.authorization;
        precedent.drain = precedent.drain.max(drain(old));
        precedent.retention = precedent.retention.max(old.retention);
        precedent.keeps_journal &= same_name && old.resume.is_some();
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
    /// The operations of the old policy that may have received the requests of `new`.
    pub(crate) fn sources(&self, new: &OperationSettings) -> Vec<&'a OperationSettings> {
        let is_added = !self.old.with_unlisted().any(|old| has_same_route(old, new));
        let is_removed =
            |old: &OperationSettings| !self.new.with_unlisted().any(|it| has_same_route(old, it));
        let is_source = |old: &&OperationSettings| {
            // Workers name the operation instead of a route.
            self.shares_name(old, new)
                || has_same_route(old, new)
                || (may_overlap(old, new) && (is_added || is_removed(old)))
        };
        self.old.with_unlisted().filter(is_source).collect()
    }
}

impl OperationSettings {
    /// Whether both take the key from the same place, and forward it in the same form.
    pub(crate) fn forwards_key_like(&self, other: &Self) -> bool {
        fn inputs(it: &OperationSettings) -> impl PartialEq {
            let kind = KeyKind::of(it);
            let spelling = (it.quoted_keys, it.idempotent_downstream && kind == KeyKind::Client);
            (kind, spelling, &it.headers, &it.keys.client, &it.keys.natural, it.is_enforced())
        }
        inputs(self) == inputs(other)
    }
}

pub(super) fn has_same_route(one: &OperationSettings, other: &OperationSettings) -> bool {
    let shape =
        |it: &OperationSettings| Vec::from_iter(it.routes().map(|it| (it.shape(), it.has_rest())));
    one.service == other.service && may_overlap(one, other) && shape(one) == shape(other)
}

/// Unlisted routes overlap with every operation. Middleware may match a route under a prefix.
pub(super) fn may_overlap(one: &OperationSettings, other: &OperationSettings) -> bool {
    let mut pairs = one.routes().flat_map(|a| other.routes().map(move |b| (a, b))).peekable();
    pairs.peek().is_none() || pairs.any(|(a, b)| a.shares_spelling(b) || a.resembles(b))
}

fn drain(operation: &OperationSettings) -> Millis {
    operation.lease.plus(operation.max_execution).plus(DRAIN_MARGIN)
}
