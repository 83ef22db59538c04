//! Keeps a restarted follower from electing a leader that lacks an entry which a client has seen.
//!
//! Between regions, a leader *announces* each entry that it has synced to the followers that
//! forwarded its commands. Such a follower may then [respond](crate::raft::answers) to its client
//! before the leader has received the follower's acknowledgement.
//!
//! Suppose that node 2 responds for entry 90 in this way, and then restarts from a copy of its disk
//! without that entry. Nothing proves the rollback, because a crash just before the entry arrived
//! looks the same. So node 2 is not sidelined, and no alarm is raised. But if node 2 helped to
//! elect a node without entry 90, the key in that entry could run again.
//!
//! The leader therefore reports the last entry that it has announced to node 2, and node 2 votes
//! for no log that is less recent, not even its own. Here the *witness* is the node that sent that
//! report. It has the entry, so node 2 can always vote for it.
//!
//! If the witness stays unreachable for [`WITNESS_TIMEOUT`], node 2 votes freely again. Otherwise
//! an ordinary crash could leave a majority without a leader for ever.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;

use super::{Fault, Integrity, Report};
use crate::clock;
use crate::raft::Replica;
use crate::raft::log_store::LogStore;
use crate::raft::types::LogId;
use crate::types::{NodeId, ShardId};

/// How long an announcement restricts votes after the witness last reported it. This is long enough
/// for the witness to restart.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The entries that were announced to this node before it restarted, by group and witness.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<(ShardId, NodeId), Announcement>);

struct Announcement {
    entry: LogId,
    /// When the witness last reported this entry or a later one.
    reported_at: Instant,
    /// Whether this node has logged that it lacks the entry.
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
    /// Records the announcements in a report from `witness`.
    ///
    /// Call this before the report's serial numbers are stored. They may complete the startup
    /// exchange, after which this function records no new entries.
    pub(super) fn note_announcements(&self, witness: NodeId, report: &Report) {
        let mut state = self.lock();
        // After the startup exchange, announcements go to this process, which has lost nothing.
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

    /// Drops each announcement whose entry the replica now has, or whose witness has timed out.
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
    /// The last entry that this replica has announced to `peer`, and for which `peer` may therefore
    /// have responded to a client. `None` if this replica could not be elected with that entry,
    /// because `peer` might then have nobody to vote for.
    pub(super) fn announced_to(&self, peer: NodeId) -> Option<LogId> {
        let entry = self.announcer.latest_to(peer)?;
        // A later leader may have removed the entry, which was then never committed.
        let is_electable = Some(entry) <= self.log_end() && Fault::allows_raft(self.fault());
        is_electable.then_some(entry)
    }

    /// The ID of the last entry in this replica's log, even if that entry has been purged.
    fn log_end(&self) -> Option<LogId> {
        // Only applied entries are purged, so the last applied entry covers a fully purged log.
        let last_entry = LogStore::new(self.log.clone()).last_entry();
        last_entry.max(self.raft.metrics().borrow_watched().last_applied)
    }
}
