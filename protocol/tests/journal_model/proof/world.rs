//! The edge, the operator and the accidents around the application.

use protocol::command::{Grant, Verdict};
use protocol::journal::{
    Access, Database, Expectation, JournalClaim, Miss, Progress, Replacement, Sender, Stop,
    has_flag,
};
use protocol::lineage::Handover;
use protocol::record::Generation;
use protocol::response::{StoredBody, StoredResponse};
use protocol::steps::Steering;
use protocol::{Command, Millis, Outcome, Record, ReleaseEvidence, Timestamp};

use super::application::{Application, Code, Ending, Response, SHIPPED};
use super::{Rule, Run};
use crate::cluster::{Cluster, RETENTION, name};

/// Two timelines of one database. The second is its promoted standby, or a clone beside it.
pub(super) const FIRST: &str = "token-1-1-1-00000001";
pub(super) const SECOND: &str = "token-1-1-1-00000002";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The cluster had the rules of release 0.6.0 until now.
    Upgrade,
    /// No code lacked the journal until now.
    OldCodeReturns,
    /// An operator declares, rightly, that no old code has served a request without a journal.
    Force,
    /// The second database, which may lack commits, replaces the first.
    Failover,
    /// The database loses commits, and keeps its identity.
    LoseCommits,
    Accept,
    Backup,
    Restore,
    /// The policy had no `journal` until now, which allows one attempt without a pin.
    Declare,
    /// The reconciler finds the saved order.
    Lookup,
    Release,
    /// An operator undoes the effects, and frees the key.
    Abandon,
    /// An operator finishes the request by hand.
    Complete,
    Forget,
    Erase,
    Expire,
    ChangeBody,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    Attempt(Code, &'static str, Ending),
    /// With the number of commits that a database keeps.
    Event(Event, u8),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) application: Application,
    /// The status that retries get.
    pub(super) stored: Option<u16>,
    /// How many of the run's events have happened.
    pub(super) events: usize,
    cluster: Cluster,
    backup: [Option<Record>; 2],
    hint: &'static str,
    attempts: usize,
}

fn response(status: u16) -> StoredResponse {
    StoredResponse { status, headers: Vec::new(), body: StoredBody::Omitted }
}

impl World {
    pub(super) fn with_hint(hint: &'static str) -> Self {
        Self { hint, ..Self::default() }
    }

    pub(super) fn steps(&self, run: &Run, steps: &mut Vec<Step>) {
        if let Some(&event) = run.events.get(self.events) {
            let loses_commits = matches!(event, Event::Failover | Event::LoseCommits);
            let most = if loses_commits { SHIPPED } else { 0 };
            steps.extend((0..=most).map(|kept| Step::Event(event, kept)));
        }
        let databases: &[_] = match self.has_seen(run, Event::Failover) {
            _ if self.attempts == run.attempts => &[],
            true => &[SECOND],
            false if run.has_two_databases => &[FIRST, SECOND],
            false => &[FIRST],
        };
        for database in databases {
            let has_old_code = !self.awaits(run, Event::OldCodeReturns);
            for code in run.codes.iter().filter(|code| has_old_code || **code != Code::Old) {
                steps.extend(
                    run.endings.iter().map(|ending| Step::Attempt(*code, database, *ending)),
                );
            }
        }
    }

    pub(super) fn take(&mut self, run: &Run, step: Step) -> Option<()> {
        match step {
            Step::Attempt(code, database, ending) => self.attempt(run, code, database, ending),
            Step::Event(event, kept) => {
                self.events += 1;
                self.happen(run, event, kept)
            }
        }
    }

    fn has_seen(&self, run: &Run, event: Event) -> bool {
        run.events[..self.events].contains(&event)
    }

    fn awaits(&self, run: &Run, event: Event) -> bool {
        run.events[self.events..].contains(&event)
    }

