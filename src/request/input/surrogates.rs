//! Compares bodies whose JSON has half of a surrogate pair.
//!
//! Their fingerprint covers their bytes, including those that change with each attempt, such as the
//! ID of a JSON-RPC call. Fingerprints are stored and cannot change, so the second digest that a
//! record keeps for [escapes] also covers the body with its surrogates named.

use protocol::RequestDigest;

use super::escapes;
use super::{ClaimContent, ClaimInput, HttpRequest, normalized_fingerprint};
use crate::net::body::decompress::Content;
use crate::net::surrogates;
use crate::protocols::Protocol;

impl ClaimContent {
    /// Returns `None` unless the content has an unpaired surrogate.
    pub(super) fn with_named_surrogates(&self, protocol: Protocol) -> Option<Self> {
        match self {
            Self::Request(request) => {
                let body = protocol.with_named_surrogates(&request.fields())?.into();
                let content = Content { body, encoding: request.content.encoding.clone() };
                Some(Self::Request(
                    HttpRequest { content, parsed: None, ..*request.clone() }.into(),
                ))
            }
            Self::Payload(json) => Some(Self::Payload(surrogates::named(json)?.into())),
            Self::Opaque(_) => None,
        }
    }

    /// Whether the query alone may have given a record of feature version 17 its second digest.
    fn has_escaped_query(&self) -> bool {
        let Self::Request(request) = self else { return false };
        let usual = escapes::normalized(request.compared_target());
        let usual = usual.as_deref().unwrap_or(request.compared_target());
        usual.split_once('?').is_some_and(|(_, query)| query.contains(['%', '+']))
    }
}

impl ClaimInput {
    pub(super) fn has_unpaired_surrogate(&self) -> bool {
        self.content.with_named_surrogates(self.protocol).is_some()
    }

    /// Whether the request has one, and `stored` may lack the digest with named surrogates.
    pub(super) fn has_incomparable_surrogate(&self, stored: &RequestDigest) -> bool {
        let is_compared = normalized_fingerprint(stored) != stored.fingerprint
            && !self.content.has_escaped_query();
        !is_compared && self.has_unpaired_surrogate()
    }
}
