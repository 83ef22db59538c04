//! The key for digests of passthrough credentials, which is stored sealed if encryption is on.
//!
//! It names records, so its value must never change. Every write is therefore conditional on the
//! metadata version at which the stored form, or its absence, was read.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cluster::meta::{Refusal, StoredConstant};
use cluster::{Client, SubmitError};
use protocol::execution::CLAIM_TIMEOUT;

use super::Encryption;
use super::envelope::{DecryptError, open_constant, seal_constant};
use crate::config::keyring::{CredentialKey, Key, LastCredentialKey};
use crate::problem::Problem;
use crate::telemetry::metrics::api::DECRYPTION_FAILURES;

const NAME: &str = "credential-digest";

const UNAVAILABLE: &str = "the cluster's credential digest key is unavailable";

impl Encryption {
    /// Returns the key, after creating it if the cluster has none.
    pub(in crate::store) async fn credential_key(
        &self,
        client: &Client,
    ) -> Result<CredentialKey, Problem> {
        let stored = match client.stored_constant(NAME).0 {
            Some(stored) => stored,
            None => Box::pin(self.create(client)).await.map_err(unavailable)?,
        };
        self.prepared(&stored).map_err(|error| {
            report(&error);
            unavailable("this process cannot decrypt the cluster's credential digest key")
        })
    }

    async fn create(&self, client: &Client) -> Result<StoredConstant, &'static str> {
        let (deadline, mut is_refused) = (Instant::now() + CLAIM_TIMEOUT.to_std(), false);
        loop {
            let version = match client.stored_constant(NAME) {
                (Some(stored), _) => return Ok(stored),
                _ if is_refused => return Err(UNAVAILABLE),
                // A process with the wrong key file would lock the others out.
                _ if self.mismatch(self.policy).is_some() => return Err(UNAVAILABLE),
                _ if Instant::now() >= deadline => return Err(UNAVAILABLE),
                (None, version) => version,
            };
            is_refused = !self.propose(client, version, deadline).await.map_err(|_| UNAVAILABLE)?;
        }
    }

    /// Proposes a random value. Returns false if the cluster cannot store it.
    async fn propose(
        &self,
        client: &Client,
        version: u64,
        deadline: Instant,
    ) -> Result<bool, SubmitError> {
        let value = rand::random();
        let Some(keys) = self.encrypting() else {
            return Ok(client.constant_or_init(NAME, value, deadline).await?.is_some());
        };
        let constant = (NAME, sealed(keys.primary(), &value));
        let outcome = client.store_constant(version, constant, deadline).await?;
        Ok(matches!(outcome, Ok(_) | Err(Refusal::Stale(_))))
    }

    /// On the metadata leader, stores the key in the form that this process would write: sealed
    /// with its primary key, or plain under `decrypt_only`.
    pub(in crate::store) async fn reseal_credential_key(&self, client: &Client) {
        let may_write = client.leads_metadata() && self.mismatch(self.policy).is_none();
        let Some(keys) = self.keyring().filter(|_| may_write) else { return };
        let (Some(stored), version) = client.stored_constant(NAME) else { return };
        let Ok(value) = self.open(&stored) else { return };
        let key = Some(keys.primary()).filter(|_| self.encrypts);
        // Sealing is deterministic.
        let wanted = key.map_or(StoredConstant::Plain(value), |key| sealed(key, &value));
        let deadline = Instant::now() + CLAIM_TIMEOUT.to_std();
        if wanted != stored
            && let Ok(Ok(_)) = client.store_constant(version, (NAME, wanted), deadline).await
        {
            match key {
                Some(key) => tracing::info!(key_id = %key.id, "credential digest key encrypted"),
                None => tracing::info!("credential digest key decrypted"),
            }
        }
    }

    fn prepared(&self, stored: &StoredConstant) -> Result<CredentialKey, DecryptError> {
        static PLAIN: LazyLock<LastCredentialKey> = LazyLock::new(LastCredentialKey::default);
        match (stored, self.keyring()) {
            (StoredConstant::Plain(value), _) => PLAIN.get(value, || Ok(*value)),
            (StoredConstant::Sealed(envelope), Some(keys)) => {
                let open = || open_constant(Some(&keys), NAME, envelope).map(|(_, value)| value);
                keys.credential_key.get(envelope, open)
            }
            (StoredConstant::Sealed(_), None) => Ok(CredentialKey::new(&self.open(stored)?)),
        }
    }

    fn open(&self, stored: &StoredConstant) -> Result<[u8; 32], DecryptError> {
        match stored {
            StoredConstant::Plain(value) => Ok(*value),
            StoredConstant::Sealed(envelope) => {
                open_constant(self.keyring().as_deref(), NAME, envelope).map(|(_, value)| value)
            }
        }
    }
}

fn sealed(key: &Key, value: &[u8; 32]) -> StoredConstant {
    StoredConstant::Sealed(seal_constant(key, NAME, value).into())
}

fn unavailable(cause: &str) -> Problem {
    Problem::unavailable(format!("{cause}; the request was not executed, retry later"))
}

/// Counts a failure, and logs it at a decreasing rate.
fn report(error: &DecryptError) {
    static FAILURES: AtomicU64 = AtomicU64::new(1);
    metrics::counter!(DECRYPTION_FAILURES).increment(1);
    let failures = FAILURES.fetch_add(1, Ordering::Relaxed);
    if failures.is_power_of_two() || failures.is_multiple_of(1000) {
        tracing::error!(failures, %error, "cannot decrypt the credential digest key");
    }
}