    /// What the cluster's metadata says about a database.
    fn database(&self, run: &Run, id: &str) -> Database {
        let is_accepted =
            (id == SECOND && self.has_seen(run, Event::Accept)) || !run.has(Rule::PinStays);
        let replaces =
            Vec::from_iter(is_accepted.then_some(Replacement { former: None, at: Timestamp::MAX }));
        Database {
            id: id.into(),
            spans_restore: id == FIRST || !run.has(Rule::BackupKnowsDatabase),
            replaces,
            has_journal: false,
        }
    }

    fn attempt(
        &mut self,
        run: &Run,
        code: Code,
        database: &'static str,
        ending: Ending,
    ) -> Option<()> {
        let sender = match run.has_workers {
            true if code == Code::Old && run.has(Rule::Declaration) => Sender::Undeclared,
            true => Sender::Declared(self.database(run, database)),
            false => Sender::Gateway(self.database(run, self.hint)),
        };
        // The shard compares bodies only for a required journal.
        let is_required = run.has(Rule::SameBody) && !self.awaits(run, Event::Declare);
        (!self.awaits(run, Event::Declare) || self.attempts == 0).then_some(())?;
        let access = match run.is_always {
            _ if self.awaits(run, Event::Upgrade) || !run.has(Rule::OrdinaryFirst) => {
                Access::Unchosen
            }
            true => Access::Always,
            false => Access::Unused,
        };
        let claim = JournalClaim {
            access,
            sender: Some(sender),
            is_required,
            needs_pin: is_required && run.has(Rule::UnpinnedWaits),
            spans_restore: true,
            ..JournalClaim::new(&name(0), RETENTION)
        };
        let body = u8::from(self.has_seen(run, Event::ChangeBody)) + 1;
        self.attempts += 1;
        self.cluster.wait(Millis::new(2));
        let (grant, header) = self.cluster.claim(0, self.attempts, body, Some(claim))?;
        let header = header?;

        if let Some(response) = self.application.serve(run, &header, code, database, ending) {
            let mut expected = header.expectation();
            expected.needs_complete &= run.has(Rule::NeedsComplete);
            expected.doubts_rejection &= run.has(Rule::LostRejectionWaits);
            expected.lost_calls.retain(|_| run.has(Rule::LostCallsAreReached));
            if let Some(command) = self.conclude(run, grant, &expected, response) {
                self.cluster.apply(&command);
            }
        }
        self.cluster.end_lease(0);
        if !run.has(Rule::AbsenceWaits) {
            self.force();
        }
        Some(())
    }

    /// Lets a request whose journal is missing begin again; `None` unless there is one.
    fn force(&mut self) -> Option<()> {
        let generation = self.generation()?;
        generation.journal.as_ref().filter(|journal| journal.stop == Some(Stop::Absent))?;
        let fence = generation.fence;
        self.cluster.apply(&Command::Steer { name: name(0), fence, action: Steering::Begin });
        Some(())
    }

    /// The command that ends an attempt; `None` if its outcome is simply unknown.
    fn conclude(
        &mut self,
        run: &Run,
        grant: Grant,
        expected: &Expectation,
        Response { status, marker, report }: Response,
    ) -> Option<Command> {
        let name = name(0);
        let steps = report.as_ref().filter(|_| run.has(Rule::LostSuccessReports));
        let miss = match expected.read(status, marker.as_deref(), steps) {
            Progress::Missed(Miss::UnmarkedSuccess(_)) if !run.has(Rule::UnmarkedSuccessStops) => {
                return None;
            }
            _ if marker.is_none() && !run.has(Rule::UnmarkedMayHaveRun) => Miss::Refused,
            progress
                if (progress.is_outcome() && status != 409)
                    || (status == 404 && !run.has(Rule::UnmarkedIsNotStored)) =>
            {
                self.stored = Some(status);
                return Some(Command::Complete { name, grant, response: response(status) });
            }
            Progress::Missed(Miss::WrongDatabase { database, .. }) => Miss::WrongDatabase {
                database: Database {
                    has_journal: database.has_journal,
                    ..self.database(run, &database.id)
                },
                is_conclusive: !run.has_two_databases || run.has_workers,
            },
            Progress::Missed(Miss::Denied) if !run.has(Rule::DenialKeepsJournal) => Miss::Answered,
            Progress::Missed(miss) => miss,
            progress => {
                return Some(Command::Report {
                    name,
                    grant,
                    marker: progress.marker()?.clone(),
                    keeps_journal: has_flag(&marker?, "effects"),
                    steps: report.map(Box::new),
                    starts_over: progress == Progress::StartsOver,
                });
            }
        };
        Some(Command::Miss { name, grant, miss, steps: None })
    }

