//! Lets a request with another context run on a released key.
//!
//! A context rests on guesses from the names of headers. After a release there is no response to
//! withhold, so a wrong guess could only stop the payment. The sender of the rejected claim
//! therefore reads the record. If [nothing](Tie) of the released request would pass to a stranger,
//! it claims again as that request's [successor](RequestDigest::succeeding).
//!
//! # Rules
//!
//! - The successor's generation has its own context. *Prevents:* the released request's sender gets
//!   the successor's response.
//! - The claim names the fence that its sender has read. *Prevents:* it follows a later attempt,
//!   whose ties nobody has checked.

use crate::RequestDigest;
use crate::cause::Cause;
use crate::record::Generation;

/// What a released request would pass on to a request with its fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tie {
    /// Its derived key, if the API gets one. An operator can drop it.
    Key,
    /// Its journal, with the results of its steps.
    Journal,
    /// The proof that it did not run before a restore, which says nothing about another sender's.
    Restore,
}

impl Generation {
    /// The strongest tie of the released request with this digest and operation.
    pub fn tie(&self, digest: &RequestDigest, operation: Option<&str>) -> Option<Tie> {
        let mut released = self.lineage.as_ref()?.released.iter();
        let identity = released.find(|identity| identity.is_of(digest, operation))?;
        if self.cause() == Cause::Quarantined {
            Some(Tie::Restore)
        } else if identity.journal.is_some() {
            Some(Tie::Journal)
        } else {
            identity.key_fence.map(|_| Tie::Key)
        }
    }
}
