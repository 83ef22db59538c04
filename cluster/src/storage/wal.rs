//! The write-ahead log (WAL), shared by all shards of a node.
//!
//! Shards enqueue changes as encoded frames ([`ShardLog`], `queue`). The `writer` thread uses group
//! commit: it drains the queue with one write and one sync, then notifies the waiters. The next
//! group accumulates during the sync, so the sync rate does not grow with the number of shards or
//! callers. Recovery keeps or discards each group as a whole.
//!
//! The WAL is a sequence of segment files. A second thread preallocates them and recycles those
//! with no live entries (`segment_pool`, `preparer`). Unpurged entries are also kept in memory, so
//! reads do no I/O. See `recovery` and `replay` for how a torn tail is distinguished from
//! corruption.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::oneshot;

use self::directory::Files;
use self::failure::{Alarm, Failure};
use self::preparer::Preparer;
use self::queue::Queue;
use self::recovery::Recovered;
use self::segment_pool::SegmentPool;
use self::shard_log::Shards;
use self::writer::Writer;
use super::disk::Disk;
use crate::error::StartError;
use crate::runtime::random;
use crate::types::ShardId;

mod change;
mod directory;
#[cfg(feature = "testing")]
mod driven;
mod failure;
mod ledger;
mod preparer;
mod queue;
mod recovery;
mod replay;
mod segment;
mod segment_pool;
mod shard_log;
mod sync_batcher;
mod writer;

#[cfg(feature = "testing")]
pub(crate) use self::driven::Driver;
pub(crate) use self::segment_pool::Space;
pub(crate) use self::shard_log::ShardLog;
pub(crate) use self::sync_batcher::SyncBatcher;

/// The segment size. It holds several seconds of peak load, so rollover is rare, yet replays
/// quickly. Recovery rejects shorter segments, so raising it needs a new segment version.
const SEGMENT_BYTES: u64 = 16 << 20;

/// The segment count above which the oldest segment's entries are rewritten. At 256 MiB, this is
/// far more than is written between checkpoints.
const SEGMENTS_HELD: usize = 16;

/// The location and tuning of a WAL.
#[derive(Clone, Debug)]
pub(crate) struct WalOptions {
    /// A directory used only by the WAL.
    pub(crate) dir: PathBuf,
    /// Whether to create a missing WAL. A node that had one must not restart with an empty one.
    pub(crate) create: bool,
    /// The segment size. A segment is enlarged to fit an oversized group.
    pub(crate) segment_bytes: u64,
    /// Above this many segments, the oldest is rewritten if less than half of the WAL is live.
    pub(crate) segments_held: usize,
    /// The random ID to use if the WAL is created.
    pub(crate) log: u64,
}

impl WalOptions {
    /// The production defaults for a WAL in `dir`.
    pub(crate) fn new(dir: PathBuf, create: bool) -> Self {
        let (segment_bytes, segments_held) = (SEGMENT_BYTES, SEGMENTS_HELD);
        Self { dir, create, segment_bytes, segments_held, log: random::draw() }
    }
}

/// The WAL failed to open, or failed while running.
#[derive(Debug, Error)]
pub(crate) enum WalError {
    /// Corruption that a crash cannot explain.
    #[error("{file}: damaged at byte {offset}: {what}")]
    Damaged { file: PathBuf, offset: u64, what: String },
    /// The WAL should exist but does not.
    #[error("{dir}: the log is missing")]
    Missing { dir: PathBuf },
    /// A file operation failed.
    #[error("{path}: {action}: {source}")]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

impl From<WalError> for StartError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Damaged { file, offset, what } => Self::Damaged { file, offset, what },
            WalError::Missing { dir } => Self::ForeignDirectory {
                dir,
                found: "this node's write-ahead log is missing".into(),
                remedy: "remove this node from the cluster and add it again with an empty data_dir"
                    .into(),
            },
            WalError::Io { action, path, source } => Self::Io { action, path, source },
        }
    }
}

/// A node's write-ahead log. Dropping it closes it.
pub(crate) struct Wal {
    queue: Arc<Queue>,
    shards: Arc<Shards>,
    pool: Arc<SegmentPool>,
    alarm: Arc<Alarm>,
    threads: Mutex<Option<Threads>>,
}

struct Threads {
    writer: JoinHandle<()>,
    preparer: JoinHandle<()>,
}

impl Wal {
    /// Recovers or creates the WAL and starts its threads.
    ///
    /// # Errors
    /// See [`WalError`]. A WAL that fails validation is not modified.
    pub(crate) fn open(disk: Arc<dyn Disk>, options: WalOptions) -> Result<Self, WalError> {
        let (recovered, preparer) = Self::recover(disk, &options)?;
        let (wal, writer) = Self::assemble(recovered, &options);
        wal.start(writer, preparer, &options.dir)?;
        Ok(wal)
    }

    /// Recovers or creates the WAL.
    fn recover(
        disk: Arc<dyn Disk>,
        options: &WalOptions,
    ) -> Result<(Recovered, Preparer), WalError> {
        let files = Files::find(&*disk, &options.dir, options.create)?;
        let recovered = if files.segments.is_empty() {
            None
        } else {
            recovery::check_lengths(&*disk, &options.dir, &files.segments, options.segment_bytes)?;
            Some(recovery::recover(&*disk, &options.dir, &files.segments)?)
        };
        let log = recovered.as_ref().map_or(options.log, |recovered| recovered.log);
        let spares = files.keep_spares(&*disk, &options.dir)?;
        let (dir, segment_bytes) = (options.dir.clone(), options.segment_bytes);
        let mut preparer = Preparer::new(disk, dir, log, segment_bytes, spares);
        let recovered = match recovered {
            Some(recovered) => recovered,
            None => Recovered::new(log, preparer.prepare(1, 0)?),
        };
        Ok((recovered, preparer))
    }

