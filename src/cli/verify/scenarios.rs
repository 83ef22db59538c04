//! Measures a clean request, and runs each scenario that applies to the operation.

use std::collections::BTreeSet;
use std::time::Duration;

use super::counts::{self, Amount, WATCH};
use super::report::{Line, Report, Verdict};
use super::rig::Rig;
use super::trace::{Attempt, Declaration, Scenario, Trace};
use super::verdict::Baseline;
use super::{advice, clean, fit, gaps};
use crate::advice::Symptom;
use crate::cli::CliError;

pub(super) struct Session<'a> {
    pub(super) rig: Rig<'a>,
    pub(super) clean: Baseline,
    pub(super) report: &'a mut Report,
    /// The codes of the warnings that the journal's library has reported.
    warnings: BTreeSet<String>,
}

pub(super) async fn run(mut rig: Rig<'_>, report: &mut Report) -> Result<(), CliError> {
    rig.counts.expect_still(Duration::ZERO).await?;
    rig.note_large_request();
    let measured = clean::measure(&mut rig, report).await;
    if measured.is_err() {
        rig.explain_failed_clean(report).await;
        rig.report_renewed_cookies(report);
        // The comparison with the API has the better advice for a credential.
        let wanted = |symptom: &Symptom| !matches!(symptom, Symptom::UnlistedCredential { .. });
        rig.report_advice(report, false, wanted);
    }
    let Some([earlier, latest]) = measured? else {
        return rig.application.stop().await;
    };
    let has_counts = !rig.args.counts.is_empty();
    let has_prefix = latest.declaration == Declaration::Required && has_counts;
    let warnings = BTreeSet::from_iter(earlier.last().report.warnings);
    let hidden_errors = fit::errors_in_successes([&earlier, &latest]).filter(|_| !has_counts);
    let clean = Baseline::new(rig.template.settings.clone(), earlier, latest);
    report.begin(&rig.template.operation, clean.attempt.status, &clean.moved);
    if let Some(line) = hidden_errors {
        report.add("errors in successes", line);
    }

    let mut session = Session { rig, clean, report, warnings };
    // Otherwise every crash would fail for the same reason.
    if has_prefix && !session.check_resend().await? {
        return session.rig.application.stop().await;
    }
    let retry = session.report_on(&Scenario::Retry).await?;
    session.retry_with_new_call_id().await?;
    let lacks_replay = retry.problem() == Some("response-not-replayable");
    session.rig.report_advice(session.report, lacks_replay, |_| true);

    for scenario in [Scenario::Concurrent, Scenario::LostResponse, Scenario::Respelled] {
        session.report_on(&scenario).await?;
    }
    // Only a count tells a handler that rightly runs again from one that repeats its effects.
    if has_counts || !session.clean.may_run_again() {
        session.check_faults().await?;
    } else {
        let line = Line::new(Verdict::Unchecked).detail("needs --count");
        session.report.add("crashes", line.leaving(gaps::recovery()).failing_if_strict());
    }
    session.check_unique().await?;
    session.check_key_headers().await?;
    session.check_callers().await?;
    // A kill may leave a lock behind. Any other new symptom is the work of the scenarios.
    let is_refusal = |symptom: &Symptom| matches!(symptom, Symptom::StoredRefusal { .. });
    session.rig.report_advice(session.report, false, is_refusal);
    session.rig.report_renewed_cookies(session.report);
    // It may store a refusal, which has its own advice.
    session.check_bad_credential().await?;
    if has_prefix {
        session.check_prefix().await?;
    }

    for code in &session.warnings {
        let line = Line::new(Verdict::Unchecked).advise(advice::warning(code));
        session.report.add(&format!("warning {code}"), line.failing_if_strict());
    }
    session.report.leave_untested(gaps::other_branches());
    session.rig.counts.expect_still(WATCH).await?;
    // The next command in a script may need the port at once.
    session.rig.application.stop().await
}

impl Session<'_> {
    async fn check_faults(&mut self) -> Result<(), CliError> {
        // A refused request leaves nothing for a lookup to find.
        if self.clean.settings.reconcile.is_some() && !self.clean.is_refused() {
            self.check_lookup().await?;
        }
        // It precedes the kills, after which a proxy listens sooner than its application.
        self.check_proxy().await?;

        let mut recovers = false;
        for scenario in [Scenario::CutBefore, Scenario::CutAfter, Scenario::GatewayDies] {
            recovers |= !self.report_on(&scenario).await?.waits;
        }
        self.check_crashes(recovers).await
    }

    /// Checks a scenario, and adds its line to the report.
    pub(super) async fn report_on(&mut self, scenario: &Scenario) -> Result<Trace, CliError> {
        let (line, trace) = self.check(scenario).await?;
        self.report.add(&scenario.name(), line);
        Ok(trace)
    }

    pub(super) async fn check(&mut self, scenario: &Scenario) -> Result<(Line, Trace), CliError> {
        let mut run = self.rig.play(scenario).await?;
        let mut retries = Vec::new();
        if *scenario == Scenario::Respelled {
            retries = self.rig.template.respellings(&run.request);
        }
        if matches!(scenario, Scenario::Retry | Scenario::Respelled) {
            retries.push(run.request.clone());
        }
        for request in retries {
            (run.request, run.trace.waits) = (request, false);
            self.rig.finish(&mut run).await?;
        }
        self.measure(&mut run.trace).await?;

        let codes = run.trace.attempts.iter().flat_map(|attempt| attempt.report.warnings.clone());
        self.warnings.extend(codes);

        let line = self.clean.compare(scenario, &run.trace);
        Ok((self.confirm(line).await?, run.trace))
    }

    /// Blames no handler for counts that also move by themselves.
    pub(super) async fn confirm(&mut self, line: Line) -> Result<Line, CliError> {
        if line.verdict == Verdict::Twice {
            self.rig.counts.expect_still(WATCH / 2).await?;
        }
        Ok(line)
    }

    pub(super) async fn measure(&mut self, trace: &mut Trace) -> Result<(), CliError> {
        let clean = &self.clean;
        let has_run = |it: &Attempt| it.is_finished() && it.status == clean.attempt.status;
        // After a fault, a handler may accept the request and leave the rest to its queue.
        let expects_all = trace.attempts.iter().any(has_run) || trace.status() == Some(202);
        let is_complete = |moved: &[Amount]| {
            !expects_all || counts::excess(moved, &clean.moved).iter().all(|it| *it >= 0)
        };
        trace.moved = match expects_all && self.rig.counts.accept(&clean.moved).await? {
            true => clean.moved.clone(),
            false => self.rig.counts.measure(Duration::ZERO, is_complete).await?,
        };
        trace.calls.extend(self.rig.providers.take_writes()?);
        Ok(())
    }

    async fn check_lookup(&mut self) -> Result<(), CliError> {
        let (mut run, [before, after]) = self.rig.test_lookup().await?;
        self.measure(&mut run.trace).await?;
        let plain = self.clean.compare(&Scenario::Clean, &run.trace);
        self.report.add("lookup before the request ran", before);
        self.report.add("lookup after the request ran", if plain.failed { plain } else { after });
        if let Some(line) = self.rig.untested_charge() {
            self.report.add("lookup after a charge and a crash", line);
        }
        Ok(())
    }
}
