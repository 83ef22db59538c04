//! Passes segments between the preparer and writer threads, keeping file allocation off the commit
//! path.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::failure::{Alarm, Failure};
use super::preparer::{PrepareError, Preparer};
use super::segment::Segment;

/// The retry interval on a full disk. Any process may free space, so there is no event to wait for.
const RETRY: Duration = Duration::from_secs(1);

/// Whether the next segment could be prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    /// The next segment is ready or being prepared.
    Ok,
    /// The disk is full. In-flight work can use the active segment; new work should be refused.
    Low,
}

/// Holds the next segment and the preparer's pending work.
pub(super) struct SegmentPool {
    state: Mutex<State>,
    changed: Condvar,
    alarm: Arc<Alarm>,
    /// In simulation, the preparer runs on the caller's thread.
    #[cfg(feature = "testing")]
    inline: Mutex<Option<Preparer>>,
}

struct State {
    /// Sequence of the segment to prepare next.
    next: u64,
    ready: Option<Segment>,
    /// The capacity that the writer is waiting for; 0 if it is not waiting.
    wanted: u64,
    /// Segments to recycle, oldest first. Bounded by the number of segments on disk.
    retired: VecDeque<u64>,
    /// Set if the last attempt failed because the disk was full.
    full: Option<Failure>,
    /// Whether disk space matters more than the reuse of files.
    is_tight: bool,
    /// The segments through this one are to be deleted, and their files never reused.
    condemned: u64,
    /// The last segment that was recycled or deleted.
    removed: u64,
    spares: Spares,
    closing: bool,
    stopped: bool,
}

/// What is known about the preparer's spare files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spares {
    None,
    Possible,
    /// They must be deleted before the next segment is prepared.
    Condemned,
}

/// What the writer should do besides writing.
pub(super) struct Upkeep {
    pub(super) is_tight: bool,
    /// The writer leaves the segments through this one, and moves their live entries.
    pub(super) condemned: u64,
    /// Whether it can roll over without waiting.
    pub(super) has_next: bool,
}

/// The file system failed; the alarm is raised.
#[derive(PartialEq, Eq)]
struct Broken;

enum Task {
    Prepare { sequence: u64, bytes: u64 },
    Enlarge { segment: Segment, bytes: u64 },
    Recycle { sequence: u64, may_reuse: bool },
    DeleteSpares,
    Stop,
}

impl SegmentPool {
    /// Creates a pool whose first segment has the sequence number `next`.
    pub(super) fn new(next: u64, alarm: Arc<Alarm>) -> Self {
        let state = State {
            next,
            ready: None,
            wanted: 0,
            retired: VecDeque::new(),
            full: None,
            is_tight: false,
            condemned: 0,
            removed: 0,
            spares: Spares::Possible,
            closing: false,
            stopped: false,
        };
        Self {
            state: Mutex::new(state),
            changed: Condvar::new(),
            alarm,
            #[cfg(feature = "testing")]
            inline: Mutex::new(None),
        }
    }

    pub(super) fn space(&self) -> Space {
        if self.lock().full.is_some() { Space::Low } else { Space::Ok }
    }

    pub(super) fn upkeep(&self) -> Upkeep {
        let state = self.lock();
        let has_next = state.ready.is_some();
        Upkeep { is_tight: state.is_tight, condemned: state.condemned, has_next }
    }

    pub(super) fn set_tight(&self, is_tight: bool) {
        // A notification restarts the wait for the next attempt on a full disk.
        if std::mem::replace(&mut self.lock().is_tight, is_tight) != is_tight {
            self.changed.notify_all();
        }
    }

    /// Marks every file for deletion. That includes the next segment, even while it is being
    /// prepared, because a reused file keeps its old contents.
    pub(super) fn condemn(&self) {
        let mut state = self.lock();
        state.condemned = state.ready.as_ref().map_or(state.next, |ready| ready.sequence);
        state.spares = Spares::Condemned;
        self.changed.notify_all();
    }

    /// Whether the condemned files are gone. The spares go first.
    pub(super) fn is_wiped(&self) -> bool {
        let state = self.lock();
        state.removed >= state.condemned
    }

    /// Takes the next segment, with a capacity of at least `bytes`. On a full disk, blocks until
    /// space is freed or the WAL is closed.
    pub(super) fn take(&self, bytes: u64) -> Result<Segment, Failure> {
        let mut state = self.lock();
        state.wanted = bytes;
        self.changed.notify_all();
        loop {
            if let Some(failure) = self.alarm.raised() {
                return Err(failure);
            }
            if let Some(segment) = state.ready.take_if(|ready| ready.capacity >= bytes) {
                state.wanted = 0;
                self.changed.notify_all();
                return Ok(segment);
            }
            if let (Some(full), true) = (&state.full, state.closing) {
                return Err(full.clone());
            }
            state = self.wait(state);
        }
    }

