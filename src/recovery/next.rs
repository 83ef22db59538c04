//! Gives [`protocol::next`] what it needs to know about a record's operation.

mod advice;
pub(crate) mod monitor;

use std::sync::Arc;

use protocol::next::{Next, Operation, next};
use protocol::record::{Generation, OnUnknown};
use protocol::{Record, RecordName, Timestamp};

pub(crate) use self::advice::advice;
use super::journal::ResumingOperation;
use super::quarantine;
use super::reconciler::Targets;
use crate::config::{OperationSettings, RouteMatch};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Says who acts next on any record, under one policy.
pub(crate) struct Forecast {
    store: Store,
    policy: Arc<ClusterPolicy>,
    lookups: Targets,
}

impl Forecast {
    pub(crate) fn new(store: &Store, policy: &Arc<ClusterPolicy>) -> Self {
        Self { store: store.clone(), policy: Arc::clone(policy), lookups: Targets::new(policy) }
    }

    /// `None` if the record's request has ended.
    pub(crate) fn next(&self, name: &RecordName, record: &Record, now: Timestamp) -> Option<Next> {
        next(record, &self.operation(name, record)?.1, now)
    }

    /// The operation that a retry of the record would reach, with its name in the active policy.
    /// That name is empty for an unlisted route.
    pub(crate) fn operation(
        &self,
        name: &RecordName,
        record: &Record,
    ) -> Option<(&str, Operation)> {
        let Record::Live(generation) = record else { return None };
        let Self { store, policy, lookups } = self;
        let stored_name = generation.operation.clone().or_else(|| name.scope()?.operation);
        let stored_name = stored_name.unwrap_or_default();
        let route = self.route(&stored_name, generation);
        let settings = route.settings;

        let forwards_key = matches!(
            settings.record_policy().on_unknown,
            OnUnknown::Takeover { by_client_key: true, .. }
        );
        let spans_restore = policy.precedents.of(settings).is_some_and(|lost| {
            if settings.resume().is_some() {
                lost.keeps_journal
            } else {
                lost.keeps_key && forwards_key
            }
        });
        let operation = Operation {
            is_rerouted: self.is_rerouted(&stored_name, generation)
                || self.has_caller_moved(name, &stored_name, generation),
            answer_within: settings.answer_within,
            lease: settings.lease,
            lookup_max_age: lookups.max_age(name, generation),
            epoch: store.with_quarantine(|restore, _| restore.epoch).unwrap_or_default(),
            quarantine: quarantine::rule_under(store, policy, &route, name.tenant()?),
            spans_restore,
            ..handler_state(store, settings)
        };
        Some((&settings.name, operation))
    }

    fn route(&self, stored_name: &str, generation: &Generation) -> RouteMatch<'_> {
        let named = self.policy.of_stored(stored_name);
        if generation.journal.is_none() || named.settings.resume().is_some() {
            return named;
        }
        // Middleware under a root path names a record after the path that it received.
        let mut mounted = self.policy.framework_routes(&named).into_iter();
        mounted.find(|route| route.settings.resume().is_some()).unwrap_or(named)
    }

    fn is_rerouted(&self, stored_name: &str, generation: &Generation) -> bool {
        let origin = self.policy.origin_of(stored_name, generation.named_at());
        if std::ptr::eq(origin, &*self.policy) {
            return false;
        }
        let former = origin.of_record(stored_name);
        self.policy.successor(&former).is_some_and(|active| active.service != former.service)
    }

    /// Whether the callers who share the record now belong to other tenants. A record does not say
    /// which of them sent it, and the retry of any that remains would continue it.
    fn has_caller_moved(
        &self,
        name: &RecordName,
        stored_name: &str,
        generation: &Generation,
    ) -> bool {
        let policy = &*self.policy;
        // A gateway finds this out for a stored request, from the request's own credential.
        if generation.stored.is_some() || policy.previous.is_empty() {
            return false;
        }
        let Some(scope) = name.scope() else { return false };
        let tenant = scope.tenant.as_str();
        let named_at = generation.named_at();

        let departed = Vec::from_iter(policy.previous.departures(tenant, named_at));
        let was_assigned = assigns(policy.origin_of(stored_name, named_at), stored_name, tenant);
        if departed.is_empty() && !was_assigned {
            return false;
        }

        let listed = policy.tenants.iter().filter(|listed| listed.name == tenant);
        let mut remaining = listed.flat_map(|listed| &listed.credentials);
        match scope.credential.as_deref() {
            Some(own) if departed.contains(&own) => remaining.all(|other| other.name != own),
            _ => remaining.next().is_none() && !assigns(policy, stored_name, tenant),
        }
    }
}

/// Whether the operation resumes, and what its handler has shown this process.
pub(crate) fn handler_state(store: &Store, settings: &OperationSettings) -> Operation {
    let mut operation = Operation {
        resumes: settings.resume().is_some(),
        stores_requests: settings.resume_for().is_some(),
        ..Operation::default()
    };
    if operation.resumes {
        let shared = ResumingOperation::named(&settings.name);
        operation.has_journal = shared.with_state(store, |state| state.has_journal);
    }
    operation
}

/// Whether `policy` names `tenant` for callers of the operation who have no API key.
fn assigns(policy: &ClusterPolicy, operation: &str, tenant: &str) -> bool {
    let auth = &policy.auth;
    let passthrough = auth.passthrough.as_ref().map(|passthrough| &*passthrough.tenant);
    let anonymous = policy.of_stored(operation).settings.callers.tenant.as_deref();
    [passthrough, anonymous, auth.jwt_tenant().map(|tenant| &**tenant)].contains(&Some(tenant))
}

/// Whether a listing of all unfinished requests takes `record` from the index of retried ones,
/// instead of the indeterminate queue. A stored request leaves the queue during each attempt, but
/// never that index.
pub(crate) fn is_listed_as_retried(record: &Record) -> bool {
    record.is_being_retried() || record.awaits_attempt()
}
