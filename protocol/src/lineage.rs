//! What a key remembers once one of its outcomes has been unknown.
//!
//! The release of an indeterminate key can be wrong: a provider may have charged, or a frozen
//! handler may still commit. The next generation of the same request therefore takes the released
//! one's identity, by which those systems recognize it. Every generation also takes the earlier
//! attempts, for operators. A record whose only attempt completes has no lineage.
//!
//! # Rules
//!
//! - A claim with the fingerprint of a released request takes its identity. *Prevents:* the
//!   provider sees a new key and charges again.
//! - A claim whose query has other escapes first adopts that fingerprint. *Prevents:* the same.
//! - A claim with another credential is refused while a released request keeps its derived key.
//!   It may be that request's retry after a token refresh, or another user's request. *Prevents:*
//!   the retry gets a new key, or the other user gets the first one's payment. An operator can
//!   [drop](Handover::DropKeys) that key.
//! - Any other claim gets a new identity, and the record keeps the released one. *Prevents:* the
//!   provider answers with another request's payment, or the first request loses its key.
//! - A holder's release returns the record to its released state. *Prevents:* a 429 or a refused
//!   connection ends the lineage.
//! - A released record occupies its name for the retention, and its next generation counts as
//!   having started with the first. *Prevents:* after a renaming or resharding, the retry gets
//!   another name, and so another key.
//! - A restored record under a former name grants nothing if another name of the request has a
//!   later generation. If it is released, it gives up its name. *Prevents:* the backup also holds
//!   the completed retry, and the request runs again.
//! - A record counts the journals that operators have ended, and keeps that number for good.
//!   *Prevents:* a later request continues an abandoned journal, which is never pruned.

mod respelled;
mod succession;

use serde::{Deserialize, Serialize};

pub use self::succession::Tie;
use super::RequestDigest;
use super::command::Claim;
use super::record::{Generation, Record, State};
use crate::cause::Cause;
use crate::envelope;
use crate::journal::Journal;
use crate::lease::Fence;
use crate::steps::{Report, Steps};
use crate::time::Timestamp;

/// The maximum number of attempts in a timeline.
pub const ATTEMPTS_MAX: usize = 32;

/// The maximum number of different released requests per key. The oldest is dropped first.
const IDENTITIES_MAX: usize = 8;

/// The past of a generation's key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lineage {
    /// Oldest first, including the current one.
    attempts: Vec<Attempt>,
    /// The ID of the first generation that was released.
    root: Option<Fence>,
    /// The fence of this generation's derived key, if it has inherited one.
    key_fence: Option<Fence>,
    released: Vec<Identity>,
    /// The reconciler's summary of the API's latest answer. Opaque to the shard.
    answer: Vec<u8>,
    /// How many open journals operators have ended under this name.
    ended_journals: u32,
}

/// How other systems know a released request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Identity {
    digest: RequestDigest,
    operation: Option<String>,
    /// `None` if an operator has asked for a new key.
    key_fence: Option<Fence>,
    journal: Option<Box<Journal>>,
}

/// One grant of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Attempt {
    /// Counts from 1, across generations.
    pub number: u32,
    /// The grant's fence.
    pub fence: Fence,
    /// See [`Generation::key_fence`].
    pub key_fence: Fence,
    /// When it was granted.
    pub at: Timestamp,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// Its claim's [details](RequestDigest::details).
    pub details: Vec<u8>,
    /// Its claim's search terms.
    pub search_terms: Vec<u64>,
    /// See [`Report::step`].
    pub step: Option<String>,
    /// See [`Report::error`].
    pub error: Option<String>,
}

/// How an attempt ended. The variant order is part of the record format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AttemptOutcome {
    /// It may have executed.
    Unknown(Cause),
    /// Its holder released the grant.
    NotExecuted,
    /// It has a valid lease.
    InFlight,
    /// Its response is stored, or has finished its journal.
    Completed,
}

