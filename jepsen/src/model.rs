//! A sequential model of one claims API record, independent of the real state machine.
//!
//! The model has no clock. A lease may expire at any time after its earliest deadline, measured
//! from the claim's invocation. An operation with a lost response may take effect at any time after
//! its invocation, or never. A grant that no client has received may be withdrawn at any time.

use crate::checker::{Done, SKEW_US};
use crate::client::Certainty;
use crate::operation::Verb;
use crate::policy::{MAX_EXECUTION_MS, may_be_taken_over};

/// A record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// Absent or released.
    Free,
    /// Claimed, with an active lease.
    Held(Hold),
    /// The lease has expired and takeover is allowed.
    Over(Hold),
    /// The outcome is unknown.
    Indeterminate(Hold),
    /// Completed.
    Done {
        /// The completing fence, or 0 if an operator resolved the record.
        fence: u64,
        /// The outcome.
        nonce: String,
        /// The request body variant.
        variant: u32,
    },
}

/// The current or last grant of a record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Hold {
    /// The attempt ID; empty after a release.
    attempt: String,
    /// The request body variant.
    variant: u32,
    /// The fence; 0 until a response reveals it.
    fence: u64,
    /// Earliest lease expiry, in microseconds.
    lease_until: u64,
    /// Upper bound for renewals, in microseconds.
    renew_until: u64,
    /// Whether an earlier holder of this generation may have executed.
    tainted: bool,
}

/// A record, with the largest fence that was granted so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The record.
    pub record: Record,
    /// The largest fence.
    pub fence: u64,
    /// Lower bound on the time of later steps, implied by a lease expiry, in microseconds.
    pub not_before: u64,
    /// How much earlier leases may expire because the host was suspended, in microseconds.
    pub early: u64,
}

impl State {
    /// The initial state. Leases may expire `early` microseconds ahead of history time.
    pub fn new(early: u64) -> Self {
        Self { record: Record::Free, fence: 0, not_before: 0, early }
    }

    /// All possible states after `done`. Empty if its response is impossible in this state.
    pub fn after(&self, done: &Done) -> Vec<Self> {
        if done.returned < self.not_before {
            return Vec::new();
        }
        let mut before = vec![self.clone()];
        before.extend(self.lease_ended(done));
        before.extend(self.withdrawn());
        before.iter().flat_map(|state| state.apply(done)).collect()
    }

    /// The state after the server releases the grant, if no client has received it.
    fn withdrawn(&self) -> Option<Self> {
        self.hold_of(0).map(|hold| self.released(hold))
    }

    fn released(&self, hold: &Hold) -> Self {
        if !hold.tainted {
            return self.with(Record::Free);
        }
        let hold = Hold { attempt: String::new(), ..hold.clone() };
        self.with(match &self.record {
            Record::Indeterminate(_) => Record::Indeterminate(hold),
            _ => Record::Over(hold),
        })
    }

    /// The state after lease expiry, if the lease can have expired before `done` completed.
    fn lease_ended(&self, done: &Done) -> Option<Self> {
        let Record::Held(hold) = &self.record else { return None };
        let not_before = self.not_before.max(hold.lease_until.saturating_sub(SKEW_US + self.early));
        if done.returned < not_before {
            return None;
        }
        let over = may_be_taken_over(&done.call.name.operation);
        let record =
            if over { Record::Over(hold.clone()) } else { Record::Indeterminate(hold.clone()) };
        Some(Self { record, fence: self.fence, not_before, early: self.early })
    }

    fn apply(&self, done: &Done) -> Vec<Self> {
        match &done.call.verb {
            Verb::Claim { attempt, variant, lease_ms } => {
                self.claim(done, attempt, *variant, *lease_ms)
            }
            Verb::Renew { fence, lease_ms } => self.renew(done, *fence, *lease_ms),
            Verb::Complete { fence, nonce } => self.complete(done, *fence, nonce),
            Verb::Release { fence } => self.release(done, *fence),
            Verb::Unknown { fence } => self.unknown(done, *fence),
            Verb::Resolve { fence, nonce, .. } => self.resolve(done, *fence, nonce.as_deref()),
            Verb::Read => self.read(done),
            Verb::Post { .. } => Vec::new(),
        }
    }

