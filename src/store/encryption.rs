//! Encryption at rest. Commands are encrypted before they enter the cluster and results are
//! decrypted as they leave it, so logs, stores, snapshots and backups hold only ciphertext.
//!
//! Responses are also packed here, with or without keys, because ciphertext does not compress.
//!
//! Shards decide claims without any key. A missing key can prevent a replay, but cannot make a used
//! key look new: the one key that affects record names is pinned by the policy.

mod credential_key;
mod envelope;
mod key_check;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::SubmitError;
use protocol::command::Verdict;
use protocol::record::State;
use protocol::steps::Steering;
use protocol::stored::Sealed;
use protocol::{Claim, Command, CommandOutput, Fence, Outcome, Record, RecordName};

use self::envelope::{
    DecryptError, decrypt_details, decrypt_response, decrypt_value, encrypt_details,
    encrypt_response, encrypt_value, packed_response,
};
pub(crate) use self::envelope::{put_field, take_field};
pub(crate) use self::key_check::KeyCheck;
use crate::config::encryption::{EncryptionPolicy, EncryptionSettings};
use crate::config::keyring::{KeyId, Keyring};
use crate::net::file_watch::{Files, Watched};
use crate::schemes::ClusterPolicy;
use crate::telemetry::metrics::api::DECRYPTION_FAILURES;

/// Why a process cannot store requests.
pub(crate) const NO_REQUEST_KEY: &str = "resume_for stores requests, which needs encryption at \
    rest; set [encryption] key_file, without decrypt_only, on every node and gateway, or \
    ONCEGATE_SECRET on a node without --config";

/// The keys of a process, under one policy. Without keys it still recognises encrypted records.
#[derive(Clone, Default)]
pub(crate) struct Encryption {
    keys: Option<Arc<Watched<Keyring>>>,
    encrypts: bool,
    /// Whether it encrypts stored requests, even if nothing else. `None` in a command that cannot
    /// tell whether the gateways have keys.
    pub(crate) seals_requests: Option<bool>,
    policy: EncryptionPolicy,
    /// Set while records may remain under other digest keys.
    former: Option<Arc<FormerDigests>>,
}

/// The digest keys of previous key schemes with their boundaries, oldest first.
struct FormerDigests {
    keys: Vec<(Option<KeyId>, Fence)>,
    /// The active naming version.
    naming: u64,
}

impl Files for EncryptionSettings {
    type Value = Keyring;
    type Error = String;
    const LABEL: &'static str = "encryption key file";

    fn paths(&self) -> Vec<&Path> {
        vec![&self.key_file]
    }

    fn read(&self) -> Result<Keyring, String> {
        Keyring::read(&self.key_file)
            .map_err(|error| format!("{}: {error}", self.key_file.display()))
    }

    fn announce(&self, keys: &Keyring) {
        tracing::info!(key_ids = keys.ids().join(","), "encryption keys loaded");
    }
}

impl Encryption {
    /// Loads the key file, if any, and reloads it when it changes.
    pub(crate) fn start(settings: Option<&EncryptionSettings>) -> Result<Self, String> {
        let keys = settings.cloned().map(Watched::start).transpose()?.map(Arc::new);
        let encrypts = settings.is_some_and(|it| !it.decrypt_only);
        Ok(Self { keys, encrypts, seals_requests: Some(encrypts), ..Self::default() })
    }

    /// For a command that has a process's settings, but loads no keys.
    pub(crate) fn unloaded(settings: Option<&EncryptionSettings>) -> Self {
        Self {
            seals_requests: Some(settings.is_some_and(|it| !it.decrypt_only)),
            ..Self::default()
        }
    }

    pub(super) fn seal_request(&self, name: &RecordName, plain: &[u8]) -> Option<Sealed> {
        let keys = self.keyring().filter(|_| self.seals_requests == Some(true))?;
        Some(Sealed(envelope::seal(keys.primary(), name, envelope::REQUEST, plain).into()))
    }

    pub(super) fn open_request(&self, name: &RecordName, sealed: &Sealed) -> Option<Vec<u8>> {
        let opened = envelope::open(self.keyring().as_deref(), name, envelope::REQUEST, &sealed.0);
        opened.map_err(|error| report(name, &error)).ok()
    }

