//! Keeps a restarted follower from electing a leader that lacks what the follower has answered.
//!
//! A follower [answers](crate::raft::answers) for an entry before its leader has the
//! acknowledgement. If it then starts from a copy without that entry, nothing proves the rollback:
//! a crash before the entry arrived looks the same. So there is no alarm. The leader reports what
//! it has announced, and the follower supports no shorter log, not even its own.
//!
//! That witness has the entry, so it can always be elected. If it stays unreachable, the follower
//! votes again, because an ordinary crash must not leave a majority without a leader for ever.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;

use super::{Fault, Integrity, Report};
use crate::clock;
use crate::raft::Replica;
use crate::raft::log_store::LogStore;
use crate::raft::types::LogId;
use crate::types::{NodeId, ShardId};

/// How long votes stay withheld after the witness's last report. This outlasts its restart.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(30);

/// What was announced to earlier processes of this node, by group and witness.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<(ShardId, NodeId), Announcement>);

struct Announcement {
    entry: LogId,
    reported_at: Instant,
    is_logged: bool,
}

impl Announcements {
    /// Whether a log of `shard` with this `end` is at least as recent as every announced entry.
    pub(super) fn are_covered_by(&self, shard: ShardId, end: Option<LogId>) -> bool {
        let mut of_shard = self.0.iter().filter(|((id, _), _)| *id == shard);
        of_shard.all(|(_, announced)| Some(announced.entry) <= end)
    }
}

impl Integrity {
    /// Takes the announcements in a report. Call this before the report can verify `witness`.
    pub(super) fn note_announcements(&self, witness: NodeId, report: &Report) {
        let mut state = self.lock();
        // Later announcements are for this process, which has forgotten nothing.
        let is_starting = !state.is_verified(witness);

        for (shard, entry) in &report.announced {
            let key = (ShardId(*shard), witness);
            let entry = LogId::from(*entry);
            let reported_at = clock::now();
            if let Some(known) = state.announcements.0.get_mut(&key) {
                if entry >= known.entry {
                    known.reported_at = reported_at;
                }
                if is_starting {
                    known.entry = known.entry.max(entry);
                }
            } else if is_starting {
                state
                    .announcements
                    .0
                    .insert(key, Announcement { entry, reported_at, is_logged: false });
            }
        }
    }

    /// Drops the announcements that `replicas` have caught up with, or whose witness is gone.
    pub(crate) fn review_announcements(&self, replicas: &[Replica]) {
        if self.lock().announcements.0.is_empty() {
            return;
        }
        let ends: BTreeMap<_, _> =
            replicas.iter().map(|replica| (replica.shard, replica.log_end())).collect();

        self.lock().announcements.0.retain(|(shard, witness), announced| {
            let has_witness = clock::now() < announced.reported_at + WITNESS_TIMEOUT;
            // The replica may not have started yet.
            let Some(end) = ends.get(shard) else { return has_witness };
            if *end >= Some(announced.entry) {
                return false;
            }

            if !has_witness {
                tracing::warn!(
                    shard = shard.0,
                    witness = witness.0,
                    "voting again without an announced entry, because its witness stays \
                     unreachable; if this node started from an older copy, keys can execute again"
                );
            } else if !std::mem::replace(&mut announced.is_logged, true) {
                tracing::info!(
                    shard = shard.0,
                    witness = witness.0,
                    "this replica lacks an announced entry, and votes only for nodes that have it"
                );
            }
            has_witness
        });
    }
}

impl Replica {
    /// The last entry that `peer` may have answered for, if this replica can be elected with it.
    pub(super) fn announced_to(&self, peer: NodeId) -> Option<LogId> {
        let entry = self.announcer.latest_to(peer)?;
        // A later leader may have removed the entry, which was then never committed.
        let is_electable = Some(entry) <= self.log_end() && Fault::allows_raft(self.fault());
        is_electable.then_some(entry)
    }

    fn log_end(&self) -> Option<LogId> {
        // Only applied entries are purged.
        let last_entry = LogStore::new(self.log.clone()).last_entry();
        last_entry.max(self.raft.metrics().borrow_watched().last_applied)
    }
}
