//! A WAL without threads, for simulation. The caller steps the writer.

use std::sync::Arc;
use std::time::Duration;

use super::super::disk::Disk;
use super::queue::{Batch, Queue};
use super::segment_pool::SegmentPool;
use super::writer::Writer;
use super::{Wal, WalError, WalOptions};

/// Runs the writer's loop one iteration at a time.
pub(crate) struct Driver {
    queue: Arc<Queue>,
    pool: Arc<SegmentPool>,
    writer: Writer,
    batch: Batch,
}

impl Wal {
    /// Like [`Wal::open`], but returns a driver instead of starting threads.
    ///
    /// # Errors
    /// See [`WalError`].
    pub(crate) fn open_driven(
        disk: Arc<dyn Disk>,
        options: WalOptions,
    ) -> Result<(Self, Driver), WalError> {
        let (recovered, preparer) = Self::recover(disk, &options)?;
        let (wal, writer) = Self::assemble(recovered, &options);
        wal.pool.serve_inline(preparer);
        let (queue, pool) = (Arc::clone(&wal.queue), Arc::clone(&wal.pool));
        let driver = Driver { queue, pool, writer, batch: Batch::default() };
        Ok((wal, driver))
    }
}

impl Driver {
    /// Waits until there is something to write.
    pub(crate) fn wanted(&self) -> impl Future<Output = ()> + Send + use<> {
        let queue = Arc::clone(&self.queue);
        async move { queue.hurried().await }
    }

    /// Records the simulated duration of a write.
    pub(crate) fn note_write(&self, took: Duration) {
        self.queue.note_write(took);
    }

    /// Commits the queued frames as one group and runs their callbacks. Call after
    /// [`Driver::wanted`] resolves. Returns `false` once the WAL has shut down.
    pub(crate) fn step(&mut self) -> bool {
        let goes_on = self.queue.drain(&mut self.batch);
        if goes_on {
            self.writer.settle(&mut self.batch);
            self.pool.catch_up();
        } else {
            self.writer.end();
        }
        goes_on
    }
}
