//! The shard's part in changing record names under traffic.
//!
//! A *naming* maps a request to its record name. A change of naming has a *barrier*: every shard
//! stops accepting claims of the old naming, and then all fence counters are raised to the highest
//! among them. That fence is the old naming's *boundary*. On every shard, a generation started
//! before the barrier if and only if its ID is at most the boundary.
//!
//! Records are never renamed. Before a request claims its current name, it looks up the names that
//! previous key schemes give it, and a generation from before their boundary decides it instead.
//!
//! # The barrier
//!
//! One boundary serves all shards, so a backup can be restored into another shard count. If the
//! coordinator fails before it activates the policy, the metadata leader keeps the old one under a
//! version above the staged one.
//!
//! A change that only revokes or replaces API keys can become active before its barrier, while a
//! shard is down. Gateways refuse those keys until the metadata leader has run the barrier, so no
//! record starts under a new name before the barrier.
//!
//! - A shard rejects claims and imports of another naming version. *Prevents:* a stale gateway
//!   starts a generation that lookups have already reported absent.
//! - Raise every counter to the boundary. *Prevents:* a new generation on a quiet shard passes for
//!   an old one, and is replayed to the name's previous owner.
//! - A replica serves no replay to a claim of an older naming version. *Prevents:* a stale gateway
//!   gets the response of the name's next owner.
//!
//! # Lookups
//!
//! A **hit** is a stored generation whose ID is at most the naming's boundary. No such generation
//! can start after the barrier, so a miss is permanent, and even a stale replica may report it. If
//! every lookup misses, the claim or import goes to the current name. After a hit, it goes to the
//! former name with the `FormerName` qualifier. If that generation has ended by then, the result is
//! `OtherNaming`, and the gateway repeats its lookups through the log.
//!
//! - Claims and imports look up every previous key scheme. *Prevents:* a retry executes again.
//! - Read only a replica that has the gateway's naming version and is not being restored.
//!   *Prevents:* a miss that is not permanent.
//! - Ignore generations after the boundary. *Prevents:* a caller gets the response of the name's
//!   next owner.
//! - An expired generation is a hit until a log entry removes it. *Prevents:* a stale replica
//!   reports a miss after the retention was raised.
//! - A lookup through the log first expires the record. *Prevents:* the gateway repeats the same
//!   hit until the leader expires it.
//! - The hit of the oldest naming wins, whatever the generation IDs, and even if boundaries are
//!   equal. This includes a naming that gives the current name. *Prevents:* after two callers'
//!   names are merged, one gets the other's response instead of its own.
//! - `FormerName` admits only a generation from before the boundary, in the log and on a replica.
//!   *Prevents:* a new generation under a former name, which later lookups ignore; or the next
//!   owner's response.
//! - A grant's fence exceeds the last fence of every lookup, also on a takeover. *Prevents:* the
//!   upstream sees the key's fence decrease.
//!
//! Equal boundaries are ordered by the age of their namings. An API key can also move to another
//! tenant or credential name. If it moved after a naming ended, a hit under its new owner ranks
//! last, because another API key may have created that record. The property test covers this rule;
//! the model does not.
//!
//! # Retirement and restore
//!
//! - Retire a naming only when no shard stores a generation up to its boundary, including those of
//!   older namings. *Prevents:* a retry executes again.
//! - Count a record for every operation that may have named it, and for all if its name cannot be
//!   interpreted. Tests cover this rule; the model does not. *Prevents:* a retry executes again.
//! - Scan only a replica that has the active naming version and is not being restored. *Prevents:*
//!   the scan misses records.
//! - Raise all counters to the highest again before retiring. *Prevents:* without the lookup, a
//!   grant's fence is below that of an earlier takeover.
//! - A backup carries the previous key schemes, and fails if the naming changes while it is taken.
//!   *Prevents:* restored records are not found.
//! - A restore installs them behind a barrier, before it loads records. *Prevents:* a gateway uses
//!   the new cluster's initial naming.
//! - The new cluster's initial naming does not become a former one. *Prevents:* its boundary is
//!   above every restored ID, so it can match another caller's record.