    pub(super) fn under(&self, policy: &ClusterPolicy) -> Self {
        let keys = policy.previous.digest_keys(policy.encryption.digest_key);
        let naming = policy.naming_version();
        let former = (!keys.is_empty()).then(|| Arc::new(FormerDigests { keys, naming }));
        Self { policy: policy.encryption, former, ..self.clone() }
    }

    /// The same keys for a record that is known to be stored under this policy's digest key.
    pub(super) fn pinned(&self) -> Self {
        Self { former: None, ..self.clone() }
    }

    pub(super) fn hides_keys(&self) -> bool {
        self.policy.digest_key.is_some()
    }

    /// Explains why this process must not store claims or responses under `policy`.
    pub(crate) fn mismatch(&self, policy: EncryptionPolicy) -> Option<String> {
        let usable = |id: &KeyId| self.encrypting().is_some_and(|keys| keys.get(*id).is_some());
        let id = policy.required_key.into_iter().chain(policy.digest_key).find(|id| !usable(id))?;
        Some(format!(
            "the policy requires encryption key {id}; this process needs it in [encryption] \
             key_file, without decrypt_only"
        ))
    }

    /// The name under which a record is stored. A stored name maps to itself.
    pub(super) fn stored_name(&self, name: &RecordName) -> Result<RecordName, SubmitError> {
        let Some(id) = self.policy.digest_key else { return Ok(name.clone()) };
        let keys = self.keyring();
        let key = keys.as_ref().and_then(|keys| keys.get(id)).ok_or(SubmitError::ConfigMismatch)?;
        Ok(name.with_key_digest(|name| key.digest(name)))
    }

    /// Every form in which records may have these search terms: plain, or under any key.
    pub(super) fn stored_terms(&self, mut terms: Vec<u64>) -> Vec<u64> {
        terms.sort_unstable();
        terms.dedup();
        let keyring = self.keyring();
        let keys = keyring.iter().flat_map(|keyring| keyring.keys());
        let keyed = Vec::from_iter(keys.flat_map(|key| terms.iter().map(|it| key.term(*it))));
        [terms, keyed].concat()
    }

    fn keyring(&self) -> Option<Arc<Keyring>> {
        self.keys.as_ref().map(|keys| keys.value())
    }

    fn encrypting(&self) -> Option<Arc<Keyring>> {
        self.keyring().filter(|_| self.encrypts)
    }

    /// Converts a claim to its stored form and returns its stored name.
    fn encrypt_claim(&self, claim: &mut Claim) -> Result<RecordName, SubmitError> {
        let name = self.stored_name(&claim.name)?;
        if let Some(keys) = self.encrypting() {
            encrypt_details(keys.primary(), &name, &mut claim.print);
            if !claim.search_terms.is_empty() {
                let terms = claim.search_terms.iter().map(|it| keys.primary().term(*it));
                claim.set_search_terms(terms.collect());
            }
            claim.name = name.clone();
        } else if self.hides_keys() {
            // The details hold the plaintext key.
            return Err(SubmitError::ConfigMismatch);
        }
        Ok(name)
    }

