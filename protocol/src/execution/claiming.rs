//! The claiming phase: resends the claim until it is decided, and cleans up after a timeout.

use crate::RequestDigest;
use crate::command::{Claim, Command, CommandOutput, Grant, Outcome, ShardPosition};
use crate::lease::claim_ttl;
use crate::record::{Generation, Record, State};
use crate::time::{Millis, Timestamp};

use super::deciding::{Decision, Release};
use super::event::{Failure, RecordAt};
use super::retry::{BACKOFF_MAX, RetryLoop};
use super::{Action, ActiveGrant, ClientResponse, Execution, Phase};

/// How long a client waits for its claim to be decided.
///
/// If this process cannot reach a quorum, the client finds out within 2 s and can retry elsewhere.
/// Elections within a region take up to 1.5 s, so nearly all fit within the timeout. A claim that
/// times out is cleaned up in the background.
pub const CLAIM_TIMEOUT: Millis = Millis::new(1850);

/// How long a client waits while the shard elects a leader and this process reaches a quorum. An
/// election across regions takes longer, and the released clients give up after 4 s.
pub const ELECTION_TIMEOUT: Millis = Millis::new(3500);

/// The maximum backoff between copies of a claim. It is short so that a newly elected leader is
/// found before the claim times out.
pub const COPY_PAUSE_MAX: Millis = Millis::new(200);

/// The maximum number of copies of a claim per execution. With backoff, they outlast
/// [`CLAIM_TIMEOUT`], so only replies that trigger an immediate resend can reach the limit.
pub const COPIES_MAX: u32 = 16;

/// The maximum number of claim rounds. A new round starts only after a grant arrives too late and
/// is released. Three in a row indicate a persistent problem.
pub const ROUNDS_MAX: u32 = 3;

/// A shard whose time is this far before the end of a copy's TTL has stepped back. It admits no
/// copy from before the step, and the TTL could take days to end.
const STEPPED_BACK: Millis = Millis::from_secs(60);

impl Execution {
    /// Starts a claim round. No copy from an earlier round can still be granted, because all were
    /// sent before that round's confirmed release.
    pub(super) fn claim_round(&mut self, now: Millis, actions: &mut Vec<Action>) {
        self.rounds += 1;
        self.open_until = None;
        let number = self.send_copy(now, actions);
        self.phase = Phase::Claiming(RetryLoop::sent(number));
    }

    /// Returns the claim deadline, at which the client is told to retry later.
    ///
    /// The driver must time out each copy by then. Knowing that a copy was never submitted, and so
    /// needs no cleanup, is useful only before the deadline.
    pub fn patience_ends(&self) -> Millis {
        let timeout = if self.awaits_election { ELECTION_TIMEOUT } else { CLAIM_TIMEOUT };
        self.begun.plus(timeout).min(self.deadline)
    }

    /// Lets a claim that is about to time out wait until [`ELECTION_TIMEOUT`], if the shard
    /// `is_electing` a leader. The driver calls this before it passes on an event.
    pub fn wait_through_election(&mut self, now: Millis, is_electing: impl FnOnce(&Claim) -> bool) {
        let is_running_out = self.response_due_at() == Some(self.patience_ends())
            && now.plus(COPY_PAUSE_MAX) >= self.patience_ends();
        if is_running_out && !self.awaits_election {
            self.awaits_election = is_electing(&self.claim);
        }
    }

    /// Lets the claim wait until [`ELECTION_TIMEOUT`], because its shard works but is slow. A copy
    /// that timed out sooner would probably be granted, and have to be released.
    pub fn expect_delay(&mut self) {
        self.awaits_election = true;
    }

    /// Whether another round may start after a confirmed release.
    pub(super) fn may_claim_again(&self, now: Millis) -> bool {
        !self.responded
            && self.rounds < ROUNDS_MAX
            && self.copies < COPIES_MAX
            && now < self.patience_ends()
    }

