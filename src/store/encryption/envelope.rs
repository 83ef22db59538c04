//! The stored form of encrypted responses and request details.
//!
//! An envelope is `0x80`, the key ID, and AES-256-GCM-SIV ciphertext. The associated data is the
//! record name and the status, so an envelope cannot be moved to another record. Encryption is
//! deterministic, because shards recognise a retried command by comparing responses. That reveals
//! only whether two values of the same record are equal.
//!
//! An encrypted response has its envelope as the only header, and no body. A release that does not
//! know the format therefore answers `response-not-replayable` instead of serving ciphertext.
//! From feature version 12, a whole response is [packed], and the envelope holds that content.

use aes_gcm_siv::Nonce;
use aes_gcm_siv::aead::{Aead, Payload};
use cluster::{pack, unpack};
use protocol::packed::{self, Packed};
use protocol::record::State;
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use protocol::{Record, RecordName, RequestDigest};
use ring::digest::{SHA256, digest};
use thiserror::Error;

use crate::config::keyring::{Key, KeyId, Keyring};

/// Plaintext details start with a lower byte.
const FORMAT: u8 = 0x80;

/// Not a valid header name, so no upstream or worker can store it.
const HEADER: &str = ":encrypted";

/// Takes the place of the status in the associated data of request details.
const DETAILS: u16 = 0;

/// Likewise for a cluster constant, whose name takes the place of the record's.
const CONSTANT: u16 = 1;

/// Likewise for a stored request, so that nothing which reads other values can decrypt one.
pub(super) const REQUEST: u16 = 2;

/// Added to the status of a packed response, so that neither format can pass for the other.
const PACKED: u16 = 0x8000;

#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum DecryptError {
    #[error(
        "key {0} is missing; add it to the file in [encryption] key_file, or to ONCEGATE_SECRET \
         with the prefix \"decrypt:\""
    )]
    MissingKey(KeyId),
    #[error("the ciphertext was modified or belongs to another record")]
    Corrupt,
    #[error("the compressed response is damaged")]
    Malformed,
}

/// The packed form of `response`, if it has one, encrypted if there is a key.
pub(super) fn packed_response(
    key: Option<&Key>,
    name: &RecordName,
    response: &StoredResponse,
) -> Option<StoredResponse> {
    let mut content = pack(response)?;
    if let Some(key) = key {
        content = seal(key, name, response.status | PACKED, &content);
    }
    Some(packed::response(response, content))
}

/// The envelope of a packed response that is encrypted.
fn packed_envelope(response: &StoredResponse) -> Option<&[u8]> {
    Some(Packed::of(response)?.content).filter(|content| content.starts_with(&[FORMAT]))
}

pub(super) fn encrypt_response(key: &Key, name: &RecordName, response: &mut StoredResponse) {
    // Names and values in pairs; an odd last field is the body.
    let mut plain = Vec::with_capacity(response.bytes() + 8 * response.headers.len() + 4);
    for header in &response.headers {
        put_field(&mut plain, header.name.as_bytes());
        put_field(&mut plain, &header.value);
    }
    if let StoredBody::Whole(body) = &response.body {
        put_field(&mut plain, body);
        response.body = StoredBody::Omitted;
    }
    if !plain.is_empty() {
        let value = seal(key, name, response.status, &plain);
        response.headers = vec![StoredHeader { name: HEADER.to_owned(), value }];
    }
}

/// Restores a response from any stored form.
pub(super) fn decrypt_response(
    keys: Option<&Keyring>,
    name: &RecordName,
    response: &mut StoredResponse,
) -> Result<(), DecryptError> {
    if let Some(packed) = Packed::of(response) {
        let decrypt = |envelope| open(keys, name, response.status | PACKED, envelope);
        let plain = packed_envelope(response).map(decrypt).transpose()?;
        let packed = Packed { content: plain.as_deref().unwrap_or(packed.content), ..packed };
        *response = unpack(response.status, packed).ok_or(DecryptError::Malformed)?;
        return Ok(());
    }

    let Some(envelope) = response.headers.first().filter(|it| it.name == HEADER) else {
        return Ok(());
    };
    let plain = open(keys, name, response.status, &envelope.value)?;
    let mut rest = plain.as_slice();
    let take = |rest: &mut &[u8]| take_field(rest).ok_or(DecryptError::Corrupt);
    response.headers.clear();
    while !rest.is_empty() {
        let field = take(&mut rest)?;
        if rest.is_empty() {
            response.body = StoredBody::Whole(field.into());
        } else {
            let name = String::from_utf8(field).map_err(|_| DecryptError::Corrupt)?;
            response.headers.push(StoredHeader { name, value: take(&mut rest)? });
        }
    }
    Ok(())
}

