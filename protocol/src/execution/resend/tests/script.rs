//! A harness for one resender, in which the test plays the shard and the API.

use super::*;
use crate::command::Grant;

pub(super) struct Script {
    pub(super) resender: Resender,
    pub(super) operation: OperationState,
    pub(super) now: Millis,
    /// What the client has been sent.
    pub(super) answers: Vec<ClientResponse>,
    /// The number of the latest submission.
    number: u32,
}

impl Script {
    /// Submits the claim of a request whose operation has shown a journal.
    pub(super) fn begin(responds_early: bool, change: impl FnOnce(&mut Claim)) -> Self {
        let mut claim = World::default().claim(1);
        change(&mut claim);
        let (answer_within, resend_for) = (Millis::from_secs(30), Millis::new(MINUTE));
        let schedule = Schedule { answer_within, resend_for, responds_early, seed: 0 };
        let (resender, _) = Resender::begin(claim, schedule, Millis::ZERO);
        let mut operation = OperationState::default();
        operation.has_journal = Some(true);
        Self { resender, operation, now: Millis::ZERO, answers: Vec::new(), number: 0 }
    }

    pub(super) fn claiming(change: impl FnOnce(&mut JournalClaim)) -> Self {
        Self::begin(false, |claim| change(claim.journal.as_mut().unwrap()))
    }

    /// Submits a claim that is itself a resend.
    pub(super) fn resending(is_background: bool) -> Self {
        Self::claiming(|it| {
            (it.resends, it.is_background) = (Some(Fence::new(0, 1)), is_background)
        })
    }

    /// A request whose attempt with `journal` is running.
    pub(super) fn sent(journal: Journal) -> Self {
        let mut script = Self::claiming(|_| {});
        script.send(Some(journal));
        script
    }

    pub(super) fn handle(&mut self, input: Input) -> Vec<Output> {
        let outputs = self.resender.handle(self.now, input, &mut self.operation);
        for output in &outputs {
            match output {
                Output::Attempt(Action::Submit { number, .. }) => self.number = *number,
                Output::Attempt(Action::Answer(answer)) => self.answers.push(answer.clone()),
                _ => {}
            }
        }
        outputs
    }

    pub(super) fn reply(&mut self, outcome: Outcome) {
        let reply = Ok(CommandOutput { outcome, basis: ShardPosition::default() });
        self.handle(Input::Attempt(Event::Reply { number: self.number, reply }));
    }

    pub(super) fn fail_submission(&mut self, failure: Failure) {
        self.handle(Input::Attempt(Event::Reply { number: self.number, reply: Err(failure) }));
    }

    /// Grants the latest claim. Its fence grows with the number of submissions.
    pub(super) fn grant(&mut self, journal: Option<Journal>) {
        let fence = Fence::new(0, 10 + u64::from(self.number));
        self.reply(Outcome::Granted {
            grant: Grant { fence, token: Token::new([0; 16]) },
            generation: fence,
            attempt_no: 1,
            lease_until: Timestamp::MAX,
            journal: journal.map(Box::new),
        });
    }

    pub(super) fn send(&mut self, journal: Option<Journal>) {
        self.grant(journal);
        self.upstream(Upstream::Ready);
        assert!(self.resender.is_running());
    }

    pub(super) fn upstream(&mut self, news: Upstream) {
        self.handle(Input::Attempt(Event::Upstream(news)));
    }

    /// Delivers a 503 that shows `progress`.
    pub(super) fn respond(&mut self, progress: Progress) {
        let response = Upstream::Answered { status: 503, disposition: Disposition::Unknown };
        self.handle(Input::Response { response, progress, retry_after: Millis::ZERO });
    }

    /// Ends the attempt with `progress`, after which the shard would grant another.
    pub(super) fn fail(&mut self, progress: Progress) {
        self.respond(progress);
        self.reply(Outcome::Unknown { takeover: true });
    }

    pub(super) fn crash(&mut self) {
        self.upstream(Upstream::Broken);
        self.reply(Outcome::Unknown { takeover: true });
    }

    pub(super) fn wake_at(&mut self, now: Millis) {
        self.now = now;
        self.handle(Input::Attempt(Event::Wake));
    }

    pub(super) fn is_paused(&self) -> bool {
        matches!(self.resender.stage, Stage::PausedUntil(_))
    }

    /// Waits for the end of the pause, if there is one.
    pub(super) fn sleep(&mut self) {
        if let Stage::PausedUntil(at) = self.resender.stage {
            self.wake_at(at);
        }
    }

    /// Submits the claim of the next attempt.
    pub(super) fn resend(&mut self) {
        self.sleep();
        assert_eq!(self.resender.stage, Stage::Preparing);
        self.handle(Input::Prepared(Some(World::default().identity())));
    }

    pub(super) fn empty_budget(&mut self) {
        assert!((0..100).any(|_| !self.operation.withdraw(self.now)));
    }
}