    /// Handles the reply to the latest copy. Replies to older copies are ignored, because they may
    /// have become obsolete before the latest was sent.
    pub(super) fn claim_reply(
        &mut self,
        now: Millis,
        number: u32,
        reply: Result<CommandOutput, Failure>,
        actions: &mut Vec<Action>,
    ) {
        if !self.takes_copy(now, number) {
            return;
        }
        let decided = match reply {
            Err(failure) => return self.copy_failed(now, failure, actions),
            Ok(decided) => decided,
        };
        match decided.outcome {
            Outcome::Granted { grant, generation, attempt_no, .. } => {
                let held = ActiveGrant { grant, generation, attempt_no, fresh: false };
                self.granted(now, held, actions);
            }
            Outcome::Spent { grant } => self.give_back(grant, actions),
            // Resend immediately with the position from this reply. The attempt cannot end here: an
            // older copy, or a duplicate of this one, may still be granted after the tombstone that
            // blocked it is removed.
            Outcome::Superseded => self.newest_stays_open(),
            outcome => match refusal(outcome, decided.basis) {
                Some(response) => {
                    self.respond(response, actions);
                    self.finish(actions);
                }
                // An outcome that does not apply to claims leaves this one undecided.
                None => self.copy_failed(now, Failure::Indefinite, actions),
            },
        }
    }

    /// Handles a `Reused` reply that is not final. The claim continues with `request_digest`, which
    /// matches the record after all, or [rules out](RequestDigest::ruling_out) a released request.
    ///
    /// Replacing the digest is safe only here, where no copy with the old digest can still be
    /// granted: the rejection proves that a record exists, so any future watermark is later than
    /// the position of every copy sent so far.
    pub(super) fn reprinted(
        &mut self,
        now: Millis,
        number: u32,
        request_digest: RequestDigest,
        actions: &mut Vec<Action>,
    ) {
        if !self.takes_copy(now, number) {
            return;
        }
        self.claim.print = request_digest;
        if matches!(self.phase, Phase::Settling { .. }) {
            self.finish(actions);
        }
    }

    /// Accepts the reply if `number` identifies the latest copy and it is still pending.
    fn takes_copy(&mut self, now: Millis, number: u32) -> bool {
        match &mut self.phase {
            Phase::Claiming(claim) => claim.takes(number, now),
            Phase::Settling { copy, .. } => copy.take_if(|copy| *copy == number).is_some(),
            _ => false,
        }
    }

    /// Handles the result of a read through the log.
    pub(super) fn read_reply(
        &mut self,
        now: Millis,
        number: u32,
        reply: Result<RecordAt, Failure>,
        actions: &mut Vec<Action>,
    ) {
        let Phase::Settling { read, .. } = &mut self.phase else { return };
        if !read.takes(number, now) {
            return;
        }
        read.failed(now, BACKOFF_MAX);
        let Ok(found) = reply else { return };
        let is_closed = |until| until < found.at || until > found.at.plus(STEPPED_BACK);
        if let Some(grant) = self.held_in(&found) {
            self.give_back(grant, actions);
        } else if let Some(until) = self.open_until.filter(|until| !is_closed(*until)) {
            self.read_after(until, now);
        } else {
            self.finish(actions);
        }
    }

    /// Postpones the next read until shard time has passed `until`.
    fn read_after(&mut self, until: Timestamp, now: Millis) {
        let wait = until.since(self.leader_time(now)).plus(Millis::new(1));
        if let Phase::Settling { read, .. } = &mut self.phase {
            read.postpone(now.plus(wait));
        }
    }

    /// Sends the next copy or read if it is due.
    pub(super) fn keep_claiming(&mut self, now: Millis, actions: &mut Vec<Action>) {
        match &self.phase {
            Phase::Claiming(claim) if claim.is_due(now) => self.next_copy(now, actions),
            Phase::Settling { read, .. } if read.is_due(now) => {
                let number = self.take_number();
                if let Phase::Settling { read, .. } = &mut self.phase {
                    read.resent(number);
                }
                let name = self.claim.name.clone();
                actions.push(Action::Read { number, name });
            }
            _ => {}
        }
    }

