//! A request's *context*: who sends it, for which account, and whether it is only a dry run.
//!
//! Two requests with one key and one fingerprint may still be meant for different accounts. They
//! may as well be one request whose client has refreshed a credential. A context is therefore no
//! part of the fingerprint, which selects a derived key and a journal. It can only refuse a claim.
//!
//! # Rules
//!
//! - A claim whose context differs from that of the key's request is rejected. *Prevents:* it gets
//!   that request's response or takes it over, and never runs itself.
//! - So is a claim whose context differs from that of a released request with its fingerprint,
//!   unless it [succeeds](RequestDigest::succeeding) that request. *Prevents:* it continues that
//!   request's journal, or repeats it under a new derived key.
//! - An empty context matches every other. *Prevents:* the retries of workers, of imports and of
//!   requests from before feature version 18 are refused.
//!
//! The shard compares only bytes. The sender of a rejected claim knows their meaning, and claims
//! again with the stored context if the difference does not matter.

use std::sync::Arc;

use super::RequestDigest;
use crate::lease::Fence;

impl RequestDigest {
    /// The encoded context, which is empty if it is not known.
    pub fn context(&self) -> &[u8] {
        self.notes.as_ref().map_or(&[], |notes| &notes.context)
    }

    /// Sets [`Self::context`]. Unless that is empty, the digest needs feature version 18.
    pub fn set_context(&mut self, context: Vec<u8>) {
        if context != self.context() {
            Arc::make_mut(self.notes.get_or_insert_default()).context = context;
            self.notes.take_if(|notes| notes.is_default());
        }
    }

    /// The digest of a claim that may have the released key in spite of another context, while
    /// `fence` is the record's. Its sender must have checked the record's
    /// [ties](crate::lineage::Tie). Needs feature version 23.
    #[must_use]
    pub fn succeeding(mut self, fence: Fence) -> Self {
        Arc::make_mut(self.notes.get_or_insert_default()).predecessor = Some(fence);
        self
    }

    /// See [`Self::succeeding`].
    pub fn predecessor(&self) -> Option<Fence> {
        self.notes.as_ref()?.predecessor
    }

    /// Whether only its context tells this request from `other`.
    pub fn differs_only_in_context(&self, other: &Self) -> bool {
        let contexts = [self.context(), other.context()];
        self.fingerprint == other.fingerprint
            && contexts.iter().all(|context| !context.is_empty())
            && contexts[0] != contexts[1]
    }
}
