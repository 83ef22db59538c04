//! Counts whether the requests of an operation with `money` succeed, whatever stops them.

use metrics::{Counter, counter};

use crate::telemetry::metrics::api::MONEY_REQUESTS;

/// The results of one operation. It counts nothing for an operation without `money`.
#[derive(Debug)]
pub(crate) struct MoneyResults {
    succeeded: Counter,
    failed: Counter,
}

/// Counts a failure if it is dropped, because the client has stopped waiting for its response.
pub(crate) struct Unanswered<'a>(Option<&'a MoneyResults>);

impl MoneyResults {
    pub(super) fn new(label: &str, has_money: bool) -> Self {
        let results = |result: &'static str| match has_money {
            true => counter!(MONEY_REQUESTS, "operation" => label.to_owned(), "result" => result),
            false => Counter::noop(),
        };
        Self { succeeded: results("succeeded"), failed: results("failed") }
    }

    /// Counts a response of the API. A declined card is the API's work, and no failure.
    pub(crate) fn count_response(&self, status: u16) {
        let result = if status < 500 { &self.succeeded } else { &self.failed };
        result.increment(1);
    }

    pub(crate) fn count_failure(&self) {
        self.failed.increment(1);
    }

    pub(crate) fn begin(&self) -> Unanswered<'_> {
        Unanswered(Some(self))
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
            results.count_failure();
        }
    }
}
