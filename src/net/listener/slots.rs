//! Limits the connections of one listener. Further clients wait in the kernel's accept queue.
//!
//! Keep-alive connections could hold every slot indefinitely and starve that queue, health checks
//! included. An eighth of the slots is therefore reserved for short-lived connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use super::detect::HttpVersion;
use crate::admission::usage::{self, Usage};
use crate::net::shutdown::{self, Stop};

/// How long a short-lived HTTP/2 connection accepts new streams.
const HTTP2_TURN: Duration = Duration::from_secs(1);

/// The minimum time between two warnings about the limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The connection slots of one listener.
pub(super) struct Slots {
    all: Arc<Semaphore>,
    keep_alive: Arc<Semaphore>,
    limit: usize,
    warned: Option<Instant>,
}

/// The right to hold one connection open.
pub(super) struct Slot {
    keep_alive: Option<OwnedSemaphorePermit>,
    _open: OwnedSemaphorePermit,
}

impl Slots {
    pub(super) fn new(limit: usize) -> Self {
        let keep_alive = Arc::new(Semaphore::new(limit - limit.div_ceil(8)));
        Self { all: Arc::new(Semaphore::new(limit)), keep_alive, limit, warned: None }
    }

    pub(super) fn open(&self) -> usize {
        self.limit - self.all.available_permits()
    }

    /// Shows these connections among the resources of the process.
    pub(super) fn publish_usage(&self) {
        let free = Arc::clone(&self.all);
        let limit = self.limit as u64;
        usage::publish(move || {
            vec![Usage::new("connections", limit - free.available_permits() as u64, limit)]
        });
    }

    /// Waits until a slot is free. Only the accept loop takes slots, so it stays free.
    pub(super) async fn available(&self) {
        drop(self.all.acquire().await);
    }

    /// Takes a slot, if one is free.
    pub(super) fn take(&mut self) -> Option<Slot> {
        let open = Arc::clone(&self.all).try_acquire_owned().ok()?;
        let keep_alive = Arc::clone(&self.keep_alive).try_acquire_owned().ok();
        if keep_alive.is_none() && self.warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            tracing::warn!(
                limit = self.limit,
                "connection limit nearly reached; raise the open-file limit or add processes, and \
                 check the memory limit"
            );
        }
        Some(Slot { keep_alive, _open: open })
    }
}

impl Slot {
    /// The signal on which the connection closes gracefully: the listener's, or for a short-lived
    /// connection an earlier one.
    pub(super) fn close_signal(&self, listener: Stop, version: HttpVersion) -> Stop {
        if self.keep_alive.is_some() {
            return listener;
        }
        let (stopper, stop) = shutdown::channel();
        match version {
            // The first request has begun to arrive, and is still served.
            HttpVersion::Http1 => stopper.stop(),
            HttpVersion::Http2 => {
                tokio::spawn(async move {
                    sleep(HTTP2_TURN).await;
                    stopper.stop();
                });
            }
        }
        stop
    }
}
