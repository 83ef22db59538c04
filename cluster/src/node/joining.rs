//! Joins an existing cluster once an operator has added this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Inner, replicas};
use crate::clock;
use crate::error::StartError;
use crate::meta::Change;

/// The interval between log messages while waiting.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// The request timeout and the pause between attempts.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Joins the cluster if necessary, then runs the assigned replicas.
pub(super) async fn run(inner: Arc<Inner>) {
    if !inner.bootstrapper.belongs()
        && let Err(error) = join(&inner).await
    {
        return inner.fail(error);
    }
    replicas::run(inner).await;
}

async fn join(inner: &Inner) -> Result<(), StartError> {
    let (own, instance) = (inner.config.id, inner.bootstrapper.instance());
    let mut metadata = inner.router.meta();
    loop {
        let meta = metadata.borrow_and_update().clone();
        if meta.removed.contains(&own) {
            return Err(StartError::Removed { node: own.0 });
        }
        match meta.nodes.get(&own).map(|member| member.instance) {
            Some(None) => {
                let until = clock::now() + PROPOSE_TIMEOUT;
                let enter = Change::Enter { node: own, instance };
                let entered =
                    inner.client.control().metadata.change(meta.version, enter, until).await;
                tracing::debug!(?entered, "requested to join the cluster");
                sleep(RETRY_PAUSE).await;
            }
            Some(Some(known)) if known == instance => {
                // Persisted before participating, so that a later wipe is detected.
                if inner.bootstrapper.adopt(&*inner.transport).await? {
                    tracing::info!("joined the cluster");
                    return Ok(());
                }
                sleep(RETRY_PAUSE).await;
            }
            Some(Some(_)) => {
                return Err(StartError::Forgetful { node: own.0 });
            }
            None => {
                if timeout(SAY_EVERY, metadata.changed()).await.is_err() {
                    tracing::info!(
                        "node {own} is waiting to be added: `oncegate cluster add-node --id {own}`"
                    );
                }
            }
        }
    }
}
