//! The state of one key in the reference model.

use protocol::command::Grant;
use protocol::record::{OnUnknown, Record, RecordPolicy, Retention, State};
use protocol::{Fence, Fingerprint, HolderId, StoredResponse, Token};

/// The expiry time of something that never expires.
pub(crate) const NEVER: u64 = u64::MAX;

/// The state of one key. The flags indicate which other fields are valid.
#[derive(Clone, Default, Debug)]
pub(crate) struct Key {
    /// There is a generation.
    pub(crate) begun: bool,
    /// Its lease is known to be over, or its holder gave up.
    pub(crate) opened: bool,
    /// Takeover is no longer allowed.
    pub(crate) closed: bool,
    /// Its outcome is known.
    pub(crate) done: bool,
    /// An operator removed the outcome.
    pub(crate) forgotten: bool,
    /// There is a tombstone.
    pub(crate) tombstoned: bool,
    /// An earlier attempt may have run.
    pub(crate) tainted: bool,
    /// The current grant has not been released.
    pub(crate) held: bool,
    pub(crate) holder: Option<HolderId>,
    pub(crate) generation: u64,
    pub(crate) fence: u64,
    pub(crate) token: Option<Token>,
    pub(crate) fingerprint: Option<Fingerprint>,
    pub(crate) operation: Option<String>,
    pub(crate) terms: Option<RecordPolicy>,
    pub(crate) first: u64,
    pub(crate) granted: u64,
    pub(crate) lease: u64,
    pub(crate) lease_end: u64,
    pub(crate) attempts: u32,
    /// The entry that made the key claimable.
    pub(crate) mark: u64,
    /// When the outcome, forgotten record or tombstone expires.
    pub(crate) end: u64,
    pub(crate) completed: u64,
    pub(crate) responses: Vec<StoredResponse>,
    /// The times of the retained resolutions.
    pub(crate) decided: Vec<u64>,
}

impl Key {
    /// Summarizes the stored state.
    pub(crate) fn summary(&self) -> Option<Held> {
        let kind = match self {
            Key { tombstoned: true, .. } => "tombstone",
            Key { begun: false, .. } => return None,
            Key { forgotten: true, .. } => "forgotten",
            Key { done: true, .. } => "done",
            Key { closed: true, .. } => "indeterminate",
            Key { opened: true, .. } => "over",
            _ => "in flight",
        };
        let live = |number: u64| if self.tombstoned { 0 } else { number };
        let when = match kind {
            "in flight" => self.lease_end,
            "over" => self.mark,
            "indeterminate" => 0,
            _ => self.end,
        };
        Some(Held {
            kind,
            numbers: [live(self.generation), live(self.fence), live(self.attempts.into()), when],
            flags: [!self.tombstoned && self.tainted, !self.tombstoned && self.held],
            responses: if kind == "done" { self.responses.clone() } else { Vec::new() },
            decisions: self.decided.len(),
        })
    }

    /// Applies any time-based transition and returns whether there was one.
    pub(crate) fn pass_time(&mut self, now: u64, index: u64) -> bool {
        if self.tombstoned {
            let gone = now > self.end;
            if gone {
                *self = Key::default();
            }
            return gone;
        }
        if !self.begun {
            return false;
        }
        if self.done || self.forgotten {
            let gone = now >= self.end;
            if gone {
                self.bury(now, index);
            }
            return gone;
        }
        if self.closed || !self.lease_over(now) {
            return false;
        }
        if self.opened && self.takeover_fits(now, self.lease) {
            return false;
        }
        self.open(now, index);
        true
    }

    /// Ends the lease, making the key open to takeover or indeterminate.
    pub(crate) fn open(&mut self, now: u64, index: u64) {
        self.closed |= !self.takeover_fits(now, self.lease);
        self.opened = true;
        self.mark = index;
    }

    pub(crate) fn bury(&mut self, now: u64, index: u64) {
        let keep = match self.terms.expect("terms").retention {
            Retention::Forever => NEVER,
            Retention::For(span) => span.get(),
        };
        let audited = self.decided.last().map_or(0, |decided| decided.saturating_add(keep));
        let end = audited.max(now + 7500);
        let decided = std::mem::take(&mut self.decided);
        *self = Key { tombstoned: true, mark: index, end, decided, ..Key::default() };
    }

    pub(crate) fn finish(&mut self, now: u64, response: &StoredResponse) {
        self.done = true;
        self.completed = now;
        self.responses = vec![response.clone()];
        self.end = match self.terms.expect("terms").retention {
            Retention::Forever => NEVER,
            Retention::For(span) => now + span.get(),
        };
    }

    /// Whether a holder command for an unfinished generation is stale.
    pub(crate) fn silent(&self, grant: &Grant) -> bool {
        !self.begun || self.done || self.forgotten || !self.held || !self.proves(grant)
    }

    pub(crate) fn proves(&self, grant: &Grant) -> bool {
        Fence::from_number(self.fence) == grant.fence && self.token == Some(grant.token)
    }

    pub(crate) fn lease_over(&self, now: u64) -> bool {
        self.opened || self.closed || now >= self.lease_end
    }

    pub(crate) fn takeover_fits(&self, now: u64, lease: u64) -> bool {
        match self.terms.expect("terms").on_unknown {
            OnUnknown::FailClosed | OnUnknown::Forget => false,
            OnUnknown::Takeover { downstream_retention, .. } => {
                let end = self.first + downstream_retention.get();
                now + lease + self.max_execution() <= end
            }
        }
    }

    pub(crate) fn max_execution(&self) -> u64 {
        self.terms.map_or(0, |terms| terms.max_execution.get())
    }
}

/// The record state compared between the reference model and the implementation.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Held {
    kind: &'static str,
    numbers: [u64; 4],
    flags: [bool; 2],
    responses: Vec<StoredResponse>,
    decisions: usize,
}

impl Held {
    /// Summarizes a production record.
    pub(crate) fn of(record: &Record) -> Self {
        let live = match record {
            Record::Live(live) => live,
            Record::Tombstone(tombstone) => {
                let when = tombstone.keep_until.as_millis();
                return Self {
                    kind: "tombstone",
                    numbers: [0, 0, 0, when],
                    flags: [false, false],
                    responses: Vec::new(),
                    decisions: tombstone.history.len(),
                };
            }
        };
        let mut responses = Vec::new();
        let (kind, when) = match &live.state {
            State::InFlight { lease_until } => ("in flight", lease_until.as_millis()),
            State::Over { watermark } => ("over", watermark.map_or(0, |mark| mark.index)),
            State::Indeterminate { .. } => ("indeterminate", 0),
            State::Done { retain_until, revisions, .. } => {
                responses = revisions.iter().map(|revision| revision.response.clone()).collect();
                ("done", retain_until.map_or(NEVER, |until| until.as_millis()))
            }
            State::Forgotten { until } => ("forgotten", until.as_millis()),
        };
        let (generation, fence) = (live.id.as_number(), live.fence.as_number());
        Self {
            kind,
            numbers: [generation, fence, live.attempts.into(), when],
            flags: [live.tainted, live.holder.is_some()],
            responses,
            decisions: live.history.len(),
        }
    }
}