/// What the release of an indeterminate key passes on. The variant order is part of the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Handover {
    /// Starts no lineage. The others need feature version 8.
    #[default]
    None,
    /// The attempts and the request's whole identity.
    SameKey,
    /// The same without the derived key.
    NewKey,
    /// Like `SameKey`, but a request that [may have steps](Generation::may_have_steps) keeps its
    /// key, and stays in the indeterminate queue until a retry has finished it.
    #[serde(serialize_with = "crate::envelope::unit_since::<9, _>")]
    Queued,
    /// An operator ends the request's journal, with either verdict, so that no request continues
    /// it. A release is otherwise like `SameKey` or `NewKey`.
    EndJournal {
        /// Whether the derived key changes.
        #[serde(serialize_with = "crate::envelope::since::<10, _, _>")]
        new_key: bool,
    },
    /// Like `NewKey`, and also applies to a key that is already released. Its released requests
    /// then lose their derived keys, so that any caller may use it.
    #[serde(serialize_with = "crate::envelope::unit_since::<21, _>")]
    DropKeys,
}

impl Handover {
    /// Whether the request's retry gets another derived key.
    pub const fn changes_key(self) -> bool {
        matches!(self, Self::NewKey | Self::DropKeys | Self::EndJournal { new_key: true })
    }

    pub(crate) const fn ends_journal(self) -> bool {
        matches!(self, Self::EndJournal { .. })
    }
}

envelope! { struct Lineage {
    attempts;
    1 @ 8 => root,
    2 @ 8 => key_fence,
    3 @ 8 => released,
    4 @ 8 => answer,
    5 @ 10 => ended_journals,
}}

envelope! { struct Identity { digest, operation, key_fence; 1 @ 8 => journal } }

envelope! { struct Attempt {
    number, fence, key_fence, at, outcome, details, search_terms;
    1 @ 9 => step,
    2 @ 9 => error,
}}

impl Lineage {
    /// The values that only the edge interprets, and may have encrypted.
    pub fn opaque_values(&self) -> impl Iterator<Item = &[u8]> {
        self.attempts.iter().map(|it| &it.details[..]).chain([&self.answer[..]])
    }

    /// See [`Self::opaque_values`].
    pub fn opaque_values_mut(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        self.attempts.iter_mut().map(|it| &mut it.details).chain([&mut self.answer])
    }

    pub(crate) fn bytes(&self) -> usize {
        let terms = self.attempts.iter().map(|it| size_of_val(&it.search_terms[..]));
        let digests = self.released.iter().map(|it| it.digest.bytes());
        self.opaque_values().map(<[u8]>::len).chain(terms).chain(digests).sum()
    }

    /// Removes what describes the requests. Their identities stay.
    pub(crate) fn erase(&mut self) {
        self.opaque_values_mut().for_each(Vec::clear);
        for it in &mut self.attempts {
            (it.search_terms, it.step, it.error) = (Vec::new(), None, None);
        }
    }

    /// A released request that `claim` may repeat, although their fingerprints cannot be compared.
    /// The sender must compute its own under that digest's rules.
    pub(crate) fn incomparable_with(&self, claim: &Claim) -> Option<&RequestDigest> {
        let own = &claim.print;
        let is_known = self.released.iter().any(|it| it.is_of(own, claim.operation.as_deref()));
        let others = self.released.iter().filter(|it| !is_known && it.operation == claim.operation);
        others.map(|it| &it.digest).find(|stored| {
            stored.rules() != own.rules() || stored.fingerprint.version != own.fingerprint.version
        })
    }

    /// Another request than that of `claim`, which was rejected after steps of its required journal
    /// had taken effect.
    pub(crate) fn rejection_against(&self, claim: &Claim) -> Option<&RequestDigest> {
        let kept = self
            .released
            .iter()
            .find(|identity| identity.rejection().is_some_and(Journal::is_required))?;
        (!kept.is_of(&claim.print, claim.operation.as_deref())).then_some(&kept.digest)
    }

    /// The released request that has the fingerprint of `claim`, if it has another
    /// [context](RequestDigest::context) and the claim does not succeed the attempt `latest`.
    pub(crate) fn in_other_context(&self, claim: &Claim, latest: Fence) -> Option<&RequestDigest> {
        if claim.print.predecessor() == Some(latest) {
            return None;
        }
        let released = self.released.iter().filter(|it| it.operation == claim.operation);
        released.map(|it| &it.digest).find(|it| it.differs_only_in_context(&claim.print))
    }

