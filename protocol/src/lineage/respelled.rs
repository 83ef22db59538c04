//! Finds the released request that a claim repeats with other escapes in its query.
//!
//! The shard rejects such a claim as it does on a key in use, and the sender adopts the stored
//! fingerprint. A request therefore has one fingerprint in all its generations and in its journal,
//! and every other rule compares fingerprints exactly.
//!
//! # Rules
//!
//! - Only a claim with a [normalized digest](RequestDigest::normalized) is matched in this way.
//!   *Prevents:* replicas of two releases decide one entry differently.
//! - An exact match wins. *Prevents:* two spellings that an earlier release took for two requests
//!   exchange their keys.
//! - The sender compares a request from before feature version 16, whose second digest is in its
//!   details. *Prevents:* a request that was lost before the upgrade gets another key after it.

use super::{Identity, Lineage};
use crate::RequestDigest;
use crate::command::Claim;
use crate::record::Generation;

impl Generation {
    /// The digest that the sender of `claim` must adopt or rule out before it gets this released
    /// key, if there is one.
    pub(crate) fn respelled_by(&self, claim: &Claim) -> Option<RequestDigest> {
        let own = &claim.print;
        own.normalized()?;

        let released = self.lineage.iter().flat_map(|lineage| &lineage.released);
        let identities = released.filter(|identity| identity.operation == claim.operation);
        if identities.clone().any(|identity| identity.digest.fingerprint == own.fingerprint) {
            return None;
        }

        // The latest one's key is the one that a provider is most likely to remember.
        let mut identities = identities.rev();
        if let Some(same) = identities.clone().find(|identity| own.respells(&identity.digest)) {
            return Some(same.digest.clone());
        }
        if let Some(question) = identities.find_map(|identity| self.question(identity, own)) {
            return Some(question);
        }

        // A request without an identity may still keep a journal, or be free in a quarantine.
        let is_latest_request = self.operation == claim.operation && own.respells(&self.print);
        (is_latest_request && own.fingerprint != self.print.fingerprint).then(|| self.print.clone())
    }

    /// Asks the sender of `own` whether it repeats `identity`, if only details can show that.
    fn question(&self, identity: &Identity, own: &RequestDigest) -> Option<RequestDigest> {
        if identity.digest.normalized().is_some() || own.rules_out(&identity.digest) {
            return None;
        }

        let is_latest = identity.is_of(&self.print, self.operation.as_deref());
        let latest = self.print.details().filter(|_| is_latest);
        let details = self.lineage.as_ref()?.first_details_of(identity).or(latest)?;
        Some(identity.digest.as_question(details))
    }
}

impl Lineage {
    /// Those of a later attempt may describe another spelling than the fingerprint covers.
    fn first_details_of(&self, identity: &Identity) -> Option<&[u8]> {
        let first = self.attempts.iter().find(|it| Some(it.key_fence) == identity.key_fence)?;
        Some(&first.details[..]).filter(|details| !details.is_empty())
    }
}
