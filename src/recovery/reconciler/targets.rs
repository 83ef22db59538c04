//! Selects the lookup that applies to a record.

use std::collections::HashMap;
use std::sync::Arc;

use protocol::record::Generation;
use protocol::{Millis, RecordName};

use crate::config::reconcile::{KeyKind, LookupRule, Reconcile};
use crate::config::{OperationSettings, Route, RouteMatch};
use crate::request::details::Details;
use crate::schemes::ClusterPolicy;
use crate::schemes::LookupReach;

/// An operation that has a `reconcile` table, with all that its lookups need from its policy.
#[derive(Clone, PartialEq)]
pub(super) struct Target {
    pub(super) operation: String,
    pub(super) settings: Arc<Reconcile>,
    pub(super) rule: LookupRule,
    pub(super) max_snapshot: u64,
    /// False if the operation stores only successes, as with a natural key.
    pub(super) stores_declines: bool,
    /// Whether its sender needs only a success, and takes any error for a failed delivery.
    pub(super) is_webhook: bool,
    /// Whether its gateways wait for late responses.
    pub(super) listens: bool,
    /// Whether the API reads the key header as a quoted string.
    pub(super) quoted_keys: bool,
    /// What the lookup shows about a lost cluster's requests, and how long those may run. `None`
    /// unless the policies since the backup have been compared.
    pub(super) precedent: Option<(LookupReach, Millis)>,
}

/// Every lookup that the reconciler may send.
#[derive(Clone, Default)]
pub(in crate::recovery) struct Targets {
    pub(super) all: Vec<Target>,
    /// Positions in `all`, by operation name.
    positions: HashMap<String, usize>,
    /// The active policy, if there are targets.
    pub(super) policy: Option<Arc<ClusterPolicy>>,
}

impl PartialEq for Targets {
    fn eq(&self, other: &Self) -> bool {
        let former = |it: &Self| {
            let policies = it.policy.iter().flat_map(|policy| policy.previous.policies());
            Vec::from_iter(policies.map(|former| former.id))
        };
        // The policy also says which callers share their keys, and that is part of its naming.
        let naming = |it: &Self| it.policy.as_deref().map(ClusterPolicy::naming_version);
        self.all == other.all && former(self) == former(other) && naming(self) == naming(other)
    }
}

impl Target {
    fn new(policy: &ClusterPolicy, operation: &OperationSettings) -> Option<Self> {
        let settings = operation.reconcile.clone()?;
        Some(Self {
            operation: operation.name.clone(),
            rule: LookupRule::new(policy, operation, &settings),
            settings,
            max_snapshot: operation.max_snapshot.as_u64(),
            stores_declines: policy.of_stored(&operation.name).can_store(402),
            is_webhook: operation.is_webhook(),
            listens: operation.money,
            quoted_keys: operation.quoted_keys,
            precedent: policy.precedents.of(operation).map(|it| (it.lookup, it.drain)),
        })
    }
}

impl Targets {
    pub(in crate::recovery) fn new(policy: &Arc<ClusterPolicy>) -> Self {
        // The unreadable settings may decide who the callers are, or which key is forwarded.
        if policy.disabled.all_operations() || policy.previous.unreadable.is_some() {
            return Self::default();
        }
        let all: Vec<_> = policy.listed().filter_map(|it| Target::new(policy, it)).collect();
        let positions = all.iter().map(|it| it.operation.clone()).zip(0..).collect();
        let policy = (!all.is_empty()).then(|| Arc::clone(policy));
        Self { all, positions, policy }
    }

    /// The `max_age` of the lookup that applies to a record, if one does.
    pub(in crate::recovery) fn max_age(
        &self,
        name: &RecordName,
        generation: &Generation,
    ) -> Option<Millis> {
        self.of_record(name, generation).map(|position| self.all[position].settings.max_age)
    }

    /// The position of the target whose policy applies to a record. Nothing else in the reconciler
    /// relates a record to a policy.
    pub(super) fn of_record(&self, name: &RecordName, generation: &Generation) -> Option<usize> {
        let operation = generation.operation.clone().or_else(|| name.parts()?.0.operation)?;
        let Some(policy) = self.policy.as_ref().filter(|it| !it.previous.policies().is_empty())
        else {
            return self.positions.get(&operation).copied();
        };
        let former = policy.origin_of(&operation, generation.named_at()).of_record(&operation);
        // Another service does not know the request.
        let active = policy.successor(&former).filter(|it| it.service == former.service)?;
        let position = *self.positions.get(&*active.name)?;
        // The lookup was checked for the active naming, which may tell fewer requests apart.
        let is_unique = self.all[position].rule.selects_computed_key(KeyKind::Derived)
            && Details::of(name, generation).is_key_derived;
        (is_unique || separates_alike(&former, &active)).then_some(position)
    }
}

/// Whether two operations distinguish requests by the same values, apart from their callers.
fn separates_alike(one: &RouteMatch<'_>, other: &RouteMatch<'_>) -> bool {
    let values = |it: &RouteMatch<'_>| {
        (it.settings.route.as_ref().map(Route::shape), it.settings.scope, it.listed)
    };
    values(one) == values(other)
        && one.settings.scope_by == other.settings.scope_by
        && one.settings.keys.natural == other.settings.keys.natural
}
