//! Unreliable command delivery. Most commands arrive immediately, but some are delayed or
//! duplicated, and some replies are lost or delayed.

use std::future::Future;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::{Certainty, Client, SubmitError};
use protocol::command::Verdict;
use protocol::execution::{Event, Upstream};
use protocol::{Command, CommandOutput, Outcome};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::gateway;
use super::history::{History, What};
use super::workload::known;
use super::world::{NODES, World, generator};

const SUBMIT_WAIT: Duration = Duration::from_secs(2);
const SUBMIT_GRACE: Duration = Duration::from_millis(250);

/// Command delays in milliseconds. Most are short enough for admission; the longest outlast leases,
/// tombstones and short retentions.
const HELD_BACK_MS: [(u64, u64); 5] =
    [(20, 300), (100, 900), (300, 1_200), (1_000, 8_000), (5_000, 20_000)];
/// Command delays in scripted scenarios, always short enough for admission.
const HELD_BACK_IN_SCENES_MS: (u64, u64) = (50, 950);
/// The duration of a pause that outlasts a lease, in milliseconds.
const OVERSLEEPS_MS: Range<u64> = 2_500..4_500;

/// Delivers commands to the cluster. Clones share state.
#[derive(Clone)]
pub(crate) struct Post {
    world: World,
    random: Arc<Mutex<StdRng>>,
    held_back: Arc<AtomicU64>,
    /// Whether all links are reliable.
    is_reliable: bool,
}

/// One sender's link to the cluster.
#[derive(Clone)]
pub(crate) struct Line {
    post: Post,
    quality: Quality,
    /// How many commands were sent.
    sent: Arc<AtomicUsize>,
    /// Whether the sender has finished.
    left: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
enum Quality {
    Good,
    Bad,
    /// Returns no replies until this time, and is unreliable afterwards.
    DownUntil(Instant),
    /// Follows a script for the first commands, and is reliable afterwards.
    Played(&'static [Fate]),
    /// Reliable, but the sender pauses past its lease after the upstream responds.
    Overslept,
}

/// The delivery outcome of a command.
#[derive(Clone, Copy)]
pub(crate) enum Fate {
    Arrives,
    /// Delivered, and duplicated later.
    ArrivesTwice,
    /// Reported lost, but delivered later.
    ArrivesLate,
    /// Delivered, but the reply is lost.
    ResponseLost,
    /// Reported lost, with a definite rejection following later.
    RefusedLate,
}

/// Delivery outcomes on an unreliable link.
const BAD: [Fate; 6] = [
    Fate::Arrives,
    Fate::Arrives,
    Fate::ArrivesTwice,
    Fate::ArrivesTwice,
    Fate::ArrivesLate,
    Fate::ResponseLost,
];
/// Delivery outcomes while a link is down.
const DOWN: [Fate; 4] =
    [Fate::ArrivesLate, Fate::ArrivesLate, Fate::ResponseLost, Fate::RefusedLate];

type Reply = Result<CommandOutput, SubmitError>;

/// The replies to a command.
pub(crate) struct Received {
    pub(crate) reply: Reply,
    /// A delayed reply, which arrives after the sender has acted on the first.
    pub(crate) later: Option<(Duration, Reply)>,
}

impl Post {
    pub(crate) fn new(world: World, random: StdRng) -> Self {
        let random = Arc::new(Mutex::new(random));
        Self { world, random, held_back: Arc::default(), is_reliable: false }
    }

    /// Delivers every command and reply immediately.
    pub(crate) fn reliable(world: World) -> Self {
        Self { is_reliable: true, ..Self::new(world, generator(0, 0)) }
    }

    /// A link for a new sender.
    pub(crate) fn line(&self) -> Line {
        let mut random = self.random.lock().unwrap();
        let quality = match random.random_range(0..24) {
            _ if self.is_reliable => Quality::Good,
            0..5 => Quality::Bad,
            5..8 => {
                let down = Duration::from_millis(random.random_range(200..2500));
                Quality::DownUntil(Instant::now() + down)
            }
            _ => Quality::Good,
        };
        drop(random);
        self.with(quality)
    }

    /// A link that often duplicates commands.
    pub(crate) fn impatient(&self) -> Line {
        self.with(Quality::Bad)
    }

    /// A link whose first commands follow `fates`.
    pub(crate) fn played(&self, fates: &'static [Fate]) -> Line {
        self.with(Quality::Played(fates))
    }

    /// A link for a gateway that pauses past its lease.
    pub(crate) fn overslept(&self) -> Line {
        self.with(Quality::Overslept)
    }

    fn with(&self, quality: Quality) -> Line {
        Line { post: self.clone(), quality, sent: Arc::default(), left: Arc::default() }
    }

