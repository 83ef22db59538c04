//! Binds a fingerprint to its caller, where several callers share a record's name.
//!
//! A bound fingerprint starts with a *tag* of the caller. After a mismatch, the tag shows whether
//! the request or the caller differs. In the second case the client may be retrying with a new
//! session, and must not be told that its request has not run. Tags are stored, so they are frozen.

use protocol::RequestDigest;
use ring::digest::{Context, SHA256};

use crate::config::policy::reserved::ANONYMOUS_CREDENTIAL;

/// The length of a credential's tag.
const TAG_BYTES: u8 = 8;

/// The length of a tag that also covers the pieces of a split cookie.
const PIECES_TAG_BYTES: u8 = 12;

/// Stands for the credential in the tag of every caller whom only pieces tell from others.
const SPLIT_COOKIE: &str = "split cookie";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Binding {
    /// Starts with the tag.
    caller: [u8; 32],
    tag_bytes: u8,
}

impl Binding {
    pub(crate) fn to_credential(credential: &str) -> Self {
        Self { caller: sha256(&[credential.as_bytes()]), tag_bytes: TAG_BYTES }
    }

    /// Binds to a credential and to the digest of its cookie's pieces. `is_bound` is whether that
    /// credential has a binding without them.
    pub(crate) fn to_pieces(credential: &str, pieces: &[u8; 32], is_bound: bool) -> Self {
        let mut caller = sha256(&[pieces, credential.as_bytes()]);

        // The same credential without the pieces must see another caller, also in a process that
        // knows of no pieces. A request without a binding sees one only in an anonymous tag.
        let stand_in = if is_bound { SPLIT_COOKIE } else { ANONYMOUS_CREDENTIAL };
        caller[..TAG_BYTES.into()].copy_from_slice(Self::to_credential(stand_in).tag());
        Self { caller, tag_bytes: PIECES_TAG_BYTES }
    }

    /// Turns the digest of a request into that of this caller's request.
    pub(super) fn apply(&self, digest: &mut [u8; 32]) {
        *digest = sha256(&[&self.caller, digest]);
        digest[..self.tag_bytes.into()].copy_from_slice(self.tag());
    }

    /// Whether a stored request has this binding.
    pub(crate) fn is_of(&self, stored: &RequestDigest) -> bool {
        stored.fingerprint.digest.starts_with(self.tag())
    }

    /// How many leading bytes of a bound fingerprint stand for the caller.
    pub(crate) fn tag_bytes(self) -> u8 {
        self.tag_bytes
    }

    fn tag(&self) -> &[u8] {
        &self.caller[..self.tag_bytes.into()]
    }
}

/// Whether a stored request came from a guest, or from a caller whose record name others may have.
pub(crate) fn is_from_anyone(stored: &RequestDigest) -> bool {
    [ANONYMOUS_CREDENTIAL, SPLIT_COOKIE].iter().any(|it| Binding::to_credential(it).is_of(stored))
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut digest = Context::new(&SHA256);
    parts.iter().for_each(|part| digest.update(part));
    *digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guests_and_callers_with_compared_pieces_may_be_anyone() {
        for (binding, expected) in [
            (Binding::to_credential("passthrough:1"), false),
            (Binding::to_credential("anonymous"), true),
            (Binding::to_pieces("anonymous", &[7; 32], true), true),
            (Binding::to_pieces("passthrough:1", &[7; 32], false), true),
        ] {
            let mut stored = RequestDigest::from(protocol::Fingerprint::UNKNOWN);
            binding.apply(&mut stored.fingerprint.digest);
            assert_eq!(is_from_anyone(&stored), expected, "{binding:?}");
        }
    }

    #[test]
    fn bound_digests_are_pinned() {
        for (binding, expected) in [
            (
                Binding::to_credential("anonymous"),
                "2f183a4e64493af393b8f6a0568f848ef14bb0175bb0e179b55b9355634c0b02",
            ),
            (
                Binding::to_pieces("anonymous", &[7; 32], true),
                "af62e32227ee6dee361c9ca346a6b15c04a72c95e1ca237658761956e00d4541",
            ),
            (
                Binding::to_pieces("passthrough:1", &[7; 32], false),
                "2f183a4e64493af3013c17cc8c7a8e6b13db896386779234290dbba79a079817",
            ),
        ] {
            let mut digest = [1; 32];
            binding.apply(&mut digest);
            assert_eq!(digest.map(|byte| format!("{byte:02x}")).concat(), expected);
        }
    }
}