    /// A released request of another caller that still has its derived key, unless `claim` repeats
    /// a released request itself.
    pub(crate) fn of_other_caller(&self, claim: &Claim) -> Option<&RequestDigest> {
        let own = &claim.print;
        let tag = own.fingerprint.digest.get(..usize::from(claim.caller_tag_bytes))?;
        if self.released.iter().any(|known| known.is_of(own, claim.operation.as_deref())) {
            return None;
        }
        let with_keys = self.released.iter().filter(|identity| identity.key_fence.is_some());
        let mut digests = with_keys.map(|identity| &identity.digest);
        digests.find(|stored| !stored.fingerprint.digest.starts_with(tag))
    }

    /// The first attempts show how an incident began, and the last ones how it ended.
    fn push(&mut self, attempt: Attempt) {
        if self.attempts.len() >= ATTEMPTS_MAX {
            let is_harmless = |it: &Attempt| it.outcome == AttemptOutcome::NotExecuted;
            let dropped = self.attempts.iter().position(is_harmless);
            self.attempts.remove(dropped.unwrap_or(ATTEMPTS_MAX / 2));
        }
        self.attempts.push(attempt);
    }
}

impl Identity {
    /// The request's journal, if it was kept after a rejection.
    fn rejection(&self) -> Option<&Journal> {
        self.journal.as_deref().filter(|journal| journal.rejected_at.is_some())
    }

    fn is_of(&self, digest: &RequestDigest, operation: Option<&str>) -> bool {
        self.digest.fingerprint == digest.fingerprint && self.operation.as_deref() == operation
    }
}

impl Record {
    /// The generation that keeps this name in use under a previous key scheme or in a draining
    /// shard set. Unlike [`Self::generation`], it may be a released one whose successor must start
    /// here.
    pub fn occupant(&self) -> Option<&Generation> {
        match self {
            Self::Live(generation) if generation.has_released_request() => Some(generation),
            _ => self.generation(),
        }
    }
}

impl Generation {
    /// The fence from which the upstream key is [derived](crate::derived::derived_key).
    pub fn key_fence(&self) -> Fence {
        self.lineage.as_ref().and_then(|it| it.key_fence).unwrap_or(self.id)
    }

    /// The fence since which the name has been in use, which tells the naming that gave it.
    pub fn named_at(&self) -> Fence {
        self.lineage.as_ref().and_then(|it| it.root).unwrap_or(self.id)
    }

    /// Whether this generation or an earlier one was released although it may have had effects.
    pub fn has_released_request(&self) -> bool {
        self.lineage.as_ref().is_some_and(|it| it.root.is_some())
    }

    /// The reconciler's summary of the API's latest answer, which may be empty.
    pub fn lookup_answer(&self) -> &[u8] {
        self.lineage.as_ref().map_or(&[], |it| &it.answer)
    }

    /// The attempts that the lineage lists. Only [`Self::timeline`] has the current one's outcome.
    pub fn recorded_attempts(&self) -> &[Attempt] {
        self.lineage.as_ref().map_or(&[], |it| &it.attempts)
    }

    /// The key's attempts as of `now`, oldest first.
    pub fn timeline(&self, now: Timestamp) -> Vec<Attempt> {
        let mut attempts = match &self.lineage {
            Some(lineage) => lineage.attempts.clone(),
            None => self.implied_attempts(),
        };
        if let Some(last) = attempts.last_mut().filter(|it| it.fence == self.fence) {
            last.outcome = match self.state {
                State::InFlight { lease_until } if now < lease_until => AttemptOutcome::InFlight,
                State::Done { by_operator: false, .. } => AttemptOutcome::Completed,
                State::Forgotten { .. } if self.release.is_none() => AttemptOutcome::Completed,
                _ => last.outcome,
            };
        }
        attempts
    }

    /// What a generation without a lineage shows of its attempts. An imported or held one has none.
    fn implied_attempts(&self) -> Vec<Attempt> {
        if self.attempts == 0 || self.cause() == Cause::Quarantined {
            return Vec::new();
        }
        let last = self.attempt(self.attempts, self.cause());
        let details = self.print.details().unwrap_or_default().to_vec();
        let search_terms = self.search_terms.clone();
        let first = Attempt { number: 1, fence: self.id, details, search_terms, ..last.clone() };
        if self.attempts == 1 || self.fence == self.id {
            return vec![first];
        }
        let outcome = AttemptOutcome::Unknown(Cause::Unrecorded);
        vec![Attempt { at: self.first_granted_at, outcome, ..first }, last]
    }

