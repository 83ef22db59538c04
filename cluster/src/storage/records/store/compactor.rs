//! Background compaction.
//!
//! Work is scheduled from the state of the trees, never by writes. Compaction therefore continues
//! while writers wait for it, and frees the space of expired records on an idle node.
//!
//! One thread runs short leveled compactions, which keep lookups cheap. The other runs full
//! compactions, which free space. They never work on the same tree at once. Only leveled ones give
//! way to requests: level 0 grows for as long as a full compaction runs.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use lsm_tree::{AbstractTree, AnyTree};

use super::engine::DiskEngine;
use super::tree::{DiskTree, NO_HISTORY, TreeState, sync_blob_names};
use super::tuning::{L0_RUNS_URGENT, SHORT_GARBAGE_PARTS, SHORT_GARBAGE_PERCENT, Thresholds};
use super::{KeyValueTree, Tuning, full_compaction, scrubber};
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
            Kind::Full => full_compaction::run(engine, &tree, lsm),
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
        let priority = priority(&state, kind, engine)?;
        (!state.busy && engine.has_space(output_bytes(&state, kind))).then_some((priority, tree))
    });
    let (_, tree) = candidates.max_by_key(|(priority, _)| *priority)?;
    let taken = std::mem::replace(&mut tree.state().busy, true);
    (!taken).then_some(tree)
}

/// How urgent a compaction is; `None` if it is not needed.
fn priority(state: &TreeState, kind: Kind, engine: &DiskEngine) -> Option<u64> {
    match kind {
        Kind::Leveled if state.stuck => None,
        Kind::Leveled => {
            // A wipe needs a moment in which the tree is not busy.
            let goes_on = state.more_work && !state.wants_wipe();
            (goes_on || state.level0_runs >= state.thresholds.level0_runs)
                .then_some(state.level0_runs as u64)
        }
        Kind::Full if state.stuck => Some(u64::MAX),
        Kind::Full if state.wants_wipe() => Some(u64::MAX - 1),
        Kind::Full => {
            let live = state.live_bytes?;
            let garbage = state.disk_bytes.saturating_sub(live + state.overhead_at(live));
            let usual_min = engine.tuning.garbage_bytes_min;
            let tolerated = if engine.is_short() {
                (live / 100 * SHORT_GARBAGE_PERCENT).max(usual_min / SHORT_GARBAGE_PARTS)
            } else {
                (live / 100 * state.thresholds.garbage_percent).max(usual_min)
            };
            (garbage > tolerated).then_some(garbage)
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
    if !progressed && state.level0_runs < L0_RUNS_URGENT {
        state.extra_runs = 0;
    }
    // The strategy considers only its highest-scoring level and may find nothing to merge there.
    // A full compaction always empties level 0.
    state.stuck = !progressed && level0_runs >= state.thresholds.level0_runs;
    state.thresholds.level0_runs = Thresholds::default().level0_runs;
    Ok(())
}
