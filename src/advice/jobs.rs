//! Counts the claims of workers, which have an operation's name in place of a request.

use std::sync::Arc;

use super::routes::Counter;
use super::{Entry, Subject, Symptom, ledger};
use crate::config::{KeyScope, OperationSettings, RouteMatch};
use crate::problem::Code;
use crate::request::site::SiteRef;
use crate::schemes::ClusterPolicy;

/// Counts the claims of one operation.
pub(crate) struct JobCounter {
    counter: Counter,
    settings: Arc<OperationSettings>,
}

impl JobCounter {
    pub(crate) fn of(route: &RouteMatch<'_>) -> Self {
        let counter = Counter::of(SiteRef::of_operation(route));
        Self { counter, settings: Arc::clone(route.settings) }
    }

    /// Counts a claim that the shard has decided. `result` is the status of a replay, if it is one.
    pub(crate) fn claimed(&self, result: Result<Option<u16>, Code>) {
        self.counter.update(self.settings.digest, |counts| {
            counts.requests += 1;
            counts.keyed += 1;
            match result {
                Ok(None) => {
                    counts.executions += 1;
                    counts.note_execution();
                }
                Ok(Some(status)) => {
                    counts.note_replay();
                    if let Some(counts) = counts.status_mut(status) {
                        counts.replayed += 1;
                    }
                }
                Err(code) => counts.count_refusal(code),
            }
        });
    }

    pub(crate) fn completed(&self, status: u16) {
        self.counter.update(self.settings.digest, |counts| {
            if let Some(counts) = counts.status_mut(status) {
                counts.stored += 1;
            }
        });
    }

    /// The job's key belongs to another operation.
    pub(crate) fn collided(&self, policy: &Arc<ClusterPolicy>) {
        let key = (self.counter.site().clone(), Symptom::KeyCollision);
        ledger::note(policy, &key, &self.settings, 0, || None);
    }
}

pub(super) fn key_collision(subject: Subject<'_>) -> Option<Entry> {
    (subject.settings.scope == KeyScope::Account).then(|| Entry {
        symptom: "A worker claimed a key that another operation has used, and scope = \"account\" \
            gives all operations one key space."
            .into(),
        cost: "It gets operation-mismatch, which the libraries raise as KeyReused, so this job \
            never runs."
            .into(),
        remedy: "Are the two operations different work? If so, set scope = \"route\" in this \
            one's [[operation]]."
            .into(),
        condition: "If they are two names of one job, it would then run twice, so use \
            \"former_names\" instead. A key that is already in use stays taken until it expires, \
            so give the refused job a new one."
            .into(),
        ..Entry::default()
    })
}