use serde::{Deserialize, Serialize};

use crate::annex::{Lookup, LookupResult};
use crate::command::{Command, Outcome};
use crate::decide::{RecordStatus, standing};
use crate::fingerprint::Fingerprint;
use crate::lease::Fence;
use crate::record::{Generation, Record, Retention, State};
use crate::time::Timestamp;

/// Restricts or extends one command of a log entry. The variant order is part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Qualifier {
    /// Every fence from this command on is greater than this one. A key's fences then keep
    /// increasing when its record moves to another shard.
    FenceFloor(Fence),
    /// The name is a former one, so the command applies only to a live generation from before the
    /// boundary. Otherwise the outcome is [`Outcome::OtherNaming`], and the sender looks up again.
    FormerName {
        /// The boundary of the naming that gave the name.
        boundary: Fence,
        /// Whether a claim may take over. If not, its outcome is `Indeterminate`.
        takeover: bool,
        /// As for [`Self::FenceFloor`].
        floor: Fence,
    },
    /// The shard must have this naming version. It does for an import what
    /// [`Claim::naming`](crate::Claim::naming) does for a claim.
    Naming(u64),
    /// First keeps the record for at least this long after its completion.
    RaiseRetention(Retention),
    /// First starts the [trail](Generation::trail) of an indeterminate record, so that its
    /// resolution keeps the details.
    KeepDetails,
    /// First adds a lookup to the trail of an indeterminate record.
    LookedUp {
        /// The fence that was looked up.
        fence: Fence,
        /// The lookup.
        lookup: Lookup,
    },
    /// An operator has ended the quarantine for the record's tenant or operation.
    QuarantineEnded {
        /// The restore epoch of that quarantine.
        epoch: u8,
    },
    /// Like `LookedUp`, if this lookup or an earlier one has matched `found`. Needs feature version
    /// 23.
    Hit {
        /// The fence that was looked up.
        #[serde(serialize_with = "crate::envelope::since::<23, _, _>")]
        fence: Fence,
        /// The lookup.
        lookup: Lookup,
    },
}

/// What a replica that has applied the barrier knows about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NameStatus {
    /// When the [occupant](Record::occupant) got the name, even if it has expired since. Only a log
    /// entry ends it.
    pub generation: Option<Fence>,
    /// Whether that generation was imported without a fingerprint, and so matches any request.
    pub matches_any_request: bool,
    /// The last fence that the shard has issued.
    pub last_fence: Fence,
}

impl NameStatus {
    /// Summarizes `record`. `last_fence` must be read after it.
    pub fn of(record: Option<&Record>, last_fence: Fence) -> Self {
        let generation = record.and_then(Record::occupant);
        Self {
            generation: generation.map(Generation::named_at),
            matches_any_request: generation
                .is_some_and(|it| it.print.fingerprint == Fingerprint::UNKNOWN),
            last_fence,
        }
    }

    /// The stored generation, if it started before `boundary`. `None` is permanent.
    pub fn generation_before(&self, boundary: Fence) -> Option<Fence> {
        self.generation.filter(|id| *id <= boundary)
    }
}

impl Qualifier {
    /// Whether the command may be decided from this record, in the log or by a replica.
    pub fn applies_to(&self, now: Timestamp, record: Option<&Record>) -> bool {
        let Self::FormerName { boundary, .. } = *self else { return true };
        record.and_then(Record::occupant).is_some_and(|it| it.named_at() <= boundary)
            && standing(now, record) != RecordStatus::Absent
    }

    /// The fence that every later one must exceed.
    pub(crate) const fn floor(&self) -> Option<Fence> {
        match *self {
            Self::FenceFloor(floor) | Self::FormerName { floor, .. } => Some(floor),
            _ => None,
        }
    }

