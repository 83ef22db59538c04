//! Counts a shard's records from before given boundaries, page by page, and raises their retention.
//!
//! The pages are not one snapshot. That is enough, because such records only disappear.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::naming::Qualifier;
use protocol::record::{Generation, OnUnknown, Retention, State};
use protocol::{Command, Fence, Record, RecordName, Timestamp};
use serde::{Deserialize, Serialize};

use super::scan_limiter::ScanLimiter;
use crate::codec;
use crate::error::SubmitError;
use crate::router::timing::{deadline_after, time_left};
use crate::router::{Router, submit_here};
use crate::runtime::task;
use crate::shard::ShardHandle;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::{RecordCount, ShardId};

/// A page ends after reading this many bytes of records, after this many bytes of groups, or with
/// this many records to change.
const SCANNED_BYTES_MAX: usize = 64 << 20;
const GROUP_BYTES_MAX: usize = 1 << 20;
const RAISES_MAX: usize = 20_000;

/// Retention changes in flight: enough to fill a log entry, and a small part of the mailbox.
const RAISES_IN_FLIGHT: usize = 256;

/// Selects one page of a census.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CensusRequest {
    /// The naming version that the shard must have reached.
    pub naming: u64,
    /// Ascending boundaries. Generations that started after the last are not counted.
    pub boundaries: Vec<Fence>,
    /// The previous page's [`CensusPage::next`].
    pub after: Option<RecordName>,
    /// The retention to give counted records that have a shorter one, by operation.
    pub raise: BTreeMap<String, Retention>,
    /// Limits `raise` to completed records that expire before this time.
    pub raise_before: Option<Timestamp>,
    /// Whether a shard that is being restored may answer, although it may lack records.
    pub during_restore: bool,
}

/// One page of a census.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CensusPage {
    /// The records, as they were before any retention was raised.
    pub groups: BTreeMap<CensusGroup, RecordCount>,
    /// `None` on the last page.
    pub next: Option<RecordName>,
}

/// What records are counted by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CensusGroup {
    /// The records' tenant.
    pub tenant: String,
    /// Their operation.
    pub operation: String,
    /// Whether shadow mode created them.
    pub is_shadow: bool,
    /// The first boundary that they started before.
    pub boundary: Fence,
    /// Their retention.
    pub retention: Retention,
}

impl RecordCount {
    fn of(generation: &Generation) -> Self {
        let expires_at = match generation.state {
            _ if let Some(tombstone) = generation.tombstone() => tombstone.keep_until.following(),
            State::Done { retain_until, .. } => retain_until,
            State::Forgotten { until } => Some(until),
            State::Indeterminate { since } => generation.blocked_until(since),
            State::InFlight { .. } | State::Over { .. } => {
                generation.terms.retention.until(generation.drained_at())
            }
        };
        let permanent = u64::from(expires_at.is_none());
        Self { records: 1, permanent, expires_at: expires_at.unwrap_or_default() }
    }
}

pub(super) type CensusResult = Result<CensusPage, SubmitError>;

/// A forwarded request and its timeout in milliseconds.
pub(super) type ForwardCensus = (CensusRequest, u64);

/// Serves census pages on shard leaders.
pub(crate) struct Census {
    router: Arc<Router>,
    scans: ScanLimiter,
}

impl Census {
    pub(super) fn new(router: Arc<Router>, scans: ScanLimiter) -> Self {
        Self { router, scans }
    }

    /// Reads one page on the shard's leader.
    pub(crate) async fn page(
        &self,
        id: ShardId,
        request: &CensusRequest,
        until: Instant,
    ) -> CensusResult {
        let attempt = |until| async move {
            let Some(remote) = self.router.route(id)? else {
                return self.page_here(id, request.clone(), until).await;
            };
            let timeout = time_left(until)?;
            let forward = (request, timeout.as_millis() as u64);
            let call = remote.call::<_, { codec::CENSUS }>(Opcode::Census, &forward, timeout);
            let page = call.await.and_then(|reply| {
                codec::decode(codec::CENSUS_PAGE, &reply).map_err(|_| SubmitError::Lost)?
            });
            self.router.note_response(&remote, page)
        };
        self.router.retry(id, until, attempt).await
    }