    /// Waits for a change of the state.
    fn wait<'a>(&'a self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        #[cfg(feature = "testing")]
        if let Some(preparer) = self.inline.lock().expect(UNPOISONED).as_mut() {
            drop(state);
            // The simulation is single-threaded, so nothing could free space during a wait.
            if !self.serve_once(preparer) {
                self.close();
            }
            return self.lock();
        }
        self.changed.wait(state).expect(UNPOISONED)
    }

    /// Runs the preparer on the caller's thread from now on.
    #[cfg(feature = "testing")]
    pub(super) fn serve_inline(&self, preparer: Preparer) {
        *self.inline.lock().expect(UNPOISONED) = Some(preparer);
    }

    /// Runs all pending preparer tasks.
    #[cfg(feature = "testing")]
    pub(super) fn catch_up(&self) {
        if let Some(preparer) = self.inline.lock().expect(UNPOISONED).as_mut() {
            while self.serve_once(preparer) {}
        }
    }

    /// Runs one task. Returns `false` if there was none or it failed fatally.
    #[cfg(feature = "testing")]
    fn serve_once(&self, preparer: &mut Preparer) -> bool {
        let task = Self::task(&mut self.lock(), false);
        task.is_some_and(|task| self.carry_out(preparer, task).is_ok())
    }

    /// Queues a segment for recycling. The changes that made it obsolete must be durable.
    pub(super) fn retire(&self, sequence: u64) {
        self.lock().retired.push_back(sequence);
        self.changed.notify_all();
    }

    /// Stops the writer from waiting for disk space.
    pub(super) fn close(&self) {
        self.lock().closing = true;
        self.changed.notify_all();
    }

    /// Tells the preparer thread to exit.
    pub(super) fn stop(&self) {
        self.lock().stopped = true;
        self.changed.notify_all();
    }

    /// Wakes all waiters after the alarm is raised.
    pub(super) fn alarmed(&self) {
        // Taking the lock, even if poisoned, ensures that no thread is between its alarm check and
        // its wait.
        drop(self.state.lock());
        self.changed.notify_all();
    }

    /// The preparer thread's main loop.
    pub(super) fn serve(&self, mut preparer: Preparer) {
        let mut retry = true;
        loop {
            let task = self.next_task(retry);
            retry = matches!(task, Task::Recycle { .. } | Task::DeleteSpares);
            if matches!(task, Task::Stop) || self.carry_out(&mut preparer, task) == Err(Broken) {
                return;
            }
        }
    }

    /// Runs a task and notifies the waiters.
    fn carry_out(&self, preparer: &mut Preparer, task: Task) -> Result<(), Broken> {
        let done = match task {
            Task::Prepare { sequence, bytes } => {
                preparer.prepare(sequence, bytes).map(|segment| self.offer(segment))
            }
            Task::Enlarge { mut segment, bytes } => {
                let enlarged = segment.enlarge(bytes).map_err(PrepareError::of);
                self.put_back(segment, enlarged.is_ok());
                enlarged
            }
            Task::Recycle { sequence, may_reuse } => {
                let recycled = preparer.recycle(sequence, may_reuse);
                recycled.map(|()| self.lock().removed = sequence).map_err(PrepareError::Broken)
            }
            Task::DeleteSpares => preparer.delete_spares().map_err(PrepareError::Broken),
            Task::Stop => Ok(()),
        };
        match done {
            Ok(()) => {}
            Err(PrepareError::Full(failure)) => self.disk_full(failure),
            Err(PrepareError::Broken(failure)) => {
                self.alarm.raise(failure);
                self.alarmed();
                return Err(Broken);
            }
        }
        Ok(())
    }

    /// Blocks until there is a task. On a full disk, allocation is retried only if `retry` is set
    /// or [`RETRY`] has elapsed.
    fn next_task(&self, mut retry: bool) -> Task {
        let mut state = self.lock();
        loop {
            if let Some(task) = Self::task(&mut state, retry) {
                return task;
            }
            if state.full.is_some() {
                let (locked, waited) = self.changed.wait_timeout(state, RETRY).expect(UNPOISONED);
                (state, retry) = (locked, waited.timed_out());
            } else {
                state = self.changed.wait(state).expect(UNPOISONED);
            }
        }
    }

    /// The next runnable task. On a full disk, allocation requires `retry`.
    fn task(state: &mut State, retry: bool) -> Option<Task> {
        if state.stopped {
            return Some(Task::Stop);
        }
        // On a full disk, a spare may be the only way to get the next segment.
        let are_spares_waste =
            state.spares == Spares::Possible && state.is_tight && state.ready.is_some();
        if are_spares_waste || state.spares == Spares::Condemned {
            state.spares = Spares::None;
            return Some(Task::DeleteSpares);
        }
        if let Some(sequence) = state.retired.pop_front() {
            state.spares = Spares::Possible;
            return Some(Task::Recycle { sequence, may_reuse: sequence > state.condemned });
        }
        if state.full.is_some() && !retry {
            return None;
        }
        let bytes = state.wanted;
        match state.ready.take_if(|ready| ready.capacity < bytes) {
            Some(segment) => Some(Task::Enlarge { segment, bytes }),
            None if state.ready.is_none() => Some(Task::Prepare { sequence: state.next, bytes }),
            None => None,
        }
    }

    fn offer(&self, segment: Segment) {
        self.lock().next = segment.sequence + 1;
        self.put_back(segment, true);
    }

    fn put_back(&self, segment: Segment, large_enough: bool) {
        let mut state = self.lock();
        state.ready = Some(segment);
        if large_enough && state.full.take().is_some() {
            tracing::info!("disk space recovered; allocated the next WAL segment");
        }
        self.changed.notify_all();
    }

    fn disk_full(&self, failure: Failure) {
        let mut state = self.lock();
        if state.full.is_none() {
            tracing::error!(error = %failure.to_io(), "no disk space for the next WAL segment");
        }
        state.full = Some(failure);
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(UNPOISONED)
    }
}

const UNPOISONED: &str = "segment pool lock is not poisoned";
