//! Counts whether the requests of an operation with `money` succeed, whatever stops them.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use metrics::{Counter, counter};

use super::TURNED_AWAY;
use crate::stats::outage::{Cause, Watch};
use crate::telemetry::metrics::api::MONEY_REQUESTS;

/// The results of one operation. It counts nothing for an operation without `money`.
#[derive(Debug)]
pub(crate) struct MoneyResults {
    succeeded: Counter,
    rejected: Counter,
    failed: Counter,
    watch: Option<Watch>,
}

/// Counts a failure if it is dropped, because the client has stopped waiting for its response.
pub(crate) struct Unanswered<'a>(Option<&'a MoneyResults>);

impl MoneyResults {
    pub(super) fn new(label: &str, has_money: bool) -> Self {
        let results = |result: &'static str| match has_money {
            true => counter!(MONEY_REQUESTS, "operation" => label.to_owned(), "result" => result),
            false => Counter::noop(),
        };
        Self {
            succeeded: results("succeeded"),
            rejected: results("rejected"),
            failed: results("failed"),
            watch: has_money.then(|| Watch::of(label)),
        }
    }

    /// Counts a response of the API. A declined card is the API's work, and no failure.
    pub(crate) fn count_response(&self, status: u16, caller: impl Hash) {
        match status {
            ..400 => {
                self.succeeded.increment(1);
                self.watch.iter().for_each(Watch::succeeded);
            }
            400..500 => {
                self.rejected.increment(1);
                self.note(Cause::Status(status), caller);
            }
            _ => self.count_failure(Cause::Status(status), caller),
        }
    }

    /// Counts a failure that may be part of an outage.
    pub(crate) fn count_failure(&self, cause: Cause, caller: impl Hash) {
        self.failed.increment(1);
        self.note(cause, caller);
    }

    /// Counts a failure that says nothing about the requests of other clients.
    pub(crate) fn count_isolated_failure(&self) {
        self.failed.increment(1);
    }

    pub(crate) fn begin(&self) -> Unanswered<'_> {
        Unanswered(Some(self))
    }

    fn note(&self, cause: Cause, caller: impl Hash) {
        if let Some(watch) = &self.watch {
            // A scanner has many invented credentials, but counts as one caller.
            let is_turned_away = matches!(cause, Cause::Status(it) if TURNED_AWAY.contains(&it));
            let caller = (!is_turned_away).then_some(caller);
            watch.failed(cause, FixedState::default().hash_one(caller));
        }
    }
}

impl Unanswered<'_> {
    pub(crate) fn answer(mut self) {
        self.0 = None;
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(results) = self.0 {
            results.count_isolated_failure();
        }
    }
}
