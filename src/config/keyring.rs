//! The encryption key file: one 256-bit key per line. The first encrypts, and all decrypt.

mod credential;
mod variable;

use std::fmt;
use std::path::Path;

use aes_gcm_siv::{Aes256GcmSiv, KeyInit};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::hmac::{self, HMAC_SHA256};

pub(crate) use self::credential::{CredentialKey, LastCredentialKey};
pub(crate) use self::variable::SecretList;
use crate::net::text_file;

const FILE_BYTES_MAX: usize = 64 << 10;

/// In place of a secret's file name, this precedes the name of an environment variable.
pub(crate) const FROM_VARIABLE: &str = "env:";

/// Names a key without revealing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(pub(crate) [u8; 8]);

/// The subkeys derived from one line of the file.
pub(crate) struct Key {
    pub(crate) id: KeyId,
    pub(crate) cipher: Aes256GcmSiv,
    digests: hmac::Key,
}

/// At least one key.
pub(crate) struct Keyring {
    keys: Vec<Key>,
    /// What these keys have decrypted. It is dropped with them.
    pub(crate) credential_key: LastCredentialKey,
}

impl KeyId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        from_hex(text).map(Self)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl Key {
    /// The labels are part of the stored format.
    fn derive(secret: [u8; 32]) -> Self {
        let secret = hmac::Key::new(HMAC_SHA256, &secret);
        Self {
            id: KeyId(mac(&secret, b"oncegate key id 1")),
            cipher: Aes256GcmSiv::new(&mac::<32>(&secret, b"oncegate records 1").into()),
            digests: hmac::Key::new(HMAC_SHA256, &mac::<32>(&secret, b"oncegate key digests 1")),
        }
    }

    /// The keyed digest of a record name.
    pub(crate) fn digest(&self, name: &[u8]) -> [u8; 32] {
        mac(&self.digests, name)
    }

    /// The keyed form of a search term. No record name is this short.
    pub(crate) fn term(&self, term: u64) -> u64 {
        u64::from_be_bytes(mac(&self.digests, &term.to_be_bytes()))
    }
}

impl Keyring {
    /// Reads a key file. Errors never quote its content.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        if let Some(list) = path.to_str().and_then(SecretList::read) {
            return Self::parse(&list?.key_lines());
        }
        Self::parse(&text_file::read(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?)
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        const FORMAT: &str = "a key is 64 hex digits, as from `openssl rand -hex 32`";
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split_once('#').map_or(line, |(key, _comment)| key).trim();
            if !line.is_empty() {
                keys.push(Key::derive(
                    decode(line).ok_or(format!("line {number} is invalid; {FORMAT}"))?,
                ));
            }
        }
        if keys.is_empty() {
            return Err(format!("the file has no key; {FORMAT}"));
        }
        Ok(Self { keys, credential_key: LastCredentialKey::default() })
    }

    /// The key that encrypts.
    pub(crate) fn primary(&self) -> &Key {
        &self.keys[0]
    }

    pub(crate) fn keys(&self) -> &[Key] {
        &self.keys
    }

    pub(crate) fn get(&self, id: KeyId) -> Option<&Key> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// The IDs in file order.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.keys.iter().map(|key| key.id.to_string()).collect()
    }
}

/// Parses a key in hex or Base64.
fn decode(text: &str) -> Option<[u8; 32]> {
    from_hex(text).or_else(|| BASE64.decode(text).ok()?.try_into().ok())
}

fn mac<const N: usize>(key: &hmac::Key, message: &[u8]) -> [u8; N] {
    *hmac::sign(key, message).as_ref().first_chunk().expect("at most 32 bytes are used")
}

/// Parses exactly `N` bytes of hexadecimal digits, in either case.
pub(crate) fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_key_are_the_same_key() {
        let (lower, upper) = ("ab".repeat(32), "AB".repeat(32));
        let text =
            format!("# keys\r\n{lower}\r\n\r\n {upper} # again\n{}", BASE64.encode([0xab; 32]));
        assert_eq!(Keyring::parse(&text).unwrap().ids(), ["2f8faa878e9b5f3d"; 3]);
    }

    #[test]
    fn an_invalid_line_is_named_but_not_quoted() {
        for line in ["ab".repeat(31), "ab".repeat(33), format!("{}+a", "ab".repeat(31))] {
            let error = Keyring::parse(&format!("{}\n{line}", "0".repeat(64))).err().unwrap();
            assert!(error.starts_with("line 2") && !error.contains("abab"), "{error}");
        }
        assert!(Keyring::parse("# nothing\n").is_err());
    }
}
