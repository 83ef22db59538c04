//! Tests that a request that the API accepts by itself is also accepted through the gateway.

use super::advice;
use super::report::{Line, Report, Verdict};
use super::rig::Rig;
use super::trace::{Attempt, Declaration, Scenario, problem};
use super::variant::Variant;
use crate::advice::probed;
use crate::cli::CliError;
use crate::telemetry::metrics::gateway::AUTH_COOKIES;

/// What becomes of a caller's request with a new key.
pub(super) struct Admission {
    pub(super) line: Line,
    /// Whether the gateway passes it on to the API.
    pub(super) is_forwarded: bool,
    /// The status with which the API itself refuses it, if it does.
    pub(super) refusal: Option<u16>,
}

impl Rig<'_> {
    /// Sends a new request through the gateway, and another straight to the API if that fails.
    pub(super) async fn admission(
        &mut self,
        variant: &Variant,
        is_accepted: impl Fn(&Attempt) -> bool,
    ) -> Result<Admission, CliError> {
        let mut run = self.new_run().await?;
        variant.apply(&mut run.request);
        let (keyed, is_forwarded) = match self.try_attempt(&mut run, self.gateway.address).await? {
            Ok(exchange) => {
                run.trace.declaration = Declaration::of(&exchange.request);
                let response = self.forward(&mut run, &exchange.request, "").await?;
                exchange.respond(response);
                self.finish(&mut run).await?;
                (run.trace.last().status.to_string(), true)
            }
            Err(response) => {
                let code = problem(&response).map_or("", |(code, _)| code);
                (format!("oncegate's {} {code}", response.status().as_u16()), false)
            }
        };
        if is_forwarded && is_accepted(&run.trace.last()) {
            let line = Line::new(Verdict::Accepted);
            return Ok(Admission { line, is_forwarded, refusal: None });
        }

        let mut request = self.new_request().await?;
        variant.apply(&mut request);
        let response = self.relay.forward(&request, "").await?;
        let direct = response.as_ref().map(Attempt::of).unwrap_or_default();

        let refusal = (!is_accepted(&direct)).then_some(direct.status);
        let subject = self.template.subject();
        let line = match (refusal, is_forwarded) {
            (None, false) => Line::new(Verdict::Hindered)
                .fail_with(probed::not_admitted(subject, request.headers())),
            (None, true) => Line::new(Verdict::Hindered).warn(advice::ALTERED),
            (Some(_), false) => Line::new(Verdict::Refused)
                .warn_with(probed::other_error(subject, request.headers())),
            (Some(_), true) => Line::new(Verdict::Refused),
        };
        let line = line.detail(format!("{} directly, and {keyed} with a key", direct.status));
        Ok(Admission { line, is_forwarded, refusal })
    }

    /// Reports whether the policy is the reason why a clean request has failed.
    pub(super) async fn explain_failed_clean(&mut self, report: &mut Report) {
        let is_accepted = |attempt: &Attempt| (200..400).contains(&attempt.status);
        // The first error is the one to show, so another one here is dropped.
        if let Ok(Admission { line, .. }) = self.admission(&Variant::default(), is_accepted).await
            && line.advice.is_some()
        {
            report.add(&Scenario::Clean.name(), line);
        }
    }

    /// An endpoint at a whole URL bypasses the relay, so only the gateway has seen its responses.
    pub(super) fn report_renewed_cookies(&self, report: &mut Report) {
        let metrics = self.cluster.context.metrics.render();
        let count = metrics.lines().find_map(|line| line.strip_prefix(AUTH_COOKIES));
        if count.is_some_and(|count| count.trim() != "0") {
            let entry = probed::renewed_cookie(self.template.subject());
            report.add("renewed session", Line::new(Verdict::Hindered).warn_with(entry));
        }
    }
}
