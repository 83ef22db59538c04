//! Reads certificates and keys from PEM files, and names the mistakes that people make in them.

use std::fs::File;
use std::io;
use std::path::Path;

use memchr::memmem;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::{TlsError, provider};
use crate::net::text_file;

const BYTES_MAX: usize = 64 << 20;

const BEGIN: &[u8] = b"-----BEGIN ";
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The certificates of a PEM file, at least one.
pub(super) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let unreadable =
        |error| TlsError::Unreadable { file: file.to_owned(), what: "certificates", error };
    let text = read(file).map_err(unreadable)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match (found.map_err(without_contents), escaped_line_breaks(&text)) {
        (Ok(found), _) if !found.is_empty() => Ok(found),
        (_, Some(cause)) | (Err(cause), None) => Err(unreadable(cause)),
        (Ok(_), None) => Err(TlsError::Empty(file.to_owned())),
    }
}

/// The private key of a PEM file.
pub(super) fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let unreadable =
        |error| TlsError::Unreadable { file: file.to_owned(), what: "private key", error };
    let text = read(file).map_err(unreadable)?;
    PrivateKeyDer::from_pem_slice(&text)
        .map_err(without_contents)
        .map_err(|error| passphrase(&text).or_else(|| escaped_line_breaks(&text)).unwrap_or(error))
        .map_err(unreadable)
}

/// Fails if `key` belongs to a later certificate of `chain`, which was read from `file`. TLS
/// requires the sender's own certificate first, and the library would only report a mismatch.
pub(super) fn check_order(
    file: &Path,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<(), TlsError> {
    let has_key = |certificate: &CertificateDer<'static>| {
        CertifiedKey::from_der(vec![certificate.clone()], key.clone_key(), &provider()).is_ok()
    };
    match chain.iter().position(has_key) {
        None | Some(0) => Ok(()),
        Some(index) => {
            let error = mistake(&format!(
                "the private key belongs to certificate {} in the file. Put that one first, and \
                 the certificates of its CAs after it",
                index + 1
            ));
            Err(TlsError::Unreadable { file: file.to_owned(), what: "certificates", error })
        }
    }
}

/// The text of an error, without the label that the library puts before an I/O error.
pub(super) fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::Io(error) if error.kind() == io::ErrorKind::Other => error.to_string(),
        error => error.to_string(),
    }
}

/// Reads bytes, not a string: comments between PEM sections may be in any encoding.
fn read(file: &Path) -> Result<Vec<u8>, pem::Error> {
    let read = File::open(file).and_then(|file| text_file::decode_bytes(file, BYTES_MAX));
    read.map(|text| separate_sections(&text)).map_err(pem::Error::Io)
}

/// Moves each section to the start of a line. `cat leaf.pem chain.pem` joins two of them if the
/// first file has no final newline, and the parser would silently skip the second.
fn separate_sections(text: &[u8]) -> Vec<u8> {
    let mut separated = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let start = memmem::find(line, BEGIN)
            .filter(|start| line.starts_with(b"-----END ") || &line[..*start] == BYTE_ORDER_MARK);
        match start {
            Some(start) => separated.extend([&line[..start], b"\n", &line[start..]].concat()),
            None => separated.extend(line),
        }
    }
    separated
}

/// Recognizes the encrypted keys of PKCS #8 and of OpenSSL's older format.
fn passphrase(text: &[u8]) -> Option<pem::Error> {
    let has = |words: &str| memmem::find(text, words.as_bytes()).is_some();
    (has("BEGIN ENCRYPTED PRIVATE KEY") || has("Proc-Type: 4,ENCRYPTED")).then(|| {
        mistake("the key has a passphrase. Remove it with `openssl pkey -in KEY -out NEW_KEY`")
    })
}

/// Recognizes a file that was copied from a JSON string or an environment variable.
fn escaped_line_breaks(text: &[u8]) -> Option<pem::Error> {
    memmem::find(text, br"\n-----END ")
        .map(|_| mistake(r"it has the two characters \n where its line breaks should be"))
}

/// The library's errors quote a line, which is the whole key if the line breaks have been lost.
fn without_contents(error: pem::Error) -> pem::Error {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            mistake("a section has no END line. The file is cut off, or has lost its line breaks")
        }
        pem::Error::IllegalSectionStart { .. } => {
            mistake("a BEGIN line has further text. The file may have lost its line breaks")
        }
        error => error,
    }
}

/// [`TlsError`] is public and exhaustive, so a cause travels as the text of an I/O error.
fn mistake(cause: &str) -> pem::Error {
    pem::Error::Io(io::Error::other(cause))
}
