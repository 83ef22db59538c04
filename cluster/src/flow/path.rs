//! Follows the requests of one path from their claims to their completions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use protocol::internal::{Claim, Command, Outcome};
use xxhash_rust::xxh3::xxh3_64;

use super::conditions::{Conditions, Way};
use super::window::{Interval, Window};
use crate::clock;
use crate::links::Bottleneck;

/// The shortest interval at which the window adapts.
const INTERVAL: Duration = Duration::from_millis(250);

/// What the two commands of a request take on a link, apart from their content.
const OVERHEAD_BYTES: usize = 700;

/// Requests up to this size may use a quarter of the window although larger ones have filled it.
/// A few large responses then delay them, but do not get them refused.
const SMALL_BYTES: usize = 4 << 10;

/// Limits on what a path remembers. A worker may complete its claim at another process.
const REQUESTS_MAX: usize = 1 << 15;
const RUNNING_MAX: Duration = Duration::from_secs(60);
const OPERATIONS_MAX: usize = 1024;

/// A path is blocked if it has owed responses for this long, and has stored none.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);

/// A path owes nothing once it has had no completion for this long, which exceeds their backoff.
const RETRIED_WITHIN: Duration = Duration::from_secs(4);

/// For how long after a refusal a path reports its cause.
const REFUSING_FOR: Duration = Duration::from_secs(3);

pub(crate) struct Path {
    pub(super) way: Way,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    conditions: Conditions,
    window: Window,
    /// By the hash of their names.
    requests: BTreeMap<u64, Request>,
    promised: Promised,
    /// The recent response size of each operation, by the hash of its name.
    sizes: BTreeMap<u64, usize>,
    /// That of all operations together.
    usual_size: Option<usize>,
    /// How long requests have recently run.
    running: Option<Duration>,
    interval_began: Option<Instant>,
    /// The completed bytes and the fastest command of this interval.
    delivered: usize,
    fastest: Option<Duration>,
    /// When completions were first and last seen waiting, since one was stored.
    owing: Option<(Instant, Instant)>,
}

#[derive(Clone, Copy)]
struct Request {
    operation: u64,
    claim_bytes: usize,
    /// What it adds to [`Promised`]. Its response is an estimate until it exists.
    bytes: usize,
    stage: Stage,
    since: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Claiming,
    Running,
    Completing,
}

/// The bytes of the unfinished requests.
#[derive(Default)]
struct Promised {
    small: usize,
    large: usize,
}

/// A claim or a completion in flight. Unless it is granted, its request ends when this is dropped.
pub(crate) struct Submission {
    path: Arc<Path>,
    name: u64,
    stage: Stage,
}

impl Path {
    pub(super) fn new(way: Way) -> Self {
        Self { way, state: Mutex::default() }
    }

    /// Counts a claim.
    ///
    /// # Errors
    /// If its response would not fit. The claim must then not be granted a new key.
    pub(crate) fn claim(
        self: &Arc<Self>,
        claim: &Claim,
        bytes: usize,
    ) -> Result<Option<Submission>, Bottleneck> {
        let name = xxh3_64(claim.name.as_bytes());
        let operation = claim.operation.clone().or_else(|| claim.name.scope()?.operation);
        let operation = xxh3_64(operation.unwrap_or_default().as_bytes());

        let mut state = self.lock();
        if state.requests.contains_key(&name) {
            return Ok(None);
        }

        let since = clock::now();
        let claim_bytes = OVERHEAD_BYTES + bytes;
        let bytes = claim_bytes + state.expected_size(operation);
        if let Some(limit) = state.window.limit()
            && !state.promised.admits(bytes, limit.bytes)
        {
            state.window.note_reached(since);
            return Err(limit.cause);
        }

        let stage = Stage::Claiming;
        state.insert(name, Request { operation, claim_bytes, bytes, stage, since });
        Ok(Some(Submission { path: self.clone(), name, stage }))
    }

    /// Notes what a command other than a claim means for its request.
    pub(crate) fn follow(self: &Arc<Self>, command: &Command) -> Option<Submission> {
        let name = xxh3_64(command.name().as_bytes());
        match command {
            Command::Complete { .. } => {
                self.lock().begin_completion(name, command.content_bytes());
                Some(Submission { path: self.clone(), name, stage: Stage::Completing })
            }
            Command::Release { .. }
            | Command::Withdraw { .. }
            | Command::Unknown { .. }
            | Command::Report { .. }
            | Command::Miss { .. } => {
                self.lock().remove(name, Stage::Running);
                None
            }
            _ => None,
        }
    }

    /// What delays commands on this path, if anything does.
    pub(crate) fn bottleneck(&self) -> Option<Bottleneck> {
        let state = self.lock();
        state.window.limit().map(|limit| limit.cause).or(state.conditions.bottleneck)
    }

    /// Why it has recently refused a key.
    pub(crate) fn refuses_for(&self) -> Option<Bottleneck> {
        let limit = self.lock().window.limit()?;
        (clock::now() < limit.reached_at? + REFUSING_FOR).then_some(limit.cause)
    }

    /// What keeps it from storing any response. The next one that it stores ends this state.
    pub(crate) fn blocked_by(&self) -> Option<Bottleneck> {
        let state = self.lock();
        let (since, _) = state.owing?;
        state.conditions.bottleneck.filter(|_| clock::now() > since + BLOCKED_AFTER)
    }

