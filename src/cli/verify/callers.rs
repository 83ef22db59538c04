//! Sends the request with other credentials and headers, first with a new key and then a used one.

use http::HeaderMap;

use super::admission::Admission;
use super::report::{Line, Verdict};
use super::rig::Run;
use super::scenarios::Session;
use super::trace::{Scenario, Trace};
use super::variant::Variant;
use super::{Header, advice, gaps};
use crate::advice::{Entry, headers, probed};
use crate::auth::tenant::may_hold_credential;
use crate::cli::CliError;

impl Session<'_> {
    pub(super) async fn check_callers(&mut self) -> Result<(), CliError> {
        self.check_credentials().await?;
        let args = self.rig.args;
        for (index, variant) in args.variants.iter().enumerate() {
            let name = format!("variant {}", index + 1);
            let Admission { line, is_forwarded, refusal } = self.admission(variant).await?;
            self.report.add(&format!("{name}, new key"), line);
            if is_forwarded {
                let line = self.reuse_key(variant, refusal).await?;
                self.report.add(&format!("{name}, used key"), line);
            }
        }
        self.list_unread_headers();
        self.list_renewed_cookies();
        Ok(())
    }

    async fn check_credentials(&mut self) -> Result<(), CliError> {
        let args = self.rig.args;
        for (scenario, headers, option) in [
            (Scenario::Refreshed, &args.refreshed, "--refreshed"),
            (Scenario::SecondCaller, &args.second_caller, "--second-caller"),
        ] {
            let name = scenario.name();
            if !headers.is_empty() {
                let Admission { line, refusal, .. } = self
                    .admission(&Variant { headers: headers.clone(), ..Variant::default() })
                    .await?;
                let is_hindered = line.failed;
                self.report.add(&format!("{name}, new key"), line);
                if !is_hindered {
                    let line = self.change_credential(&scenario, headers, refusal).await?;
                    self.report.add(&name, line);
                }
            } else if !self.clean.settings.callers.ignores_credentials {
                let line = Line::new(Verdict::Unchecked).detail(format!("needs {option}"));
                self.report.add(&name, line.leaving(gaps::credential(&name, option)));
            }
        }
        Ok(())
    }

    async fn admission(&mut self, variant: &Variant) -> Result<Admission, CliError> {
        let clean = &self.clean;
        let admission = self.rig.admission(variant, |attempt| clean.resembles(attempt)).await?;
        // The counts need not cover another account.
        self.rig.counts.reset().await?;
        Ok(admission)
    }

    /// Finishes the ordinary request, and sends the variant with the same key.
    async fn reuse_key(
        &mut self,
        variant: &Variant,
        refusal: Option<u16>,
    ) -> Result<Line, CliError> {
        let mut run = self.rig.play(&Scenario::Clean).await?;
        self.measure(&mut run.trace).await?;
        let line = self.clean.compare(&Scenario::Clean, &run.trace);
        if line.failed {
            return Ok(line);
        }

        let first = run.request.headers().clone();
        variant.apply(&mut run.request);
        if *run.request.headers() == first {
            return Ok(Line::new(Verdict::Unchecked).fail(advice::SAME_VARIANT));
        }
        run.trace = Trace::default();
        self.rig.finish(&mut run).await?;
        self.rig.counts.reset().await?;

        let subject = self.rig.template.subject();
        let other = run.request.headers();
        Ok(match (run.trace.attempts.last(), run.trace.problem(), refusal) {
            (Some(attempt), ..) if self.clean.resembles(attempt) => {
                Line::new(Verdict::Accepted).detail("it has keys of its own")
            }
            (Some(attempt), ..) => {
                Line::new(Verdict::Refused).detail(format!("the API answered {}", attempt.status))
            }
            (None, None | Some("replay-redirect"), Some(status)) => {
                leaked(status, probed::leaked(subject, &first, other))
            }
            (None, None | Some("replay-redirect" | "response-not-replayable"), None) => {
                Line::new(Verdict::Lost).fail_with(probed::replayed(subject, &first, other))
            }
            (None, Some(code), _) => Line::new(Verdict::Refused).detail(code),
        })
    }

    /// Only the user knows which of them matter. Comparing all would refuse a retry whose counter
    /// or trace ID has changed.
    fn list_unread_headers(&mut self) {
        let clean = &self.clean;
        let mut names = headers::unread(&clean.headers, self.rig.template.policy, &clean.settings);
        names.sort_unstable();
        if !names.is_empty() {
            let line = Line::new(Verdict::Unchecked).detail(names.join(", "));
            self.report.add("headers outside the policy", line.warn(advice::UNREAD_HEADERS));
        }
    }

    fn list_renewed_cookies(&mut self) {
        let sources = self.rig.template.policy.auth.delegated_sources();
        let mut names = self.clean.attempt.cookies.clone();
        names.retain(|name| may_hold_credential(sources, name.as_bytes()));
        if !names.is_empty() {
            let line = Line::new(Verdict::Unchecked).detail(names.join(", "));
            self.report.add("cookies that a replay lacks", line.warn(advice::UNSTORED_COOKIE));
        }
    }

    /// Sends the run's request again, and traces only that.
    async fn repeat(&mut self, run: &mut Run) -> Result<(), CliError> {
        run.trace = Trace::default();
        self.rig.finish(run).await?;
        self.measure(&mut run.trace).await
    }

    async fn change_credential(
        &mut self,
        scenario: &Scenario,
        headers: &[Header],
        refusal: Option<u16>,
    ) -> Result<Line, CliError> {
        let mut run = self.rig.play(scenario).await?;
        self.measure(&mut run.trace).await?;
        let first = self.clean.compare(&Scenario::Clean, &run.trace);
        if first.failed {
            return Ok(first);
        }
        if headers.iter().all(|(name, value)| run.request.headers().get(name) == Some(value)) {
            return Ok(Line::new(Verdict::Unchecked).fail(advice::BAD_CREDENTIAL));
        }
        let sent = run.request.headers().clone();
        run.request.headers_mut().extend(headers.iter().cloned().collect::<HeaderMap>());
        self.repeat(&mut run).await?;

        let subject = self.rig.template.subject();
        let if_shared = probed::shared_keys(subject, &sent, run.request.headers());
        let mut line = self.clean.compare_credential(scenario, &run.trace, if_shared);
        // Even a key that is meant to be shared is not for a caller whom the API turns away.
        if let Some(status @ (401 | 403)) = refusal.filter(|_| run.trace.has_replayed_response()) {
            line = leaked(status, probed::leaked(subject, &sent, run.request.headers()));
        }

        // The API may know the order, which is fine, or only the key, which loses the request.
        let has_effect = |trace: &Trace| trace.moved == self.clean.moved;
        if *scenario == Scenario::SecondCaller
            && !(line.failed || run.trace.attempts.is_empty() || has_effect(&run.trace))
            && let Some(request) = self.rig.template.with_new_key(&run.request)
        {
            let moved = run.trace.moved.clone();
            let status = run.trace.status();
            run.request = request;
            self.repeat(&mut run).await?;
            if run.trace.moved == self.clean.moved && status.is_some_and(|it| it < 400) {
                return Ok(Line::new(Verdict::Lost).moved(&moved).fail(advice::API_SHARES_KEYS));
            }
        }
        self.confirm(line).await
    }
}

fn leaked(refusal: u16, entry: Entry) -> Line {
    let detail = format!("the API answers it with {refusal}");
    Line::new(Verdict::Leaked).detail(detail).fail_with(entry)
}
