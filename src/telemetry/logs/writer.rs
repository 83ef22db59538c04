//! The thread that writes a server's stderr, so that no other waits for a full pipe or a hung disk.

use std::io::{self, ErrorKind, Write};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use std::{mem, thread};

use super::queue::{Queue, Rank};
use crate::telemetry::metrics::process::LOG_LINES_DROPPED;

/// How much of the backlog an exiting process still tries to write if its reader is too slow.
const LAST_BYTES: usize = 64 << 10;

/// How often a full stderr is tried again if the parent has made it non-blocking.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

static WRITER: OnceLock<Writer> = OnceLock::new();

#[derive(Default)]
pub(super) struct Writer {
    state: Mutex<State>,
    /// Signalled when `is_busy` changes.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    queue: Queue,
    /// Whether a line is queued or being written.
    is_busy: bool,
    /// The dropped lines that the log does not mention yet.
    dropped: usize,
}

impl Writer {
    /// Starts the writer of the process, unless it runs.
    pub(super) fn start() -> io::Result<()> {
        if Self::running().is_none() {
            thread::Builder::new().name("log".to_owned()).spawn(|| WRITER.wait().run())?;
            WRITER.get_or_init(Self::default);
        }
        Ok(())
    }

    pub(super) fn running() -> Option<&'static Self> {
        WRITER.get()
    }

    /// Queues or drops a line, without waiting.
    pub(super) fn push(&self, rank: Rank, line: String) {
        let mut state = self.lock();
        let is_queued = state.queue.push(rank, line);
        let was_busy = mem::replace(&mut state.is_busy, true);
        drop(state);

        if !is_queued {
            self.count_dropped(1);
        }
        if !was_busy {
            self.changed.notify_all();
        }
    }

    /// Waits until every line is written, and returns whether that happened in time.
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, |state| state.is_busy);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    /// Writes the backlog before an exit. If that is slow, it saves the lines that matter most.
    pub(super) fn finish(&self, timeout: Duration) {
        if self.flush(timeout / 2) {
            return;
        }

        let dropped = self.lock().queue.shorten(LAST_BYTES);
        self.count_dropped(dropped);
        #[cfg(target_os = "linux")]
        enlarge_pipe();
        self.flush(timeout / 2);
    }

    fn run(&self) {
        loop {
            let batch = self.next_batch();
            match write_all(batch.as_bytes()) {
                Ok(()) => self.report_dropped(),
                Err(_) => self.count_dropped(batch.lines().count()),
            }
        }
    }

    fn next_batch(&self) -> String {
        let mut state = self.lock();
        while state.queue.is_empty() {
            state.is_busy = false;
            self.changed.notify_all();
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.queue.take_batch()
    }

    fn count_dropped(&self, lines: usize) {
        self.lock().dropped += lines;
        metrics::counter!(LOG_LINES_DROPPED).increment(lines as u64);
    }

    /// Marks the gap in the log, once its reader has caught up.
    fn report_dropped(&self) {
        let mut state = self.lock();
        if state.dropped > 0 && state.queue.is_empty() {
            let count = mem::take(&mut state.dropped);
            drop(state);
            tracing::error!(count, "log lines were dropped, because stderr did not take them");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[expect(clippy::disallowed_methods, reason = "a non-blocking stderr is rare, and only polled")]
fn write_all(mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match io::stderr().write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_INTERVAL),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Makes space for the last lines in a full pipe, where they outlast the process.
#[cfg(target_os = "linux")]
fn enlarge_pipe() {
    use nix::fcntl::{FcntlArg, fcntl};

    // This is the most that Linux allows by default. It fails harmlessly if stderr is no pipe.
    let _ = fcntl(io::stderr(), FcntlArg::F_SETPIPE_SZ(1 << 20));
}