    /// Waits until all delayed commands have been delivered.
    pub(crate) async fn delivered(&self) {
        while self.held_back.load(Ordering::Relaxed) > 0 {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Delivers a command later to any running node, with no sender waiting for the reply.
    fn hold_back(&self, command: Command, line: &Line) {
        let (after, node) = {
            let mut random = self.random.lock().unwrap();
            let (least, most) = match line.quality {
                Quality::Played(_) => HELD_BACK_IN_SCENES_MS,
                _ => HELD_BACK_MS[random.random_range(0..HELD_BACK_MS.len())],
            };
            (random.random_range(least..most), random.random_range(0..NODES))
        };
        self.held_back.fetch_add(1, Ordering::Relaxed);
        let (post, left) = (self.clone(), line.left.clone());
        tokio::spawn(async move {
            sleep(Duration::from_millis(after)).await;
            if let Some((machine, process)) = post.world.process(node) {
                let history = post.world.history.clone();
                let late = async move {
                    let had_left = left.load(Ordering::Relaxed);
                    let name = known(command.name());
                    let reply = submit(&history, &process, command).await;
                    let outcome = reply.ok().map(|decided| decided.outcome);
                    if let (Some(Outcome::Granted { grant, .. }), Some(name)) = (outcome, name)
                        && had_left
                    {
                        history.add(What::Ghost { name, fence: grant.fence.as_number() });
                    }
                };
                // The command is lost if the node crashes or is paused.
                drop(timeout(2 * SUBMIT_WAIT, machine.spawn(late)).await);
            }
            post.held_back.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

impl Line {
    /// Marks the sender as finished. None of its claims may be granted afterwards.
    pub(crate) fn leave(&self) {
        self.left.store(true, Ordering::Relaxed);
    }

    /// How long the sender pauses at this event, if at all.
    pub(crate) fn nap(&self, event: &Event) -> Option<Duration> {
        let mut random = self.post.random.lock().unwrap();
        if let Quality::Overslept = self.quality {
            let responded = matches!(event, Event::Upstream(Upstream::Answered { .. }));
            return responded.then(|| Duration::from_millis(random.random_range(OVERSLEEPS_MS)));
        }
        let naps = !self.post.is_reliable && random.random_ratio(1, 60);
        naps.then(|| Duration::from_millis(random.random_range(300..6_000)))
    }

    fn fate(&self) -> Fate {
        let sent = self.sent.fetch_add(1, Ordering::Relaxed);
        let fates = match self.quality {
            Quality::Good | Quality::Overslept => return Fate::Arrives,
            Quality::Played(fates) => return fates.get(sent).copied().unwrap_or(Fate::Arrives),
            Quality::DownUntil(until) if Instant::now() < until => &DOWN[..],
            Quality::Bad | Quality::DownUntil(_) => &BAD[..],
        };
        fates[self.post.random.lock().unwrap().random_range(0..fates.len())]
    }

    /// Sends a command through a node and waits for the result.
    pub(crate) async fn send(&self, node: &Client, command: Command) -> Received {
        let (fate, lost_after, later_after) = {
            let fate = self.fate();
            let mut random = self.post.random.lock().unwrap();
            (fate, random.random_range(10..500), random.random_range(10..900))
        };
        let history = &self.post.world.history;
        let (lost_after, later_after) =
            (Duration::from_millis(lost_after), Duration::from_millis(later_after));
        let lost = Err(SubmitError::Lost);
        match fate {
            Fate::Arrives => Received { reply: submit(history, node, command).await, later: None },
            Fate::ArrivesTwice => {
                let reply = submit(history, node, command.clone()).await;
                if !is_definite(&reply) {
                    self.post.hold_back(command, self);
                }
                Received { reply, later: None }
            }
            Fate::ArrivesLate => {
                self.post.hold_back(command, self);
                sleep(lost_after).await;
                Received { reply: lost, later: None }
            }
            Fate::ResponseLost => {
                let reply = submit(history, node, command).await;
                sleep(lost_after).await;
                if is_definite(&reply) {
                    return Received { reply, later: None };
                }
                Received { reply: lost, later: Some((later_after, reply)) }
            }
            Fate::RefusedLate => {
                sleep(lost_after).await;
                Received { reply: lost, later: Some((later_after, Err(SubmitError::NoLeader))) }
            }
        }
    }
}

/// Whether the shard will never see the command.
fn is_definite(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|error| error.certainty() == Certainty::Definite)
}

/// Submits a command and records any operator decision that it applies.
async fn submit(history: &History, node: &Client, command: Command) -> Reply {
    let until = gateway::now() + SUBMIT_WAIT;
    let reply = match command.clone() {
        Command::Claim(claim) => in_time(node.submit_or_repeat(claim, until)).await,
        command => in_time(node.submit(command, until)).await,
    };
    if let (Command::Resolve { name, fence, verdict, force, .. }, Ok(decided)) = (&command, &reply)
        && matches!(decided.outcome, Outcome::Resolved { .. })
        && let Some(name) = known(name)
    {
        let released = matches!(verdict, Verdict::Released(_));
        let drained = released && !force;
        history.add(What::Resolved { name, fence: fence.as_number(), released, drained });
    }
    reply
}

/// Awaits a cluster request within the sender's timeout.
pub(crate) async fn in_time<T>(
    reply: impl Future<Output = Result<T, SubmitError>>,
) -> Result<T, SubmitError> {
    timeout(SUBMIT_WAIT + SUBMIT_GRACE, reply).await.unwrap_or(Err(SubmitError::TimedOut))
}
