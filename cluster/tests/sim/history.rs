//! The ordered events of a run, in simulated time.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

/// A record's name as the harness knows it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name {
    pub(crate) tenant: &'static str,
    pub(crate) key: String,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant, self.key)
    }
}

/// One upstream execution.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Execution {
    pub(crate) name: Name,
    pub(crate) payload: u8,
    pub(crate) generation: u64,
    pub(crate) fence: u64,
    /// A unique ID, included in every response that describes this execution.
    pub(crate) nonce: String,
}

/// The response that a client received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientResult {
    /// The durable response of the client's own execution.
    Own {
        generation: u64,
        nonce: String,
    },
    /// A stored response.
    Replay {
        generation: u64,
        nonce: String,
    },
    InProgress,
    Reused,
    Indeterminate,
    /// A response that implies nothing about the key's outcome.
    Other(String),
    /// The node crashed during the request.
    Gone,
}

/// The observed state of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Absent,
    Done {
        generation: u64,
        fence: u64,
        nonce: String,
    },
    Forgotten,
    /// Last granted under this fence, with no outcome reported.
    Held {
        fence: u64,
        state: &'static str,
    },
    NoResponse,
}

/// An operator's requested decision. It may take effect later, or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Completed,
    Released,
    Forgotten,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Requested {
        request: u64,
        name: Name,
        payload: u8,
        node: usize,
    },
    Responded {
        request: u64,
        name: Name,
        payload: u8,
        result: ClientResult,
    },
    /// A gateway has nothing more to do for a request.
    Finished {
        request: u64,
    },
    /// The gateway started sending a request upstream.
    Sent {
        name: Name,
        fence: u64,
        /// An upper bound on the age of the grant.
        claimed_for: Duration,
        lease: Duration,
    },
    Executed(Execution),
    /// A holder released its grant as unsent.
    Released {
        name: Name,
        fence: u64,
    },
    /// An operator's decision about the fence that it saw.
    Operator {
        name: Name,
        fence: u64,
        verdict: Verdict,
    },
    /// An operator's decision took effect. `drained` marks a release that the shard accepted
    /// because nothing can still execute under the fence.
    Resolved {
        name: Name,
        fence: u64,
        released: bool,
        drained: bool,
    },
    /// A claim was granted after its sender had finished.
    Ghost {
        name: Name,
        fence: u64,
    },
    /// A grant took effect again after its holder released it or reported it unknown.
    Revived {
        name: Name,
        fence: u64,
        how: &'static str,
    },
    Read {
        requested_at: Duration,
        name: Name,
        node: usize,
        seen: Seen,
    },
    /// A read after everything was healed.
    Final {
        name: Name,
        node: usize,
        seen: Seen,
    },
    /// A process of a node leads a shard in a term.
    Leads {
        shard: u16,
        term: u64,
        node: usize,
        process: u64,
    },
    /// A process started. Records its term and the last term in which the node acknowledged a vote.
    Term {
        shard: u16,
        term: u64,
        promised: u64,
        node: usize,
    },
    /// A holder submits its completion for the first time.
    Completing {
        name: Name,
        fence: u64,
    },
    Digest {
        shard: u16,
        node: usize,
        applied: u64,
        sha256: [u8; 4],
    },
    Fault(String),
    /// A fault took effect.
    Installed(&'static str),
    /// A node's fatal runtime or startup error.
    Failed {
        node: usize,
        error: String,
        expected: bool,
    },
    Unhealed(String),
}

/// One line of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) at: Duration,
    pub(crate) what: What,
}

/// The history of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct History {
    begin: Instant,
    events: Arc<Mutex<Vec<Event>>>,
}

impl History {
    pub(crate) fn begin() -> Self {
        Self { begin: Instant::now(), events: Arc::default() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    pub(crate) fn add(&self, what: What) {
        let event = Event { at: self.now(), what };
        self.lock().push(event);
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock().unwrap()
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>9.3} {:?}", self.at.as_secs_f64(), self.what)
    }
}
