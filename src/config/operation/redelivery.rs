//! Adapts errors to whoever delivers a request again: a webhook's sender, or the cluster.
//!
//! Amazon SNS drops an event after any 4xx but 429, so a state that will pass must not have one.
//! With `resume_for`, a refusal that has not read the record cannot say that nothing will execute.

use http::StatusCode;

use super::profile::WEBHOOK;
use crate::config::syntax::section::Section;
use crate::problem::{Code, Problem};

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Redelivery {
    /// The problems that the gateway and middleware send as 503. Workers read codes instead.
    unavailable: &'static [Code],
    stores_requests: bool,
    resumes: bool,
}

impl Redelivery {
    pub(super) fn read(section: &Section<'_>) -> Self {
        let is_webhook = section.is_text("profile", WEBHOOK);
        let unavailable: &[Code] = match (is_webhook, section.has("indeterminate_status")) {
            (false, _) => &[],
            (true, true) => &[Code::BodyTimeout, Code::KeyInProgress],
            (true, false) => &[Code::BodyTimeout, Code::KeyInProgress, Code::OutcomeIndeterminate],
        };
        Self {
            unavailable,
            stores_requests: section.has("resume_for"),
            resumes: section.is_text("on_unknown", "resume") && section.has("journal"),
        }
    }

    /// The status that replaces the usual one of `code`, if any.
    pub(crate) fn status(self, code: Code) -> Option<StatusCode> {
        self.unavailable.contains(&code).then_some(StatusCode::SERVICE_UNAVAILABLE)
    }

    pub(crate) fn adapt(self, problem: Problem) -> Problem {
        let status = self.status(problem.code()).unwrap_or(problem.status());
        // A process that is cut off may have missed the policy that added `resume_for`.
        let is_cut_off = self.resumes && problem.code() == Code::ShardUnavailable;
        let problem =
            if self.stores_requests || is_cut_off { problem.may_be_stored() } else { problem };
        problem.limited_to_attempt().with_status(status)
    }
}