pub(super) fn encrypt_details(key: &Key, name: &RecordName, request: &mut RequestDigest) {
    let Some(plain) = request.details() else { return };
    if request.set_details(seal(key, name, DETAILS, plain)).is_err() {
        // Never fall back to plaintext. Clearing cannot fail.
        let _ = request.set_details(Vec::new());
    }
}

/// Leaves plaintext details unchanged.
pub(super) fn decrypt_details(
    keys: Option<&Keyring>,
    name: &RecordName,
    request: &mut RequestDigest,
) -> Result<(), DecryptError> {
    let Some(envelope @ [FORMAT, ..]) = request.details() else { return Ok(()) };
    request.set_details(open(keys, name, DETAILS, envelope)?).map_err(|_| DecryptError::Corrupt)
}

/// Encrypts a value for a record's lineage, which stores it as it does request details.
pub(super) fn encrypt_value(key: &Key, name: &RecordName, value: &mut Vec<u8>) {
    if !value.is_empty() {
        *value = seal(key, name, DETAILS, value);
    }
}

/// Leaves a plaintext value unchanged.
pub(super) fn decrypt_value(
    keys: Option<&Keyring>,
    name: &RecordName,
    value: &mut Vec<u8>,
) -> Result<(), DecryptError> {
    if value.starts_with(&[FORMAT]) {
        *value = open(keys, name, DETAILS, value)?;
    }
    Ok(())
}

/// Decrypts every envelope of a stored record, and returns for each the ID of its key or the error.
pub(super) fn verify_record(
    keys: Option<&Keyring>,
    name: &RecordName,
    record: &Record,
) -> Vec<Result<KeyId, DecryptError>> {
    let Record::Live(generation) = record else { return Vec::new() };
    let mut steps = generation.journal.as_ref().map(|it| it.steps.clone()).unwrap_or_default();
    let earlier = generation.lineage.iter().flat_map(|it| it.opaque_values());
    let earlier = earlier.chain(steps.opaque_values_mut().map(|it| &it[..]));
    let details = earlier.chain(generation.print.details()).filter(|it| it.starts_with(&[FORMAT]));
    let mut envelopes = Vec::from_iter(details.map(|envelope| (DETAILS, envelope)));
    let request = generation.stored.as_ref().filter(|it| !it.sealed.0.is_empty());
    envelopes.extend(request.map(|it| (REQUEST, &it.sealed.0[..])));
    if let State::Done { revisions, .. } = &generation.state {
        for response in revisions.iter().map(|it| &it.response) {
            let header = response.headers.first().filter(|it| it.name == HEADER);
            envelopes.extend(header.map(|it| (response.status, &it.value[..])));
            envelopes
                .extend(packed_envelope(response).map(|sealed| (response.status | PACKED, sealed)));
        }
    }
    let verify = |(status, envelope)| {
        open(keys, name, status, envelope)?;
        Ok(split(envelope)?.0)
    };
    envelopes.into_iter().map(verify).collect()
}

pub(super) fn seal_constant(key: &Key, name: &str, value: &[u8; 32]) -> Vec<u8> {
    seal(key, &RecordName::from_bytes(name.into()), CONSTANT, value)
}

/// Returns the ID of the key that sealed a constant, and its value.
pub(super) fn open_constant(
    keys: Option<&Keyring>,
    name: &str,
    envelope: &[u8],
) -> Result<(KeyId, [u8; 32]), DecryptError> {
    let value = open(keys, &RecordName::from_bytes(name.into()), CONSTANT, envelope)?;
    Ok((split(envelope)?.0, value.try_into().map_err(|_| DecryptError::Corrupt)?))
}

pub(super) fn seal(key: &Key, name: &RecordName, status: u16, plain: &[u8]) -> Vec<u8> {
    let (nonce, aad) = binding(name, status);
    let sealed = key.cipher.encrypt(&nonce, Payload { msg: plain, aad: &aad });
    [&[FORMAT][..], &key.id.0, &sealed.expect("values are far below 64 GiB")].concat()
}

pub(super) fn open(
    keys: Option<&Keyring>,
    name: &RecordName,
    status: u16,
    envelope: &[u8],
) -> Result<Vec<u8>, DecryptError> {
    let (id, msg) = split(envelope)?;
    let key = keys.and_then(|keys| keys.get(id)).ok_or(DecryptError::MissingKey(id))?;
    let (nonce, aad) = binding(name, status);
    key.cipher.decrypt(&nonce, Payload { msg, aad: &aad }).map_err(|_| DecryptError::Corrupt)
}

