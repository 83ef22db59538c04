//! Runs the scenarios that stop a handler halfway: at its steps, at its calls, and by the clock.

use http::StatusCode;

use super::calls::Target;
use super::report::{Line, Verdict};
use super::scenarios::Session;
use super::trace::{CallFault, Kill, Point, Scenario, Step, Trace};
use super::verdict::StepFacts;
use super::{advice, counts, gaps};
use crate::cli::CliError;

/// The statuses with which an API says that it has not begun. So does a prompt 503.
const DENIALS: [StatusCode; 3] =
    [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::TOO_MANY_REQUESTS];

impl Session<'_> {
    /// `recovers` tells whether a request of unknown outcome goes on without an operator.
    pub(super) async fn check_crashes(&mut self, recovers: bool) -> Result<(), CliError> {
        let has_journal = self.clean.settings.resume().is_some();
        if has_journal {
            self.interrupt_steps().await?;
        }
        self.disturb_calls().await?;
        if self.rig.args.run.is_some() {
            return self.kill_handler().await;
        }

        self.report.leave_untested(gaps::kills());
        // Only a kill stops a handler that has no steps, or stops one in the middle of a call.
        if recovers && (!has_journal || !self.clean.calls.targets.is_empty()) {
            let line = Line::new(Verdict::Unchecked).detail("needs --run");
            self.report.add("kill inside the handler", line.failing_if_strict());
        }
        Ok(())
    }

    /// Whether real kills surround calls, which needs no help from the journal's library.
    fn kills_at_calls(&self) -> bool {
        self.rig.args.run.is_some() && !self.clean.calls.targets.is_empty()
    }

    async fn interrupt_steps(&mut self) -> Result<(), CliError> {
        let listed = self.clean.attempt.report.clone();
        let mut line = Line::new(Verdict::Unchecked);
        line.fails_if_strict = !self.kills_at_calls();
        if !self.clean.attempt.has_begun() {
            let line = line.detail("no journal").fail(advice::NO_JOURNAL);
            self.report.add("steps", line.leaving(gaps::steps("begin a journal")));
        } else if !listed.verify {
            let gap = gaps::steps("give the API's process ONCEGATE_VERIFY=1");
            self.report.add("steps", line.advise(advice::NO_INTERRUPTIONS).leaving(gap));
        } else if listed.steps.is_empty() {
            let gap = gaps::steps("put each effect in a step");
            self.report.add("steps", line.detail("the handler has none").leaving(gap));
        } else if listed.omitted > 0 {
            let line = line.detail("too many").leaving(gaps::steps("send a smaller request"));
            self.report.add(&format!("last {} steps", listed.omitted), line.failing_if_strict());
        }
        for step in listed.steps {
            self.interrupt(&step).await?;
        }
        Ok(())
    }

    /// The crashes on either side of a step run first, because they show which effects are its own.
    async fn interrupt(&mut self, step: &Step) -> Result<(), CliError> {
        let at = |point| Scenario::Interrupt(point, step.clone());
        let mut keys = self.clean.calls.sample.iter().filter_map(|call| call.key.as_deref());
        let is_key_relayed = !step.key.is_empty() && keys.any(|key| key.contains(&step.key));

        let (mut line, before) = self.check(&at(Point::Before)).await?;
        // A step whose name changes cannot be interrupted, but its call can.
        line.fails_if_strict &= before.is_faulted || !(is_key_relayed && self.kills_at_calls());
        self.report.add(&at(Point::Before).name(), line);
        if !before.is_faulted {
            return Ok(());
        }
        let after = self.report_on(&at(Point::After)).await?;

        let calls = |trace: &Trace| {
            trace.first_calls().filter(|call| self.clean.calls.is_usual(call)).count()
        };
        self.clean.step = StepFacts {
            outside: counts::excess(&before.moved, &self.clean.moved),
            is_counted: before.at_crash != after.at_crash,
            is_relayed: is_key_relayed || calls(&after) > calls(&before),
        };
        if step.is_call() && !self.clean.step.is_relayed && !self.rig.providers.ports.is_empty() {
            self.report.leave_untested(gaps::unrelayed_step(&step.name));
        }
        // The work of a step with a final error never returns.
        if step.state == "failed" {
            return Ok(());
        }

        let (mut line, _) = self.check(&at(Point::Inside)).await?;
        if !self.clean.step.is_counted && !self.clean.is_refused() {
            line = uncounted(line, "step", &format!("\"{}\"", step.name));
        }
        self.report.add(&at(Point::Inside).name(), line);
        self.report_on(&at(Point::Error)).await?;

        // A relay makes its calls fail in more ways, and only a count shows a call that was lost.
        let facts = &self.clean.step;
        if step.kind == "call" && facts.is_counted && !facts.is_relayed {
            self.cut_call(step).await?;
        }
        Ok(())
    }

    /// An error in place of the work cannot show whether the work itself swallows errors.
    async fn cut_call(&mut self, step: &Step) -> Result<(), CliError> {
        let scenario = Scenario::Interrupt(Point::Cut, step.clone());
        let (line, trace) = self.check(&scenario).await?;
        if trace.is_faulted {
            self.report.add(&scenario.name(), line);
        } else {
            // Libraries before 0.7.0 ignore this interruption.
            self.report.leave_untested(gaps::uncut_step(&step.name));
        }
        Ok(())
    }

    async fn disturb_calls(&mut self) -> Result<(), CliError> {
        let targets = self.clean.calls.targets.clone();
        if self.rig.providers.ports.is_empty() {
            self.report.leave_untested(gaps::providers());
        }
        for port in &self.rig.providers.ports {
            if targets.iter().all(|target| target.endpoint.port != *port) {
                let line = Line::new(Verdict::Unchecked).detail("a clean request does not call it");
                let line = line.leaving(gaps::unused_provider(*port)).failing_if_strict();
                self.report.add(&format!("provider {port}"), line);
            }
        }
        for target in targets {
            self.disturb(&target).await?;
        }
        Ok(())
    }

    async fn disturb(&mut self, target: &Target) -> Result<(), CliError> {
        let at = |fault| Scenario::Call(fault, target.clone());
        if self.rig.args.run.is_some() {
            let before = self.report_on(&at(CallFault::KillBefore)).await?;
            let (mut line, after) = self.check(&at(CallFault::KillAfter)).await?;
            // A queue may have made up for the call by the time that the counts were read.
            let is_uncounted = before.at_crash == after.at_crash && after.first().status == 0;
            if is_uncounted && !target.endpoint.method.is_safe() && !self.clean.is_refused() {
                line = uncounted(line, "call", &target.name);
            }
            self.report.add(&at(CallFault::KillAfter).name(), line);
        }
        self.refuse_call(target).await?;
        for fault in [CallFault::GatewayTimeout, CallFault::NoReply] {
            if self.report_on(&at(fault)).await?.outwaited_fault {
                let gap = gaps::timeout(&target.name, self.rig.args.withholding());
                self.report.leave_untested(gap);
            }
        }
        Ok(())
    }

    /// Answers a call with each status that would release the key if the handler passed it on.
    async fn refuse_call(&mut self, target: &Target) -> Result<(), CliError> {
        let at = |fault| Scenario::Call(fault, target.clone());
        let unavailable = self.report_on(&at(CallFault::Unavailable)).await?;
        if !unavailable.is_faulted || self.clean.is_refused() {
            return Ok(());
        }

        // Before its first effect, a handler may pass any of them on.
        let follows_effect = counts::has_effect(&unavailable.at_crash, &self.clean.moved)
            || self.clean.calls.refunds(&unavailable.calls) > 0;
        if follows_effect {
            for status in DENIALS {
                self.report_on(&at(CallFault::Denied(status))).await?;
            }
        }
        // Of these statuses, only a 503 can also follow the provider's own work.
        let first = unavailable.first();
        if first.status == 503 && first.is_finished() && !target.endpoint.method.is_safe() {
            self.report_on(&at(CallFault::UnavailableAfter)).await?;
        }
        Ok(())
    }

    /// Kills by the clock reach what no relay sees, such as the time between two commits.
    async fn kill_handler(&mut self) -> Result<(), CliError> {
        let duration = self.clean.duration;
        let during = |percent| Kill::During { percent, delay: duration * percent / 100 };
        for kill in [during(25), during(50), during(75), Kill::BeforeResponse, Kill::AfterResponse]
        {
            self.report_on(&Scenario::Kill(kill)).await?;
        }
        Ok(())
    }
}

/// Right counts prove nothing about a step or a call that moves none of them.
fn uncounted(mut line: Line, kind: &str, name: &str) -> Line {
    if line.verdict == Verdict::Once && line.advice.is_none() {
        line = line.detail(format!("no count moves in this {kind}")).advise(advice::UNCOUNTED);
        line.verdict = Verdict::Unchecked;
    }
    line.leaving(gaps::uncounted(name))
}
