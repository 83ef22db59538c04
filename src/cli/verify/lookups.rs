//! Tests a reconciler's lookup, and skips the minutes for which it waits before a release.

use std::time::{Duration, Instant};

use protocol::command::Verdict as Resolution;
use protocol::lineage::Handover;
use protocol::reconcile::Finding;
use protocol::record::{Generation, State};
use protocol::{Command, RecordName, ReleaseEvidence};
use tokio::time::sleep;

use super::advice;
use super::report::{Line, Verdict};
use super::rig::{RETRY_PAUSE, Rig, Run};
use super::trace::{Attempt, Trace};
use crate::cli::CliError;
use crate::recovery::reconciler::try_lookup;

/// See [`try_lookup`].
type Lookup = Result<Result<Finding, String>, String>;

impl Rig<'_> {
    /// Looks one request up before and after it runs. The API has other requests by then, which
    /// the lookup must not take for this one.
    pub(super) async fn test_lookup(&mut self) -> Result<(Run, [Line; 2]), CliError> {
        let (mut run, exchange) = self.begin(self.gateway.address).await?;
        let record = self.record().await?;
        let before = match self.look_up(&record, Duration::ZERO).await {
            Ok(Ok(Finding::NotFound)) => Line::new(Verdict::Once).detail("not found"),
            Ok(Ok(Finding::Found(_) | Finding::Ambiguous)) => {
                Line::new(Verdict::Lost).detail("found").fail(advice::LOOKUP_FINDS_OTHERS)
            }
            Ok(other) => undecided(other).advise(advice::LOOKUP_PROVES_NO_MISS),
            Err(error) => unsent(error),
        };
        let response = self.forward(&mut run, &exchange.request, "").await?;
        exchange.respond(response);
        self.finish(&mut run).await?;
        let finished = Instant::now();
        let lookup = self.look_up(&record, self.counts.timeout()).await;
        self.lookup_lag = matches!(&lookup, Ok(it) if is_hit(it)).then(|| finished.elapsed());
        let after = match lookup {
            Ok(Ok(Finding::Found(_))) => Line::new(Verdict::Once).detail("found"),
            Ok(Ok(Finding::Ambiguous)) => Line::new(Verdict::Waits)
                .detail("found, but it could be another request")
                .advise(advice::LOOKUP_IS_AMBIGUOUS),
            Ok(Ok(Finding::NotFound))
                if self.releases() && self.template.settings.resume().is_none() =>
            {
                let line = Line::new(Verdict::Twice).detail("not found, which releases the key");
                line.fail(advice::LOOKUP_MISSES)
            }
            Ok(Ok(Finding::NotFound)) => {
                Line::new(Verdict::Waits).detail("not found").fail(advice::LOOKUP_MISSES)
            }
            Ok(other) => undecided(other).fail(advice::LOOKUP_MISSES),
            Err(error) => unsent(error),
        };
        Ok((run, [before, after]))
    }

    /// Whether the reconciler would leave the newest request to an operator.
    pub(super) async fn needs_operator(&self, trace: &mut Trace) -> Result<bool, CliError> {
        let record = self.record().await?;
        if !matches!(record.1.state, State::Indeterminate { .. }) {
            return Ok(false);
        }
        let wait = match self.lookup_lag.filter(|_| !trace.attempts.is_empty()) {
            None => Duration::ZERO,
            Some(_) if trace.attempts.iter().any(Attempt::has_outcome) => self.counts.timeout(),
            // An attempt that stopped halfway may have left nothing to find.
            Some(lag) => self.args.settle.unwrap_or(lag * 2),
        };
        let verdict = match self.look_up(&record, wait).await {
            Ok(Ok(Finding::Found(response))) if !trace.is_found => {
                trace.is_found = true;
                Resolution::Completed(response)
            }
            Ok(Ok(Finding::NotFound)) if self.releases() && !trace.is_released => {
                trace.is_released = true;
                Resolution::Released(ReleaseEvidence::Lookup)
            }
            _ => return Ok(true),
        };
        let command = Command::Resolve {
            name: record.0,
            fence: record.1.fence,
            verdict,
            by: "oncegate:verify".to_owned(),
            reason: "decided by a lookup".to_owned(),
            force: true,
            handover: Handover::SameKey,
        };
        self.submit(command).await.map(|()| false)
    }

    /// The line of a payment whose lookup may be blind to a charge, if no scenario can show that.
    pub(super) fn untested_charge(&self) -> Option<Line> {
        let settings = &self.template.settings;
        let relies_on_lookup = settings.money && self.releases() && settings.resume().is_none();
        if !relies_on_lookup || !self.providers.ports.is_empty() {
            return None;
        }
        let line = Line::new(Verdict::Unchecked).detail("needs --provider");
        // A route that only moves money within its database has no provider, but it has a count.
        Some(match self.args.counts.is_empty() {
            true => line.fail(advice::LOOKUP_MAY_MISS_CHARGE),
            false => line.advise(advice::LOOKUP_MAY_MISS_CHARGE),
        })
    }

    fn releases(&self) -> bool {
        self.template.settings.reconcile.as_ref().is_some_and(|it| it.release.is_some())
    }

    /// Gives an index that lags up to `wait` to show the request.
    async fn look_up(
        &self,
        (name, generation): &(RecordName, Generation),
        wait: Duration,
    ) -> Lookup {
        let cluster = &self.cluster;
        let deadline = Instant::now() + wait;
        loop {
            let settings = &cluster.context.runtime.reconciler;
            let finding = try_lookup(&cluster.policy, settings, name, generation).await?;
            if is_hit(&finding) || Instant::now() >= deadline {
                return Ok(finding);
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn is_hit(finding: &Result<Finding, String>) -> bool {
    matches!(finding, Ok(Finding::Found(_) | Finding::Ambiguous))
}

fn undecided(finding: Result<Finding, String>) -> Line {
    let neither = || "the answer matches neither \"found\" nor \"not_found\"".to_owned();
    Line::new(Verdict::Waits).detail(finding.err().unwrap_or_else(neither))
}

fn unsent(error: String) -> Line {
    Line::new(Verdict::Unchecked).detail(error).fail(advice::LOOKUP_UNSENT)
}