    fn with(&self, record: Record) -> Self {
        Self { record, fence: self.fence, not_before: self.not_before, early: self.early }
    }

    fn unchanged_if(&self, fits: bool) -> Vec<Self> {
        if fits { vec![self.clone()] } else { Vec::new() }
    }

    fn claim(&self, done: &Done, attempt: &str, variant: u32, lease_ms: u64) -> Vec<Self> {
        let refused = |code: &str| self.unchanged_if(may_return(done, code));
        let grant = |tainted: bool| {
            let hold = Hold {
                attempt: attempt.to_owned(),
                variant,
                fence: 0,
                lease_until: done.invoked + lease_ms * 1000,
                renew_until: done.invoked + (MAX_EXECUTION_MS + lease_ms) * 1000,
                tainted,
            };
            self.granted(done, hold)
        };
        match &self.record {
            Record::Free => grant(false),
            Record::Held(hold) if hold.variant != variant => refused("key-reused"),
            Record::Held(hold) if hold.attempt == attempt => self.granted_again(done, hold),
            Record::Held(_) => refused("key-in-progress"),
            Record::Over(hold) if hold.variant != variant => refused("key-reused"),
            Record::Over(hold) if hold.attempt == attempt => refused("outcome-indeterminate"),
            Record::Over(_) => grant(true),
            Record::Indeterminate(hold) if hold.variant != variant => refused("key-reused"),
            // The checker of refusals requires an outage for this answer.
            Record::Indeterminate(_) if done.answer.code == "key-in-progress" => vec![self.clone()],
            Record::Indeterminate(_) => refused("outcome-indeterminate"),
            Record::Done { variant: own, .. } if *own != variant => refused("key-reused"),
            Record::Done { nonce, .. } => self.unchanged_if(
                done.end == Certainty::Info
                    || done.answer.status == 200 && done.answer.nonce == *nonce,
            ),
        }
    }

    /// A new grant: its fence is larger than every earlier one.
    fn granted(&self, done: &Done, mut hold: Hold) -> Vec<Self> {
        if done.end == Certainty::Info {
            return vec![self.with(Record::Held(hold))];
        }
        if done.answer.status != 201 || done.answer.fence <= self.fence {
            return Vec::new();
        }
        hold.fence = done.answer.fence;
        vec![Self { fence: hold.fence, ..self.with(Record::Held(hold)) }]
    }

    /// A retried attempt gets the same grant, which may reveal its fence for the first time.
    fn granted_again(&self, done: &Done, hold: &Hold) -> Vec<Self> {
        if done.end == Certainty::Info {
            return vec![self.clone()];
        }
        let fits = match hold.fence {
            0 => done.answer.fence > self.fence,
            fence => done.answer.fence == fence,
        };
        if done.answer.status != 201 || !fits {
            return Vec::new();
        }
        let hold = Hold { fence: done.answer.fence, ..hold.clone() };
        vec![Self { fence: hold.fence, ..self.with(Record::Held(hold)) }]
    }

    /// The grant with this fence, expired or not.
    fn hold_of(&self, fence: u64) -> Option<&Hold> {
        let (Record::Held(hold) | Record::Over(hold) | Record::Indeterminate(hold)) = &self.record
        else {
            return None;
        };
        // Clients use only fences they have received, so an unrevealed fence never matches.
        (hold.fence == fence && !hold.attempt.is_empty()).then_some(hold)
    }