    async fn page_here(&self, id: ShardId, request: CensusRequest, until: Instant) -> CensusResult {
        let shard = self.router.shard(id).ok_or(SubmitError::NoLeader)?;
        let leader = shard.replica().applies_announced().await?;
        let permit = self.scans.acquire().await?;
        match shard.replica().counters().require_naming(request.naming) {
            Err(SubmitError::Restoring) if request.during_restore => {}
            result => result?,
        }
        let after = request.after.clone();
        let scan = Scan { request, page: CensusPage::default(), raises: Vec::new(), bytes: (0, 0) };
        let scan = leader.scan(after, scan, Scan::visit, permit).await;
        let Scan { page, raises, .. } = scan.map_err(|_| SubmitError::Stopping)?;
        if self.router.shard(id).is_none_or(|current| !Arc::ptr_eq(&current, &shard)) {
            // The replica was dropped, and may have been read while empty.
            return Err(SubmitError::NoLeader);
        }
        raise(&shard, raises, until).await?;
        Ok(page)
    }

    /// Serves [`Opcode::Census`].
    pub(crate) fn serve(self: Arc<Self>, id: ShardId, body: &[u8], reply: Reply) {
        let Ok((request, timeout_ms)) = codec::decode::<ForwardCensus>(codec::CENSUS, body) else {
            tracing::warn!(shard = id.0, "census request is unreadable");
            return reply.refuse();
        };
        task::spawn(async move {
            let page = self.page_here(id, request, deadline_after(timeout_ms)).await;
            reply.send(codec::encode(codec::CENSUS_PAGE, &page).into());
        });
    }
}

async fn raise(
    shard: &ShardHandle,
    raises: Vec<(RecordName, Retention)>,
    until: Instant,
) -> Result<(), SubmitError> {
    let submit = |(name, retention)| {
        let qualifier = Some(Qualifier::RaiseRetention(retention));
        submit_here(shard, Command::Expire { name }, qualifier, until)
    };
    let submitted = stream::iter(raises).map(submit).buffer_unordered(RAISES_IN_FLIGHT);
    submitted.try_for_each(|_| std::future::ready(Ok(()))).await
}

/// A page in progress.
struct Scan {
    request: CensusRequest,
    page: CensusPage,
    raises: Vec<(RecordName, Retention)>,
    /// The size of the records read, and of the groups.
    bytes: (usize, usize),
}

impl Scan {
    /// Counts a record. Returns whether the page has capacity for another.
    fn visit(&mut self, name: RecordName, record: &Record) -> bool {
        self.bytes.0 += name.as_bytes().len() + record.content_bytes() + 256;
        if let Some(generation) = record.occupant() {
            self.count(&name, generation);
        }
        let is_full = self.bytes.0 >= SCANNED_BYTES_MAX
            || self.bytes.1 >= GROUP_BYTES_MAX
            || self.raises.len() >= RAISES_MAX;
        if is_full {
            self.page.next = Some(name);
        }
        !is_full
    }

    fn count(&mut self, name: &RecordName, generation: &Generation) -> Option<()> {
        let boundaries = &self.request.boundaries;
        let boundary =
            *boundaries.get(boundaries.partition_point(|it| *it < generation.named_at()))?;
        let scope = name.scope()?;
        let operation = scope.operation.or_else(|| generation.operation.clone());
        // An empty operation marks an approval request, which no naming concerns.
        if operation.as_deref() == Some("") {
            return None;
        }
        let operation = operation.unwrap_or_default();
        let (count, terms) = (RecordCount::of(generation), generation.terms);
        let is_shadow = terms.on_unknown == OnUnknown::Forget;
        let is_due = |before| count.permanent == 0 && count.expires_at < before;
        if let Some(&retention) = self.request.raise.get(&operation)
            && retention > terms.retention
            && self.request.raise_before.is_none_or(is_due)
            && !is_shadow
        {
            self.raises.push((name.clone(), retention));
        }
        let (tenant, retention) = (scope.tenant, terms.retention);
        let bytes = tenant.len() + operation.len() + 64;
        let group = CensusGroup { tenant, operation, is_shadow, boundary, retention };
        let total = self.page.groups.entry(group).or_default();
        self.bytes.1 += if total.records == 0 { bytes } else { 0 };
        total.add(count);
        Some(())
    }
}
