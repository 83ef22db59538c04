//! A simulated machine: a seeded random generator and tasks that pause and stop together.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng, TryRng};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;

use crate::clock::{Clock, SimulatedClock};
use crate::types::ShardId;

thread_local! {
    /// The machine whose task is being polled.
    static CURRENT: RefCell<Option<Machine>> = const { RefCell::new(None) };
}

thread_local! {
    /// The number of task polls on this thread, and a digest of their times.
    static STEPS: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Returns and resets this thread's poll count and the digest of the poll times. Identical runs
/// return identical values.
pub fn take_steps() -> (u64, u64) {
    STEPS.take()
}

fn count_step(at: Duration) {
    let (steps, digest) = STEPS.get();
    let digest = (digest ^ at.as_nanos() as u64).wrapping_mul(0x0000_0100_0000_01b3);
    STEPS.set((steps + 1, digest.rotate_left(17)));
}

/// The number of task handles at which finished ones are pruned.
const HANDLES_MAX: usize = 256;

/// Per shard, the latest term in which a node reported a vote. Survives restarts.
pub(super) type Promises = Arc<Mutex<BTreeMap<ShardId, u64>>>;

/// A shared handle to a machine, for the lifetime of one process.
#[derive(Clone)]
pub struct Machine(Arc<Inner>);

struct Inner {
    clock: SimulatedClock,
    promises: Promises,
    random: Mutex<StdRng>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tasks: Vec<AbortHandle>,
    ended: bool,
    is_paused: bool,
    /// The tasks to wake on resume.
    waiting: Vec<Waker>,
    disk_stalled_until: Option<Instant>,
    allows_log_reversion: bool,
    is_rolled_back: bool,
    /// The replicas that the node is yet to empty.
    rebuilds: BTreeSet<ShardId>,
}

/// A task of a machine.
pub(crate) struct Hosted<F> {
    machine: Machine,
    task: Pin<Box<F>>,
}

/// The current machine's random generator, or the thread's outside a simulation.
pub(crate) struct MachineRng(Option<Machine>);

impl Machine {
    /// Creates a machine whose randomness is determined by `seed`.
    pub(super) fn new(seed: u64, clock: SimulatedClock, promises: Promises) -> Self {
        let random = Mutex::new(StdRng::seed_from_u64(seed));
        Self(Arc::new(Inner { clock, promises, random, state: Mutex::default() }))
    }

    /// The machine that the caller runs on.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Records that a replica reported a vote in `term` to a peer.
    pub(crate) fn promise(&self, shard: ShardId, term: u64) {
        let mut promises = self.0.promises.lock().expect("nothing panics while it holds them");
        let promised = promises.entry(shard).or_default();
        *promised = term.max(*promised);
    }

    /// The machine's clock.
    pub(crate) fn clock(&self) -> &SimulatedClock {
        &self.0.clock
    }

    /// Spawns a task on the machine. Tasks that it spawns through this crate inherit the machine.
    pub fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let handle = tokio::spawn(self.hosted(task));
        self.keep(handle.abort_handle());
        handle
    }

    /// Binds a future to this machine. After spawning it, pass its handle to [`keep`](Self::keep).
    pub(crate) fn hosted<F: Future>(&self, task: F) -> Hosted<F> {
        Hosted { machine: self.clone(), task: Box::pin(task) }
    }

    /// Registers a task to be aborted when the machine stops.
    pub(crate) fn keep(&self, task: AbortHandle) {
        let mut state = self.lock();
        if state.ended {
            drop(state);
            return task.abort();
        }
        if state.tasks.len() >= HANDLES_MAX {
            state.tasks.retain(|task| !task.is_finished());
        }
        state.tasks.push(task);
    }

    /// Stops the machine and aborts all its tasks.
    pub fn end(&self) {
        let tasks = {
            let mut state = self.lock();
            state.ended = true;
            std::mem::take(&mut state.tasks)
        };
        tasks.iter().for_each(AbortHandle::abort);
    }

    /// Whether the machine has stopped.
    pub fn has_ended(&self) -> bool {
        self.lock().ended
    }

    /// Pauses all tasks, like SIGSTOP. Time keeps advancing.
    pub fn stand_still(&self) {
        self.lock().is_paused = true;
    }

    /// Resumes all tasks.
    pub fn go_on(&self) {
        let waiting = {
            let mut state = self.lock();
            state.is_paused = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Makes every write and sync of the log hang for the next `duration`.
    pub fn stall_disk(&self, duration: Duration) {
        self.lock().disk_stalled_until = Some(Instant::now() + duration);
    }

    /// Waits for the end of a disk stall, if there is one.
    pub(super) async fn disk_responds(&self) {
        let until = self.lock().disk_stalled_until.take();
        if let Some(until) = until {
            tokio::time::sleep_until(until).await;
        }
    }

    pub(super) fn set_allows_log_reversion(&self, allows: bool) {
        self.lock().allows_log_reversion = allows;
    }

    pub(crate) fn allows_log_reversion(&self) -> bool {
        self.lock().allows_log_reversion
    }

    pub(super) fn set_rolled_back(&self, is_rolled_back: bool) {
        self.lock().is_rolled_back = is_rolled_back;
    }

    /// Whether the data directory has really been replaced with an older copy.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.lock().is_rolled_back
    }

    /// Has the node empty a replica in place, as if a majority had outvoted its records.
    pub fn request_rebuild(&self, shard: ShardId) {
        self.lock().rebuilds.insert(shard);
    }

    /// Whether the node has yet to begin a requested rebuild.
    pub fn awaits_rebuild(&self) -> bool {
        !self.lock().rebuilds.is_empty()
    }

    pub(crate) fn take_rebuild(&self, shard: ShardId) -> bool {
        self.lock().rebuilds.remove(&shard)
    }

    /// Whether tasks may be polled. While paused, registers `waker` to be woken on resume.
    fn may_run(&self, waker: &Waker) -> bool {
        let mut state = self.lock();
        if state.is_paused && !state.ended {
            state.waiting.push(waker.clone());
        }
        !state.is_paused && !state.ended
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("nothing panics while it holds the machine")
    }
}

impl<F: Future> Future for Hosted<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        if !this.machine.may_run(context.waker()) {
            return Poll::Pending;
        }
        let outer = CURRENT.replace(Some(this.machine.clone()));
        count_step(this.machine.0.clock.boot());
        let polled = this.task.as_mut().poll(context);
        CURRENT.set(outer);
        polled
    }
}

