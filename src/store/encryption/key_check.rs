//! Finds the keys that stored records need, and checks them against a key file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::{Record, RecordName};

use super::envelope::{DecryptError, open_constant, verify_record};
use crate::config::keyring::{KeyId, Keyring};

/// The keys that the records and policies seen so far need.
pub(crate) struct KeyCheck {
    keyring: Option<Arc<Keyring>>,
    /// The number of records that each key encrypts.
    needed: BTreeMap<KeyId, u64>,
    corrupt: u64,
    /// The keys that seal constants.
    sealing: BTreeSet<KeyId>,
    unreadable_constants: Vec<String>,
}

/// A key that is needed.
pub(crate) struct NeededKey {
    pub(crate) id: KeyId,
    /// Zero if only a policy or a constant needs the key.
    pub(crate) records: u64,
    pub(crate) seals_constant: bool,
    pub(crate) is_missing: bool,
}

impl KeyCheck {
    pub(crate) fn new(keyring: Option<Keyring>) -> Self {
        let (needed, sealing, unreadable_constants) = Default::default();
        Self { keyring: keyring.map(Arc::new), needed, corrupt: 0, sealing, unreadable_constants }
    }

    /// An empty check with the same keys, for another thread.
    pub(crate) fn fork(&self) -> Self {
        Self { keyring: self.keyring.clone(), ..Self::new(None) }
    }

    /// Adds the records that a fork has seen.
    pub(crate) fn join(&mut self, fork: Self) {
        self.corrupt += fork.corrupt;
        for (id, records) in fork.needed {
            *self.needed.entry(id).or_default() += records;
        }
    }

    /// Adds a key that a policy names.
    pub(crate) fn require(&mut self, id: KeyId) {
        self.needed.entry(id).or_default();
    }

    /// Adds a record in its stored form, and tries to decrypt it.
    pub(crate) fn add(&mut self, name: &RecordName, record: &Record) {
        let results = verify_record(self.keyring.as_deref(), name, record);
        self.corrupt += u64::from(results.contains(&Err(DecryptError::Corrupt)));
        let ids = results.into_iter().filter_map(|result| match result {
            Ok(id) | Err(DecryptError::MissingKey(id)) => Some(id),
            Err(DecryptError::Corrupt | DecryptError::Malformed) => None,
        });
        for id in ids.collect::<BTreeSet<_>>() {
            *self.needed.entry(id).or_default() += 1;
        }
    }

    /// Adds a sealed constant, and tries to decrypt it.
    pub(crate) fn add_constant(&mut self, name: &str, envelope: &[u8]) {
        let opened = open_constant(self.keyring.as_deref(), name, envelope);
        if let Ok((id, _)) | Err(DecryptError::MissingKey(id)) = opened {
            self.require(id);
            self.sealing.insert(id);
        }
        self.unreadable_constants.extend(opened.is_err().then(|| name.to_owned()));
    }

    /// The names of the constants that do not decrypt.
    pub(crate) fn unreadable_constants(&self) -> &[String] {
        &self.unreadable_constants
    }

    pub(crate) fn needed(&self) -> impl Iterator<Item = NeededKey> + '_ {
        self.needed.iter().map(|(&id, &records)| {
            let is_missing = self.keyring.as_ref().and_then(|keys| keys.get(id)).is_none();
            NeededKey { id, records, seals_constant: self.sealing.contains(&id), is_missing }
        })
    }

    /// The number of records that do not decrypt although their key is present.
    pub(crate) fn corrupt(&self) -> u64 {
        self.corrupt
    }
}
