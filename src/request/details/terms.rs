//! The values by which a record can be found, and their digests in the search index.

use std::borrow::Cow;

use ring::digest::{Context, SHA256};

use super::{Details, ID_BYTES_MAX, VALUE_BYTES_MAX, truncated};

/// What a value is to its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Reference,
    /// A route's parameter beside listed references. It may name a shop, and `records release
    /// --reference 17` must not release every payment of shop 17.
    Parameter,
    Key,
    /// A key that depends on the generation. It is unknown when a claim is made, so not indexed.
    DerivedKey,
    RequestId,
    TraceId,
}

impl Details<'_> {
    /// Every value that a search can match.
    pub(crate) fn searchable(&self) -> impl Iterator<Item = (Kind, Cow<'_, str>)> {
        let upstream =
            if self.is_key_derived && !self.is_key_scoped { Kind::DerivedKey } else { Kind::Key };
        let single = [
            (Kind::Key, self.key.as_deref().map(Cow::from)),
            (upstream, self.upstream_key.as_deref().map(Cow::from)),
            (Kind::RequestId, self.request_id.as_deref().map(Cow::from)),
            (Kind::TraceId, self.trace.map(|trace| trace.trace_id_hex().into())),
        ];
        let is_parameter = |name: &str| name.starts_with("path:");
        let has_listed = !self.references.keys().all(|name| is_parameter(name));
        let references = self.references.iter().map(move |(name, value)| {
            let kind =
                if has_listed && is_parameter(name) { Kind::Parameter } else { Kind::Reference };
            (kind, value.trim().into())
        });
        references.chain(single.into_iter().filter_map(|(kind, value)| Some((kind, value?))))
    }

    /// The search terms of a claim.
    pub(crate) fn terms(&self) -> Vec<u64> {
        let indexed = self.searchable().filter(|(kind, _)| *kind != Kind::DerivedKey);
        // The upstream's key follows the client's, and usually equals it.
        let mut values = Vec::from_iter(indexed.map(|(_, value)| value));
        values.dedup();
        values.iter().map(|value| term(value)).collect()
    }
}

impl Kind {
    /// `value` as a search compares it. Nobody can see that an order number ends in a space.
    pub(crate) fn stored(self, value: &str) -> Cow<'_, str> {
        match self {
            Self::Reference | Self::Parameter => {
                truncated(value, VALUE_BYTES_MAX).trim().to_owned().into()
            }
            Self::RequestId => truncated(value, ID_BYTES_MAX),
            Self::TraceId => value.to_ascii_lowercase().into(),
            Self::Key | Self::DerivedKey => value.into(),
        }
    }

    /// The terms under which the index may have `value`. Records of feature version 17 have their
    /// references there with any spaces around them.
    pub(crate) fn terms(self, value: &str) -> impl Iterator<Item = u64> + use<> {
        let compared = term(&self.stored(value));
        let exact = (self == Self::Reference).then(|| term(&truncated(value, VALUE_BYTES_MAX)));
        exact.filter(|exact| *exact != compared).into_iter().chain([compared])
    }
}

/// The search term of a stored value. Encryption replaces it with a keyed one. Terms may collide,
/// so a record that has one must still be compared.
fn term(value: &str) -> u64 {
    let mut digest = Context::new(&SHA256);
    digest.update(b"oncegate search term 1\0");
    digest.update(value.as_bytes());
    u64::from_be_bytes(*digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn terms_have_a_fixed_format() {
        assert_eq!(super::term("4711"), 0x7998_70ae_22d9_809f);
    }
}