    fn attempt(&self, number: u32, cause: Cause) -> Attempt {
        Attempt {
            number,
            fence: self.fence,
            key_fence: self.key_fence(),
            at: self.granted_at,
            outcome: AttemptOutcome::Unknown(cause),
            details: Vec::new(),
            search_terms: Vec::new(),
            step: None,
            error: None,
        }
    }

    /// Starts the lineage if there is none. Only a command of feature version 8 may cause that.
    pub(crate) fn start_lineage(&mut self) -> &mut Lineage {
        let started = self.lineage.take().unwrap_or_else(|| {
            Box::new(Lineage { attempts: self.implied_attempts(), ..Lineage::default() })
        });
        self.lineage.insert(started)
    }

    pub(crate) fn with_answer(mut self, answer: &[u8]) -> Self {
        self.start_lineage().answer = answer.to_vec();
        self
    }

    /// Adds the current grant, which `claim` has just received, to the lineage if there is one. Its
    /// lease is what ends it, unless its holder reports something else.
    pub(crate) fn with_attempt(mut self, claim: &Claim) -> Self {
        let number = self.recorded_attempts().last().map_or(0, |it| it.number).saturating_add(1);
        let attempt = self.attempt(number, Cause::LeaseExpired);
        let Some(lineage) = &mut self.lineage else { return self };
        let details = claim.print.details().unwrap_or_default().to_vec();
        lineage.push(Attempt { details, search_terms: claim.search_terms.clone(), ..attempt });
        self.search_terms.clear();
        self.indexed()
    }

    /// Notes how the current grant has ended.
    pub(crate) fn with_attempt_outcome(mut self, outcome: AttemptOutcome) -> Self {
        let last = self.lineage.as_mut().and_then(|it| it.attempts.last_mut());
        if let Some(last) = last.filter(|it| it.fence == self.fence) {
            last.outcome = outcome;
        }
        self
    }

    /// Notes where the current grant has failed, if its handler reported that.
    pub(crate) fn with_failure(mut self, report: Option<&Report>) -> Self {
        if let Some(report) = report
            && let Some(last) = self.start_lineage().attempts.last_mut()
        {
            (last.step, last.error) = (report.step.clone(), report.error.clone());
        }
        self
    }

    /// Adds the search terms of every attempt to the generation's.
    fn indexed(mut self) -> Self {
        let attempts = self.lineage.iter().flat_map(|it| &it.attempts);
        self.search_terms.extend(attempts.flat_map(|it| &it.search_terms));
        self.search_terms.sort_unstable();
        self.search_terms.dedup();
        self
    }

    /// Keeps this released request's identity for its retry. A held request was never sent,
    /// so it has no identity of its own, except for the journal that the lost cluster may have
    /// used.
    pub(crate) fn handed_over(mut self, handover: Handover) -> Self {
        let has_identity =
            self.journal.is_some() || !(handover == Handover::None || self.is_held());
        if !self.has_released_request() && !has_identity {
            return self;
        }
        let identity = Identity {
            digest: self.print.erased(),
            operation: self.operation.clone(),
            key_fence: (!handover.changes_key()).then(|| self.key_fence()),
            journal: self.journal.clone().filter(|_| !handover.ends_journal()).map(
                |mut journal| {
                    // Feature version 9 has no `began`, and its logs keep nothing of the steps.
                    journal.steps =
                        journal.began.map_or_else(Steps::default, |_| journal.steps.outline());
                    journal
                },
            ),
        };
        let root = self.named_at();
        let lineage = self.start_lineage();
        lineage.root = Some(root);
        lineage.released.retain(|it| !it.is_of(&identity.digest, identity.operation.as_deref()));
        lineage.released.push(identity);
        lineage.released.drain(..lineage.released.len().saturating_sub(IDENTITIES_MAX));
        self
    }

    /// The journal that this request had when it was last released.
    pub(crate) fn released_journal(&self) -> Option<&Journal> {
        let mut released = self.lineage.as_ref()?.released.iter();
        released.find(|it| it.is_of(&self.print, self.operation.as_deref()))?.journal.as_deref()
    }

    /// Whether the retry of a released request must continue a journal.
    pub(crate) fn has_released_journal(&self) -> bool {
        self.lineage.iter().flat_map(|it| &it.released).any(|it| it.journal.is_some())
    }