    /// Converts opaque values to their stored form and returns the stored name.
    fn encrypt_values<'a>(
        &self,
        name: &mut RecordName,
        values: impl IntoIterator<Item = &'a mut Vec<u8>>,
    ) -> Result<RecordName, SubmitError> {
        if self.mismatch(self.policy).is_some() {
            return Err(SubmitError::ConfigMismatch);
        }
        *name = self.stored_name(name)?;
        if let Some(keys) = self.encrypting() {
            values.into_iter().for_each(|value| encrypt_value(keys.primary(), name, value));
        }
        Ok(name.clone())
    }

    /// Converts a command to its stored form, and returns its stored name.
    fn encrypt(&self, command: &mut Command) -> Result<RecordName, SubmitError> {
        let (name, response) = match command {
            Command::Claim(claim) => return self.encrypt_claim(claim),
            Command::Import(import) => (&mut import.name, Some(&mut import.response)),
            Command::Complete { name, response, .. }
            | Command::Revise { name, response, .. }
            | Command::Correct { name, response, .. }
            | Command::Resolve { name, verdict: Verdict::Completed(response), .. } => {
                (name, Some(response))
            }
            Command::Report { name, steps: Some(report), .. }
            | Command::Miss { name, steps: Some(report), .. } => {
                return self.encrypt_values(name, report.opaque_values_mut());
            }
            Command::Steer { name, action: Steering::Decide(decision), .. } => {
                return self.encrypt_values(name, [&mut decision.result]);
            }
            Command::Resolve { name, verdict: Verdict::Released(_), .. }
            | Command::Steer { name, .. }
            | Command::Renew { name, .. }
            | Command::Release { name, .. }
            | Command::Report { name, .. }
            | Command::Miss { name, .. }
            | Command::Unknown { name, .. }
            | Command::Listen { name, .. }
            | Command::Withdraw { name, .. }
            | Command::Forget { name, .. }
            | Command::Expire { name } => (name, None),
            // The name comes from a scan of the store, and may predate key digests.
            Command::Erase { name, .. } | Command::Postpone { name, .. } => return Ok(name.clone()),
            Command::NoteAnswer { name, answer, .. } => return self.encrypt_values(name, [answer]),
            // A backup is in stored form already.
            Command::Restore { name, .. } => return Ok(name.clone()),
        };
        if response.is_some() && self.mismatch(self.policy).is_some() {
            // A response can arrive without a claim, or at another process than its claim did.
            return Err(SubmitError::ConfigMismatch);
        }
        if self.hides_keys() {
            *name = self.stored_name(name)?;
        }
        let Some(response) = response else { return Ok(name.clone()) };

        let keys = self.encrypting();
        let key = keys.as_deref().map(Keyring::primary);
        if let Some(packed) = packed_response(key, name, response) {
            *response = packed;
        } else if let Some(key) = key {
            encrypt_response(key, name, response);
        }
        Ok(name.clone())
    }

    fn decrypt(
        &self,
        name: &RecordName,
        mut output: CommandOutput,
    ) -> Result<CommandOutput, SubmitError> {
        match &mut output.outcome {
            Outcome::Replay(replay) => {
                let keys = self.keyring();
                for response in replay.newest.iter_mut().chain([&mut replay.response]) {
                    decrypt_response(keys.as_deref(), name, response)
                        .map_err(|it| report(name, &it))?;
                }
            }
            Outcome::Granted { journal: Some(journal), .. } => {
                self.decrypt_values(
                    name,
                    journal.steps.decision.iter_mut().map(|it| &mut it.result),
                );
            }
            Outcome::Stale { record: Some(record) } => self.decrypt_record(name, record)?,
            // Details that stay opaque only make the comparison stricter.
            Outcome::Reused { stored } => {
                let _ = decrypt_details(self.keyring().as_deref(), name, stored);
            }
            _ => {}
        }
        Ok(output)
    }

    fn decrypt_values<'a>(&self, name: &RecordName, values: impl Iterator<Item = &'a mut Vec<u8>>) {
        for value in values {
            if let Err(error) = decrypt_value(self.keyring().as_deref(), name, value) {
                report(name, &error);
            }
        }
    }

    /// Details that cannot be decrypted stay opaque, so that the record can still be resolved.
    pub(super) fn decrypt_record(
        &self,
        name: &RecordName,
        record: &mut Record,
    ) -> Result<(), SubmitError> {
        let Record::Live(generation) = record else { return Ok(()) };
        let keys = self.keyring();
        if let Err(error) = decrypt_details(keys.as_deref(), name, &mut generation.print) {
            report(name, &error);
        }
        let earlier = generation.lineage.iter_mut().flat_map(|it| it.opaque_values_mut());
        let steps = generation.journal.iter_mut().flat_map(|it| it.steps.opaque_values_mut());
        self.decrypt_values(name, earlier.chain(steps));
        let State::Done { revisions, .. } = &mut generation.state else { return Ok(()) };
        revisions.iter_mut().try_for_each(|revision| {
            decrypt_response(keys.as_deref(), name, &mut revision.response)
                .map_err(|it| report(name, &it))
        })
    }
}

/// Counts a failure, and logs it at a decreasing rate.
fn report(name: &RecordName, error: &DecryptError) -> SubmitError {
    static FAILURES: AtomicU64 = AtomicU64::new(1);
    metrics::counter!(DECRYPTION_FAILURES).increment(1);
    let failures = FAILURES.fetch_add(1, Ordering::Relaxed);
    if failures.is_power_of_two() || failures.is_multiple_of(1000) {
        tracing::error!(log_id = name.log_id(), failures, %error, "cannot decrypt a record");
    }
    SubmitError::ConfigMismatch
}
