//! The client, the gateway and the operator, and what has really happened to each request.

use std::collections::{BTreeMap, BTreeSet};

use protocol::cause::Cause;
use protocol::command::{Grant, Verdict};
use protocol::journal::{Expectation, Marker, Progress};
use protocol::lease::FORGET_WAIT;
use protocol::lineage::Handover;
use protocol::naming::NameStatus;
use protocol::response::StoredBody;
use protocol::{
    Command, Fence, Millis, Outcome, Record, ReleaseEvidence, StoredResponse, Timestamp,
};

use crate::cluster::{Cluster, DATABASE, RETENTION, declared, name};
use crate::config::{Config, Event, Rule};
use crate::handler::{
    Application, Environment, Handler, Key, LATE_REJECTION, Move, Phase, Row, State,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct World {
    cluster: Cluster,
    /// How far the application's clock is ahead of cluster time.
    lag: Millis,
    backup: Option<[Option<Record>; 2]>,
    is_renamed_since_backup: bool,
    application: Application,
    attempts: Vec<Attempt>,
    past: BTreeSet<Event>,
    pub(crate) requests: [Request; 2],
    /// The request that the client sends. It moves on once the key is rightly free again.
    current: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    pub(crate) effects: [u8; 3],
    pub(crate) has_succeeded: bool,
    pub(crate) is_rejected: bool,
    /// The effects at a rejection that followed them, until the client retries.
    pub(crate) effects_at_rejection: Option<[u8; 3]>,
    is_finished: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Attempt {
    request: usize,
    place: usize,
    grant: Grant,
    /// `None` once it has responded.
    handler: Option<Handler>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Retry,
    /// The gateway of this attempt sends its request again.
    Resend(usize),
    Handle(usize, Move),
    /// The gateway receives a response. The policy either stores or releases a rejection.
    Respond {
        attempt: usize,
        stores: bool,
    },
    Happen(Event),
}

impl World {
    pub(crate) fn steps(&self, config: &Config) -> Vec<Step> {
        let events = config.events.iter().filter(|it| !self.past.contains(it));
        let mut steps = Vec::from_iter(events.copied().map(Step::Happen));
        if self.attempts.len() < config.attempts {
            steps.push(Step::Retry);
            steps.extend((0..self.attempts.len()).map(Step::Resend));
        }
        for Handler { id, phase, .. } in self.handlers() {
            let (attempt, errors) = (*id, [Move::Reject, Move::Raise, Move::RaiseUnsent]);
            if let Phase::Responding(status, _) = phase {
                steps.push(Step::Respond { attempt, stores: *status != LATE_REJECTION });
                steps.extend(
                    (status / 100 == 4).then_some(Step::Respond { attempt, stores: false }),
                );
            } else {
                let moves = errors.into_iter().filter(|_| config.has_errors).chain([Move::Proceed]);
                let moves = moves.chain(config.moves.iter().copied());
                steps.extend(moves.map(|how| Step::Handle(attempt, how)));
            }
        }
        steps
    }

    /// Takes a step; `None` if it is not possible.
    pub(crate) fn take(&mut self, config: &Config, step: Step) -> Option<()> {
        match step {
            Step::Retry => self.send(config, self.current, self.place(config), None),
            Step::Resend(attempt) => {
                let Attempt { request, place, grant, .. } = self.attempts[attempt];
                // A gateway resends only after an attempt without an outcome.
                self.attempts[attempt].handler.as_ref()?;
                let resends = config.has(Rule::ResendNamesGrant).then_some(grant.fence);
                self.send(config, request, place, resends)
            }
            Step::Handle(attempt, how) => {
                // A provider's final error also holds for the calls that are on their way to it.
                let calling =
                    self.handlers().filter(|it| matches!(it.phase, Phase::Calling(..))).count();
                (how != Move::Decline || calling <= 1).then_some(())?;
                let Attempt { request, handler, .. } = &mut self.attempts[attempt];
                let (request, handler) = (&mut self.requests[*request], handler.as_mut()?);
                let (application, effects) = (&mut self.application, &mut request.effects);
                let now = self.cluster.now.plus(self.lag);
                handler.advance(&mut Environment { config, now, application, effects }, how)?;
                request.is_finished |=
                    matches!(handler.phase, Phase::Responding(_, Some(Marker::Complete)));
                Some(())
            }
            Step::Respond { attempt, stores } => self.respond(config, attempt, stores),
            Step::Happen(event) => {
                self.past.insert(event);
                self.happen(config, event)
            }
        }
    }

    /// Whether a request has succeeded, although the run's events and attempts have all happened.
    pub(crate) fn has_recovered(&self, config: &Config) -> bool {
        config.events.iter().all(|it| self.past.contains(it) || *it == Event::Cancel)
            && self.attempts.len() == config.attempts
            && self.requests.iter().any(|it| it.has_succeeded)
    }

    fn handlers(&self) -> impl Iterator<Item = &Handler> {
        self.attempts.iter().filter_map(|it| it.handler.as_ref())
    }

    /// The place of the record that decides the key.
    fn place(&self, config: &Config) -> usize {
        let status = NameStatus::of(self.cluster.records[0].as_ref(), Fence::new(0, 0));
        let is_found = status.generation.is_some()
            && (config.has(Rule::ReleasedIsFound) || self.cluster.generation(0).is_some());
        let has_moved = self.past.contains(&Event::Rename) || self.past.contains(&Event::Reshard);
        usize::from(has_moved && !is_found)
    }

    fn send(
        &mut self,
        config: &Config,
        request: usize,
        place: usize,
        resends: Option<Fence>,
    ) -> Option<()> {
        self.requests.get(request)?;
        let keeps_journal =
            !config.events.contains(&Event::AddJournal) || self.past.contains(&Event::AddJournal);
        let is_same_name = self.past.contains(&Event::Reshard) && config.has(Rule::KeyWithoutHome);
        let mut claim = declared(if is_same_name { 0 } else { place });
        (claim.resends, claim.limits_crashes) = (resends, true);
        claim.clock_lag = Some(self.lag);
        claim.is_suspended = !keeps_journal && config.has(Rule::Guard);
        claim.spans_restore =
            !(self.is_renamed_since_backup && config.has(Rule::RenamedIsQuarantined));
        if self.cluster.has_ended_quarantine
            && (config.has(Rule::RestoredUntilFinished) || self.cluster.records[place].is_none())
        {
            claim.restored_until = Timestamp::MAX;
        }
        let (id, digest) = (self.attempts.len(), u8::from(config.changes_request && request > 0));
        let (grant, header) = self.cluster.claim(place, id, digest, Some(claim))?;
        let mut header = *header.expect("a journal");
        if !config.has(Rule::ExpiryFixed) {
            header.added_retention = self.lag;
        }
        if !config.has(Rule::OneRequest) {
            header.since = header.since.plus(Millis::new(id as u64));
        }
        header.is_continued = header.may_have_begun()
            && config.has(Rule::Marker)
            && (config.has(Rule::MarkerWhenRestored) || !header.is_restored);
        self.requests[request].effects_at_rejection = None;
        let is_old_client =
            self.past.contains(&Event::RollBack) && !self.past.contains(&Event::RollForward);
        let has_own_key = self.past.contains(&Event::ChangeKey) && !is_old_client;
        let handler = Handler {
            detached: None,
            key: if has_own_key { Key::Own } else { Key::Derived },
            is_old_client,
            is_refunding: false,
            id,
            header,
            phase: Phase::Sent,
            is_deployed: self.past.contains(&Event::Deploy),
            keeps_journal,
            began: Timestamp::ZERO,
            unvisited: BTreeMap::new(),
        };
        self.attempts.push(Attempt { request, place, grant, handler: Some(handler) });
        Some(())
    }

    fn respond(&mut self, config: &Config, attempt: usize, stores: bool) -> Option<()> {
        let Handler { phase, header, is_old_client, .. } = self.attempts[attempt].handler.take()?;
        let Phase::Responding(status, marker) = phase else { return None };
        let Attempt { request, place, grant, .. } = self.attempts[attempt];
        let name = name(place);
        let keeps_journal =
            status == LATE_REJECTION && !is_old_client && config.has(Rule::KeptAfterEffects);
        let expected = Expectation { is_continued: header.is_continued, ..header.expectation() };
        let marker = marker.map(|marker| format!("{marker}; database=\"{DATABASE}\""));
        let command = match expected.read(status, marker.as_deref(), None) {
            progress if progress.is_outcome() && stores => {
                Command::Complete { name, grant, response: response(status) }
            }
            Progress::Marked(marker) => Command::Report {
                name,
                grant,
                marker,
                keeps_journal,
                steps: None,
                starts_over: false,
            },
            progress if progress.is_outcome() => {
                Command::Release { name, grant, evidence: ReleaseEvidence::NotSent }
            }
            _ => Command::Unknown { name, grant, cause: Cause::Reported },
        };
        let outcome = self.cluster.apply(&command);
        if status == LATE_REJECTION && outcome == Outcome::Released {
            self.requests[request].effects_at_rejection = Some(self.requests[request].effects);
        } else if matches!(outcome, Outcome::Completed | Outcome::Released) {
            let decided = &mut self.requests[request];
            decided.has_succeeded |= status == 201;
            decided.is_rejected |= status != 201;
            decided.is_finished = true;
            // A restore can lose a rejection that no journal has, and the client does not retry it.
            if outcome == Outcome::Released || (status == 403 && config.changes_request) {
                self.current = self.current.max(request + 1);
            }
        }
        Some(())
    }

    fn happen(&mut self, config: &Config, event: Event) -> Option<()> {
        let (place, now) = (self.place(config), self.cluster.now.plus(self.lag));
        match event {
            Event::Deploy | Event::ChangeKey | Event::AddJournal => {}
            Event::RollBack | Event::RollForward => {}
            Event::Age => self.age(place)?,
            Event::Outage => {
                self.expire_provider_keys()?;
                self.lag = RETENTION.times(2);
            }
            Event::AcceptClock => {
                // The shard's clock keeps outcomes across a step, and this model has no such clock.
                (self.lag > Millis::ZERO && !self.requests[0].has_succeeded).then_some(())?;
                self.cluster.wait(std::mem::take(&mut self.lag));
            }
            Event::Prune => self.application.journals.retain(|_, row| {
                (row.state == State::Open && config.has(Rule::UnfinishedKept))
                    || (now <= row.expires_at && config.has(Rule::FinishedKept))
            }),
            Event::Forget => {
                let fence = self.cluster.generation(place)?.fence;
                let outcome = self.cluster.apply(&Command::Forget { name: name(place), fence });
                matches!(outcome, Outcome::Forgotten { .. }).then_some(())?;
                self.cluster.wait(FORGET_WAIT);
                self.current += 1;
            }
            Event::Release => {
                // A release after that retry is the operator's decision to run every step again.
                (!self.past.contains(&Event::RetryWithoutResume)).then_some(())?;
                self.resolve(place, Verdict::Released(ReleaseEvidence::Operator))?;
                self.cluster.wait(Millis::new(2));
                self.cluster.records[place].take_if(|_| !config.has(Rule::KeptAfterRelease));
            }
            Event::RetryWithoutResume => {
                let request = self.requests.get_mut(self.current)?;
                self.attempts.first()?;
                if self.cluster.claim(place, config.attempts, 0, None).is_some() {
                    request.effects.iter_mut().for_each(|count| *count += 1);
                }
            }
            Event::Correct => self.correct(config, place)?,
            Event::Cancel => self.cancel(config, place)?,
            Event::Backup => self.backup = Some(self.cluster.records.clone()),
            Event::Restore => self.cluster.restore(self.backup.take()?),
            Event::Lose => {
                self.cluster.restore([None, None]);
                self.cluster.has_ended_quarantine = true;
            }
            Event::NotSent => {
                let attempt = self.attempts.last_mut()?;
                attempt.handler.take_if(|it| matches!(it.phase, Phase::Sent))?;
                let (name, grant) = (name(attempt.place), attempt.grant);
                self.cluster.apply(&Command::Release {
                    name,
                    grant,
                    evidence: ReleaseEvidence::NotSent,
                });
            }
            Event::Crashing => {
                let (name, grant) = (name(place), self.attempts.last()?.grant);
                self.cluster.apply(&Command::Unknown { name, grant, cause: Cause::Crashing });
            }
            Event::RespondEarly => {
                let phase = &self.attempts.first()?.handler.as_ref()?.phase;
                // A handler that swallows a step's error sends a success in the place of its 500.
                let Phase::Responding(201 | 500, marker) = phase else { return None };
                let is_allowed =
                    marker.clone().is_some_and(|it| Progress::marked(201, it).can_be_rebuilt());
                (is_allowed || !config.has(Rule::EarlyOnlyComplete)).then_some(())?;
                self.requests[0].has_succeeded = true;
            }
            Event::Rename => self.is_renamed_since_backup = self.past.contains(&Event::Backup),
            Event::Reshard => self.cluster.wait(Millis::new(2)),
        }
        Some(())
    }

    fn expire_provider_keys(&mut self) -> Option<()> {
        // No rule can stop a call that is on its way for as long as the provider keeps keys.
        self.handlers().all(|it| !matches!(it.phase, Phase::Calling(..))).then_some(())?;
        self.application.provider.clear();
        Some(())
    }

    fn age(&mut self, place: usize) -> Option<()> {
        self.expire_provider_keys()?;
        self.cluster.wait(RETENTION.times(2));
        if self.cluster.generation(place).is_none() {
            let is_finished = self.requests.get(self.current)?.is_finished;
            // Nor does one cover an attempt that outlives its released record and then finishes.
            if !is_finished {
                self.attempts.iter_mut().for_each(|it| it.handler = None);
            }
            self.current += usize::from(is_finished);
        }
        Some(())
    }

    fn correct(&mut self, config: &Config, place: usize) -> Option<()> {
        let (fence, response) = (self.cluster.generation(place)?.fence, response(201));
        let (by, reason) = (String::new(), String::new());
        let correct = Command::Correct { name: name(place), fence, response, by, reason };
        let Outcome::Resolved { fence: next } = self.cluster.apply(&correct) else { return None };
        let fence = if config.has(Rule::CorrectionTakesFence) { fence } else { next };
        self.cluster.apply(&Command::Forget { name: name(place), fence });
        self.cluster.wait(FORGET_WAIT);
        Some(())
    }

    fn cancel(&mut self, config: &Config, place: usize) -> Option<()> {
        let header = self.cluster.generation(place)?.journal.clone()?;
        let row = self.application.journals.entry(header.key).or_insert_with(|| Row::new(&header));
        (row.steps.is_empty() && row.state == State::Open).then_some(())?;
        if config.has(Rule::OperatorCloses) {
            (row.state, row.holder) = (State::Closed, None);
        }
        self.requests[self.current].is_rejected = true;
        self.resolve(place, Verdict::Completed(response(402)))
    }

    fn resolve(&mut self, place: usize, verdict: Verdict) -> Option<()> {
        self.cluster.end_lease(place);
        let (name, fence) = (name(place), self.cluster.generation(place)?.fence);
        let (by, reason) = (String::new(), String::new());
        let command = Command::Resolve {
            name,
            fence,
            verdict,
            by,
            reason,
            force: true,
            handover: Handover::SameKey,
        };
        matches!(self.cluster.apply(&command), Outcome::Resolved { .. }).then_some(())
    }
}

fn response(status: u16) -> StoredResponse {
    StoredResponse { status, headers: Vec::new(), body: StoredBody::Omitted }
}
