//! Counts requests and errors by operation, for every entry point.

mod money;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

use axum::response::Response;
use metrics::{Counter, counter};

use self::money::MoneyResults;
use super::outage::Cause;
use crate::config::Policy;
use crate::problem::{Code, Problem};
use crate::telemetry::metrics::api::{
    OPERATION_PROBLEMS, OPERATION_REQUESTS, PASSED_PROBLEMS, STORED_ERRORS, UNPROTECTED_KEYS,
    UNPROTECTED_REQUESTS,
};

/// How many of the policy's operations get a label of their own.
const LABELS_MAX: usize = 1000;

/// How many of them are exported before their first request. A generated policy lists many routes
/// that are never used.
const IDLE_LABELS_MAX: usize = 100;

/// The errors that are exported at zero, so that an alert detects the first one.
const UNKNOWN_OUTCOMES: [Code; 2] = [Code::OutcomeUnknown, Code::OutcomeIndeterminate];

/// The statuses with which an API rejects a request for its caller or its path.
pub(crate) const TURNED_AWAY: [u16; 4] = [401, 403, 404, 405];

/// The counters of a policy's operations. They are registered once, so counting never allocates
/// unless the request has failed.
pub(crate) struct Traffic {
    /// Each also says whether the operation has `money`.
    by_operation: HashMap<String, (bool, OnceLock<Arc<OperationTraffic>>)>,
    /// Unlisted routes, and the operations beyond [`LABELS_MAX`].
    others: Arc<OperationTraffic>,
}

/// The counters with one `operation` label.
#[derive(Debug)]
pub(crate) struct OperationTraffic {
    label: String,
    pub(crate) executed: Counter,
    pub(crate) replayed: Counter,
    pub(crate) released: Counter,
    pub(crate) passed: Counter,
    pub(crate) passed_errors: Counter,
    pub(crate) misspelled_keys: Counter,
    pub(crate) money: MoneyResults,
    stored_errors: Counter,
    unprotected: Counter,
    ignored_keys: Counter,
    unreadable_keys: Counter,
}

/// Counts an unprotected request when it is dropped, so also if its client leaves.
pub(crate) struct Unprotected<'a>(Option<&'a Counter>);

impl Unprotected<'_> {
    /// A scanner's request has no key either, but the API does not run it.
    pub(crate) fn answer(mut self, status: u16) {
        self.0.take_if(|_| TURNED_AWAY.contains(&status));
    }
}

impl Drop for Unprotected<'_> {
    fn drop(&mut self) {
        if let Some(counter) = self.0 {
            counter.increment(1);
        }
    }
}

/// Counts everything as unlisted.
impl Default for Traffic {
    fn default() -> Self {
        Self { by_operation: HashMap::new(), others: OperationTraffic::new("", false) }
    }
}

impl Traffic {
    pub(crate) fn new(policy: &Policy) -> Self {
        policy.resuming().iter().for_each(|name| crate::recovery::journal::register(name));

        // Operations with money come first, because an alert depends on their labels.
        let mut listed = Vec::from_iter(policy.listed());
        listed.sort_by_key(|operation| !operation.money);
        listed.truncate(LABELS_MAX);

        let unused = listed.iter().map(|it| (it.name.clone(), (it.money, OnceLock::new())));
        let others = OperationTraffic::new("", policy.defaults().money);
        let traffic = Self { by_operation: unused.collect(), others };
        listed.iter().take(IDLE_LABELS_MAX).for_each(|it| _ = traffic.of(&it.name));
        traffic
    }

    pub(crate) fn of(&self, operation: &str) -> &Arc<OperationTraffic> {
        let own = self.by_operation.get(operation);
        own.map_or(&self.others, |(has_money, counters)| {
            counters.get_or_init(|| OperationTraffic::new(operation, *has_money))
        })
    }

    /// Counts `response` if it is one of oncegate's own errors.
    pub(crate) fn count_if_failed(&self, operation: &str, response: &Response) {
        if let Some(code) = response.extensions().get::<Code>() {
            self.of(operation).count_error(*code, response.extensions().get().copied());
        }
    }
}

