//! The simulated upstream. It records every execution, whether or not the response is delivered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::history::{Execution, History, Name, What};
use super::resends::is_resumed;
use super::workload::{is_far, is_late, is_takeover, is_usual};

/// The connect time for a far key, in milliseconds: close to the most that a short lease allows.
const FAR_MS: Range<u64> = 200..800;
/// How long a slow job takes.
const SLOWLY: Duration = Duration::from_secs(4);

/// The upstream API. Clones share state.
#[derive(Clone)]
pub(crate) struct Upstream {
    history: History,
    state: Arc<Mutex<State>>,
}

struct State {
    random: StdRng,
    /// Whether every connection and request succeeds.
    is_reliable: bool,
    executions: u64,
    /// The fence and end time of the running execution of each key and generation. The upstream
    /// tracks only keys that allow takeover.
    at_work: BTreeMap<(Name, u64), (u64, Instant)>,
}

/// The result of a request.
pub(crate) enum Reply {
    /// Executed. The nonce identifies the execution.
    Done { nonce: String },
    /// Not executed, and safe to retry.
    Retryable,
    /// The response does not show whether the request executed.
    Ambiguous,
    /// An earlier request with the key is still executing.
    InUse,
    /// The connection broke.
    Broken,
}

/// An upstream request.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) name: Name,
    pub(crate) payload: u8,
    pub(crate) generation: u64,
    pub(crate) fence: u64,
}

/// How the upstream handles a request. The weights add up to 100.
#[derive(Clone, Copy)]
enum Mood {
    Well,
    Slow,
    Retryable,
    BreaksAfter,
    BreaksBefore,
    Ambiguous,
}

const MOODS: [(u32, Mood); 6] = [
    (78, Mood::Well),
    (6, Mood::Slow),
    (6, Mood::Retryable),
    (5, Mood::BreaksAfter),
    (3, Mood::BreaksBefore),
    (2, Mood::Ambiguous),
];

impl Upstream {
    pub(crate) fn new(history: History, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        let state = State { random, is_reliable: false, executions: 0, at_work: BTreeMap::new() };
        Self { history, state: Arc::new(Mutex::new(state)) }
    }

    /// An upstream that never fails.
    pub(crate) fn reliable(history: History) -> Self {
        let upstream = Self::new(history, 0);
        upstream.state.lock().unwrap().is_reliable = true;
        upstream
    }

    /// The duration of a connection attempt, and whether it succeeds.
    pub(crate) fn connecting(&self, name: &Name) -> (Duration, bool) {
        let mut state = self.state.lock().unwrap();
        if state.is_reliable {
            return (Duration::from_millis(1), true);
        }
        if is_far(&name.key) {
            return (Duration::from_millis(state.random.random_range(FAR_MS)), true);
        }
        let slow = state.random.random_ratio(1, 12);
        let took = if slow { 300..3000 } else { 1..20 };
        (Duration::from_millis(state.random.random_range(took)), state.random.random_ratio(39, 40))
    }

    /// Starts a request, which continues even if the caller is dropped.
    pub(crate) fn send(&self, job: Job) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        let (mood, transit, takes) = {
            let mut state = self.state.lock().unwrap();
            let mood = if state.is_reliable { Mood::Well } else { mood(&mut state.random) };
            let fails = is_resumed(&job.name.key) && state.random.random();
            let mood = if fails { Mood::Ambiguous } else { mood };
            let transit = state.random.random_range(1..6);
            let takes = match mood {
                Mood::Slow => state.random.random_range(1500..7000),
                _ if is_usual(&job.name.key) => 0,
                _ => state.random.random_range(2..250),
            };
            (mood, Duration::from_millis(transit), Duration::from_millis(takes))
        };
        let upstream = self.clone();
        tokio::spawn(async move {
            sleep(transit).await;
            let reply = upstream.respond(mood, job);
            sleep(takes).await;
            drop(sender.send(reply));
        });
        receiver
    }

    /// Executes a job and records it immediately.
    pub(crate) fn execute(&self, job: Job) -> String {
        let nonce = {
            let mut state = self.state.lock().unwrap();
            state.executions += 1;
            format!("{} payload {} execution {}", job.name, job.payload, state.executions)
        };
        let Job { name, payload, generation, fence } = job;
        let execution = Execution { name, payload, generation, fence, nonce: nonce.clone() };
        self.history.add(What::Executed(execution));
        nonce
    }

    /// Executes a job that outlasts its sender's lease.
    pub(crate) fn execute_slowly(&self, job: Job) {
        let (work, end) = ((job.name.clone(), job.generation), Instant::now() + SLOWLY);
        self.state.lock().unwrap().at_work.insert(work, (job.fence, end));
        self.execute(job);
    }

    /// Whether another request with this key is executing. If not, registers this one.
    fn is_in_use(&self, mood: Mood, job: &Job) -> bool {
        if !is_takeover(&job.name.key) || matches!(mood, Mood::Retryable | Mood::BreaksBefore) {
            return false;
        }
        let mut state = self.state.lock().unwrap();
        let now = Instant::now();
        let work = (job.name.clone(), job.generation);
        if state.at_work.get(&work).is_some_and(|(fence, end)| *fence != job.fence && now < *end) {
            return true;
        }
        let breaks = matches!(mood, Mood::BreaksAfter | Mood::Ambiguous);
        let millis = if breaks { state.random.random_range(500..4000) } else { 100 };
        state.at_work.insert(work, (job.fence, now + Duration::from_millis(millis)));
        false
    }

    /// Executes a job long after its connection has closed, but within the execution limit.
    fn execute_late(&self, job: Job) {
        let after = self.state.lock().unwrap().random.random_range(300..4400);
        let upstream = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(after)).await;
            upstream.execute(job);
        });
    }

    fn respond(&self, mood: Mood, job: Job) -> Reply {
        let late = is_late(&job.name.key);
        match mood {
            _ if self.is_in_use(mood, &job) => Reply::InUse,
            Mood::BreaksAfter | Mood::Retryable | Mood::BreaksBefore | Mood::Slow if late => {
                self.execute_late(job);
                Reply::Broken
            }
            Mood::Ambiguous if late => {
                self.execute_late(job);
                Reply::Ambiguous
            }
            Mood::Retryable => Reply::Retryable,
            Mood::BreaksBefore => Reply::Broken,
            Mood::Well | Mood::Slow => Reply::Done { nonce: self.execute(job) },
            Mood::BreaksAfter => {
                self.execute(job);
                Reply::Broken
            }
            Mood::Ambiguous => {
                self.execute(job);
                Reply::Ambiguous
            }
        }
    }
}

fn mood(random: &mut StdRng) -> Mood {
    let mut drawn = random.random_range(0..100);
    for (share, mood) in MOODS {
        if drawn < share {
            return mood;
        }
        drawn -= share;
    }
    Mood::Well
}