    /// Builds the WAL and its writer without starting threads.
    fn assemble(recovered: Recovered, options: &WalOptions) -> (Self, Writer) {
        let queue = Arc::new(Queue::new());
        let alarm = Arc::new(Alarm::new());
        let shards = Arc::new(Shards::new(Arc::clone(&queue)));
        let pool = Arc::new(SegmentPool::new(recovered.active.sequence + 1, Arc::clone(&alarm)));
        let mut entries = recovered.entries;
        for (shard, written) in recovered.ledger.shards() {
            shards.insert(shard, written, entries.remove(&shard).unwrap_or_default());
        }
        let writer = Writer {
            queue: Arc::clone(&queue),
            pool: Arc::clone(&pool),
            shards: Arc::clone(&shards),
            alarm: Arc::clone(&alarm),
            ledger: recovered.ledger,
            log: recovered.log,
            active: recovered.active,
            offset: recovered.offset,
            group: recovered.group,
            ended: recovered.ended,
            segment_bytes: options.segment_bytes,
            segments_held: options.segments_held,
        };
        (Self { queue, shards, pool, alarm, threads: Mutex::new(None) }, writer)
    }

    fn start(&self, writer: Writer, preparer: Preparer, dir: &Path) -> Result<(), WalError> {
        let (pool, alarm) = (&self.pool, &self.alarm);
        let watch = |name| Watch { name, pool: Arc::clone(pool), alarm: Arc::clone(alarm) };
        let (of_writer, of_preparer) = (watch("wal"), watch("wal-prepare"));
        let serving = Arc::clone(pool);
        let preparer = of_preparer.spawn(dir, move || serving.serve(preparer))?;
        let writer = match of_writer.spawn(dir, move || writer.run()) {
            Ok(writer) => writer,
            Err(error) => {
                pool.stop();
                return Err(error);
            }
        };
        *self.threads.lock().expect("starting does not panic") = Some(Threads { writer, preparer });
        Ok(())
    }

    /// The log of one shard. It is empty if nothing was ever written for the shard.
    pub(crate) fn shard(&self, shard: ShardId) -> ShardLog {
        self.shards.get(shard)
    }

    /// Whether there is space for the next segment. New work should be refused while it is low. The
    /// state clears automatically when space is freed.
    pub(crate) fn space(&self) -> Space {
        self.pool.space()
    }

    /// Sets whether the WAL keeps as few files as it can, at the cost of more writes. Call it
    /// regularly, because nothing else wakes the writer of an idle node.
    pub(crate) fn set_tight(&self, is_tight: bool) {
        self.pool.set_tight(is_tight);
        if is_tight {
            self.queue.hurry();
        }
    }

    /// Starts to replace every file, so that none keeps an entry that was purged before this call.
    /// Poll [`Wal::continue_wipe`] afterwards.
    pub(crate) async fn begin_wipe(&self) {
        // Queued frames may have such entries, and must not reach the new files.
        let (sender, synced) = oneshot::channel();
        drop(self.queue.push(|_| (), Some(Box::new(move |result| drop(sender.send(result))))));
        // After a failure the writer retires nothing, so the wipe never ends.
        drop(synced.await);
        self.pool.condemn();
    }

    /// Wakes the writer for its next step, and returns whether the old files are gone.
    pub(crate) fn continue_wipe(&self) -> bool {
        self.queue.hurry();
        self.pool.is_wiped()
    }

    /// How long the current write and sync have taken; zero if there is none.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.queue.stalled_for()
    }

    /// The duration of the last write and sync, or of the current ones if they take longer.
    pub(crate) fn sync_time(&self) -> Duration {
        self.queue.sync_time()
    }

    /// Resolves when a write or sync fails. The node must then stop.
    pub(crate) async fn failed(&self) -> WalError {
        self.alarm.wait().await.into()
    }

    /// Writes the queued changes and the clean-shutdown marker, then joins the threads. Later
    /// writes are rejected. Blocks on disk I/O. Idempotent.
    pub(crate) fn close(&self) {
        self.queue.close();
        self.pool.close();
        let threads = self.threads.lock().expect("closing does not panic").take();
        let Some(Threads { writer, preparer }) = threads else { return };
        // A thread that panicked has raised the alarm.
        drop(writer.join());
        self.pool.stop();
        drop(preparer.join());
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.close();
    }
}

/// Raises the alarm if a WAL thread panics, so that callers do not wait forever.
struct Watch {
    name: &'static str,
    pool: Arc<SegmentPool>,
    alarm: Arc<Alarm>,
}

impl Watch {
    fn spawn(
        self,
        dir: &Path,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<JoinHandle<()>, WalError> {
        let builder = thread::Builder::new().name(self.name.into());
        let spawned = builder.spawn(move || {
            let _watch = self;
            work();
        });
        spawned.map_err(|error| Failure::new("start thread", dir, &error).into())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if thread::panicking() {
            let error = io::Error::other("the thread panicked");
            self.alarm.raise(Failure::new("run", Path::new(self.name), &error));
            self.pool.alarmed();
        }
    }
}

/// The error for writes after the WAL is closed.
fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

#[cfg(test)]
mod tests;
