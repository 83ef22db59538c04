//! The values by which a record can be found, and their digests in the search index.

use std::borrow::Cow;

use ring::digest::{Context, SHA256};

use super::{Details, ID_BYTES_MAX, VALUE_BYTES_MAX, truncated};

/// What a value is to its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Reference,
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
        let references = self.references.values().map(|value| (Kind::Reference, (*value).into()));
        references.chain(single.into_iter().filter_map(|(kind, value)| Some((kind, value?))))
    }

    /// The search terms of a claim.
    pub(crate) fn terms(&self) -> Vec<u64> {
        let indexed = self.searchable().filter(|(kind, _)| *kind != Kind::DerivedKey);
        indexed.map(|(_, value)| term(&value)).collect()
    }
}

impl Kind {
    /// `value` as a record would store it.
    pub(crate) fn stored(self, value: &str) -> Cow<'_, str> {
        match self {
            Self::Reference => truncated(value, VALUE_BYTES_MAX),
            Self::RequestId => truncated(value, ID_BYTES_MAX),
            Self::TraceId => value.to_ascii_lowercase().into(),
            Self::Key | Self::DerivedKey => value.into(),
        }
    }
}

/// The search term of a stored value. Encryption replaces it with a keyed one. Terms may collide,
/// so a record that has one must still be compared.
pub(crate) fn term(value: &str) -> u64 {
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
