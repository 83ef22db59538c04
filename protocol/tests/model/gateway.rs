//! The state of a gateway with its one execution.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::StoredResponse;
use protocol::command::{Command, CommandOutput};
use protocol::execution::Execution;
use protocol::lease::Fence;

use super::config::Config;
use super::variant::Variant;
use super::world::ShardRequest;

/// A gateway with its one execution.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Gateway {
    /// The process state.
    pub(crate) stage: Stage,
    /// Whether the process is paused and ignoring timers.
    pub(crate) asleep: bool,
    /// Shard requests with no reported result yet.
    pub(crate) awaited: BTreeMap<u32, Arc<ShardRequest>>,
    /// Claim replies in flight, if `slow_replies` is set.
    pub(crate) replies: BTreeMap<u32, SlowReply>,
    /// The upstream connection being established.
    pub(crate) connecting: Option<Connecting>,
    /// Its request to the upstream.
    pub(crate) request: Option<Request>,
    /// The request's fence and the upstream's complete response.
    pub(crate) kept: Option<(Fence, StoredResponse)>,
    /// The response sent to the client.
    pub(crate) result: Option<ClientResult>,
    /// When the first and the newest copy of this round of claiming were made.
    pub(crate) copies: Option<(u64, u64)>,
    /// Rounds of claiming so far.
    pub(crate) rounds: u8,
    /// Whether its claim was ever granted.
    pub(crate) was_granted: bool,
}

/// A claim reply in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SlowReply {
    /// The shard's output.
    pub(crate) decided: CommandOutput,
    /// Whether it is delayed.
    pub(crate) delayed: bool,
}

/// The state of a gateway process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    /// Waiting for the client's request.
    Idle,
    /// Running an execution.
    Live(Arc<Execution>),
    /// The execution has ended.
    Finished,
    /// The process has crashed.
    Crashed,
}

/// A gateway's initial knowledge of the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Knowing {
    /// Whether it knows the current shard position.
    pub(crate) warm: bool,
    /// The error in its estimate of the leader's clock, in milliseconds.
    pub(crate) estimate: i64,
}

/// An upstream connection being established.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Connecting {
    /// The fence to send with the request.
    pub(crate) fence: Fence,
    /// When the grant was received, in true time.
    pub(crate) since: u64,
    /// Whether it is delayed.
    pub(crate) delayed: bool,
}

/// A request to the upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Request {
    /// The fence sent with it.
    pub(crate) fence: Fence,
    /// When it was sent, in true time.
    pub(crate) sent_at: u64,
    /// Until when the upstream's queue may hold it, in true time, whether or not the gateway waits.
    pub(crate) queued_until: Option<u64>,
    /// Whether the upstream has executed it.
    pub(crate) executed: bool,
    /// Whether the gateway is still waiting for the response.
    pub(crate) connected: bool,
    /// Whether it is delayed.
    pub(crate) delayed: bool,
}

/// The category of a client response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ClientResult {
    /// The outcome.
    Outcome,
    /// A rejection caused by another execution.
    Refused,
    /// The request did not execute.
    NotRun,
    /// The outcome is unknown or pending.
    Unknown,
}

impl Gateway {
    /// Creates a gateway that has not received a request.
    pub(crate) fn idle() -> Self {
        Self {
            stage: Stage::Idle,
            asleep: false,
            awaited: BTreeMap::new(),
            replies: BTreeMap::new(),
            connecting: None,
            request: None,
            kept: None,
            result: None,
            copies: None,
            rounds: 0,
            was_granted: false,
        }
    }

    /// Ends the execution.
    pub(crate) fn leave(&mut self) {
        self.drop_execution(Stage::Finished);
    }

    /// Crashes the process.
    pub(crate) fn crash(&mut self) {
        self.drop_execution(Stage::Crashed);
    }

    /// Closes the upstream connection.
    pub(crate) fn close(&mut self) {
        self.connecting = None;
        if let Some(request) = &mut self.request {
            request.connected = false;
        }
    }

    fn drop_execution(&mut self, stage: Stage) {
        self.stage = stage;
        self.asleep = false;
        self.close();
        self.awaited.clear();
        self.replies.clear();
        self.kept = None;
        self.copies = None;
    }

    /// Returns the running execution, if any.
    pub(crate) fn execution(&self) -> Option<&Execution> {
        match &self.stage {
            Stage::Live(execution) => Some(execution),
            _ => None,
        }
    }

    /// Returns the clock lag caused by the injected bug.
    pub(crate) fn clock_is_behind(&self, config: &Config, now: u64) -> u64 {
        let Some(connecting) = self.connecting else { return 0 };
        match (config.variant, self.copies) {
            (Some(Variant::SendsLate), _) => now - connecting.since,
            (Some(Variant::LeaseFromNewestCopy), Some((first, newest))) => newest - first,
            _ => 0,
        }
    }

    /// Returns the execution's next timer, in true time.
    pub(crate) fn wakes_at(&self, config: &Config, now: u64) -> Option<u64> {
        let at = self.execution()?.wake_at()?.get();
        if self.asleep || (config.breaks(Variant::SendsLate) && self.connecting.is_some()) {
            return None;
        }
        Some(at + self.clock_is_behind(config, now))
    }

    /// Remembers when copies of the claim were made.
    pub(crate) fn note_copies(&mut self, command: &Command, now: u64) {
        match (command, self.copies) {
            (Command::Claim(_), Some((first, _))) => self.copies = Some((first, now)),
            (Command::Claim(_), None) => {
                self.copies = Some((now, now));
                self.rounds += 1;
            }
            (Command::Release { .. }, _) => self.copies = None,
            _ => {}
        }
    }
}
