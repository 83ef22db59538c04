//! One attempt at one record: read it, look up its request and submit the verdict.

use std::time::{Duration, Instant};

use cluster::SubmitError;
use cluster::features::{KEPT_HITS, UNIQUE_REFERENCES};
use metrics::counter;
use protocol::annex::{self, LookupResult};
use protocol::command::Verdict;
use protocol::execution::LISTEN_FOR;
use protocol::lineage::Handover;
use protocol::naming::Qualifier;
use protocol::reconcile::{Finding, Reconciliation, ReleasePolicy};
use protocol::record::Generation;
use protocol::{Command, Outcome, Record, RecordName, ShardPosition, Timestamp, anonymous_holder};

use super::client::LookupClient;
use super::lookup::Lookup;
use super::targets::Target;
use super::values::Values;
use crate::audit::{Ending, Entry};
use crate::net::offload;
use crate::schemes::ClusterPolicy;
use crate::schemes::LookupReach;
use crate::store::Store;
use crate::telemetry::metrics::reconciler::{LOOKUPS, RESOLUTIONS};

/// The author of the reconciler's entries in a record's history and the audit log.
const AUTHOR: &str = "oncegate:reconciler";

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

const OTHER_CALLERS: &str =
    "the lookup could find the request of another caller of the lost cluster";

const OTHER_REQUEST: &str =
    "the API has an outcome with this request's values, but it may be that of another request";

const EARLIER_HIT: &str = "not found, but an earlier lookup has found an outcome for this request";

/// A bug that test builds can enable, and that the fault tests must detect.
const INJECTED_BUG: &str = "LookupErrorIsNotFound";

/// Reconciles the records of one operation.
pub(super) struct Worker<'a> {
    pub(super) backend: &'a Store,
    pub(super) client: &'a LookupClient,
    pub(super) target: &'a Target,
    pub(super) policy: &'a ClusterPolicy,
}

/// What a lookup did to its record.
pub(crate) struct Conclusion {
    /// The verdict, or else the name of a [`LookupResult`].
    pub(crate) result: &'static str,
    pub(crate) error: Option<String>,
}

/// What one lookup showed.
struct Report {
    finding: Finding,
    /// How the record shows it, unless it leads to a verdict.
    result: LookupResult,
    status: Option<u16>,
    is_hit: bool,
    /// See [`Lookup::answer`].
    answer: Vec<u8>,
    /// For the log, so it contains nothing from the request or the response body.
    error: Option<String>,
}

impl Report {
    /// Counts a lookup that was sent, or could not be.
    fn new(finding: Result<Finding, String>, status: Option<u16>) -> Self {
        let unclear = || "the response shows neither an outcome nor its absence".to_owned();
        let (label, finding, result, error) = match finding {
            Ok(found @ Finding::Found(_)) => ("found", found, LookupResult::Declined, None),
            Ok(Finding::NotFound) => ("not_found", Finding::NotFound, LookupResult::NotFound, None),
            Ok(finding @ Finding::Ambiguous) => {
                ("ambiguous", finding, LookupResult::Ambiguous, Some(OTHER_REQUEST.to_owned()))
            }
            Ok(finding) => ("inconclusive", finding, LookupResult::Inconclusive, Some(unclear())),
            Err(_) if cluster::failpoint::is_armed(INJECTED_BUG) => {
                ("error", Finding::NotFound, LookupResult::NotFound, None)
            }
            Err(error) => ("error", Finding::Inconclusive, LookupResult::Error, Some(error)),
        };
        counter!(LOOKUPS, "result" => label).increment(1);
        Self { finding, result, status, is_hit: false, answer: Vec::new(), error }
    }
}

