//! A grant, its renewal and the calls that its holder can make.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Error;
use crate::protocol::{Protocol, Request, merged};
use crate::recovery::Unused;

/// The end of a lease is not used: twice the cluster's clock skew limit, plus a short pause.
const MARGIN: Duration = Duration::from_millis(1250);

/// A moment on both clocks. The monotonic one stops while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    monotonic: Instant,
    wall: SystemTime,
}

impl Time {
    #[allow(clippy::disallowed_methods, reason = "a client has no cluster clock")]
    pub(crate) fn now() -> Self {
        Self { monotonic: Instant::now(), wall: SystemTime::now() }
    }
}

/// The right to execute one key. Its lease is renewed in the background.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Exceeds every earlier fence of this key. Have your database reject lower ones.
    pub fence: u64,
    /// 1 for the first execution, higher after a takeover.
    pub attempt_no: u64,
    /// Closed when renewal stops.
    valid_until: watch::Receiver<Time>,
    journal: Option<Arc<Journal>>,
}

/// The values of the `Idempotency-Journal` request and response headers.
#[derive(Debug)]
struct Journal {
    request: String,
    marker: Mutex<Option<String>>,
}

impl Journal {
    fn marker(&self) -> MutexGuard<'_, Option<String>> {
        self.marker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Grant {
    /// The value of the `Idempotency-Journal` request header, if the operation is resumed.
    pub fn journal(&self) -> Option<&str> {
        self.journal.as_ref().map(|journal| journal.request.as_str())
    }

    /// Sets the marker of a worker that keeps a journal: `incomplete` when its attempt begins, and
    /// later `complete` or `blocked; step="…"`. Unless the last one is `complete`, the work's
    /// outcome is unknown. An HTTP handler sets the response header instead.
    pub fn set_journal_marker(&self, marker: impl Into<String>) {
        if let Some(journal) = &self.journal {
            *journal.marker() = Some(marker.into());
        }
    }

    pub(crate) fn marker(&self) -> Option<String> {
        self.journal.as_ref()?.marker().clone()
    }

    /// The marker of an attempt that has begun and has not finished.
    pub(crate) fn unfinished(&self) -> Option<String> {
        self.marker().filter(|marker| marker.split(';').next() != Some("complete"))
    }

    /// Whether the lease has ended or is about to. If so, start no further side effect.
    pub fn is_lease_lost(&self) -> bool {
        self.valid_until.has_changed().is_err()
            || Instant::now() >= self.valid_until.borrow().monotonic
    }

    /// Waits until the lease is lost.
    pub async fn lease_lost(&self) {
        let mut valid_until = self.valid_until.clone();
        while !self.is_lease_lost() {
            let deadline = valid_until.borrow_and_update().monotonic;
            let _ = timeout_at(deadline, valid_until.changed()).await;
        }
    }
}

/// Renews a grant until it is dropped, and then releases it unless its work has started.
pub(crate) struct Lease {
    pub(crate) grant: Grant,
    protocol: Protocol,
    request: Arc<Request>,
    proof: Value,
    renewal: JoinHandle<()>,
    is_started: bool,
}

/// The fields that identify a grant in later calls.
pub(crate) fn proof(name: &Value, granted: &Value) -> Value {
    match granted.get("handle") {
        Some(handle) => json!({ "handle": handle }),
        None => merged(name, json!({ "fence": granted["fence"], "token": granted["token"] })),
    }
}

/// Adds a worker's marker to a call.
pub(crate) fn marked(mut request: Value, marker: Option<String>) -> Value {
    if let Some(marker) = marker {
        request["journal"] = marker.into();
    }
    request
}

impl Lease {
    pub(crate) fn new(
        protocol: Protocol,
        request: &Arc<Request>,
        body: &Value,
        sent: Time,
    ) -> Self {
        let proof = proof(&request.name, body);
        let number = |name: &str| body[name].as_u64().unwrap_or_default();
        let lease_ms = number("lease_ms");
        let renewal = merged(&proof, json!({ "lease": format!("{lease_ms}ms") }));
        let (sender, valid_until) = watch::channel(valid_until(body, sent));
        let journal = body["journal"].as_str();
        let journal =
            journal.map(|it| Arc::new(Journal { request: it.into(), marker: Mutex::default() }));
        let grant = Grant {
            fence: number("fence"),
            attempt_no: number("attempt_no"),
            valid_until,
            journal,
        };
        let renewal = tokio::spawn(renew(protocol.clone(), renewal, sender));
        Self { grant, protocol, request: Arc::clone(request), proof, renewal, is_started: false }
    }

    /// Only starting depends on the wall clock, so a clock step never interrupts work.
    pub(crate) fn is_live(&self) -> bool {
        !self.grant.is_lease_lost() && Time::now().wall < self.grant.valid_until.borrow().wall
    }

    /// Whether the work may start.
    pub(crate) fn start(&mut self) -> bool {
        self.is_started = self.is_live();
        self.is_started
    }

    pub(crate) async fn complete(&self, outcome: Value) -> Result<Value, Error> {
        let request = merged(&self.proof, outcome);
        Ok(self.protocol.call("/complete", &request, self.protocol.timeout).await?.0)
    }

    /// Frees the key because the work had no effect.
    pub(crate) async fn release(mut self) {
        self.is_started = false;
        let (protocol, request) = (self.protocol.clone(), Arc::clone(&self.request));
        drop(self);
        if let Err(error) = protocol.released(Some(&request.key), protocol.timeout).await {
            tracing::warn!(%error, "the release continues in the background");
        }
    }

    /// If this fails, the lease expires.
    pub(crate) async fn report_unknown(&self) {
        let request = marked(self.proof.clone(), self.grant.unfinished());
        match self.protocol.call("/unknown", &request, self.protocol.timeout).await {
            Ok(_) | Err(Error::LeaseLost(_)) => {}
            Err(error) => tracing::warn!(%error, "an unknown outcome was not reported"),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewal.abort();
        if !self.is_started {
            self.protocol.abandon(&self.request.key, Unused::Granted(self.proof.take()));
        }
    }
}

async fn renew(protocol: Protocol, request: Value, published: watch::Sender<Time>) {
    let mut until = *published.borrow();
    loop {
        let left = until.monotonic.saturating_duration_since(Instant::now());
        let interval = (left / 3).max(Duration::from_millis(100));
        sleep(interval).await;
        // The short timeout leaves time to try another endpoint.
        match protocol.call("/renew", &request, interval.max(Duration::from_secs(1))).await {
            Ok((body, sent)) => until = valid_until(&body, sent),
            Err(Error::Unavailable(_)) => continue,
            Err(_) => return,
        }
        // A lease that the work may have seen as lost stays lost.
        published.send_modify(|current| {
            if Instant::now() < current.monotonic {
                *current = until;
            }
        });
    }
}

fn valid_until(body: &Value, sent: Time) -> Time {
    let left = Duration::from_millis(body["lease_expires_in_ms"].as_u64().unwrap_or_default());
    let left = left.saturating_sub(MARGIN);
    Time { monotonic: sent.monotonic + left, wall: sent.wall + left }
}