    /// The outcome that replaces the command's decision, if any. `naming` is the shard's.
    pub(crate) fn rejection(
        &self,
        now: Timestamp,
        naming: u64,
        record: Option<&Record>,
        command: &Command,
    ) -> Option<Outcome> {
        match (*self, command) {
            (Self::Naming(expected), _) if expected != naming => {
                Some(Outcome::OtherNaming { naming })
            }
            _ if !self.applies_to(now, record) => Some(Outcome::OtherNaming { naming }),
            (Self::FormerName { takeover: false, .. }, Command::Claim(claim)) => {
                // Under its current name, a released request would begin a second journal.
                if record?.generation().is_none() && record?.occupant()?.has_released_journal() {
                    return Some(Outcome::Indeterminate);
                }
                // The holder still gets `Spent`, so that it can release a grant it did not use.
                let is_holder = record?.generation()?.holder == Some(claim.holder);
                let is_claimable = standing(now, record) == RecordStatus::Claimable
                    || (standing(now, record) == RecordStatus::Indeterminate
                        && record?.generation()?.is_resumable_by(claim));
                (is_claimable && !is_holder).then_some(Outcome::Indeterminate)
            }
            _ => None,
        }
    }

    /// The record as the command is to find it, if this qualifier changes it.
    pub(crate) fn updated(
        &self,
        now: Timestamp,
        record: Option<&Record>,
        command: &Command,
    ) -> Option<Record> {
        if let (Self::FormerName { takeover: false, .. }, Command::Claim(_)) = (self, command) {
            // The key is free, but this claim cannot execute here. It needs its current name.
            let released = record?
                .occupant()
                .filter(|it| it.release.is_some() && !it.has_released_journal())?;
            return self.applies_to(now, record).then(|| released.clone().vacated().into());
        }
        let generation = record?.generation()?;
        let updated = match *self {
            Self::RaiseRetention(retention) => raised(generation, retention)?,
            Self::KeepDetails | Self::LookedUp { .. } | Self::Hit { .. }
                if standing(now, record) != RecordStatus::Indeterminate =>
            {
                return None;
            }
            Self::QuarantineEnded { .. }
                if generation.is_freed_by_quarantine_end()
                    && !generation.ends_with_quarantine() =>
            {
                generation.clone().with_trail(|trail| trail.outlasts_quarantine = false)
            }
            Self::KeepDetails => traced(generation, now, None),
            Self::LookedUp { fence, lookup } if fence == generation.fence => {
                traced(generation, now, Some(lookup))
            }
            Self::Hit { fence, lookup } if fence == generation.fence => {
                traced(generation, now, Some(lookup)).with_trail(|trail| {
                    trail.found_at.get_or_insert(lookup.at);
                    trail.may_be_pending = true;
                })
            }
            _ => return None,
        };
        Some(updated.into())
    }
}

fn raised(generation: &Generation, retention: Retention) -> Option<Generation> {
    let mut raised = (retention > generation.terms.retention).then(|| generation.clone())?;
    raised.terms.retention = retention;
    if let State::Done { completed_at, retain_until, .. } = &mut raised.state {
        // An import may end later than its retention. `None` is forever.
        let both = retain_until.zip(retention.until(*completed_at));
        *retain_until = both.map(|(old, new)| old.max(new));
    }
    Some(raised)
}

/// An indeterminate generation with a trail, and with `lookup` in it.
fn traced(generation: &Generation, now: Timestamp, lookup: Option<Lookup>) -> Generation {
    let since = if let State::Indeterminate { since } = generation.state { since } else { now };
    generation.clone().with_trail(|trail| {
        trail.indeterminate_since = Some(since);
        let Some(lookup) = lookup.filter(|it| trail.lookup != Some(*it)) else { return };
        (trail.lookup, trail.lookups) = (Some(lookup), trail.lookups.saturating_add(1));
        match lookup.result {
            LookupResult::Inconclusive | LookupResult::Ambiguous => trail.may_be_pending = true,
            LookupResult::NotFound | LookupResult::Unproven | LookupResult::Declined => {
                trail.may_be_pending = trail.found_at.is_some()
            }
            LookupResult::Error | LookupResult::Skipped => {}
        }
    })
}

#[cfg(test)]
mod tests;
