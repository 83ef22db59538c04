//! Sends a completion once, however slow its path is.
//!
//! A completion carries a response, and a second copy would only queue behind the first. So it
//! waits for as long as its leader may still respond. If its caller has less time, the completion
//! keeps its place, and that caller's retry waits for the same one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use protocol::{Command, RecordName};
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};

use super::timing::FORWARD_TIMEOUT_MAX;
use super::{RemoteLeader, Router};
use crate::clock;
use crate::error::SubmitError;
use crate::runtime::task;
use crate::shard::SubmitResult;
use crate::timings::POLL_INTERVAL;
use crate::types::ShardId;

/// The timeout of a completion whose path works.
pub const COMPLETION_TIMEOUT: Duration = FORWARD_TIMEOUT_MAX;

/// Within a region, a shorter silence usually means a busy node.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);

/// The memory for completions that may outlive their callers, and what each needs beside its
/// response.
const DETACHED_BYTES_MAX: usize = 32 << 20;
const TASK_BYTES: usize = 8 << 10;

/// Lets a definite error that arises at the caller's deadline arrive.
const DEADLINE_GRACE: Duration = Duration::from_millis(10);

type Outcome = watch::Receiver<Option<SubmitResult>>;

/// The completions that may outlive their callers.
#[derive(Default)]
pub(super) struct Detached(Mutex<InFlight>);

#[derive(Default)]
struct InFlight {
    completions: BTreeMap<RecordName, (Arc<Command>, Outcome)>,
    bytes: usize,
}

impl Detached {
    fn lock(&self) -> MutexGuard<'_, InFlight> {
        self.0.lock().expect("no holder panics")
    }
}

impl Router {
    /// Whether `command` is a completion that may take longer than its caller waits.
    pub(crate) fn may_outlast(&self, command: &Command, deadline: Instant) -> bool {
        matches!(command, Command::Complete { .. })
            && self.flow.has_paths()
            && (clock::now()..clock::now() + COMPLETION_TIMEOUT / 2).contains(&deadline)
    }

    /// Like [`Router::submit`], but a completion that is on its way at `deadline` stays so.
    pub(crate) async fn complete(
        self: &Arc<Self>,
        command: Command,
        deadline: Instant,
    ) -> SubmitResult {
        let command = Arc::new(command);
        let Some(mut outcome) = self.join_or_detach(&command, deadline) else {
            return self.submit(&command, None, deadline).await;
        };

        let decided =
            timeout_at((deadline + DEADLINE_GRACE).into(), outcome.wait_for(Option::is_some));
        match decided.await {
            Ok(decided) => {
                decided.ok().and_then(|decided| decided.clone()).unwrap_or(Err(SubmitError::Lost))
            }
            Err(_) => Err(SubmitError::TimedOut),
        }
    }

    /// Submits a `renewal` that may meet its own completion. A rejection may lack the record.
    pub(crate) async fn renew(&self, renewal: &Command, deadline: Instant) -> SubmitResult {
        let id = self.shard_of(renewal.name());
        let attempt = |until| async move {
            self.features.active.require_window()?;
            let Some(remote) = self.route(id)? else {
                return self.try_submit(id, renewal, None, until).await;
            };
            self.response_of(&remote, remote.renew(renewal, until)).await
        };
        self.retry(id, deadline, attempt).await
    }

    /// `None` if there is no memory left, or another completion of the record is in flight.
    fn join_or_detach(
        self: &Arc<Self>,
        command: &Arc<Command>,
        deadline: Instant,
    ) -> Option<Outcome> {
        let mut in_flight = self.detached.lock();
        if let Some((sent, outcome)) = in_flight.completions.get(command.name()) {
            return (sent == command).then(|| outcome.clone());
        }
        let bytes = TASK_BYTES + command.content_bytes();
        if in_flight.bytes + bytes > DETACHED_BYTES_MAX {
            return None;
        }

        let (sender, outcome) = watch::channel(None);
        in_flight.completions.insert(command.name().clone(), (command.clone(), outcome.clone()));
        in_flight.bytes += bytes;
        drop(in_flight);

        let router = self.clone();
        let command = command.clone();
        task::spawn(async move {
            let wait_until = clock::now() + COMPLETION_TIMEOUT;
            let decided = router.submit_until(&command, None, None, deadline, wait_until).await;

            let mut in_flight = router.detached.lock();
            in_flight.completions.remove(command.name());
            in_flight.bytes -= bytes;
            sender.send_replace(Some(decided));
        });
        Some(outcome)
    }

    /// Waits for the `response` to a command that was sent to `remote`, or else to this node. That
    /// of a completion is `Lost` once none can come, so that the caller sends it again.
    pub(super) async fn unless_stranded(
        &self,
        id: ShardId,
        remote: Option<&RemoteLeader<'_>>,
        command: &Command,
        response: impl Future<Output = SubmitResult>,
    ) -> SubmitResult {
        if !matches!(command, Command::Complete { .. }) {
            return response.await;
        }

        let is_stranded = async {
            sleep(SUSPECT_AFTER).await;
            while self.may_respond(id, remote) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            response = response => response,
            () = is_stranded => Err(SubmitError::Lost),
        }
    }

    fn may_respond(&self, id: ShardId, remote: Option<&RemoteLeader<'_>>) -> bool {
        let Some(remote) = remote else {
            return self
                .replica(id)
                .is_some_and(|replica| replica.is_leader() && !replica.quorum_lost());
        };

        // A relay watches the leader itself.
        let is_replaced =
            !remote.is_relay && self.way(id).is_some_and(|way| way.leader != remote.node);
        !is_replaced && !self.is_cut_off(remote.node)
    }
}
