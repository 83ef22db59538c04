//! Background compaction.
//!
//! Work is scheduled from the state of the trees, never by writes. Compaction therefore continues
//! while writers wait for it, and frees the space of expired records on an idle node.
//!
//! One thread runs short leveled compactions, which keep lookups cheap. The other runs full
//! compactions, which free space. They never work on the same tree at once. Only leveled ones give
//! way to requests: a slower full compaction would let level 0 fill, and then stop all writes.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use lsm_tree::{AbstractTree, AnyTree};

use super::engine::DiskEngine;
use super::tree::{DiskTree, NO_HISTORY, TreeState, sync_blob_names};
use super::tuning::{L0_RUNS_URGENT, Thresholds};
use super::{KeyValueTree, Tuning, scrubber};
use crate::runtime::priority::in_background;
use crate::storage::records::RecordsError;

/// How long closing waits for running compactions. Exiting during one is as safe as a crash.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The compaction threads and the scrubber. Dropping this stops them and releases every waiting
/// writer.
pub(in crate::storage::records) struct Compactor {
    engine: Arc<DiskEngine>,
    /// Disconnects when all threads have ended.
    running: Mutex<Receiver<()>>,
}

/// The body of a background thread.
type Work = fn(&DiskEngine);

#[derive(Clone, Copy)]
enum Kind {
    Leveled,
    Full,
}

impl Compactor {
    pub(super) fn start(engine: &Arc<DiskEngine>) -> io::Result<Self> {
        let (alive, running) = sync_channel(0);
        let compactor = Self { engine: engine.clone(), running: Mutex::new(running) };
        let threads: [(&str, Work); _] = [
            ("compact-leveled", |engine| run(engine, Kind::Leveled)),
            ("compact-full", |engine| run(engine, Kind::Full)),
            ("scrub", scrubber::run),
        ];
        for (name, work) in threads {
            let (engine, alive) = (engine.clone(), alive.clone());
            thread::Builder::new().name(name.into()).spawn(move || {
                if catch_unwind(AssertUnwindSafe(|| work(&engine))).is_err() {
                    engine.fail(format!("the {name} thread panicked"));
                }
                drop((engine, alive));
            })?;
        }
        Ok(compactor)
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.engine.close();
        if let Ok(running) = self.running.get_mut() {
            let _ = running.recv_timeout(CLOSE_TIMEOUT);
        }
    }
}

fn run(engine: &DiskEngine, kind: Kind) {
    while let Ok(tree) = engine.wait_for(|| pick(engine, kind)) {
        let is_urgent = tree.state().level0_runs >= L0_RUNS_URGENT;
        let compact = |lsm| match kind {
            Kind::Leveled if is_urgent => compact_leveled(&tree, lsm, &engine.tuning),
            Kind::Leveled => in_background(|| compact_leveled(&tree, lsm, &engine.tuning)),
            Kind::Full => compact_full(&tree, lsm, &engine.tuning),
        };
        let result = engine.detect_damage(tree.id(), || tree.lsm.get().map_or(Ok(()), compact));
        if let Err(error) = result {
            return engine.fail(format!("compaction of shard {} failed: {error}", tree.id().shard));
        }
        tree.state().busy = false;
        engine.notify();
    }
}

/// Picks the tree that needs this kind of compaction most, and marks it busy.
fn pick(engine: &DiskEngine, kind: Kind) -> Option<Arc<DiskTree>> {
    if engine.is_closed() {
        return None;
    }
    let candidates = engine.trees().into_iter().filter_map(|tree| {
        let state = *tree.state();
        let priority = priority(&state, kind, &engine.tuning)?;
        (!state.busy && engine.has_space(output_bytes(&state, kind))).then_some((priority, tree))
    });
    let (_, tree) = candidates.max_by_key(|(priority, _)| *priority)?;
    let taken = std::mem::replace(&mut tree.state().busy, true);
    (!taken).then_some(tree)
}

/// How urgent a compaction is; `None` if it is not needed.
fn priority(state: &TreeState, kind: Kind, tuning: &Tuning) -> Option<u64> {
    match kind {
        Kind::Leveled if state.stuck => None,
        Kind::Leveled => (state.more_work || state.level0_runs >= state.thresholds.level0_runs)
            .then_some(state.level0_runs as u64),
        Kind::Full if state.stuck => Some(u64::MAX),
        Kind::Full => {
            let live = state.live_bytes?;
            let garbage = state.disk_bytes.saturating_sub(live + state.overhead_bytes);
            let tolerated = live / 100 * state.thresholds.garbage_percent;
            (garbage > tuning.garbage_bytes_min.max(tolerated)).then_some(garbage)
        }
    }
}

/// An upper estimate of what a compaction writes before it frees anything.
fn output_bytes(state: &TreeState, kind: Kind) -> u64 {
    let retained = match (kind, state.live_bytes) {
        (Kind::Full, Some(live)) => state.disk_bytes.min(2 * live),
        _ => state.disk_bytes,
    };
    retained + state.memtable_bytes
}

fn compact_leveled(tree: &DiskTree, lsm: &AnyTree, tuning: &Tuning) -> Result<(), RecordsError> {
    let (version, level0_runs) = (tree.versions.get(), lsm.l0_run_count());
    lsm.compact(Arc::new(tuning.strategy()), NO_HISTORY)?;
    let progressed = tree.versions.get() != version;
    sync_blob_names(lsm)?;
    tree.refresh(lsm, &lsm.get_flush_lock());
    let mut state = tree.state();
    state.more_work = progressed;
    // The strategy considers only its highest-scoring level and may find nothing to merge there.
    // A full compaction always empties level 0.
    state.stuck = !progressed && level0_runs >= state.thresholds.level0_runs;
    state.thresholds.level0_runs = Thresholds::default().level0_runs;
    Ok(())
}

fn compact_full(tree: &DiskTree, lsm: &AnyTree, tuning: &Tuning) -> Result<(), RecordsError> {
    let before = *tree.state();
    // The deletions that made the garbage may still be in the memtable.
    tree.flush(lsm)?;
    lsm.major_compact(tuning.table_bytes, NO_HISTORY)?;
    // The first pass only finds out which blobs are garbage; the second frees them.
    if lsm.stale_blob_bytes() > 0 {
        // This releases the input of the first pass.
        tree.refresh(lsm, &lsm.get_flush_lock());
        lsm.major_compact(tuning.table_bytes, NO_HISTORY)?;
    }
    sync_blob_names(lsm)?;
    tree.refresh(lsm, &lsm.get_flush_lock());
    let mut state = tree.state();
    // Records deleted during the compaction are garbage for the next one, not overhead.
    let live = before.live_bytes.max(state.live_bytes);
    state.overhead_bytes = live.map_or(0, |live| state.disk_bytes.saturating_sub(live));
    (state.stuck, state.more_work, state.thresholds) = (false, false, Thresholds::default());
    let (shard, from, to) = (tree.id().shard.0, before.disk_bytes, state.disk_bytes);
    drop(state);
    tracing::debug!(shard, from, to, stuck = before.stuck, "full compaction finished");
    Ok(())
}
