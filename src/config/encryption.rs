//! Reads the `[encryption]` tables of the process file and the policy.

use std::path::PathBuf;

use super::keyring::{FROM_VARIABLE, KeyId, Keyring};
use super::process::{beside, warn_if_readable};
use super::syntax::section::Section;

/// The keys of one process.
#[derive(Clone, Debug)]
pub(crate) struct EncryptionSettings {
    pub(crate) key_file: PathBuf,
    /// Whether new records stay plaintext, while other processes may still lack the keys.
    pub(crate) decrypt_only: bool,
}

/// The keys without which no process of the cluster may submit claims.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EncryptionPolicy {
    pub(crate) required_key: Option<KeyId>,
    /// The key that replaces idempotency keys with digests. It determines record names.
    pub(crate) digest_key: Option<KeyId>,
}

impl EncryptionSettings {
    /// Returns `None` if the table is absent, or after reporting an error.
    pub(super) fn read(root: &Section<'_>) -> Option<Self> {
        let section = root.table("encryption")?;
        let name = section.require("key_file", section.text("key_file"));
        let decrypt_only = section.flag("decrypt_only").is_some_and(|it| it.value);
        section.finish();
        let name = name?;
        let key_file = match name.value.starts_with(FROM_VARIABLE) {
            true => name.value.into(),
            false => beside(section.findings.file(), name.value),
        };
        warn_if_readable(section.findings, &name.at, &key_file);
        if let Err(error) = Keyring::read(&key_file) {
            section.wrong_value("key_file", &format!("({}): {error}", key_file.display()));
        }
        Some(Self { key_file, decrypt_only })
    }
}

impl EncryptionPolicy {
    pub(super) fn read(root: &Section<'_>) -> Self {
        let Some(section) = root.table("encryption") else { return Self::default() };
        let key_id = |setting| {
            let id = KeyId::parse(section.text(setting)?.value);
            if id.is_none() {
                section.wrong_value(setting, "must be a key ID, as `oncegate key-ids FILE` prints");
            }
            id
        };
        let policy =
            Self { required_key: key_id("required_key"), digest_key: key_id("digest_key") };
        if section.has("key_file") {
            section
                .wrong_value("key_file", "belongs in the process file of every node and gateway");
        }
        section.finish();
        policy
    }
}