impl OperationTraffic {
    pub(crate) fn new(label: &str, has_money: bool) -> Arc<Self> {
        let requests = |outcome: &'static str| {
            let operation = label.to_owned();
            counter!(OPERATION_REQUESTS, "operation" => operation, "outcome" => outcome)
        };
        let keys = |reason: &'static str| {
            let operation = label.to_owned();
            counter!(UNPROTECTED_KEYS, "operation" => operation, "reason" => reason)
        };
        let traffic = Self {
            label: label.to_owned(),
            executed: requests("executed"),
            replayed: requests("replayed"),
            released: requests("released"),
            passed: requests("passed"),
            passed_errors: counter!(PASSED_PROBLEMS, "operation" => label.to_owned()),
            misspelled_keys: keys("misspelled"),
            money: MoneyResults::new(label, has_money),
            stored_errors: counter!(STORED_ERRORS, "operation" => label.to_owned()),
            unprotected: counter!(UNPROTECTED_REQUESTS, "operation" => label.to_owned()),
            ignored_keys: keys("ignored"),
            unreadable_keys: keys("unreadable"),
        };
        UNKNOWN_OUTCOMES.into_iter().for_each(|code| traffic.errors(code).increment(0));
        Arc::new(traffic)
    }

    /// Counts a request that passes unprotected, and the key that it has or may have.
    pub(crate) fn count_passed(&self, is_key_ignored: bool, is_key_unreadable: bool) {
        self.passed.increment(1);
        if is_key_ignored {
            self.ignored_keys.increment(1);
        } else if is_key_unreadable {
            self.unreadable_keys.increment(1);
        }
    }

    /// Begins to count a request that has passed. It `is_exposed` if its retry would run again.
    pub(crate) fn unprotected(&self, is_exposed: bool) -> Unprotected<'_> {
        Unprotected(is_exposed.then_some(&self.unprotected))
    }

    /// Counts a response that is stored with this `status`. That of an RPC `counts_as` another.
    pub(crate) fn count_stored(&self, status: u16, counts_as: u16, caller: impl Hash) {
        self.money.count_response(counts_as, caller);
        if status >= 500 {
            self.stored_errors.increment(1);
        }
    }

    /// Counts `problem` and returns it.
    pub(crate) fn failed(&self, problem: Problem) -> Problem {
        self.count_error(problem.code(), None);
        problem
    }

    fn count_error(&self, code: Code, cause: Option<Cause>) {
        self.errors(code).increment(1);
        match cause.or(Cause::of(code)) {
            Some(cause) => self.money.count_failure(cause, ()),
            // A duplicate says nothing about how the request that it waits for ends.
            None if code == Code::KeyInProgress => {}
            None => self.money.count_isolated_failure(),
        }
    }

    fn errors(&self, code: Code) -> Counter {
        counter!(OPERATION_PROBLEMS, "operation" => self.label.clone(), "code" => code.name())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn unlisted_and_excess_operations_share_one_label() {
        let table = |n| format!("[[operation]]\nname = 'op{n}'\nmatch = 'POST /{n}'\n");
        let policy: String = (0..LABELS_MAX + 5).map(table).collect();
        let (policy, _) = Policy::parse(Path::new("policy.toml"), &policy).unwrap();
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            let traffic = Traffic::new(&policy);
            let idle = recorder.handle().render();
            assert_eq!(idle.matches(r#"outcome="executed""#).count(), IDLE_LABELS_MAX + 1);
            (0..LABELS_MAX + 9).for_each(|n| traffic.of(&format!("op{n}")).executed.increment(1));
        });
        let text = recorder.handle().render();
        assert_eq!(text.matches(r#"outcome="executed""#).count(), LABELS_MAX + 1);
        assert!(text.contains("{operation=\"op0\",outcome=\"executed\"} 1\n"), "{text}");
        assert!(text.contains("{operation=\"\",outcome=\"executed\"} 9\n"), "{text}");
    }
}
