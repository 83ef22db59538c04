//! Starts the Raft groups of new shard sets, and removes sets that have drained.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::{Fence, Millis};

use super::Inner;
use crate::client::Client;
use crate::clock;
use crate::control::census::CensusRequest;
use crate::error::{StartError, SubmitError};
use crate::meta::{LayoutChange, MetaState, SetState, ShardSet};
use crate::types::RecordCount;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between counts, unless a set is due to be empty sooner.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A count reads every record, so the pause after it is at least this many times as long.
const PAUSE_PER_COUNT: u32 = 50;

/// The longest that reading one record is assumed to take.
const RECORD_COST_MAX: Duration = Duration::from_micros(100);

/// How long a retired set still serves. It exceeds the timeout of a request to it.
const RETIRED_FOR: Millis = Millis::from_secs(5);

/// After this long, whoever added a set has given up putting it into service.
const STARTING_MAX: Millis = Millis::from_secs(120);

const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Gives new shards their first members, if this node is to lead them. The placement is fixed while
/// a set starts, so outdated metadata or a second node would give the same members.
pub(super) async fn initialize(inner: &Inner) -> Result<(), StartError> {
    let metadata = inner.router.meta_state();
    let starting = metadata.sets.iter().filter(|set| set.state == SetState::Starting);
    for id in starting.flat_map(|set| &set.shards) {
        let members = &metadata.shards[usize::from(id.0)].replicas;
        let candidates = metadata.leader_candidates(id.0, members);
        if candidates[usize::from(id.0) % candidates.len()] == inner.config.id
            && let Some(replica) = inner.router.replica(*id)
        {
            replica.initialize(members).await?;
        }
    }
    Ok(())
}

/// On the meta group's leader, counts draining sets, retires the empty ones and then drops them.
pub(super) async fn run(inner: Arc<Inner>) {
    let (client, mut next_counts) = (&inner.client, BTreeMap::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (metadata, now) = (inner.router.meta_state(), client.time());
        if !inner.meta_group.is_leader() {
            continue;
        }
        let sets = |state| (0..).zip(metadata.sets.iter()).filter(move |(_, it)| it.state == state);
        for (state, age) in [(SetState::Retired, RETIRED_FOR), (SetState::Starting, STARTING_MAX)] {
            // A time in the future means that cluster time was set back.
            let is_due = |set: &ShardSet| now >= set.since.plus(age) || now.plus(age) < set.since;
            for (position, set) in sets(state).filter(|(_, set)| is_due(set)) {
                if change(client, &metadata, LayoutChange::Drop(position)).await {
                    tracing::info!(set = set.name, "shard set dropped");
                }
            }
        }
        for (position, set) in sets(SetState::Draining) {
            if next_counts.get(&position).is_none_or(|due| clock::now() >= *due) {
                let pause = drain(client, &metadata, position, set).await;
                next_counts.insert(position, clock::now() + pause);
            }
        }
    }
}

/// Counts a set's records, and retires it if there are none. Returns the pause that should follow.
async fn drain(client: &Client, metadata: &MetaState, position: u32, set: &ShardSet) -> Duration {
    let (mut total, begun) = (RecordCount::default(), clock::now());
    let counted = count(client, metadata.naming(), set, &mut total).await;
    // Waiting for a leader or a busy disk is not the cost of a small count.
    let took = clock::now().duration_since(begun);
    let pause_min = took.min(RECORD_COST_MAX.mul_f64(total.records as f64)) * PAUSE_PER_COUNT;
    if let Err(error) = counted {
        tracing::debug!(%error, "a draining shard set was not counted");
    } else if total.records == 0 {
        // Without lookups, only the counters keep a key's fences above those it had in this set.
        if client.align_fences(within(CHANGE_TIMEOUT)).await.is_ok() {
            change(client, metadata, LayoutChange::Retire(position)).await;
        }
    } else {
        if set.remaining != Some(total) {
            change(client, metadata, LayoutChange::Count(position, total)).await;
        }
        let left = total.expires_at.as_millis().saturating_sub(client.time().as_millis());
        let until_empty = (total.permanent == 0).then_some(Duration::from_millis(left));
        return pause_min.max(until_empty.map_or(PAUSE_MAX, |it| it.min(PAUSE_MAX)));
    }
    pause_min
}

/// No record starts in a shard that has reached `naming`, so a count of zero is permanent.
async fn count(
    client: &Client,
    naming: u64,
    set: &ShardSet,
    total: &mut RecordCount,
) -> Result<(), SubmitError> {
    let boundaries = vec![Fence::from_number(u64::MAX)];
    let mut request = CensusRequest { naming, boundaries, ..CensusRequest::default() };
    for shard in &set.shards {
        loop {
            let page = client.census(*shard, &request, within(PAGE_TIMEOUT)).await?;
            page.groups.values().for_each(|count| total.add(*count));
            request.after = page.next;
            if request.after.is_none() {
                break;
            }
        }
    }
    Ok(())
}

/// Returns whether the change was made. Otherwise the next round computes it again.
async fn change(client: &Client, metadata: &MetaState, change: LayoutChange) -> bool {
    let result = client.change_layout(metadata.version, change, within(CHANGE_TIMEOUT)).await;
    tracing::debug!(?result, "proposed a change of a shard set");
    matches!(result, Ok(Ok(_)))
}

fn within(timeout: Duration) -> Instant {
    clock::now() + timeout
}
