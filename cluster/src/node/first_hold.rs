//! Holds a cluster that is being founded, if any initial member has a backup location.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::Inner;
use crate::clock;
use crate::meta::HoldChange;
use crate::transport::Request;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::types::NodeId;

const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Returns once the first metadata may be proposed, or already exists.
pub(super) async fn set(inner: &Inner) {
    while inner.router.metadata().version == 0 {
        match nodes_that_check(inner).await {
            Some(nodes) if nodes.is_empty() => return,
            Some(nodes) => {
                let (change, until) = (HoldChange::Begin(nodes), clock::now() + TIMEOUT);
                if let Ok(Ok(_)) = inner.client.change_hold(change, until).await {
                    return;
                }
            }
            None => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The response to [`Opcode::ChecksBackup`].
pub(super) fn response(checks_backup: bool) -> Bytes {
    vec![u8::from(checks_backup)].into()
}

/// `None` if an initial member does not respond.
async fn nodes_that_check(inner: &Inner) -> Option<BTreeSet<NodeId>> {
    let own = inner.config.id;
    let mut nodes = BTreeSet::from_iter(inner.config.checks_backup.then_some(own));
    for peer in inner.config.peers.iter().filter(|peer| peer.id != own) {
        let request =
            Request { kind: Opcode::ChecksBackup.into(), shard: NO_SHARD, body: Bytes::new() };
        match inner.transport.call(peer.id, request, TIMEOUT).await {
            Ok(body) => nodes.extend((body == response(true)).then_some(peer.id)),
            Err(_) => return None,
        }
    }
    Some(nodes)
}