    fn renew(&self, done: &Done, fence: u64, lease_ms: u64) -> Vec<Self> {
        let mut found = Vec::new();
        if let (Some(hold), Record::Held(_)) = (self.hold_of(fence), &self.record)
            && may_succeed(done)
        {
            let until = (done.invoked + lease_ms * 1000).min(hold.renew_until);
            let lease_until = until.max(hold.lease_until);
            found.push(self.with(Record::Held(Hold { lease_until, ..hold.clone() })));
        }
        let held = matches!(self.record, Record::Held(_)) && self.hold_of(fence).is_some();
        if !held && is_refusal(done) {
            found.push(self.clone());
        }
        found
    }

    fn complete(&self, done: &Done, fence: u64, nonce: &str) -> Vec<Self> {
        if let Some(hold) = self.hold_of(fence) {
            let (variant, nonce) = (hold.variant, nonce.to_owned());
            return match may_succeed(done) {
                true => vec![self.with(Record::Done { fence, nonce, variant })],
                false => Vec::new(),
            };
        }
        match &self.record {
            Record::Done { fence: own, nonce: kept, .. } if *own == fence && kept == nonce => {
                self.unchanged_if(may_succeed(done))
            }
            _ => self.unchanged_if(is_refusal(done)),
        }
    }

    fn release(&self, done: &Done, fence: u64) -> Vec<Self> {
        let Some(hold) = self.hold_of(fence) else {
            return self.unchanged_if(is_refusal(done));
        };
        // An internal retry of a successful release returns `stale-fence`.
        if !may_succeed(done) && done.answer.code != "stale-fence" {
            return Vec::new();
        }
        vec![self.released(hold)]
    }

    fn unknown(&self, done: &Done, fence: u64) -> Vec<Self> {
        let Some(hold) = self.hold_of(fence) else {
            return self.unchanged_if(is_refusal(done));
        };
        if !may_succeed(done) {
            return Vec::new();
        }
        match &self.record {
            Record::Held(_) if may_be_taken_over(&done.call.name.operation) => {
                vec![self.with(Record::Over(hold.clone()))]
            }
            Record::Held(_) => vec![self.with(Record::Indeterminate(hold.clone()))],
            _ => vec![self.clone()],
        }
    }

    fn resolve(&self, done: &Done, fence: u64, nonce: Option<&str>) -> Vec<Self> {
        let mut found = self.unchanged_if(is_refusal(done));
        let Record::Indeterminate(hold) = &self.record else { return found };
        // The operator may have read a fence that no grant has revealed.
        let fits = hold.fence == fence || hold.fence == 0;
        if fits && may_succeed(done) {
            let largest = done.answer.fence.max(self.fence);
            let record = match nonce {
                None => Record::Free,
                Some(nonce) => {
                    let (nonce, variant) = (nonce.to_owned(), hold.variant);
                    Record::Done { fence: 0, nonce, variant }
                }
            };
            found.push(Self { fence: largest, ..self.with(record) });
        }
        found
    }

    fn read(&self, done: &Done) -> Vec<Self> {
        if done.end == Certainty::Info || done.answer.is_unavailable() {
            return vec![self.clone()];
        }
        let response = &done.answer;
        let fence_matches = |hold: &Hold| hold.fence == 0 || hold.fence == response.fence;
        self.unchanged_if(match &self.record {
            Record::Free => response.status == 404 || response.state == "released",
            Record::Held(hold) => response.state == "claimed" && fence_matches(hold),
            Record::Over(hold) => response.state == "claimable" && fence_matches(hold),
            Record::Indeterminate(hold) => response.state == "indeterminate" && fence_matches(hold),
            Record::Done { nonce, .. } => response.state == "completed" && response.nonce == *nonce,
        })
    }
}

fn may_return(done: &Done, code: &str) -> bool {
    done.end == Certainty::Info || done.answer.code == code
}

/// Whether a command may have succeeded.
fn may_succeed(done: &Done) -> bool {
    done.end == Certainty::Info || (200..300).contains(&done.answer.status)
}

/// Whether a command may have changed nothing.
fn is_refusal(done: &Done) -> bool {
    done.end == Certainty::Info || matches!(done.answer.status, 404 | 409)
}