    /// Tells the client to retry later, then waits until no copy can still be granted. The first
    /// read is due at once, so that a grant that exists already is released before the retry.
    pub(super) fn stop_claiming(&mut self, now: Millis, actions: &mut Vec<Action>) {
        self.respond(ClientResponse::ShardUnavailable, actions);
        let copy = match &self.phase {
            Phase::Claiming(claim) => claim.awaited(),
            _ => None,
        };
        if copy.is_some() {
            self.newest_stays_open();
        }
        match self.open_until {
            None => self.finish(actions),
            Some(_) => self.phase = Phase::Settling { copy, read: RetryLoop::due(now) },
        }
    }

    fn granted(&mut self, now: Millis, held: ActiveGrant, actions: &mut Vec<Action>) {
        if self.responded || now >= self.send_before() {
            self.give_back(held.grant, actions);
        } else {
            self.connect(held, actions);
        }
    }

    /// Releases an unused grant. The claim is retried if the client is still waiting.
    fn give_back(&mut self, grant: Grant, actions: &mut Vec<Action>) {
        self.decide(grant, Decision::Release(Release::Unused), None, actions);
    }

    fn copy_failed(&mut self, now: Millis, failure: Failure, actions: &mut Vec<Action>) {
        if failure == Failure::Indefinite {
            self.newest_stays_open();
        }
        match &mut self.phase {
            Phase::Claiming(_) if failure == Failure::Lasting => self.stop_claiming(now, actions),
            Phase::Claiming(claim) => claim.failed(now, COPY_PAUSE_MAX),
            Phase::Settling { .. } if self.open_until.is_none() => self.finish(actions),
            _ => {}
        }
    }

    fn next_copy(&mut self, now: Millis, actions: &mut Vec<Action>) {
        if self.copies >= COPIES_MAX {
            return self.stop_claiming(now, actions);
        }
        let number = self.send_copy(now, actions);
        if let Phase::Claiming(claim) = &mut self.phase {
            claim.resent(number);
        }
    }

    fn send_copy(&mut self, now: Millis, actions: &mut Vec<Action>) -> u32 {
        self.copies += 1;
        if self.open_until.is_none() {
            self.first_send = now;
        }
        self.claim.seen = ShardPosition { time: self.leader_time(now), ..self.seen_position };
        let number = self.take_number();
        actions.push(Action::Submit { number, command: Command::Claim(self.claim.clone()) });
        number
    }

    /// Records that the latest copy may still be admitted until its TTL expires.
    fn newest_stays_open(&mut self) {
        let until = self.claim.seen.time.plus(claim_ttl(self.claim.lease));
        self.open_until = self.open_until.max(Some(until));
    }

    /// Returns this execution's grant, if the record shows one.
    fn held_in(&self, found: &RecordAt) -> Option<Grant> {
        match found.record.as_deref() {
            Some(Record::Live(generation)) if generation.holder == Some(self.claim.holder) => {
                is_unresolved(generation)
                    .then_some(Grant { fence: generation.fence, token: generation.token })
            }
            _ => None,
        }
    }
}

fn is_unresolved(generation: &Generation) -> bool {
    match generation.state {
        State::InFlight { .. } | State::Over { .. } | State::Indeterminate { .. } => true,
        State::Done { .. } | State::Forgotten { .. } => false,
    }
}

/// Maps a claim rejected at position `position` to a client response. Returns `None` for other
/// outcomes.
fn refusal(outcome: Outcome, position: ShardPosition) -> Option<ClientResponse> {
    Some(match outcome {
        Outcome::InProgress { lease_until } => {
            ClientResponse::InProgress { lease_left: lease_until.since(position.time) }
        }
        Outcome::Reused { stored } => ClientResponse::Reused { stored },
        Outcome::OtherOperation => ClientResponse::OtherOperation,
        Outcome::Indeterminate | Outcome::JournalRequired => ClientResponse::Indeterminate,
        Outcome::Forgetting { until } => {
            ClientResponse::Forgetting { free_in: until.since(position.time) }
        }
        Outcome::Replay(replay) => ClientResponse::Replay(replay),
        _ => return None,
    })
}
