//! Digests of a shard's records, by which replicas are compared.

use protocol::machine::ShardExtension;
use sha2::{Digest as _, Sha256};
use tokio::sync::OwnedSemaphorePermit;

use super::head::ShardMeta;
use super::record_store::ApplyError;
use super::snapshot::CHUNK_BYTES;
use super::{Replica, Stopped};
use crate::codec::{self};
use crate::runtime::task;
use crate::storage::records::ShardRecords;

/// A digest of a replica's state at one log index. Replicas at the same index have equal digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardDigest {
    /// Index of the last entry that was applied.
    pub applied_index: u64,
    /// SHA-256 of the state machine's counters and of all names and records, in name order.
    pub digest: [u8; 32],
}

impl Replica {
    /// Scans the records on a blocking thread. Holds `permit` until the scan ends, even if the
    /// caller is cancelled.
    ///
    /// # Errors
    /// When the record store cannot be read.
    pub(crate) async fn digest(
        &self,
        permit: OwnedSemaphorePermit,
    ) -> Result<ShardDigest, Stopped> {
        // A leader that is cut off still reports its digest, with the index that it has applied.
        let _ = self.applies_announced().await;

        let records = self.records.clone();
        let digest = task::blocking(move || {
            let digest = of(&records);
            drop(permit);
            digest
        });
        let digest = digest.await;
        digest.map_err(|_| Stopped)?.map_err(|error| {
            tracing::error!(shard = self.shard.0, %error, "records cannot be read");
            Stopped
        })
    }
}

fn of(records: &ShardRecords) -> Result<ShardDigest, ApplyError> {
    let view = records.view()?;
    let meta = ShardMeta::decode(view.meta())?;
    let (machine, extension) = (meta.machine.machine, &meta.machine.extension);
    let mut digest = Sha256::new();
    let mut add = |bytes: &[u8]| {
        digest.update((bytes.len() as u64).to_le_bytes());
        digest.update(bytes);
    };
    // Membership is Raft state, not application state, so it is excluded.
    let numbers =
        [u64::from(machine.epoch), machine.grants, machine.time.as_millis(), machine.naming];
    for number in numbers {
        add(&number.to_le_bytes());
    }
    // Without an extension, the digest equals that of an earlier release.
    if *extension != ShardExtension::default() {
        add(&codec::encode(codec::EXTENDED_SHARD_META, extension));
    }
    for chunk in view.chunks(CHUNK_BYTES) {
        for (name, record) in &chunk?.entries {
            add(name);
            add(record);
        }
    }
    let applied_index = meta.snapshot_meta()?.last_log_id.map_or(0, |log_id| log_id.index);
    Ok(ShardDigest { applied_index, digest: digest.finalize().into() })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::records::Records;
    use crate::types::ShardId;

    fn digest(folder: &Path, entries: &[(&str, &str)]) -> [u8; 32] {
        let records = Records::open(folder).unwrap().shard(ShardId(0));
        let mut batch = records.batch();
        for (name, record) in entries {
            batch.put(name.as_bytes(), record.as_bytes().to_vec());
        }
        batch.commit().unwrap();
        of(&records).unwrap().digest
    }

    #[test]
    fn digest_covers_names_records_and_boundaries_but_not_write_order() {
        let folder = tempfile::tempdir().unwrap();
        let of = |at: &str, entries: &[(&str, &str)]| digest(&folder.path().join(at), entries);
        let one = of("1", &[("a", "x"), ("b", "y")]);
        assert_eq!(one, of("2", &[("b", "y"), ("a", "x")]));
        for (at, other) in [
            ("3", &[("a", "x")][..]),
            ("4", &[("a", "x"), ("b", "z")]),
            ("5", &[("a", "x"), ("c", "y")]),
            ("6", &[("a", "xb"), ("", "y")]),
        ] {
            assert_ne!(one, of(at, other), "{other:?}");
        }
    }
}
