//! Counts the claims of workers, which have an operation's name in place of a request.

use std::sync::Arc;

use super::lines::quoted;
use super::routes::Counter;
use super::site::SiteRef;
use super::{Entry, Subject, Symptom, ledger};
use crate::config::{KeyScope, Policy, RouteMatch};
use crate::problem::Code;

/// Counts the claims of one operation.
pub(crate) struct JobCounter(Counter);

impl JobCounter {
    pub(crate) fn of(route: &RouteMatch<'_>) -> Self {
        Self(Counter::of(SiteRef::of_operation(route)))
    }

    /// Counts a claim that the shard has decided. `result` is the status of a replay, if it is one.
    pub(crate) fn claimed(&self, result: Result<Option<u16>, Code>) {
        self.0.update(|counts| {
            counts.requests += 1;
            counts.keyed += 1;
            match result {
                Ok(None) => counts.executions += 1,
                Ok(Some(status)) => {
                    if let Some(counts) = counts.status_mut(status) {
                        counts.replayed += 1;
                    }
                }
                Err(code) => counts.count_refusal(code.name()),
            }
        });
    }

    pub(crate) fn completed(&self, status: u16) {
        self.0.update(|counts| {
            if let Some(counts) = counts.status_mut(status) {
                counts.stored += 1;
                counts.ordinary += 1;
            }
        });
    }

    /// The job's key belongs to another operation.
    pub(crate) fn collided(&self, policy: &Arc<Policy>) {
        ledger::note(policy, &(self.0.site().clone(), Symptom::KeyCollision), 0, || None);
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
        remedy: "Give the operation keys of its own, or let producers put the job's name in the \
            key."
            .into(),
        lines: own_keys(subject),
        condition: "That is safe if the two operations are different work. If they are two names \
            of one job, it would run twice, so use \"former_names\" instead. A key that is \
            already in use stays taken until it expires, so give the refused job a new one."
            .into(),
        commands: None,
    })
}

/// In `[defaults]`, the setting would let a request run again on another path.
fn own_keys(subject: Subject<'_>) -> Option<String> {
    const LINE: &str = "scope = \"route\"";

    if subject.settings.route.is_some() {
        return Some(subject.operation(LINE));
    }

    // Every operation needs a route, so the job gets one that no API is likely to serve.
    let name = subject.site.job()?;
    let is_segment = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let route = quoted(&format!("POST /worker-jobs/{name}"));
    (is_segment && subject.site.service.is_none()).then(|| {
        let head = format!("[[operation]]\nmatch = {route}    # no request needs to match it");
        format!("{head}\nname = {}\n{LINE}", quoted(name))
    })
}
