//! Resolves indeterminate records by asking the API whether their requests executed.
//!
//! Each node reconciles the shards that it leads. That only avoids duplicate lookups: safety comes
//! from the rules in [`protocol::reconcile`], which hold with any number of reconcilers.

mod attempt;
mod client;
mod lookup;
mod queue;
mod targets;
#[cfg(test)]
mod tests;
mod values;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cluster::SubmitError;
use futures_util::future::join_all;
use protocol::annex::LookupResult;
use protocol::cause::Cause;
use protocol::next::{Operation, next};
use protocol::reconcile::{Finding, Reconciliation};
use protocol::record::{Generation, State};
use protocol::{Millis, Record, RecordName, Timestamp};
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::attempt::Conclusion;
use self::attempt::Worker;
use self::client::LookupClient;
use self::queue::Candidates;
pub(super) use self::targets::Targets;
use crate::config::encryption::EncryptionPolicy;
use crate::config::reconcile::ReconcilerSettings;
use crate::net::shutdown::Stop;
use crate::problem::{Code, Problem};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

const SCAN_INTERVAL: Duration = Duration::from_secs(1);
const SCAN_PAGE: usize = 100;

/// The interval in a quarantine, where each new request waits for the scan that finds its key.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Each operation has two queues. The second takes the new keys of a quarantine, unless the
/// operation sets `rate`. Each stands for a request that the API would otherwise serve at once.
const QUEUES: usize = 2;
const NEW_KEY_RATE: u32 = 1000;

/// How far a scan of the newest records goes back, for clock skew and replication.
const SCAN_OVERLAP: Millis = Millis::from_secs(2);

/// A scan of the whole queue is followed by a pause at least this many times as long.
const SCAN_PAUSE_FACTOR: u32 = 20;

/// The most records tracked per operation. Newer ones wait for older ones to resolve or age out.
const CANDIDATES_MAX: usize = 10_000;

/// What the reconciler takes from the active policy.
#[derive(Clone)]
struct Active {
    backend: Store,
    encryption: EncryptionPolicy,
    targets: Targets,
}

/// Configures a running reconciler.
pub(crate) struct Reconciler(watch::Sender<Active>);

impl Reconciler {
    /// Applies a policy. If the reconciler's settings changed, all progress is discarded: a miss
    /// under an earlier lookup must not count towards a release.
    pub(crate) fn configure(&self, policy: &Arc<ClusterPolicy>) {
        let (targets, encryption) = (Targets::new(policy), policy.encryption);
        self.0.send_if_modified(|active| {
            let changed = active.targets != targets || active.encryption != encryption;
            *active = Active { backend: active.backend.under_policy(policy), encryption, targets };
            changed
        });
    }
}

/// Runs a reconciler on the current runtime until `stop`. It is idle until it is configured.
pub(crate) fn spawn(backend: Store, settings: &ReconcilerSettings, mut stop: Stop) -> Reconciler {
    let idle =
        Active { backend, encryption: EncryptionPolicy::default(), targets: Targets::default() };
    let (sender, mut updates) = watch::channel(idle);
    let client = LookupClient::new(settings.clone());
    tokio::spawn(async move {
        loop {
            let Active { backend, targets, .. } = updates.borrow_and_update().clone();
            tokio::select! {
                () = run(&backend, &client, &targets), if !targets.all.is_empty() => return,
                changed = updates.changed() => if changed.is_err() { return },
                () = stop.requested() => return,
            }
        }
    });
    Reconciler(sender)
}

