//! Follows the requests of one path from their claims to their completions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use protocol::{Claim, Command, Outcome};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::conditions::{Conditions, Way};
use super::demand::Demand;
use super::shares::{Claimant, Shares};
use super::sizes::Sizes;
use super::window::{Interval, Limit, Window};
use crate::clock;
use crate::links::Bottleneck;
use crate::timings::RETRIED_WITHIN;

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

/// A path is blocked if it has owed responses for this long, and has stored none.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);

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
    demand: Demand,
    sizes: Sizes,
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
    claimant: Claimant,
    /// The hash of its tenant and its operation.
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
    /// Counted only in an interval in which the window was full.
    shares: Option<Shares>,
}

/// A claim or a completion in flight. Unless it is granted, its request ends when this is dropped.
pub(crate) struct Submission {
    path: Arc<Path>,
    name: u64,
    stage: Stage,
}

/// A path's limit in bytes, and the requests that count towards it.
pub(crate) struct WindowUse {
    pub(crate) cause: Bottleneck,
    pub(crate) limit: usize,
    pub(crate) requests: Vec<(Claimant, usize)>,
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
        claimant: Option<Claimant>,
        bytes: usize,
    ) -> Result<Option<Submission>, Bottleneck> {
        let name = xxh3_64(claim.name.as_bytes());
        let claimant = claimant.unwrap_or_else(|| Claimant::of(claim));
        let operation = claim.operation.clone().or_else(|| claim.name.scope()?.operation);
        let operation =
            xxh3_64_with_seed(operation.unwrap_or_default().as_bytes(), claimant.tenant);

        let mut state = self.lock();
        if state.requests.contains_key(&name) {
            return Ok(None);
        }

        let since = clock::now();
        let claim_bytes = OVERHEAD_BYTES + bytes;
        let bytes = claim_bytes + state.sizes.expected(operation, claimant.caller);
        if state.bottleneck().is_some() {
            state.demand.note(name, claimant, bytes, since);
        }
        if let Some(limit) = state.window.limit()
            && !state.admits(claimant, bytes, limit)
        {
            state.window.note_reached(since);
            return Err(limit.cause);
        }

        let stage = Stage::Claiming;
        state.insert(name, Request { claimant, operation, claim_bytes, bytes, stage, since });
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
            | Command::Listen { .. }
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
        self.lock().bottleneck()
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

    pub(super) fn window(&self) -> Option<WindowUse> {
        let state = self.lock();
        let limit = state.window.limit()?;
        let requests = state.requests.values().map(|it| (it.claimant, it.bytes)).collect();
        Some(WindowUse { cause: limit.cause, limit: limit.bytes, requests })
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.lock().window.is_at_rest()
    }

    pub(super) fn observe(&self, conditions: Conditions) {
        let mut state = self.lock();
        state.conditions = conditions;

        let now = clock::now();
        let length = now.saturating_duration_since(*state.interval_began.get_or_insert(now));
        if length >= INTERVAL {
            state.recount(now);
            state.demand.forget_old(now);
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
    fn bottleneck(&self) -> Option<Bottleneck> {
        self.window.limit().map(|limit| limit.cause).or(self.conditions.bottleneck)
    }

    fn admits(&mut self, claimant: Claimant, bytes: usize, limit: Limit) -> bool {
        if self.promised.admits(bytes, limit.bytes) {
            return true;
        }

        let is_modest = self.demand.is_modest(claimant, bytes);
        let window = if is_modest { limit.modest_bytes } else { limit.bytes };
        self.shares().admit(claimant, bytes, window)
    }

    fn shares(&mut self) -> &Shares {
        self.promised.shares.get_or_insert_with(|| {
            let mut shares = Shares::default();
            for request in self.requests.values() {
                shares.add(request.claimant, request.bytes);
            }
            shares
        })
    }

    fn begin_completion(&mut self, name: u64, size: usize) {
        let now = clock::now();
        let request = self.remove(name, Stage::Running);
        if let Some(Request { since, .. }) = request {
            let ran = now.saturating_duration_since(since);
            self.running = Some(self.running.map_or(ran, |recent| (15 * recent + ran) / 16));
        }

        let claimant = request.map(|request| request.claimant).unwrap_or_default();
        let operation = request.map_or(0, |request| request.operation);
        self.sizes.record(operation, claimant.caller, size);

        let claim_bytes = request.map_or(OVERHEAD_BYTES, |request| request.claim_bytes);
        let bytes = claim_bytes + size;
        let stage = Stage::Completing;
        self.insert(name, Request { claimant, operation, claim_bytes, bytes, stage, since: now });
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
                _ => {
                    request.claim_bytes
                        + self.sizes.expected(request.operation, request.claimant.caller)
                }
            };
            self.promised.add(request);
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
            asked: self.demand.rate(now),
            fastest: self.fastest.take(),
            oldest,
            running: self.running.unwrap_or_default(),
        }
    }

    fn insert(&mut self, name: u64, request: Request) {
        if self.requests.len() >= REQUESTS_MAX {
            return;
        }
        self.promised.add(&request);
        if let Some(replaced) = self.requests.insert(name, request) {
            self.promised.subtract(&replaced);
        }
    }

    /// Removes a request, if it is at this stage.
    fn remove(&mut self, name: u64, stage: Stage) -> Option<Request> {
        self.requests.get(&name).filter(|request| request.stage == stage)?;
        let request = self.requests.remove(&name)?;
        self.promised.subtract(&request);
        Some(request)
    }
}

impl Promised {
    fn add(&mut self, request: &Request) {
        *self.of_size(request.bytes) += request.bytes;
        if let Some(shares) = &mut self.shares {
            shares.add(request.claimant, request.bytes);
        }
    }

    fn subtract(&mut self, request: &Request) {
        *self.of_size(request.bytes) -= request.bytes;
        if let Some(shares) = &mut self.shares {
            shares.subtract(request.claimant, request.bytes);
        }
    }

    fn of_size(&mut self, bytes: usize) -> &mut usize {
        if bytes <= SMALL_BYTES { &mut self.small } else { &mut self.large }
    }

    /// The last request may exceed the limit, or one that is larger than it would never run.
    fn admits(&self, bytes: usize, limit: usize) -> bool {
        let small_limit = (limit / 4).max(4 * SMALL_BYTES);
        self.small + self.large < limit || (bytes <= SMALL_BYTES && self.small < small_limit)
    }
}
