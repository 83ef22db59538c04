//! Where a search continues.

use aes_gcm_siv::aead::Aead;
use aes_gcm_siv::{Aes256GcmSiv, KeyInit, Nonce};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{RecordName, Timestamp};
use sha2::{Digest, Sha256};

use crate::store::Store;

/// Starts a cursor that lists records which were returned early. No stage has this number.
const HAS_EARLY: u8 = 0x80;

/// The most records that are returned early. Each makes the cursor longer.
pub(super) const EARLY_MAX: usize = 16;

const MARK_BYTES: usize = 16;

/// The numbers are part of cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Index = 0,
    Queue = 1,
    Scan = 2,
    Retried = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) stage: Stage,
    /// The last record that the stage has examined. The time counts only in the queue.
    pub(super) after: Option<(Timestamp, RecordName)>,
    /// The records that were returned ahead of their stages.
    early: Vec<[u8; MARK_BYTES]>,
    /// Whether those include every match that has the value as its client's key.
    pub(super) has_all_keys: bool,
}

impl Cursor {
    pub(super) fn at(stage: Stage) -> Self {
        Self { stage, after: None, early: Vec::new(), has_all_keys: false }
    }

    pub(super) fn note_early(&mut self, name: &RecordName) {
        self.early.push(mark(name));
    }

    pub(super) fn was_early(&self, name: &RecordName) -> bool {
        self.early.contains(&mark(name))
    }

    pub(super) fn seal(&self, backend: &Store) -> String {
        let mut plain = Vec::new();
        if !self.early.is_empty() || self.has_all_keys {
            plain.extend([HAS_EARLY, u8::from(self.has_all_keys), self.early.len() as u8]);
            plain.extend(self.early.as_flattened());
        }
        plain.push(self.stage as u8);
        if let Some((since, name)) = &self.after {
            plain.extend(since.as_millis().to_be_bytes().iter().chain(name.as_bytes()));
        }

        let sealed = cipher(backend).encrypt(&Nonce::default(), &plain[..]);
        URL_SAFE_NO_PAD.encode(sealed.expect("a cursor is far below 64 GiB"))
    }

    /// `None` unless `text` is a cursor of this cluster, in one of `stages`.
    pub(super) fn open(text: &str, backend: &Store, stages: &[Stage]) -> Option<Self> {
        let sealed = URL_SAFE_NO_PAD.decode(text).ok()?;
        let plain = cipher(backend).decrypt(&Nonce::default(), &sealed[..]).ok()?;

        let (has_all_keys, count, rest) = match &plain[..] {
            [HAS_EARLY, has_all_keys, count, rest @ ..] => (*has_all_keys == 1, *count, rest),
            rest => (false, 0, rest),
        };
        let (early, rest) = rest.split_at_checked(usize::from(count) * MARK_BYTES)?;

        let (stage, rest) = rest.split_first()?;
        let stage = *stages.iter().find(|known| **known as u8 == *stage)?;
        let after = rest.split_first_chunk().map(|(since, name)| {
            let since = Timestamp::from_millis(u64::from_be_bytes(*since));
            (since, RecordName::from_bytes(name.to_vec()))
        });
        Some(Self { stage, after, early: early.as_chunks().0.to_vec(), has_all_keys })
    }
}

fn mark(name: &RecordName) -> [u8; MARK_BYTES] {
    *Sha256::digest(name.as_bytes()).first_chunk().expect("SHA-256 has 32 bytes")
}

/// A cursor names a record that the admin may not be allowed to see, so it is encrypted.
fn cipher(backend: &Store) -> Aes256GcmSiv {
    let digest = Sha256::new().chain_update(b"oncegate search cursors 1\0");
    let key: [u8; 32] = digest.chain_update(backend.outline_secret()).finalize().into();
    Aes256GcmSiv::new(&key.into())
}