/// Looks up the record with this stored name from this process, whenever its next lookup is due.
///
/// # Errors
///
/// If the record is not indeterminate, has no lookup, or cannot be read or changed.
pub(crate) async fn look_up_now(
    backend: &Store,
    policy: &Arc<ClusterPolicy>,
    settings: &ReconcilerSettings,
    name: &RecordName,
    deadline: std::time::Instant,
) -> Result<Conclusion, Problem> {
    let conflict = |detail| Problem::new(Code::StateConflict, detail);
    let read = backend.read(name, deadline).await?;
    let missing = || Problem::new(Code::NotFound, "there is no record of this key");
    let record = read.record.ok_or_else(missing)?;
    let generation = record.indeterminate_since().and(record.generation());
    let generation = generation.ok_or_else(|| conflict("the record is not indeterminate"))?;
    let targets = Targets::new(policy);
    let target = targets.of_record(name, generation).map(|at| &targets.all[at]);
    let target = target.ok_or_else(|| conflict("no \"reconcile\" table applies to this record"))?;
    if generation.has_open_journal() {
        let detail = "the request has an open journal, whose remaining steps a lookup would skip; \
                      resume it, or end it yourself";
        return Err(conflict(detail));
    }
    if has_timed_out(generation) && read.basis.time < generation.drained_at() {
        let wait = generation.drained_at().since(read.basis.time);
        let detail = "the handler timed out and may still undo its work; retry after releasable_at";
        return Err(conflict(detail).retry_after(wait));
    }
    let client = &LookupClient::new(settings.clone());
    let worker = Worker { backend, client, target, policy };
    let conclusion = worker.conclude(name, generation, read.basis, None).await;
    let conclusion = conclusion.map_err(Problem::unavailable)?;
    conclusion.ok_or_else(|| conflict("the record was decided during the lookup"))
}

/// Sends the lookup of a record in any state, and changes nothing. Fails if the lookup gets no
/// response. The inner error says why a response proves nothing.
pub(crate) async fn try_lookup(
    policy: &Arc<ClusterPolicy>,
    settings: &ReconcilerSettings,
    name: &RecordName,
    generation: &Generation,
) -> Result<Result<Finding, String>, String> {
    let targets = Targets::new(policy);
    let target = targets.of_record(name, generation).map(|at| &targets.all[at]);
    let target = target.ok_or("no \"reconcile\" table applies to this request")?;
    let values = values::Values::of(policy, target, name, generation)?.require_all(target)?;
    let lookup = lookup::Lookup { target: target.clone(), values };
    let response = LookupClient::new(settings.clone()).send(lookup.clone()).await?;
    Ok(match (lookup.interpret(&response), lookup.values.doubt) {
        (Ok(Finding::NotFound), Some(doubt)) => Err(doubt),
        (finding, _) => finding,
    })
}

/// Whether a lookup with this `max_age` may decide the record. No other setting affects that.
fn allows_lookup(record: &Record, max_age: Millis, now: Timestamp) -> bool {
    let operation = Operation { lookup_max_age: Some(max_age), ..Operation::default() };
    next(record, &operation, now).is_some_and(|next| next.allows_lookup)
}

/// Whether somebody stopped waiting for the handler. It is then probably still running, and may
/// remove a row that a lookup would take for a success.
fn has_timed_out(generation: &Generation) -> bool {
    let limit = generation.granted_at.plus(generation.terms.max_execution);
    // A holder that reaches the limit reports no cause of its own. 524 is Cloudflare's timeout.
    match generation.cause() {
        Cause::Timeout | Cause::UpstreamStatus(408 | 504 | 524) => true,
        Cause::Quarantined | Cause::Restored => false,
        _ => matches!(generation.state, State::Indeterminate { since } if since >= limit),
    }
}

/// Schedules the first lookup for now, or after a timeout for the end of the drain period.
fn schedule(generation: &Generation) -> Reconciliation {
    let drained = Reconciliation::new(generation);
    if has_timed_out(generation) { drained } else { drained.immediate() }
}

/// Feeds separate queues for each operation, so that a slow API delays only its own records.
async fn run(backend: &Store, client: &LookupClient, targets: &Targets) {
    let Some(policy) = targets.policy.as_deref() else { return };
    let (mut feeds, mut queues) = (Vec::new(), Vec::new());
    for target in &targets.all {
        for rate in [target.settings.rate, NEW_KEY_RATE] {
            let (feed, candidates) = watch::channel(Candidates::new());
            feeds.push(feed);
            queues.push(queue::run(Worker { backend, client, target, policy }, rate, candidates));
        }
    }
    tokio::select! {
        never = keep_scanning(backend, targets, &feeds) => match never {},
        _ = join_all(queues) => {}
    }
}

