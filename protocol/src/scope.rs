//! Record names: a key together with its tenant and the rest of its scope.
//!
//! Names are stored in full, with length-prefixed parts, so distinct names never collide. A name's
//! hash is used only for placement, never for identity.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::fingerprint::Fingerprint;
use crate::key::{IdempotencyKey, NaturalKey, natural};

/// The maximum length of a name in bytes, enough for the longest operation path, key and scope.
///
/// Real names are far shorter. The state machine enforces the limit, so no command from any source
/// can produce a record that the store cannot hold.
pub const NAME_BYTES_MAX: usize = 16 * 1024;

/// The namespace in which a key is unique.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Scope {
    /// The tenant, from verified credentials only.
    pub tenant: String,
    /// The name of the shard set that stores the key. A home's first set has the home's name, and
    /// the first set of tenants without a home has none.
    pub home: Option<String>,
    /// The values of the `scope_by` fields, in configured order.
    pub sub_account: Vec<String>,
    /// The credential's configured name, if keys are isolated by credential.
    pub credential: Option<String>,
    /// The operation's name, if it is part of the scope.
    pub operation: Option<String>,
}

/// The encoded name of a record. Clones share its bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordName(#[serde(serialize_with = "write", deserialize_with = "read")] Arc<[u8]>);

fn write<S: Serializer>(bytes: &[u8], output: S) -> Result<S::Ok, S::Error> {
    output.serialize_bytes(bytes)
}

fn read<'de, D: Deserializer<'de>>(input: D) -> Result<Arc<[u8]>, D::Error> {
    serde_bytes::deserialize::<Cow<'de, [u8]>, D>(input).map(Arc::from)
}

/// Flag in the first byte of a shadow-mode name.
const OBSERVED: u8 = 0x80;

/// Key space for requests without a key, which are identified by fingerprint.
const KEYLESS_SPACE: u8 = 3;

/// Key space for client-supplied keys.
const HEADER_KEY_SPACE: u8 = 1;

/// Key space for natural keys, so they never collide with client-supplied keys.
const NATURAL_KEY_SPACE: u8 = 2;

/// Key space for keyed digests of names from the other spaces.
const DIGEST_SPACE: u8 = 4;

/// Flag in the first byte indicating that a home follows the tenant.
const AT_HOME: u8 = 0x40;

impl RecordName {
    /// The name of `key` in `scope`.
    pub fn new(scope: &Scope, key: &IdempotencyKey) -> Self {
        let mut bytes = within(HEADER_KEY_SPACE, scope);
        put(&mut bytes, key.as_str().as_bytes());
        Self(bytes.into())
    }

    /// The name of a natural key in `scope`.
    pub fn natural(scope: &Scope, key: &NaturalKey) -> Self {
        let mut bytes = within(NATURAL_KEY_SPACE, scope);
        put_list(&mut bytes, key.values());
        Self(bytes.into())
    }

    /// Returns the name shared by identical keyless requests with the same credential and
    /// operation.
    pub fn keyless(
        scope: &Scope,
        credential: &str,
        operation: &str,
        fingerprint: &Fingerprint,
    ) -> Self {
        let scope = Scope {
            credential: Some(credential.to_owned()),
            operation: Some(operation.to_owned()),
            ..scope.clone()
        };
        let mut bytes = within(KEYLESS_SPACE, &scope);
        put(&mut bytes, &fingerprint.digest);
        Self(bytes.into())
    }

    /// Returns the shadow-mode variant of this name, which never collides with a protected request.
    /// It cannot be decoded into parts and belongs to the reserved empty tenant.
    #[must_use]
    pub fn observed(mut self) -> Self {
        Arc::make_mut(&mut self.0).iter_mut().take(1).for_each(|space| *space |= OBSERVED);
        self
    }

    /// Decodes the scope and key, formatting a natural key like [`NaturalKey::text`]. Returns
    /// `None` for keyless, shadow-mode and malformed names.
    pub fn parts(&self) -> Option<(Scope, String)> {
        Some((self.scope()?, self.key()?.into_owned()))
    }