    /// Until when the retry of a request that was rejected after effects continues its journal.
    /// `carry` gives the time of a rejection on the current clock.
    pub(crate) fn rejections_kept_until(
        &self,
        carry: impl Fn(Timestamp) -> Timestamp,
    ) -> Timestamp {
        let released = self.lineage.iter().flat_map(|it| &it.released);
        let ends = released.filter_map(|it| {
            let journal = it.journal.as_ref()?;
            Some(journal.retention.until(carry(journal.rejected_at?)).unwrap_or(Timestamp::MAX))
        });
        ends.max().unwrap_or(Timestamp::ZERO)
    }

    /// Whether the key is free, but a rejected request's retry would continue its journal.
    pub fn keeps_rejection(&self) -> bool {
        let mut released = self.lineage.iter().flat_map(|lineage| &lineage.released);
        self.release.is_some() && released.any(|identity| identity.rejection().is_some())
    }

    /// Whether the key is free, but a released request's retry would get its derived key again.
    pub fn keeps_derived_key(&self) -> bool {
        let mut released = self.lineage.iter().flat_map(|lineage| &lineage.released);
        self.release.is_some() && released.any(|identity| identity.key_fence.is_some())
    }

    /// Gives the retries of released requests new derived keys.
    pub(crate) fn without_derived_keys(mut self) -> Self {
        self.start_lineage().released.iter_mut().for_each(|identity| identity.key_fence = None);
        self
    }

    /// Lets the retries of rejected requests start over.
    pub(crate) fn without_rejections(mut self) -> Self {
        let released = &mut self.start_lineage().released;
        released.retain(|identity| identity.rejection().is_none());
        if released.is_empty() { self.vacated() } else { self }
    }

    /// See [`key_after`](super::journal::key_after).
    pub(crate) fn ended_journals(&self) -> u32 {
        self.lineage.as_ref().map_or(0, |lineage| lineage.ended_journals)
    }

    /// Gives later requests another journal key, because nobody will finish this one's journal.
    pub(crate) fn with_ended_journal(mut self) -> Self {
        let Some(journal) = self.journal.as_deref().or(self.released_journal()) else {
            return self;
        };
        // Such a journal belongs to a request of the lost cluster, whose retry must still find it.
        let is_foreign = journal.is_restored && journal.is_blocked_because("reused");
        if !is_foreign && !journal.has_run_nothing() {
            let lineage = self.start_lineage();
            lineage.ended_journals = lineage.ended_journals.saturating_add(1);
        }
        self
    }

    /// Reduces the lineage to its count of ended journals. With `keeps_name`, the key's next
    /// request still starts under this name.
    pub(crate) fn with_count_only(mut self, keeps_name: bool) -> Self {
        let root = keeps_name.then(|| self.named_at());
        let ended_journals = self.ended_journals();
        self.lineage = Some(Box::new(Lineage { root, ended_journals, ..Lineage::default() }));
        self
    }

    /// Drops this request's identity, because the outcome of all its attempts is known.
    pub(crate) fn without_identity(mut self) -> Self {
        let Some(lineage) = &mut self.lineage else { return self };
        lineage.released.retain(|it| !it.is_of(&self.print, self.operation.as_deref()));
        if lineage.released.is_empty() && lineage.ended_journals == 0 {
            self.vacated()
        } else {
            self
        }
    }

    /// Makes this new generation the successor of `previous`, if that has anything to pass on.
    pub(crate) fn succeeding(mut self, previous: Option<&Generation>) -> Self {
        let previous = previous
            .filter(|previous| previous.has_released_request() || previous.ended_journals() > 0);
        let Some(mut lineage) = previous.and_then(|it| it.lineage.clone()) else { return self };
        let operation = self.operation.as_deref();
        let identity = lineage.released.iter().find(|it| it.is_of(&self.print, operation));
        lineage.key_fence = identity.and_then(|it| it.key_fence);
        lineage.answer.clear();
        self.lineage = Some(lineage);
        self.indexed()
    }

    /// This released generation without its hold on the name. Its attempts can still be found.
    pub(crate) fn vacated(mut self) -> Self {
        if let Some(lineage) = &mut self.lineage {
            (lineage.root, lineage.released) = (None, Vec::new());
        }
        self
    }
}