    pub(super) fn is_limited(&self) -> bool {
        self.lock().window.limit().is_some()
    }

    pub(super) fn observe(&self, conditions: Conditions) {
        let mut state = self.lock();
        state.conditions = conditions;

        let now = clock::now();
        let length = now.saturating_duration_since(*state.interval_began.get_or_insert(now));
        if length >= INTERVAL {
            state.recount(now);
            let interval = state.end_interval(length, now);
            state.window.adapt(&interval, &conditions, now);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl Submission {
    pub(crate) fn decided(self, outcome: &Outcome) {
        let mut state = self.path.lock();
        let Some(request) = state.remove(self.name, self.stage) else { return };

        let now = clock::now();
        let took = now.saturating_duration_since(request.since);
        state.fastest = Some(state.fastest.map_or(took, |fastest| fastest.min(took)));

        if self.stage == Stage::Completing {
            state.delivered += request.bytes;
            state.owing = None;
        } else if matches!(outcome, Outcome::Granted { .. }) {
            state.insert(self.name, Request { stage: Stage::Running, since: now, ..request });
        }
    }
}

impl Drop for Submission {
    fn drop(&mut self) {
        self.path.lock().remove(self.name, self.stage);
    }
}

impl State {
    fn expected_size(&self, operation: u64) -> usize {
        self.sizes.get(&operation).copied().or(self.usual_size).unwrap_or_default()
    }

    fn begin_completion(&mut self, name: u64, size: usize) {
        let now = clock::now();
        let average = |recent: usize| (3 * recent + size) / 4;
        self.usual_size = Some(self.usual_size.map_or(size, average));

        let request = self.remove(name, Stage::Running);
        if let Some(Request { operation, since, .. }) = request {
            let ran = now.saturating_duration_since(since);
            self.running = Some(self.running.map_or(ran, |recent| (15 * recent + ran) / 16));

            if self.sizes.len() >= OPERATIONS_MAX {
                self.sizes.pop_first();
            }
            let recent = self.sizes.entry(operation).or_insert(size);
            *recent = average(*recent);
        }

        let operation = request.map_or(0, |request| request.operation);
        let claim_bytes = request.map_or(OVERHEAD_BYTES, |request| request.claim_bytes);
        let bytes = claim_bytes + size;
        let stage = Stage::Completing;
        self.insert(name, Request { operation, claim_bytes, bytes, stage, since: now });
    }

    /// Brings the estimates of the requests without a response up to date.
    fn recount(&mut self, now: Instant) {
        // A request that runs much longer than others is no sign of a full link.
        let overdue = self.running.map_or(RUNNING_MAX, |usual| 2 * usual + Duration::from_secs(1));
        let is_crowded = self.requests.len() >= REQUESTS_MAX / 2;
        let forgotten = if is_crowded { overdue.min(RUNNING_MAX) } else { RUNNING_MAX };

        let mut requests = std::mem::take(&mut self.requests);
        self.promised = Promised::default();
        requests.retain(|_, request| {
            let age = now.saturating_duration_since(request.since);
            request.bytes = match request.stage {
                Stage::Running if age > forgotten => return false,
                Stage::Running if age > overdue => 0,
                Stage::Completing => request.bytes,
                _ => request.claim_bytes + self.expected_size(request.operation),
            };
            *self.promised.of_size(request.bytes) += request.bytes;
            true
        });
        self.requests = requests;
    }

    fn end_interval(&mut self, length: Duration, now: Instant) -> Interval {
        let is_owing = self.requests.values().any(|request| request.stage == Stage::Completing);
        self.owing = match is_owing {
            true => Some((self.owing.map_or(now, |(since, _)| since), now)),
            false => self.owing.filter(|(_, last)| now < *last + RETRIED_WITHIN),
        };

        let in_flight = self.requests.values().filter(|request| request.stage != Stage::Running);
        let oldest = in_flight.map(|request| now.saturating_duration_since(request.since)).max();

        self.interval_began = Some(now);
        Interval {
            length,
            delivered: std::mem::take(&mut self.delivered),
            delay: self.fastest.take().or(oldest),
            running: self.running.unwrap_or_default(),
        }
    }

    fn insert(&mut self, name: u64, request: Request) {
        if self.requests.len() >= REQUESTS_MAX {
            return;
        }
        *self.promised.of_size(request.bytes) += request.bytes;
        if let Some(replaced) = self.requests.insert(name, request) {
            *self.promised.of_size(replaced.bytes) -= replaced.bytes;
        }
    }

    /// Removes a request, if it is at this stage.
    fn remove(&mut self, name: u64, stage: Stage) -> Option<Request> {
        self.requests.get(&name).filter(|request| request.stage == stage)?;
        let request = self.requests.remove(&name)?;
        *self.promised.of_size(request.bytes) -= request.bytes;
        Some(request)
    }
}

impl Promised {
    fn of_size(&mut self, bytes: usize) -> &mut usize {
        if bytes <= SMALL_BYTES { &mut self.small } else { &mut self.large }
    }

    /// The last request may exceed the limit, or one that is larger than it would never run.
    fn admits(&self, bytes: usize, limit: usize) -> bool {
        let small_limit = (limit / 4).max(4 * SMALL_BYTES);
        self.small + self.large < limit || (bytes <= SMALL_BYTES && self.small < small_limit)
    }
}