/// Scans the whole queue as often as its length allows, and in between only its newest records.
async fn keep_scanning(
    backend: &Store,
    targets: &Targets,
    feeds: &[watch::Sender<Candidates>],
) -> Infallible {
    let (began_at, mut found) = (backend.time(), vec![Candidates::new(); feeds.len()]);
    let (mut next_full, mut scanned_at) = (Instant::now(), began_at);
    let max_age = targets.all.iter().map(|it| it.settings.max_age).max().unwrap_or_default();
    loop {
        let (started, now) = (Instant::now(), backend.time());
        let is_full = started >= next_full;
        // After an accepted step, a young record may be anywhere in the queue.
        let may_have_stepped = now.since(backend.cluster_time().set_at) <= max_age;
        let since = match is_full {
            true => now.minus(max_age).filter(|_| !may_have_stepped),
            false => scanned_at.minus(SCAN_OVERLAP),
        };
        match scan(backend, targets, since.unwrap_or_default(), began_at).await {
            Ok(scanned) => {
                for ((feed, all), new) in feeds.iter().zip(&mut found).zip(scanned) {
                    all.retain(|_, _| !is_full);
                    all.extend(new.into_iter().take(CANDIDATES_MAX - all.len()));
                    feed.send_replace(all.clone());
                }
                scanned_at = now;
            }
            Err(error) => tracing::debug!(%error, "cannot list records to reconcile"),
        }
        if is_full {
            next_full = Instant::now() + started.elapsed() * SCAN_PAUSE_FACTOR;
        }
        let is_quarantined = backend.with_quarantine(|it, _| it.ended.is_none());
        let shortest = if is_quarantined == Some(true) { SCAN_INTERVAL_MIN } else { SCAN_INTERVAL };
        tokio::time::sleep((started.elapsed() * 4).clamp(shortest, SCAN_INTERVAL)).await;
    }
}

/// Lists, for each queue, the records that this node should reconcile among those that have become
/// indeterminate `since`. Leaves out the ones that the reconciler gave up after `began_at`.
async fn scan(
    backend: &Store,
    targets: &Targets,
    since: Timestamp,
    began_at: Timestamp,
) -> Result<Vec<Candidates>, SubmitError> {
    let (now, mut after) = (backend.time(), Some((since, RecordName::from_bytes(Vec::new()))));
    let set_at = backend.cluster_time().set_at;
    let mut found = vec![Candidates::new(); targets.all.len() * QUEUES];
    loop {
        let page = backend.indeterminate_led(after, SCAN_PAGE).await?;
        after = page.get(SCAN_PAGE - 1).map(|last| (last.since, last.name.clone()));
        for listed in page {
            let Record::Live(generation) = &listed.record else { continue };
            let lookup = generation.trail().and_then(|trail| trail.lookup);
            let Some(target) = targets.of_record(&listed.name, generation) else { continue };
            let settings = &targets.all[target].settings;
            let is_new =
                generation.is_held() && lookup.is_none_or(|it| it.result == LookupResult::NotFound);
            let at = target * QUEUES + usize::from(is_new && !settings.has_own_rate);
            // A step corrects a record only when it is read, which its first attempt here does.
            let is_uncorrected = generation.first_granted_at < set_at;
            let lag = if is_uncorrected { generation.clock_lag } else { Millis::ZERO };
            if lookup.is_none_or(|it| it.next_at.is_some() || it.at < began_at)
                && allows_lookup(&listed.record, settings.max_age.plus(lag), now)
                && found[at].len() < CANDIDATES_MAX
                // A name that was abandoned for key digests can no longer be read.
                && backend.stored_name(&listed.name).is_ok_and(|stored| stored == listed.name)
            {
                found[at].insert(listed.name, schedule(generation));
            }
        }
        if after.is_none() {
            return Ok(found);
        }
    }
}
