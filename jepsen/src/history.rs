//! The history of a run: invocations, completions and faults, ordered by one clock.
//!
//! It is an append-only NDJSON file. An invocation is recorded before the request is sent, so every
//! effect has a cause in the history.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};

use crate::operation::{Answer, Call};
use crate::operator::{Change, ChangeResponse};

/// A larger jump of the wall clock against the monotonic clock means that the host was suspended,
/// as virtual machines can be. The nodes count that time as elapsed.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(200);

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds since the run began, by the monotonic clock of the harness.
    pub at: u64,
    /// The client process, or 0 for the nemesis.
    pub process: u32,
    /// ID of the operation or fault.
    pub id: u64,
    /// The event's type and data.
    pub what: EventKind,
}

/// The type and data of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A client invokes an operation.
    Invoke(Call),
    /// The call took effect, and this is its result.
    Ok(Answer),
    /// The call did not take effect and never will.
    Fail(Answer),
    /// The outcome is unknown: the call may have taken effect, or may do so later.
    Info(Answer),
    /// The nemesis starts injecting a fault, which lasts until `Healed`.
    Break(String),
    /// The result of the injection.
    Broken(Installation),
    /// The current fault puts this process on the minority side of a partition.
    Isolated(u8),
    /// The fault has been removed.
    Healed,
    /// Every node was ready this many milliseconds after healing.
    Recovered(u64),
    /// A phase of the run begins.
    Phase(Phase),
    /// Digest of a shard's records at a node.
    Digest(Digest),
    /// The host was suspended for this many milliseconds.
    StoodStill(u64),
    /// A fault that the system should have reported and did not.
    Undetected(String),
    /// The operator requests or retries a cluster change.
    Ask(Change),
    /// The response to that request.
    Said(ChangeResponse),
    /// The change has completed.
    Ended,
    /// An operator action left the cluster in a wrong state.
    Amiss(String),
    /// The final membership, which receives the final reads.
    Members(Vec<u8>),
    /// A backup that started at this time, in microseconds, has completed.
    BackedUp(u64),
    /// A diagnostic message, ignored by the checkers.
    Note(String),
}

/// The result of injecting a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Installation {
    /// The fault took effect, as described.
    Installed(String),
    /// The host does not support the fault, for the given reason.
    Skipped(String),
    /// It is unknown whether the fault took effect.
    Indeterminate(String),
}

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The clients and the nemesis are running.
    Load,
    /// All faults are healed, and the harness waits for readiness.
    Recovery,
    /// Everything that was acknowledged is read from every node.
    FinalReads,
    /// A new cluster, restored from a backup, replaces the original.
    Restored,
    /// The run has finished.
    End,
}

/// The digest of one replica at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The node.
    pub node: u8,
    /// The shard.
    pub shard: u16,
    /// Index of the last entry that was applied.
    pub index: u64,
    /// Digest of all records at that index.
    pub digest: String,
}

/// Writes a history, and keeps it for the checkers. Shared by all clients.
pub struct Recorder {
    begin: Instant,
    next: AtomicU64,
    inner: Mutex<Inner>,
}

struct Inner {
    /// Wall-clock start time, and the wall clock's accumulated lead over the monotonic clock.
    began: SystemTime,
    ahead: Duration,
    file: BufWriter<File>,
    events: Vec<Event>,
    /// The first write error. An incomplete history invalidates the run.
    failure: Option<io::Error>,
}

impl Recorder {
    /// Creates a history file.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = BufWriter::new(File::create_new(path)?);
        #[expect(
            clippy::disallowed_methods,
            reason = "only the wall clock advances while the host is suspended"
        )]
        let began = SystemTime::now();
        let ahead = Duration::ZERO;
        let inner = Inner { began, ahead, file, events: Vec::new(), failure: None };
        let inner = Mutex::new(inner);
        Ok(Self { begin: Instant::now(), next: AtomicU64::new(1), inner })
    }

    /// Microseconds since the run began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Allocates an ID for an operation or a fault.
    pub fn next_id(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Appends an event with the current time.
    pub fn record(&self, process: u32, id: u64, what: EventKind) {
        let mut inner = self.lock();
        // Read the clock under the lock to keep the file in time order.
        let at = self.now();
        let ahead = inner.began.elapsed().unwrap_or_default();
        let ahead = ahead.saturating_sub(Duration::from_micros(at));
        let suspended = ahead.saturating_sub(inner.ahead);
        if suspended > SUSPEND_THRESHOLD {
            inner.ahead = ahead;
            let millis = u64::try_from(suspended.as_millis()).unwrap_or(u64::MAX);
            inner.add(Event { at, process: 0, id: 0, what: EventKind::StoodStill(millis) });
        }
        inner.add(Event { at, process, id, what });
    }

    /// All events so far.
    ///
    /// # Errors
    /// Fails if an event could not be written.
    pub fn events(&self) -> io::Result<Vec<Event>> {
        let mut inner = self.lock();
        if let Some(error) = inner.failure.take() {
            return Err(error);
        }
        inner.file.flush()?;
        Ok(inner.events.clone())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().expect("mutex poisoned")
    }
}

impl Inner {
    fn add(&mut self, event: Event) {
        if let Err(error) = append(&mut self.file, &event) {
            self.failure.get_or_insert(error);
        }
        self.events.push(event);
    }
}

fn append(file: &mut impl Write, event: &Event) -> io::Result<()> {
    serde_json::to_writer(&mut *file, event)?;
    file.write_all(b"\n")
}

/// Reads an NDJSON file.
///
/// # Errors
/// Fails if the file cannot be read or a line cannot be parsed.
pub fn read_lines<T: for<'a> Deserialize<'a>>(path: &Path) -> io::Result<Vec<T>> {
    let lines = BufReader::new(File::open(path)?).lines();
    lines.map(|line| Ok(serde_json::from_str(&line?)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{Behavior, Name, Verb};

    #[test]
    fn history_round_trips_through_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.ndjson");
        let recorder = Recorder::create(&path).unwrap();
        let verb = Verb::Post { variant: 1, how: Behavior::After(5) };
        let call = Call { node: 1, name: Name::default(), verb, last: false };
        let id = recorder.next_id();
        recorder.record(1, id, EventKind::Invoke(call));
        let response = Answer { status: 201, fence: 1 << 53, ..Answer::default() };
        recorder.record(1, id, EventKind::Ok(response));
        recorder.record(0, 2, EventKind::Broken(Installation::Skipped("no root".to_owned())));
        let events = recorder.events().unwrap();
        assert_eq!(read_lines::<Event>(&path).unwrap(), events);
        assert!(events.windows(2).all(|pair| pair[0].at <= pair[1].at));
        assert!(Recorder::create(&path).is_err(), "a history is never overwritten");
    }
}