    fn happen(&mut self, run: &Run, event: Event, kept: u8) -> Option<()> {
        let name = name(0);
        let release = Verdict::Released(ReleaseEvidence::Operator);
        let ending = if run.has(Rule::OperatorEndsJournal) {
            Handover::EndJournal { new_key: false }
        } else {
            Handover::SameKey
        };
        match event {
            Event::Failover => self.keep_commits(kept, SECOND),
            Event::LoseCommits => self.keep_commits(kept, FIRST),
            Event::Accept => {
                self.cluster.apply(&Command::Steer {
                    name,
                    fence: self.generation()?.fence,
                    action: Steering::Accept,
                });
            }
            Event::Backup => self.backup = self.cluster.records.clone(),
            Event::Restore => {
                self.cluster.restore(std::mem::take(&mut self.backup));
                self.stored = None;
            }
            Event::Lookup
                if self.generation()?.has_open_journal() && run.has(Rule::ReconcilerSkips) => {}
            Event::Lookup => self.resolve(Verdict::Completed(response(201)), Handover::SameKey)?,
            Event::Release => self.resolve(release, Handover::SameKey)?,
            Event::Abandon => {
                self.resolve(release, ending)?;
                self.start_over();
            }
            Event::Complete => {
                self.resolve(Verdict::Completed(response(201)), ending)?;
                self.application.effects = [1, 1];
            }
            Event::Forget => {
                self.cluster.apply(&Command::Forget { name, fence: self.generation()?.fence });
                self.cluster.wait(Millis::from_secs(60));
                self.start_over();
            }
            Event::Erase => {
                self.cluster.apply(&Command::Erase { name, generation: self.generation()?.id });
            }
            Event::Expire => self.expire(run),
            Event::Force if self.application.has_run_plainly => return None,
            Event::Force => self.force()?,
            Event::ChangeBody | Event::Declare | Event::Upgrade | Event::OldCodeReturns => {}
        }
        Some(())
    }

    /// The record's generation, even a released one.
    fn generation(&self) -> Option<&Generation> {
        match self.cluster.records[0].as_ref()? {
            Record::Live(generation) => Some(generation),
            Record::Tombstone(_) => None,
        }
    }

    fn resolve(&mut self, verdict: Verdict, handover: Handover) -> Option<()> {
        self.stored = matches!(verdict, Verdict::Completed(_)).then_some(201);
        let command = Command::Resolve {
            name: name(0),
            fence: self.generation()?.fence,
            verdict,
            by: String::new(),
            reason: String::new(),
            force: true,
            handover,
        };
        matches!(self.cluster.apply(&command), Outcome::Resolved { .. }).then_some(())
    }

    fn expire(&mut self, run: &Run) {
        // An outcome leaves a tombstone, which expires in turn.
        self.cluster.wait(RETENTION.times(2));
        self.cluster.wait(RETENTION.times(2));
        if self.cluster.generation(0).is_none() {
            self.cluster.records[0].take_if(|_| !run.has(Rule::CountOutlivesRecord));
            self.start_over();
        }
    }

    /// Makes the key's next request a new one, which must have effects of its own.
    fn start_over(&mut self) {
        self.application.effects = [0, 0];
        self.stored = None;
    }

    fn keep_commits(&mut self, kept: u8, database: &'static str) {
        for ((_, key), mut row) in std::mem::take(&mut self.application.journals) {
            row.is_finished &= row.commits <= kept;
            row.commits = row.commits.min(kept);
            self.application.journals.extend((kept > 0).then_some(((database, key), row)));
        }
    }
}
