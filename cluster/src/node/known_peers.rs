//! The file `peers` of a data directory, from which commands learn the current members when no
//! configured one is left. It is only a hint, so a missing or damaged file is ignored.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::Inner;
use crate::codec;
use crate::codec::sealed::{seal, unseal};
use crate::runtime::task;
use crate::storage::disk::{self, Disk, OsDisk};
use crate::types::address::Addresses;

const FILE: &str = "peers";
const MAGIC: &[u8; 8] = b"oncegpee";

/// The pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The members that the node with this data directory last knew. Empty while they are those in its
/// configuration. The node may be running.
pub fn remembered_peers(data_dir: &Path) -> Addresses {
    load(&OsDisk, data_dir).unwrap_or_default()
}

fn load(disk: &dyn Disk, dir: &Path) -> Option<Addresses> {
    unseal(MAGIC, codec::KNOWN_PEERS, &disk.read(&dir.join(FILE)).ok()?).ok()
}

/// Saves the members' addresses whenever they change.
pub(super) async fn run(inner: Arc<Inner>) {
    let configured = || inner.router.configured().clone();
    let mut saved = load(&*inner.files, &inner.config.data_dir).unwrap_or_else(configured);
    let mut metadata = inner.router.meta();
    loop {
        let is_known = metadata.borrow_and_update().version > 0;
        let current = inner.router.addresses();
        if is_known && current != saved {
            let (files, dir) = (inner.files.clone(), inner.config.data_dir.clone());
            let bytes = seal(MAGIC, codec::KNOWN_PEERS, &current);
            let written = task::blocking(move || disk::replace(&*files, &dir, FILE, &bytes));
            if let Ok(Err(error)) = written.await {
                tracing::warn!(%error, "cannot save the addresses of the peers");
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            saved = current;
        }
        if metadata.changed().await.is_err() {
            return;
        }
    }
}
