//! Threads with a runtime each, to which a listener pins its connections.
//!
//! A proxied request passes between the tasks of its client's connection, its execution and its
//! upstream connection. On one thread, a handoff needs no wakeup, and the request's memory stays in
//! that core's cache.

use std::future::pending;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread;

use tokio::runtime::{Builder, Handle};

/// A shard's reply wakes its task through a runtime's global queue. By default, dozens of new
/// requests would be read for each reply, which starves admitted requests under overload.
pub(crate) const GLOBAL_QUEUE_INTERVAL: u32 = 2;

/// The default has no threads, and leaves connections on the listener's runtime.
#[derive(Debug, Default)]
pub(crate) struct PinnedThreads {
    /// Each connection holds a reference to its runtime.
    runtimes: Vec<Arc<Handle>>,
}

/// Where one connection runs. It counts towards that thread's load until it is dropped.
pub(super) struct Placement {
    pinned: Option<Arc<Handle>>,
    shared: Handle,
}

impl PinnedThreads {
    /// Starts threads that run for as long as the current runtime. They must outlive their
    /// listener, because an execution continues after its connection has closed.
    pub(crate) fn start(count: usize) -> io::Result<Self> {
        let runtimes = (0..count).map(|_| start_thread().map(Arc::new));
        Ok(Self { runtimes: runtimes.collect::<io::Result<_>>()? })
    }

    /// Chooses the thread with the fewest connections.
    pub(super) fn place(&self) -> Placement {
        let pinned = self.runtimes.iter().min_by_key(|runtime| Arc::strong_count(runtime));
        Placement { pinned: pinned.cloned(), shared: Handle::current() }
    }
}

impl Placement {
    /// The runtime of the connection's socket and task.
    pub(super) fn runtime(&self) -> &Handle {
        self.pinned.as_deref().unwrap_or(&self.shared)
    }

    /// The listener's runtime. Even if a connection is served there, its thread polls its socket.
    pub(super) fn shared(&self) -> &Handle {
        &self.shared
    }
}

fn start_thread() -> io::Result<Handle> {
    // The current runtime cancels this task when it shuts down.
    let shutdown = tokio::spawn(pending::<()>());
    let (report, built) = mpsc::sync_channel(1);

    thread::Builder::new().name("http-pinned".to_owned()).spawn(move || {
        let mut builder = Builder::new_current_thread();
        builder.enable_all().global_queue_interval(GLOBAL_QUEUE_INTERVAL).thread_name("http");
        match builder.build() {
            Ok(runtime) => {
                drop(report.send(Ok(runtime.handle().clone())));
                drop(runtime.block_on(shutdown));
            }
            Err(error) => drop(report.send(Err(error))),
        }
    })?;
    built.recv().map_err(io::Error::other)?
}

#[cfg(test)]
mod tests;