/// The key ID and the ciphertext.
fn split(envelope: &[u8]) -> Result<(KeyId, &[u8]), DecryptError> {
    let parts = envelope.strip_prefix(&[FORMAT]).and_then(<[u8]>::split_first_chunk);
    parts.map(|(id, ciphertext)| (KeyId(*id), ciphertext)).ok_or(DecryptError::Corrupt)
}

/// The nonce and associated data. A nonce per record keeps within the cipher's usage limits.
fn binding(name: &RecordName, status: u16) -> (Nonce, Vec<u8>) {
    let aad = [&status.to_be_bytes(), name.as_bytes()].concat();
    let hash = digest(&SHA256, &aad);
    (Nonce::from_fn(|at| hash.as_ref()[at]), aad)
}

/// Appends a field with its length.
pub(crate) fn put_field(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.extend_from_slice(&(field.len() as u32).to_be_bytes());
    bytes.extend_from_slice(field);
}

/// Reverses [`put_field`].
pub(crate) fn take_field(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let (length, after) = rest.split_first_chunk()?;
    *rest = after;
    rest.split_off(..u32::from_be_bytes(*length) as usize).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use protocol::response::BodySummary;

    use super::*;

    fn keys(byte: &str) -> Keyring {
        Keyring::parse(&byte.repeat(32)).unwrap()
    }

    fn name(text: &str) -> RecordName {
        RecordName::from_bytes(text.into())
    }

    fn response(body: StoredBody) -> StoredResponse {
        let headers = vec![StoredHeader { name: "etag".into(), value: Vec::new() }];
        StoredResponse { status: 201, headers, body }
    }

    fn encrypted(mut response: StoredResponse) -> StoredResponse {
        encrypt_response(keys("ab").primary(), &name("one"), &mut response);
        response
    }

    /// The expected value comes from OpenSSL's implementation.
    #[test]
    fn the_envelope_format_is_stable() {
        let stored = encrypted(response(StoredBody::Whole("paid".into())));
        let expected = "gC+PqoeOm189dPW4Zh1EwNfHfKv+saMcrkpDqK7H0TJb5z7sylDWBbyz8SWp";
        assert_eq!(BASE64.encode(&stored.headers[0].value), expected);
        assert_eq!((stored.status, stored.body), (201, StoredBody::Omitted));
    }

    #[test]
    fn every_kind_of_body_survives_and_a_summary_can_be_added_later() {
        let measured = StoredBody::Measured(BodySummary { bytes: 9, sha256: [1; 32] });
        let [empty, binary] = [vec![], vec![0, 255]].map(|body| StoredBody::Whole(body.into()));
        let stored = [StoredBody::Omitted, measured, empty, binary].map(|body| {
            let stored = encrypted(response(body.clone()));
            let mut read = stored.clone();
            decrypt_response(Some(&keys("ab")), &name("one"), &mut read).unwrap();
            assert_eq!(read, response(body));
            stored
        });
        assert_eq!(
            stored.each_ref().map(|it| it.is_same_answer(&stored[0])),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_moved_or_modified_envelope_is_rejected() {
        let stored = encrypted(response(StoredBody::Whole("paid".into())));
        let read = |key, record, mut response| {
            decrypt_response(Some(&keys(key)), &name(record), &mut response)
        };
        assert_eq!(
            read("cd", "one", stored.clone()),
            Err(DecryptError::MissingKey(keys("ab").primary().id))
        );
        assert_eq!(read("ab", "two", stored.clone()), Err(DecryptError::Corrupt));
        assert_eq!(
            read("ab", "one", StoredResponse { status: 402, ..stored.clone() }),
            Err(DecryptError::Corrupt)
        );
        for at in 0..stored.headers[0].value.len() {
            let (mut flipped, mut cut) = (stored.clone(), stored.clone());
            flipped.headers[0].value[at] ^= 1;
            cut.headers[0].value.truncate(at);
            assert!(read("ab", "one", flipped).is_err() && read("ab", "one", cut).is_err());
        }
    }

    #[test]
    fn packed_response_is_compressed_first_and_rejects_every_change() {
        let original = response(StoredBody::Whole(b"paid".repeat(500).into()));
        let stored = packed_response(Some(keys("ab").primary()), &name("one"), &original).unwrap();
        let read = |record, mut response| {
            decrypt_response(Some(&keys("ab")), &name(record), &mut response).map(|()| response)
        };
        assert!(stored.bytes() < 100);
        assert_eq!(read("one", stored.clone()), Ok(original));
        assert_eq!(read("two", stored.clone()), Err(DecryptError::Corrupt));

        for position in 0..stored.headers[0].value.len() {
            let mut changed = stored.clone();
            changed.headers[0].value[position] ^= 0x80;
            assert!(read("one", changed).is_err(), "{position}");
        }
    }
}
