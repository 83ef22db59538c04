//! Measures a clean request, and runs each scenario that applies to the operation.

use std::time::Duration;

use http::HeaderMap;

use super::counts::{self, Amount, WATCH};
use super::report::{Line, Report, Verdict};
use super::rig::{Rig, Run};
use super::trace::{Attempt, Point, Scenario, Step, Trace};
use super::verdict::{self, Baseline};
use super::{Header, advice, failed};
use crate::cli::CliError;

struct Session<'a> {
    rig: Rig<'a>,
    clean: Baseline,
}

pub(super) async fn run(mut rig: Rig<'_>, report: &mut Report) -> Result<(), CliError> {
    let (args, settings) = (rig.args, rig.template.settings.clone());
    rig.counts.expect_still(Duration::ZERO).await?;
    let Some((attempt, moved)) = measure_clean(&mut rig, report).await? else { return Ok(()) };
    report.begin(&rig.template.operation, attempt.status, &moved);
    let outside = vec![0; moved.len()];
    let clean = Baseline { settings: settings.clone(), attempt, moved, outside };
    let mut session = Session { rig, clean };
    for scenario in
        [Scenario::Retry, Scenario::Concurrent, Scenario::LostResponse, Scenario::Respelled]
    {
        report.add(&scenario.name(), session.check(&scenario).await?.0);
    }
    if settings.reconcile.is_some() {
        let (mut run, [before, after]) = session.rig.test_lookup().await?;
        session.measure(&mut run.trace).await?;
        let plain = session.clean.compare(&Scenario::Clean, &run.trace);
        report.add("lookup before the request ran", before);
        report.add("lookup after the request ran", if plain.failed { plain } else { after });
    }
    for scenario in [Scenario::CutBefore, Scenario::CutAfter, Scenario::GatewayDies] {
        report.add(&scenario.name(), session.check(&scenario).await?.0);
    }
    for (scenario, headers, hint) in [
        (Scenario::Refreshed, &args.refreshed, "needs --refreshed"),
        (Scenario::SecondCaller, &args.second_caller, "needs --second-caller"),
    ] {
        if !headers.is_empty() {
            report.add(&scenario.name(), session.change_credential(&scenario, headers).await?);
        } else if !settings.callers.ignores_credentials {
            report.add(&scenario.name(), Line::new(Verdict::Unchecked).detail(hint));
        }
    }
    if settings.resume.is_some() {
        session.interrupt_steps(report).await?;
    }
    session.rig.counts.expect_still(WATCH).await
}

/// Sends clean requests until two agree, because the first may also create a customer, for
/// example. Returns `None` after it has reported that the handler cannot finish one.
async fn measure_clean(
    rig: &mut Rig<'_>,
    report: &mut Report,
) -> Result<Option<(Attempt, Vec<Amount>)>, CliError> {
    let mut seen: Vec<(u16, Vec<Amount>)> = Vec::new();
    while seen.len() < 3 {
        let mut trace = rig.play(&Scenario::Clean).await?.trace;
        let attempt = trace.attempts.pop().unwrap_or_default();
        if !attempt.is_finished() {
            let first = trace.attempts.first().unwrap_or(&attempt);
            report.add(&Scenario::Clean.name(), verdict::unfinished_clean(first, &attempt));
            return Ok(None);
        }
        let is_complete = |moved: &[Amount]| match seen.last() {
            Some((_, last)) => counts::excess(moved, last).iter().all(|it| *it >= 0),
            None => attempt.status >= 400 || !moved.contains(&0),
        };
        let watch = if seen.is_empty() { WATCH * 2 } else { Duration::ZERO };
        let result = (attempt.status, rig.counts.measure(watch, is_complete).await?);
        let answer = attempt.describe();
        if trace.waits || trace.response.is_none() || !(200..500).contains(&attempt.status) {
            return Err(failed(format!("a clean request failed or timed out, with {answer}")));
        }
        if result.1.iter().all(|it| *it == 0) {
            let (which, advice) = if seen.is_empty() {
                ("a", advice::NO_EFFECT)
            } else {
                ("another", advice::NEEDS_ID)
            };
            return Err(failed(format!(
                "{which} clean request moved no count, and got {answer}\n{advice}"
            )));
        }
        if seen.last() == Some(&result) {
            return Ok(Some((attempt, result.1)));
        }
        seen.push(result);
    }
    let seen = Vec::from_iter(seen.iter().map(|it| format!("{} ({})", it.0, counts::text(&it.1))));
    Err(failed(format!("clean requests differ: {}. {}", seen.join(", "), advice::UNSTEADY)))
}

