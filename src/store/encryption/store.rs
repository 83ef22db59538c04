//! The calls of [`Client`] that carry record names or content, with encryption applied.

use std::borrow::Cow;
use std::time::Instant;

use cluster::{
    ClaimError, ClaimOptions, Client, RecordLookup, SubmitError, is_compared,
    submit_unless_repeated,
};
use futures_util::FutureExt;
use protocol::{Claim, Command, CommandOutput, RecordName, ShardPosition};

use super::Encryption;
use crate::config::keyring::KeyId;

impl Encryption {
    pub(in crate::store) async fn submit(
        &self,
        client: &Client,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        // The naming layer has chosen the digest key of a claim or import already.
        let holder = match (&self.former, &command) {
            (None, _) | (_, Command::Claim(_) | Command::Import(_)) => None,
            _ => Some(Box::pin(self.holder_of(client, command.name(), deadline)).await?),
        };
        holder.as_ref().unwrap_or(self).submit_pinned(client, command, deadline).await
    }

    /// See [`Client::renew`].
    pub(in crate::store) async fn renew(
        &self,
        client: &Client,
        mut renewal: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        let holder = match self.former {
            Some(_) => Some(self.holder_of(client, renewal.name(), deadline).await?),
            None => None,
        };
        let name = holder.as_ref().unwrap_or(self).encrypt(&mut renewal)?;
        self.decrypt(&name, client.renew(renewal, deadline).await?)
    }

    async fn submit_pinned(
        &self,
        client: &Client,
        mut command: Command,
        deadline: Instant,
    ) -> Result<CommandOutput, SubmitError> {
        let original = is_compared(&command).then(|| command.clone());
        let name = &self.encrypt(&mut command)?;

        let submit = || {
            let output = client.submit(command, deadline);
            output.map(|output| self.decrypt(name, output?))
        };
        let read = || self.read(client, name, deadline);
        submit_unless_repeated(original.as_ref(), submit, read).await
    }

    pub(in crate::store) async fn claim(
        &self,
        client: &Client,
        mut claim: Claim,
        options: ClaimOptions,
        deadline: Instant,
    ) -> Result<CommandOutput, ClaimError> {
        let name = self.encrypt_claim(&mut claim)?;
        Ok(self.decrypt(&name, client.claim(claim, options, deadline).await?)?)
    }

    pub(in crate::store) async fn replay_local(
        &self,
        client: &Client,
        claim: &Claim,
    ) -> Option<CommandOutput> {
        let claim = self.with_stored_name(claim)?;
        self.decrypt(&claim.name, client.replay_local(&claim).await?).ok()
    }

    fn with_stored_name<'a>(&self, claim: &'a Claim) -> Option<Cow<'a, Claim>> {
        let mut claim = Cow::Borrowed(claim);
        if self.hides_keys() {
            claim.to_mut().name = self.stored_name(&claim.name).ok()?;
        }
        Some(claim)
    }

    pub(in crate::store) async fn read(
        &self,
        client: &Client,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<RecordLookup, SubmitError> {
        let name = self.listed_name(client, name, deadline).await?;
        let mut found = client.read(&name, deadline).await?;
        if let Some(record) = &mut found.record {
            self.decrypt_record(&name, record)?;
        }
        Ok(found)
    }

    pub(in crate::store) async fn listed_name(
        &self,
        client: &Client,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<RecordName, SubmitError> {
        match self.former {
            Some(_) => Box::pin(self.holder_of(client, name, deadline)).await?.stored_name(name),
            None => self.stored_name(name),
        }
    }

    pub(in crate::store) fn possible_names(&self, name: &RecordName) -> Vec<RecordName> {
        let former = self.former.iter().flat_map(|former| &former.keys).map(|(key, _)| *key);
        let keys = former.chain([self.policy.digest_key]);
        keys.filter_map(|key| self.with_digest_key(key).stored_name(name).ok()).collect()
    }

    fn with_digest_key(&self, digest_key: Option<KeyId>) -> Self {
        let mut pinned = self.pinned();
        pinned.policy.digest_key = digest_key;
        pinned
    }

    /// These keys under the digest key that the record of `name` is stored with.
    async fn holder_of(
        &self,
        client: &Client,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<Self, SubmitError> {
        let Some(former) = &self.former else { return Ok(self.clone()) };
        for &(digest_key, boundary) in &former.keys {
            let holder = self.with_digest_key(digest_key);
            let stored = holder.stored_name(name)?;
            let status = |fresh| client.name_status(&stored, former.naming, fresh, deadline);
            if status(false).await?.generation_before(boundary).is_some()
                && status(true).await?.generation_before(boundary).is_some()
            {
                return Ok(holder);
            }
        }
        Ok(self.pinned())
    }

    pub(in crate::store) fn seen(
        &self,
        client: &Client,
        name: &RecordName,
    ) -> Result<ShardPosition, SubmitError> {
        if self.hides_keys() { client.seen(&self.stored_name(name)?) } else { client.seen(name) }
    }
}
