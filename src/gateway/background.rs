//! Finishes [stored requests](protocol::stored) whose clients have left.
//!
//! This file drives the pure [`Scheduler`]: `scan` lists the requests, and `attempt` sends one.
//! Gateways do not coordinate: an attempt names the grant that it succeeds, so only one of them
//! gets it.

mod attempt;
mod scan;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use protocol::Millis;
use protocol::background::{Candidate, Conclusion, Kind, Scheduler};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::Gateway;
use crate::net::shutdown::Stop;
use crate::recovery::journal::{self, ResumingOperation};

/// The gateway of the latest policy, and that policy's version.
pub(crate) type Active = Option<(Gateway, u64)>;

/// Makes background attempts until `stop`. Those that have begun then drain like any execution.
pub(crate) async fn run(active: watch::Receiver<Active>, mut stop: Stop) {
    // Scans run beside the attempts, so that a slow shard does not interrupt their pace.
    let (found, scans) = mpsc::channel(1);
    tokio::select! {
        () = scan::keep_scanning(active.clone(), found) => {}
        () = keep_resending(active, scans) => {}
        () = stop.requested() => {}
    }
}

async fn keep_resending(
    mut active: watch::Receiver<Active>,
    mut scans: mpsc::Receiver<Vec<Candidate>>,
) {
    let mut scheduler = Scheduler::new(rand::random());
    let mut running = FuturesUnordered::new();
    loop {
        let latest = active.wait_for(Option::is_some).await.map(|latest| latest.clone());
        let Ok(Some((gateway, version))) = latest else { return };
        let store = &gateway.shared.backend;
        let now = Millis::new(store.boot().as_millis() as u64);

        let is_overloaded = gateway.shared.resources.executions.is_overloaded();
        let withdraw = |operation: &str| {
            let operation = ResumingOperation::named(operation);
            operation.with_state(store, |state| state.withdraw_for_background(now))
        };
        if let Some(candidate) = scheduler.start(now, is_overloaded, withdraw) {
            running.push(spawn_attempt(gateway.clone(), candidate, version));
        }

        let pause = scheduler.wake_at(now).map(|at| at.minus(now).to_std());
        tokio::select! {
            found = scans.recv() => match found {
                Some(found) => scheduler.refresh(found),
                None => return,
            },
            Some((kind, conclusion)) = running.next() => {
                let operation = ResumingOperation::named(&kind.operation);
                operation.with_state(store, |state| scheduler.conclude(&kind, conclusion, state));
                journal::background_attempts(&kind.operation, conclusion.name()).increment(1);
            }
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

/// The attempt has a task of its own, so that a shutdown does not cancel it.
fn spawn_attempt(
    gateway: Gateway,
    candidate: Candidate,
    version: u64,
) -> impl Future<Output = (Kind, Conclusion)> {
    let kind = candidate.kind.clone();
    let task = tokio::spawn(async move { gateway.resend(&candidate, version).await });
    async { (kind, task.await.unwrap_or(Conclusion::Failed)) }
}