    /// The second of [`Self::parts`].
    pub fn key(&self) -> Option<Cow<'_, str>> {
        let (space, mut rest) = self.after_scope()?;
        let key = match space & !AT_HOME {
            HEADER_KEY_SPACE => borrow_text(&mut rest)?.into(),
            NATURAL_KEY_SPACE => natural::list(&take_list(&mut rest)?).into(),
            DIGEST_SPACE => format!("digest:{}", hex::encode(rest.split_off(..32)?)).into(),
            _ => return None,
        };
        rest.is_empty().then_some(key)
    }

    /// Whether the name was made by [`Self::new`].
    pub fn has_client_key(&self) -> bool {
        self.0.first().is_some_and(|space| space & !AT_HOME == HEADER_KEY_SPACE)
    }

    /// Decodes the scope of a name of any kind, or returns `None` if it is malformed.
    pub fn scope(&self) -> Option<Scope> {
        self.split().map(|(_, scope, _)| scope)
    }

    /// Replaces the key with `digest` of the whole name. The scope stays readable. A name that has
    /// a digest already, or is malformed, is unchanged.
    #[must_use]
    pub fn with_key_digest(&self, digest: impl FnOnce(&[u8]) -> [u8; 32]) -> Self {
        const FLAGS: u8 = OBSERVED | AT_HOME;
        match self.after_scope() {
            Some((space, key)) if space & !FLAGS != DIGEST_SPACE => {
                let scope = &self.0[1..self.0.len() - key.len()];
                Self([&[space & FLAGS | DIGEST_SPACE], scope, &digest(&self.0)].concat().into())
            }
            _ => self.clone(),
        }
    }

    /// The same name with another home. A malformed name is unchanged. The name must not have a
    /// [digest](Self::with_key_digest) yet, because that covers the home.
    #[must_use]
    pub fn with_home(&self, home: Option<&str>) -> Self {
        if self.home() == home {
            return self.clone();
        }
        let Some((space, scope, key)) = self.split() else { return self.clone() };
        let mut bytes = within(space & !AT_HOME, &Scope { home: home.map(str::to_owned), ..scope });
        bytes.extend_from_slice(key);
        Self(bytes.into())
    }

    /// The first byte, the scope and the encoded key.
    fn split(&self) -> Option<(u8, Scope, &[u8])> {
        self.split_with(str::to_owned)
    }

    /// The first byte and the encoded key.
    fn after_scope(&self) -> Option<(u8, &[u8])> {
        // An empty string allocates nothing.
        self.split_with(|_| String::new()).map(|(space, _, key)| (space, key))
    }

    fn split_with(&self, copy: fn(&str) -> String) -> Option<(u8, Scope, &[u8])> {
        let (space, mut rest) = self.0.split_first()?;
        let take = |rest: &mut &[u8]| borrow_text(rest).map(copy);
        let take_option = |rest: &mut &[u8]| match rest.split_off_first()? {
            0 => Some(None),
            1 => take(rest).map(Some),
            _ => None,
        };
        let tenant = take(&mut rest)?;
        let home = match space & AT_HOME {
            0 => None,
            _ => Some(take(&mut rest)?),
        };
        let sub_account = take_list(&mut rest)?;
        let credential = take_option(&mut rest)?;
        let operation = take_option(&mut rest)?;
        Some((*space, Scope { tenant, home, sub_account, credential, operation }, rest))
    }

    /// Returns the tenant, which has the same offset in every name, or `None` if the name is
    /// malformed.
    pub fn tenant(&self) -> Option<&str> {
        let (space, mut rest) = self.0.split_first()?;
        if space & OBSERVED != 0 {
            return Some("");
        }
        borrow_text(&mut rest)
    }

    /// Returns the tenant's home, including for shadow-mode names. Returns `None` if there is no
    /// home or the name is malformed.
    pub fn home(&self) -> Option<&str> {
        let (space, mut rest) = self.0.split_first()?;
        if space & AT_HOME == 0 {
            return None;
        }
        borrow_text(&mut rest)?;
        borrow_text(&mut rest)
    }

    /// Returns 16 hex digits that identify the record in logs without containing its key.
    pub fn log_id(&self) -> String {
        let hash = digest(&SHA256, &[b"oncegate log id 1\0", self.as_bytes()].concat());
        let prefix = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        format!("{:016x}", u64::from_be_bytes(*prefix))
    }

    /// Wraps bytes from [`RecordName::as_bytes`], as held by the record store.
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    /// Whether the name is too long to store.
    pub fn is_too_long(&self) -> bool {
        self.0.len() > NAME_BYTES_MAX
    }

    /// Returns the name's unique encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Redacts the name to keep keys and tenants out of logs.
impl fmt::Debug for RecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecordName({} bytes)", self.0.len())
    }
}

/// Encodes the prefix shared by all names in `scope`.
fn within(space: u8, scope: &Scope) -> Vec<u8> {
    // Fits most names, with their key.
    let mut bytes = Vec::with_capacity(128);
    bytes.push(if scope.home.is_some() { space | AT_HOME } else { space });
    put(&mut bytes, scope.tenant.as_bytes());
    if let Some(home) = &scope.home {
        put(&mut bytes, home.as_bytes());
    }
    put_list(&mut bytes, &scope.sub_account);
    for part in [&scope.credential, &scope.operation] {
        match part {
            None => bytes.push(0),
            Some(part) => {
                bytes.push(1);
                put(&mut bytes, part.as_bytes());
            }
        }
    }
    bytes
}

fn put_list(bytes: &mut Vec<u8>, parts: &[String]) {
    bytes.extend_from_slice(&(parts.len() as u32).to_be_bytes());
    for part in parts {
        put(bytes, part.as_bytes());
    }
}

fn put(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.extend_from_slice(&(part.len() as u32).to_be_bytes());
    bytes.extend_from_slice(part);
}

fn take_number(rest: &mut &[u8]) -> Option<u32> {
    let (number, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u32::from_be_bytes(*number))
}

fn borrow_text<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    let (text, after) = rest.split_at_checked(length)?;
    *rest = after;
    std::str::from_utf8(text).ok()
}

fn take_text(rest: &mut &[u8]) -> Option<String> {
    borrow_text(rest).map(str::to_owned)
}

fn take_list(rest: &mut &[u8]) -> Option<Vec<String>> {
    let count = take_number(rest)?;
    let mut parts = Vec::new();
    for _ in 0..count {
        parts.push(take_text(rest)?);
    }
    Some(parts)
}

#[cfg(test)]
mod tests;