impl MachineRng {
    pub(crate) fn of_this_machine() -> Self {
        Self(Machine::current())
    }

    fn roll<T>(&self, roll: impl FnOnce(&mut dyn Rng) -> T) -> T {
        match &self.0 {
            Some(Machine(inner)) => {
                roll(&mut *inner.random.lock().expect("drawing does not panic"))
            }
            None => roll(&mut rand::rng()),
        }
    }
}

impl TryRng for MachineRng {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        Ok(self.roll(|random| random.next_u32()))
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        Ok(self.roll(|random| random.next_u64()))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.roll(|random| random.fill_bytes(bytes));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;

    fn machine(seed: u64) -> Machine {
        Machine::new(seed, SimulatedClock::new(0), Promises::default())
    }

    #[tokio::test(start_paused = true)]
    async fn spawned_tasks_end_with_their_machine() {
        let machine = machine(1);
        let (sender, receiver) = oneshot::channel::<()>();
        let grandchild = async move {
            crate::runtime::task::spawn(async move {
                let _sender = sender;
                std::future::pending::<()>().await;
            });
        };
        machine.spawn(grandchild).await.unwrap();
        machine.end();
        assert!(receiver.await.is_err());
        let late = machine.spawn(async {}).await;
        assert!(late.unwrap_err().is_cancelled(), "nothing begins on a machine that has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn time_advances_while_a_machine_is_paused() {
        let machine = machine(1);
        let begin = Instant::now();
        let task = machine.spawn(async move {
            sleep(Duration::from_secs(1)).await;
            begin.elapsed()
        });
        tokio::task::yield_now().await;
        machine.stand_still();
        sleep(Duration::from_secs(5)).await;
        assert!(!task.is_finished());
        machine.go_on();
        assert_eq!(task.await.unwrap().as_secs(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_seed_draws_the_same_numbers_twice() {
        async fn drawn(seed: u64) -> Vec<u64> {
            let draw = async { (0..4).map(|_| crate::runtime::random::draw()).collect() };
            machine(seed).spawn(draw).await.unwrap()
        }
        assert_eq!(drawn(7).await, drawn(7).await);
        assert_ne!(drawn(7).await, drawn(8).await);
    }
}
