//! Deletes expired entries of the audit log. The metadata group's leader does this.

use std::time::{Duration, Instant};

use cluster::Client;
use cluster::meta::AuditId;
use protocol::record::Retention;
use protocol::{Millis, Timestamp};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{AuditError, WRITE_TIMEOUT};

/// The pause between rounds, unless the policy changes.
const ROUND_INTERVAL: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between pages, which leaves the metadata group to other work.
const PAGE_PAUSE: Duration = Duration::from_millis(20);

/// The version of the policy that this process has loaded, and its retention of audit entries.
pub(crate) type Loaded = Option<(u64, Retention)>;

/// One deletion of the entries that have expired under a policy version.
struct Round<'a> {
    client: &'a Client,
    version: u64,
    retention: Millis,
    applied_at: Timestamp,
}

/// Runs rounds while this process leads the metadata group, until `policy` is closed.
pub(crate) async fn run(client: Client, policy: watch::Receiver<Loaded>) {
    let (mut previous, mut done) = (None, None);
    while policy.has_changed().is_ok() {
        sleep(POLL_INTERVAL).await;
        let Some((version, Retention::For(retention))) = *policy.borrow() else { continue };
        let applied_at = client.meta().borrow().policy.as_ref().map_or(Timestamp::ZERO, |it| it.at);
        let round = Round { client: &client, version, retention, applied_at };
        let is_recent = |(of, at): (u64, Instant)| of == version && at.elapsed() < ROUND_INTERVAL;
        if done.is_some_and(is_recent) || !round.may_run() {
            continue;
        }
        match round.run(&mut previous).await {
            Ok(()) => done = Some((version, Instant::now())),
            Err(error) => tracing::debug!(?error, "expired audit entries were not deleted"),
        }
    }
}

/// The time before which entries are deleted. A clock that is ahead must not wipe the log, so the
/// cutoff moves on from `previous` at no more than twice the `elapsed` monotonic time. Applying a
/// policy lets it catch up, so that a shorter retention takes effect at once.
fn cutoff(
    now: Timestamp,
    applied_at: Timestamp,
    retention: Millis,
    previous: Timestamp,
    elapsed: Millis,
) -> Timestamp {
    let expired = |at: Timestamp| at.minus(retention).unwrap_or_default();
    expired(now).min(previous.max(expired(applied_at)).plus(elapsed.times(2)))
}

impl Round<'_> {
    /// A restore activates policies that no process loads, so the versions may differ for long.
    fn may_run(&self) -> bool {
        let active = self.client.meta().borrow().policy.as_ref().map(|it| it.version);
        active == Some(self.version) && self.client.leads_metadata()
    }

    /// `previous` is this process's last cutoff. The oldest entry stands in for the first.
    async fn run(&self, previous: &mut Option<(Timestamp, Instant)>) -> Result<(), AuditError> {
        let now = self.client.cluster_time().earliest();
        let (start, since) = match *previous {
            Some(previous) => previous,
            None => {
                (self.oldest(now.minus(self.retention).unwrap_or_default()).await?, Instant::now())
            }
        };
        let elapsed = Millis::new(since.elapsed().as_millis() as u64);
        let cutoff = cutoff(now, self.applied_at, self.retention, start, elapsed);
        *previous = Some((cutoff, Instant::now()));
        let mut page = self.page(AuditId::new(cutoff, 0)).await?;
        while let Some(&last) = page.last().filter(|_| self.may_run()) {
            let deletions = page.iter().map(|id| (*id, None)).collect();
            self.client.write_audit(deletions, Instant::now() + WRITE_TIMEOUT).await??;
            tracing::debug!(entries = page.len(), "deleted expired audit entries");
            page = self.page(last).await?;
        }
        Ok(())
    }

    /// The time of the oldest entry, or `limit` if that is earlier.
    async fn oldest(&self, limit: Timestamp) -> Result<Timestamp, AuditError> {
        let mut oldest = AuditId::new(limit, 0);
        while let Some(id) = self.page(oldest).await?.pop() {
            oldest = id;
        }
        Ok(oldest.at)
    }

    async fn page(&self, before: AuditId) -> Result<Vec<AuditId>, AuditError> {
        sleep(PAGE_PAUSE).await;
        let page = self.client.audit_entries(Some(before), Instant::now() + WRITE_TIMEOUT).await?;
        Ok(page.into_iter().map(|(id, _)| id).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_expires_entries_at_most_twice_as_fast() {
        let at = Timestamp::from_millis;
        for (now, applied_at, retention, previous, elapsed, expected) in [
            // The clock is right.
            (1010, 0, 400, 600, 10, 610),
            // It has stepped forward, or back.
            (9_000_000, 900, 400, 600, 10, 620),
            (500, 900, 400, 600, 10, 100),
            (300, 0, 400, 600, 10, 0),
            // The oldest entry survives any number of restarts under a wrong clock.
            (9_000_000, 900, 400, 700, 0, 700),
            // A new policy has shortened or raised the retention.
            (1010, 1005, 100, 600, 10, 910),
            (1010, 1005, 900, 600, 10, 110),
        ] {
            let (previous, elapsed) = (at(previous), Millis::new(elapsed));
            let cutoff = cutoff(at(now), at(applied_at), Millis::new(retention), previous, elapsed);
            assert_eq!(cutoff, at(expected), "at {now} with {retention}");
        }
    }
}