impl Session<'_> {
    async fn check(&mut self, scenario: &Scenario) -> Result<(Line, Trace), CliError> {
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
        let line = self.clean.compare(scenario, &run.trace);
        Ok((self.confirm(line).await?, run.trace))
    }

    /// Blames no handler for counts that also move by themselves.
    async fn confirm(&mut self, line: Line) -> Result<Line, CliError> {
        if line.verdict == Verdict::Twice {
            self.rig.counts.expect_still(WATCH / 2).await?;
        }
        Ok(line)
    }

    async fn measure(&mut self, trace: &mut Trace) -> Result<(), CliError> {
        let clean = &self.clean;
        let has_run = |it: &Attempt| it.is_finished() && it.status == clean.attempt.status;
        let expects_all = trace.attempts.iter().any(has_run);
        let is_complete = |moved: &[Amount]| {
            !expects_all || counts::excess(moved, &clean.moved).iter().all(|it| *it >= 0)
        };
        trace.moved = match expects_all && self.rig.counts.accept(&clean.moved).await? {
            true => clean.moved.clone(),
            false => self.rig.counts.measure(Duration::ZERO, is_complete).await?,
        };
        Ok(())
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
        run.request.headers_mut().extend(headers.iter().cloned().collect::<HeaderMap>());
        self.repeat(&mut run).await?;
        let line = self.clean.compare_credential(scenario, &run.trace);
        // The API may know the order, which is fine, or only the key, which loses the request.
        let has_effect = |trace: &Trace| trace.moved == self.clean.moved;
        if *scenario == Scenario::SecondCaller
            && !(line.failed || run.trace.attempts.is_empty() || has_effect(&run.trace))
            && let Some(request) = self.rig.template.with_new_key(&run.request)
        {
            let (moved, status) = (run.trace.moved.clone(), run.trace.status());
            run.request = request;
            self.repeat(&mut run).await?;
            if run.trace.moved == self.clean.moved && status.is_some_and(|it| it < 400) {
                return Ok(Line::new(Verdict::Lost).moved(&moved).fail(advice::API_SHARES_KEYS));
            }
        }
        self.confirm(line).await
    }

    async fn interrupt_steps(&mut self, report: &mut Report) -> Result<(), CliError> {
        let Attempt { marker, report: listed, .. } = self.clean.attempt.clone();
        let unchecked = Line::new(Verdict::Unchecked);
        if marker.is_none() {
            report.add("steps", unchecked.detail("no journal").fail(advice::NO_JOURNAL));
        } else if !listed.verify {
            report.add("steps", unchecked.advise(advice::NO_INTERRUPTIONS));
        } else if listed.steps.is_empty() {
            report.add("steps", unchecked.detail("the handler has none"));
        } else if listed.omitted > 0 {
            report.add(&format!("last {} steps", listed.omitted), unchecked.detail("too many"));
        }
        for step in listed.steps {
            self.interrupt(&step, report).await?;
        }
        Ok(())
    }

    /// The crashes on either side of a step run first, because they show which effects are its own.
    async fn interrupt(&mut self, step: &Step, report: &mut Report) -> Result<(), CliError> {
        let at = |point| Scenario::Interrupt(point, step.clone());
        let (line, before) = self.check(&at(Point::Before)).await?;
        report.add(&at(Point::Before).name(), line);
        let (line, after) = self.check(&at(Point::After)).await?;
        report.add(&at(Point::After).name(), line);
        self.clean.outside = counts::excess(&before.moved, &self.clean.moved);
        let points: &[Point] = match step.kind.as_str() {
            "call" => &[Point::Inside, Point::Error, Point::Unsendable],
            // The work of a step with a final error never returns.
            "" => &[],
            _ => &[Point::Inside, Point::Error],
        };
        for point in points {
            let (mut line, _) = self.check(&at(*point)).await?;
            let is_uncounted = before.at_crash == after.at_crash && *point != Point::Error;
            if is_uncounted && line.verdict == Verdict::Once && line.advice.is_none() {
                line = line.detail("no count moves in this step").advise(advice::UNCOUNTED);
                line.verdict = Verdict::Unchecked;
            }
            report.add(&at(*point).name(), line);
        }
        Ok(())
    }
}
