//! Timestamps a leader's entries, and tells the shard how much of their advance was measured.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::lease::{CLAIM_TTL_MAX, MAX_CLOCK_SKEW, TOMBSTONE_LIFE};
use protocol::machine::{ClockReading, Directive, LogEntry};
use protocol::record::State;
use protocol::{Batch, Command, Millis, Record, RecordName, Timestamp};
use tokio::time::timeout;

use crate::clock::{self, ClockGuard};
use crate::error::SubmitError;
use crate::features::ActiveVersion;
use crate::raft::{Replica, TimeMark};

/// How long a new leader may take to apply its log before it reports a step.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// How long completed records are withheld after a gap while the shard cannot record steps. A
/// cluster whose data predates cluster time sets it within this time.
const WITHHOLD_FOR: Duration = Duration::from_secs(30);

/// The time of one entry.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    pub(super) at: Timestamp,
    /// `None` until the cluster has cluster time.
    reading: Option<ClockReading>,
    /// How far an application's clock may be ahead of `at`.
    lag: Millis,
    /// How far a majority of the nodes' wall clocks is certainly ahead of it.
    proven_lag: Millis,
    /// Whether the shard has to learn of the reading even if there is no command.
    pub(super) is_urgent: bool,
}

impl Stamp {
    pub(super) fn entry(self, mut commands: Vec<Command>) -> LogEntry {
        let mut directives = Vec::from_iter(self.reading.map(Directive::Clock));
        if self.reading.is_some() {
            directives.push(Directive::CorrectAll);
            // Only the leader knows the clock from which a new journal gets its start.
            for command in &mut commands {
                if let Command::Claim(claim) = command
                    && let Some(journal) = &mut claim.journal
                {
                    journal.clock_lag = Some(self.lag);
                }
            }
        }
        if self.reading.is_some() && self.lag > Millis::ZERO {
            directives.push(Directive::Lag(self.proven_lag));
        }
        LogEntry::new(Batch { at: self.at, order: None, commands }, directives)
    }
}

pub(super) struct Stamper {
    replica: Replica,
    guard: Arc<ClockGuard>,
    version: ActiveVersion,
    /// Before the shard's first era: the last shard time before the wall clock left a gap, and when
    /// that was noticed.
    gap: Option<(TimeMark, Instant)>,
}

impl Stamper {
    pub(super) fn new(replica: Replica, guard: Arc<ClockGuard>, version: ActiveVersion) -> Self {
        Self { replica, guard, version, gap: None }
    }

    /// Stamps the next entry.
    ///
    /// # Errors
    /// If the clock is not trusted, this replica does not lead, or the feature version is too old.
    pub(super) async fn stamp(&mut self) -> Result<Stamp, SubmitError> {
        self.version.require_window()?;
        loop {
            let is_caught_up = self.replica.takes_proposals();
            let (mark, extension) = self.replica.applied_time();
            // A step that is accepted between these two readings then leaves the lag too long,
            // which does no harm.
            let lag = self.guard.lag();
            let now = self.guard.entry_time().map_err(|_| SubmitError::ClockNotTrusted)?;
            // This one must not be too long, so it is read afterwards.
            let proven_lag = if lag > Millis::ZERO { self.guard.proven_lag() } else { lag };
            if now.is_minority && !self.guard.is_confirmed_by(&self.replica.voters()) {
                return Err(SubmitError::ClockNotTrusted);
            }
            let shard_era = extension.clock.era();
            let has_gap = now.at > mark.measured().plus(MAX_CLOCK_SKEW.times(2));
            let is_step = now.era != shard_era || (now.era.is_none() && has_gap);
            if is_step && !is_caught_up {
                // Entries that are not applied yet may close the gap.
                if timeout(CATCH_UP_MAX, self.replica.has_caught_up()).await != Ok(true) {
                    return Err(SubmitError::NoLeader);
                }
                continue;
            }
            let is_used = mark.time > Timestamp::ZERO;
            match (now.era, shard_era) {
                (None, Some(_)) => return Err(SubmitError::ClockNotTrusted),
                (None, None) if has_gap && is_used => {
                    self.gap.get_or_insert((mark, clock::now()));
                }
                (_, Some(_)) => self.gap = None,
                _ => {}
            }
            let before_gap = self.gap.map_or(Timestamp::MAX, |(mark, _)| mark.measured());
            let measured = mark.measured().min(before_gap);
            let reading =
                now.era.map(|era| ClockReading::new(era, now.may_lag, measured, shard_era));
            return Ok(Stamp {
                at: now.at,
                reading,
                lag,
                proven_lag,
                is_urgent: is_step && is_used && now.era.is_some(),
            });
        }
    }

    /// Whether `command` is a claim that is dated so far ahead that a delayed copy of it would
    /// outlive a tombstone. That copy could be granted after its sender has released the key.
    pub(super) fn is_postdated(&self, stamp: &Stamp, command: &Command) -> bool {
        let Command::Claim(claim) = command else { return false };
        let outlives = |now| claim.seen.time.plus(CLAIM_TTL_MAX).since(now) >= TOMBSTONE_LIFE;
        outlives(stamp.at) && outlives(self.replica.shard_position().time)
    }

    /// Whether [`Self::withholds`] can be true.
    pub(super) fn is_withholding(&self, stamp: &Stamp) -> bool {
        let is_recent = |(_, noticed): (TimeMark, Instant)| clock::now() < noticed + WITHHOLD_FOR;
        stamp.reading.is_none() && self.gap.is_some_and(is_recent)
    }

    /// Whether a command on `name` must wait, because only a gap that the shard cannot record yet
    /// would end the record's retention.
    pub(super) async fn withholds(&self, stamp: &Stamp, name: &RecordName) -> bool {
        let Some((mark, _)) = self.gap.filter(|_| self.is_withholding(stamp)) else { return false };
        let Ok(Some(Record::Live(generation))) = self.replica.peek(name).await else {
            return false;
        };
        let State::Done { retain_until: Some(end), .. } = generation.state else { return false };
        mark.measured() < end && end <= stamp.at.max(self.replica.shard_position().time)
    }
}
