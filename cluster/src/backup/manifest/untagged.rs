//! The manifest formats without tagged sections. Each appends fields to the one before.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::Timestamp;
use protocol::machine::ShardExtension;

use super::{MAGIC, Manifest, ManifestAnnex, Origin, ShardEntry};
use crate::codec;
use crate::codec::sealed::{SealedError, seal, unseal};
use crate::meta::{Constants, PolicyDocument, SealedConstants, ShardSet};
use crate::raft::ShardState;

type Entry = (String, ShardState, u64, u64, [u8; 32]);
pub(crate) type Plain = (String, u16, Timestamp, u8, Option<PolicyDocument>, BTreeMap<u16, Entry>);
pub(crate) type WithConstants = (Plain, Constants);
pub(crate) type Extended = (WithConstants, Vec<ShardExtension>, Option<Origin>, Bytes);
pub(crate) type WithSets = (Extended, Vec<ShardSet>);
pub(crate) type WithAnnex = (WithSets, SealedConstants, Option<Entry>);

/// Writes the fields that these formats have, in the oldest one that holds them.
pub(super) fn encode(it: &Manifest) -> Vec<u8> {
    let entry = |it: &ShardEntry| (it.file.clone(), it.state, it.records, it.bytes, it.sha256);
    let shards: BTreeMap<_, _> = it.shards.iter().map(|(id, shard)| (id, entry(shard))).collect();
    let plain = (&it.cluster, it.shard_count, it.at, it.restored, &it.policy, shards);
    let extensions: Vec<_> = it.shards.values().map(|shard| &shard.extension).collect();
    let has_extensions = extensions.iter().any(|it| **it != ShardExtension::default());
    let extended = (&plain, &it.constants, extensions, it.origin, &it.namings);
    if it.annex != ManifestAnnex::default() {
        let audit = it.annex.audit.as_ref().map(entry);
        seal(MAGIC, codec::BACKUP_WITH_ANNEX, &(extended, &it.sets, &it.annex.sealed, audit))
    } else if !it.sets.is_empty() {
        seal(MAGIC, codec::BACKUP_WITH_SETS, &(extended, &it.sets))
    } else if it.origin.is_some() || !it.namings.is_empty() || has_extensions {
        seal(MAGIC, codec::EXTENDED_BACKUP, &extended)
    } else if !it.constants.is_empty() {
        seal(MAGIC, codec::BACKUP_WITH_CONSTANTS, &(&plain, &it.constants))
    } else {
        seal(MAGIC, codec::BACKUP, &plain)
    }
}

pub(super) fn decode(bytes: &[u8]) -> Result<Manifest, SealedError> {
    match bytes.get(MAGIC.len()).copied() {
        Some(it @ codec::BACKUP_WITH_ANNEX) => unseal(MAGIC, it, bytes).map(with_annex),
        Some(it @ codec::BACKUP_WITH_SETS) => unseal(MAGIC, it, bytes).map(with_sets),
        Some(it @ codec::EXTENDED_BACKUP) => unseal(MAGIC, it, bytes).map(extended),
        Some(it @ codec::BACKUP_WITH_CONSTANTS) => unseal(MAGIC, it, bytes).map(with_constants),
        _ => unseal(MAGIC, codec::BACKUP, bytes).map(plain),
    }
}

fn entry((file, state, records, bytes, sha256): Entry) -> ShardEntry {
    let extension = ShardExtension::default();
    ShardEntry { file, state, records, bytes, sha256, extension, has_envelopes: false }
}

fn plain((cluster, shard_count, at, restored, policy, shards): Plain) -> Manifest {
    let shards = shards.into_iter().map(|(id, shard)| (id, entry(shard))).collect();
    Manifest { cluster, shard_count, at, restored, policy, shards, ..Manifest::default() }
}

fn with_constants((rest, constants): WithConstants) -> Manifest {
    Manifest { constants, ..plain(rest) }
}

fn extended((rest, extensions, origin, namings): Extended) -> Manifest {
    let mut manifest = Manifest { origin, namings, ..with_constants(rest) };
    for (shard, extension) in manifest.shards.values_mut().zip(extensions) {
        shard.extension = extension;
    }
    manifest
}

fn with_sets((rest, sets): WithSets) -> Manifest {
    Manifest { sets, ..extended(rest) }
}

fn with_annex((rest, sealed, audit): WithAnnex) -> Manifest {
    Manifest { annex: ManifestAnnex { sealed, audit: audit.map(entry) }, ..with_sets(rest) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_gives_the_fields_that_it_adds() {
        fn check(format: u8, stored: &impl serde::Serialize, expected: &Manifest) {
            assert_eq!(Manifest::decode(&seal(MAGIC, format, stored)).unwrap(), *expected);
            assert_eq!(Manifest::decode(&expected.encode()).unwrap(), *expected);
        }

        let mut manifest = Manifest { shard_count: 4, ..Manifest::default() };
        let stored: Plain = (String::new(), 4, manifest.at, 0, None, BTreeMap::new());
        check(codec::BACKUP, &stored, &manifest);

        manifest.constants = [("a".into(), [1; 32])].into();
        let stored: WithConstants = (stored, manifest.constants.clone());
        check(codec::BACKUP_WITH_CONSTANTS, &stored, &manifest);

        manifest.namings = "namings".into();
        let stored: Extended = (stored, Vec::new(), None, manifest.namings.clone());
        check(codec::EXTENDED_BACKUP, &stored, &manifest);

        manifest.annex.sealed = [("b".into(), "c".into())].into();
        let stored: WithAnnex = ((stored, Vec::new()), manifest.annex.sealed.clone(), None);
        check(codec::BACKUP_WITH_ANNEX, &stored, &manifest);
    }

    #[test]
    fn restore_leaves_a_manifest_in_its_format() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(crate::backup::manifest::FILE);
        let manifest = Manifest { shard_count: 4, ..Manifest::default() };
        let restored = Manifest { restored: 1, ..manifest.clone() };
        for stored in [encode(&manifest), manifest.encode()] {
            std::fs::write(&file, &stored).unwrap();
            restored.write(folder.path()).unwrap();
            assert_eq!(std::fs::read(&file).unwrap()[MAGIC.len()], stored[MAGIC.len()]);
            assert_eq!(Manifest::read(folder.path()).unwrap().unwrap(), restored);
        }
    }
}
