//! Engine threads: single-threaded runtimes that run shard replicas and peer connections.
//!
//! A log entry passes through about ten tasks of its replica. Keeping them on one thread makes each
//! handoff a queue operation instead of a thread wakeup.

use std::cell::Cell;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::runtime::task;

/// Task polls between I/O polls on a busy thread. Batched socket writes and log syncs start after
/// an I/O poll, so this also bounds their delay.
const EVENT_INTERVAL: u32 = 256;

thread_local! {
    static IS_ENGINE: Cell<bool> = const { Cell::new(false) };
    static IS_YIELD_WANTED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the caller runs on an engine thread, which must never wait for the disk.
pub(crate) fn is_current() -> bool {
    IS_ENGINE.get()
}

/// Lets the threads that wait for this engine's core run, and then polls its sockets. The callers
/// of one pass over the ready tasks share a yield, so the delay does not grow with the shard count.
pub(crate) async fn yield_core() {
    if !is_current() {
        return;
    }
    IS_YIELD_WANTED.set(true);
    // The ready tasks first send what other threads are waiting for.
    tokio::task::yield_now().await;
    if IS_YIELD_WANTED.replace(false) {
        thread::yield_now();
    }
    tokio::task::yield_now().await;
}

/// Spawns tasks on one engine thread. The default spawns them on the caller's runtime.
#[derive(Clone, Default)]
pub(crate) struct Engine(Option<Handle>);

impl Engine {
    pub(crate) fn spawn<F>(&self, future: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        match &self.0 {
            Some(handle) => handle.spawn(task::erased(future)),
            None => task::spawn(future),
        }
    }

    pub(crate) fn handle(&self) -> Handle {
        self.0.clone().unwrap_or_else(Handle::current)
    }
}

/// The engines of a node. The default is the caller's runtime alone.
#[derive(Clone)]
pub(crate) struct Engines(Arc<[Engine]>);

impl Default for Engines {
    fn default() -> Self {
        Self(Arc::new([Engine::default()]))
    }
}

impl Engines {
    /// The engine at `index`, modulo their number.
    pub(crate) fn get(&self, index: usize) -> &Engine {
        &self.0[index % self.0.len()]
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

/// Owns the threads. Dropping it cancels their tasks and joins them.
#[derive(Default)]
pub(crate) struct EngineThreads {
    engines: Engines,
    stops: Vec<oneshot::Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl EngineThreads {
    pub(crate) fn start(count: NonZeroUsize) -> io::Result<Self> {
        let (mut started, mut engines) = (Self::default(), Vec::new());
        for index in 0..count.get() {
            let (stop, stopped) = oneshot::channel::<()>();
            let (report, built) = std::sync::mpsc::sync_channel(1);
            let run = move || {
                IS_ENGINE.set(true);
                let mut builder = Builder::new_current_thread();
                builder.enable_all().event_interval(EVENT_INTERVAL).thread_name("storage-io");
                match builder.build() {
                    Ok(runtime) => {
                        let _ = report.send(Ok(runtime.handle().clone()));
                        let _ = runtime.block_on(stopped);
                    }
                    Err(error) => drop(report.send(Err(error))),
                }
            };
            started.stops.push(stop);
            started
                .threads
                .push(thread::Builder::new().name(format!("engine-{index}")).spawn(run)?);
            engines.push(Engine(Some(built.recv().map_err(io::Error::other)??)));
        }
        started.engines = Engines(engines.into());
        Ok(started)
    }

    pub(crate) fn engines(&self) -> Engines {
        self.engines.clone()
    }
}

impl Drop for EngineThreads {
    fn drop(&mut self) {
        self.stops.clear();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("an engine thread panicked");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn child_tasks_stay_on_their_engine_and_blocking_work_leaves_it() {
        let threads = EngineThreads::start(NonZeroUsize::new(2).unwrap()).unwrap();
        for (index, expected) in ["engine-0", "engine-1", "engine-0"].into_iter().enumerate() {
            let name = threads.engines().get(index).spawn(async {
                assert!(is_current() && !task::blocking(is_current).await.unwrap());
                task::spawn(async { thread::current().name().unwrap().to_owned() }).await
            });
            assert_eq!(name.await.unwrap().unwrap(), expected);
        }
        let unfinished = threads.engines().get(1).spawn(std::future::pending::<()>());
        drop(threads);
        assert!(unfinished.await.unwrap_err().is_cancelled());
    }
}
