//! Creates the digest key of passthrough credentials, and keeps it sealed with the primary key.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::net::shutdown::Stop;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

const INTERVAL: Duration = Duration::from_secs(1);

/// The key is created as soon as a policy needs it. That takes the metadata group, which may have
/// no quorum by the time of the first request.
pub(super) async fn maintain(
    backend: Store,
    mut policies: watch::Receiver<Option<Arc<ClusterPolicy>>>,
    mut edge: Stop,
) {
    let work = async {
        loop {
            let policy = policies.borrow_and_update().clone();
            if let Some(policy) = policy {
                let backend = backend.under_policy(&policy);
                if policy.auth.passthrough.is_some() {
                    drop(backend.credential_key().await);
                }
                backend.reseal_credential_key().await;
            }
            if let Ok(Err(_closed)) = tokio::time::timeout(INTERVAL, policies.changed()).await {
                return;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = edge.requested() => {}
    }
}
