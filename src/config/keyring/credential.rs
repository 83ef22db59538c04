//! The cluster's key for digests of credentials, prepared once instead of for each request.

use std::sync::{Arc, PoisonError, RwLock};

use ring::hmac::{self, HMAC_SHA256};

/// Clones share the key.
#[derive(Clone)]
pub(crate) struct CredentialKey(Arc<hmac::Key>);

/// The key that was last read, with the stored form that it was read from.
#[derive(Default)]
pub(crate) struct LastCredentialKey(RwLock<Option<(Vec<u8>, CredentialKey)>>);

impl CredentialKey {
    pub(crate) fn new(value: &[u8; 32]) -> Self {
        Self(Arc::new(hmac::Key::new(HMAC_SHA256, value)))
    }

    /// For a caller that never uses the digests.
    pub(crate) fn unused() -> Self {
        Self::new(&[0; 32])
    }

    pub(crate) fn hmac(&self) -> &hmac::Key {
        &self.0
    }
}

impl LastCredentialKey {
    /// The key with this `stored` form. `open` is called only if that form has changed.
    pub(crate) fn get<E>(
        &self,
        stored: &[u8],
        open: impl FnOnce() -> Result<[u8; 32], E>,
    ) -> Result<CredentialKey, E> {
        if let Some((form, key)) = &*self.0.read().unwrap_or_else(PoisonError::into_inner)
            && form == stored
        {
            return Ok(key.clone());
        }
        let key = CredentialKey::new(&open()?);
        let last = Some((stored.to_vec(), key.clone()));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = last;
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_opened_again_only_for_another_stored_form() {
        let last = LastCredentialKey::default();
        let tag = |stored: &[u8], opened: Result<[u8; 32], ()>| {
            let key = last.get(stored, || opened)?;
            Ok::<_, ()>(hmac::sign(key.hmac(), b"").as_ref().to_vec())
        };
        let first = tag(b"first", Ok([1; 32])).unwrap();
        assert_eq!(tag(b"first", Err(())).unwrap(), first);
        assert_eq!(tag(b"resealed", Err(())), Err(()));
        assert_ne!(tag(b"restored", Ok([2; 32])).unwrap(), first);
    }
}