impl Worker<'_> {
    /// Errors are for the log.
    pub(super) async fn reconcile(
        &self,
        name: &RecordName,
        progress: &mut Reconciliation,
    ) -> Result<(), String> {
        let read = self.backend.read(name, Instant::now() + SUBMIT_TIMEOUT).await;
        let read = read.map_err(|error| format!("cannot read the record: {error}"))?;
        let Some(record @ Record::Live(generation)) = &read.record else { return Ok(()) };
        let now = read.basis.time;
        // A late report may have shown an open journal since the scan.
        if !progress.may_look_up(generation, now)
            || !super::allows_lookup(record, self.target.settings.max_age, now)
        {
            return Ok(());
        }
        if generation.trail().is_some_and(|trail| trail.may_be_pending) {
            // An operator's lookup may have seen that, in another process.
            progress.restart_confirmations();
        }
        let conclusion = self.conclude(name, generation, read.basis, Some(progress)).await?;
        conclusion.and_then(|it| it.error).map_or(Ok(()), Err)
    }

    /// Looks up a generation that was read at `read`, and resolves it or notes why not. An
    /// operator's lookup has no `progress`. Returns `None` if someone else has decided the record.
    pub(super) async fn conclude(
        &self,
        name: &RecordName,
        generation: &Generation,
        read: ShardPosition,
        progress: Option<&mut Reconciliation>,
    ) -> Result<Option<Conclusion>, String> {
        let planned = generation.trail().and_then(|it| it.lookup).filter(|_| progress.is_none());
        let mut unscheduled = Reconciliation::new(generation);
        let progress = progress.unwrap_or(&mut unscheduled);
        let values = match self.target.precedent.filter(|_| generation.is_held()) {
            None if generation.is_held() => return Err("the backup's policy is not loaded".into()),
            Some((LookupReach::MayMistake, _)) => Err(OTHER_CALLERS.to_owned()),
            _ => Values::of(self.policy, self.target, name, generation),
        };
        let values = values.and_then(|values| values.require_all(self.target));
        let doubt = values.as_ref().ok().and_then(|values| values.doubt.clone());
        let release = match (progress.spans_restore(read.epoch), &values) {
            _ if doubt.is_some() => None,
            _ if !self.is_remembered(generation, read.time) => None,
            // The API may know a request only by its last step.
            _ if generation.may_have_steps() => None,
            (false, _) => self.target.settings.release,
            (true, Ok(values)) if values.spans_generations => {
                self.release_after_restore(name, generation)
            }
            (true, _) => None,
        };
        let release = release.map(|release| self.allow_for_lost_gateway(release, generation));
        let Report { finding, result, status, is_hit, answer, error } = self.look_up(values).await;
        // A record from before feature version 23 shows a hit only as its latest result.
        let latest = generation.trail().and_then(|trail| Some(trail.lookup?.result));
        if is_hit || generation.has_hit() || latest == Some(LookupResult::Ambiguous) {
            progress.note_hit();
        }
        let release = release.filter(|_| !progress.has_hit());
        let doubt = doubt.or_else(|| progress.has_hit().then(|| EARLIER_HIT.to_owned()));
        let error = error.or(doubt.filter(|_| finding == Finding::NotFound));
        if let Some(verdict) = progress.observe_any_generation(read, finding, release) {
            let resolved = self.resolve(name, generation, verdict).await;
            if resolved.is_err() && is_hit {
                // The next leader must not take a later miss for the whole truth.
                let next_at = Some(progress.due_at());
                let lookup = annex::Lookup::new(read.time, LookupResult::Error, status, next_at);
                self.note(name, generation, lookup, true, answer).await.ok();
            }
            return resolved;
        }
        // A later lookup may still find a request that is running.
        let is_drained = read.time >= generation.drained_at();
        let result = match result {
            LookupResult::Ambiguous if !is_drained || !self.backend.supports(UNIQUE_REFERENCES) => {
                LookupResult::Inconclusive
            }
            LookupResult::NotFound if is_drained && release.is_none() => LookupResult::Unproven,
            result => result,
        };
        // Every new request is held, so hopeless ones must not use up the rate.
        let gives_up = generation.is_held() && result.needs_operator();
        let next_at = Some(progress.due_at()).filter(|at| self.is_young(generation, *at));
        let next_at = planned.map_or(next_at.filter(|_| !gives_up), |it| it.next_at);
        let lookup = annex::Lookup::new(read.time, result, status, next_at);
        if let Err(error) = self.note(name, generation, lookup, progress.has_hit(), answer).await {
            tracing::debug!(%error, "cannot add a lookup to its record");
        }
        Ok(Some(Conclusion { result: result.name(), error }))
    }

    /// Delays the release of a request whose gateway would have waited for a late response.
    fn allow_for_lost_gateway(
        &self,
        release: ReleasePolicy,
        generation: &Generation,
    ) -> ReleasePolicy {
        // Middleware and workers name their attempts. Their handler ends with their process.
        let is_gateway = generation.holder == Some(anonymous_holder(generation.token));
        if self.target.listens && is_gateway {
            release.for_listening_holder(generation, LISTEN_FOR)
        } else {
            release
        }
    }

    /// Whether the API must still remember a request that was read at shard time `at`.
    fn is_remembered(&self, generation: &Generation, at: Timestamp) -> bool {
        // The API has also aged while cluster time stood still. If that step has been accepted
        // since the read, it still counts as lag here.
        let clock = self.backend.cluster_time();
        let age = generation.age(at, clock.latest().since(at));

        // A step back hides up to its own length of an earlier request's age.
        let began = generation.first_granted_at;
        let predates_step = began <= clock.set_at || began > generation.granted_at;
        let age = if predates_step { age.plus(clock.set_back()) } else { age };
        age <= self.target.settings.max_age
    }

    /// Whether the request is still looked up at shard time `at`.
    fn is_young(&self, generation: &Generation, at: Timestamp) -> bool {
        at.since(generation.first_granted_at) <= self.target.settings.max_age
    }

    /// When a miss releases a request that the lost cluster may have sent; `None` if it never does.
    fn release_after_restore(
        &self,
        name: &RecordName,
        generation: &Generation,
    ) -> Option<ReleasePolicy> {
        let (release, (reach, drain)) = self.target.settings.release.zip(self.target.precedent)?;
        // The lost cluster may have sent the request of a previous key scheme under the active one
        // too.
        let stored = generation.operation.clone().or_else(|| name.parts()?.0.operation)?;
        let origin = self.policy.origin_of(&stored, generation.named_at());
        let (own, active) = (origin.of_record(&stored), self.policy.of_stored(&stored));
        let has_same_key = std::ptr::eq(origin, self.policy)
            || (own.settings.forwards_key_like(active.settings) && !own.settings.is_key_scoped());
        (reach == LookupReach::Complete && (has_same_key || !self.target.rule.selects_key()))
            .then(|| ReleasePolicy { after: release.after.max(drain), ..release })
    }

    async fn look_up(&self, values: Result<Values, String>) -> Report {
        let lookup = match values {
            Ok(values) => Lookup { target: self.target.clone(), values },
            Err(why) => {
                return Report { result: LookupResult::Skipped, ..Report::new(Err(why), None) };
            }
        };
        let response = match self.client.send(lookup.clone()).await {
            Ok(response) => response,
            Err(error) => return Report::new(Err(error), None),
        };
        let status = Some(response.status().as_u16());
        offload::run(response.body().len(), move || Report {
            is_hit: lookup.is_hit(&response),
            answer: lookup.answer(&response),
            ..Report::new(lookup.interpret(&response), status)
        })
        .await
    }

    /// Adds a lookup to the record. If that is lost, the next one is added.
    async fn note(
        &self,
        name: &RecordName,
        generation: &Generation,
        lookup: annex::Lookup,
        has_hit: bool,
        answer: Vec<u8>,
    ) -> Result<(), SubmitError> {
        let (fence, deadline) = (generation.fence, Instant::now() + SUBMIT_TIMEOUT);
        let backend = self.backend.qualified(match has_hit && self.backend.supports(KEPT_HITS) {
            true => Qualifier::Hit { fence, lookup },
            false => Qualifier::LookedUp { fence, lookup },
        });
        backend.submit(Command::Expire { name: name.clone() }, deadline).await?;
        if answer != generation.lookup_answer() {
            let command = Command::NoteAnswer { name: name.clone(), fence, answer };
            self.backend.submit(command, deadline).await?;
        }
        Ok(())
    }

    /// Submits the verdict once. If it is lost, the next attempt reads the record again.
    async fn resolve(
        &self,
        name: &RecordName,
        generation: &Generation,
        verdict: Verdict,
    ) -> Result<Option<Conclusion>, String> {
        let fence = generation.fence;
        let (word, reason) = match (&verdict, self.target.settings.release) {
            (Verdict::Released(_), _) if generation.is_held() => {
                ("released", "not found by a lookup after the restore".to_owned())
            }
            (Verdict::Released(_), Some(release)) => {
                ("released", format!("not found in {} consecutive lookups", release.confirmations))
            }
            _ => ("completed", "found by a lookup".to_owned()),
        };
        // Every new request of a quarantine is released, which would flood the audit log.
        let is_routine = generation.is_held() && matches!(verdict, Verdict::Released(_));
        let client = self.backend.client().filter(|_| !is_routine);
        let entry = Entry::new("record.resolve", AUTHOR, Some(&reason));
        let entry = entry.record(client, name, &self.target.operation).detail("verdict", word);
        let entry = entry.detail("fence", fence.as_number()).begin(client).await;
        let entry = entry.map_err(|error| error.to_string())?;
        let command = Command::Resolve {
            name: name.clone(),
            fence,
            verdict,
            by: AUTHOR.to_owned(),
            reason: reason.clone(),
            force: false,
            handover: Handover::SameKey,
        };
        let output = self.backend.submit(command, Instant::now() + SUBMIT_TIMEOUT).await;
        entry.finish_later(match output.as_ref().map(|output| &output.outcome) {
            Ok(Outcome::Resolved { .. }) => Ending::SUCCEEDED,
            Ok(_) => Ending::failed("the record has changed"),
            Err(error) => Ending::of_error(error),
        });
        let output = output.map_err(|error| format!("verdict {word} is unconfirmed: {error}"))?;
        // Any other outcome means that the holder or an operator decided first.
        let is_resolved = matches!(output.outcome, Outcome::Resolved { .. });
        if is_resolved {
            counter!(RESOLUTIONS, "verdict" => word).increment(1);
        }
        if is_resolved && !is_routine {
            tracing::info!(
                by = AUTHOR,
                log_id = name.log_id(),
                tenant = name.tenant(),
                operation = self.target.operation,
                fence = fence.as_number(),
                verdict = word,
                reason,
                "record resolved"
            );
        }
        Ok(is_resolved.then_some(Conclusion { result: word, error: None }))
    }
}
