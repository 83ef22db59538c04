//! Reads certificates and keys from PEM files, and names the mistakes that people make in them.

use std::fs::File;
use std::io;
use std::path::Path;

use memchr::memmem;
use pem::Pem;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use thiserror::Error;

use super::{TlsError, provider};
use crate::net::text_file;

const BYTES_MAX: usize = 64 << 20;
const BEGIN: &[u8] = b"-----BEGIN ";

/// Why a PEM file is unusable. No variant holds an error of the parser, which can quote a key.
#[derive(Debug, Error)]
pub(crate) enum PemError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file, or a part of it, is not text.
    #[error("it is binary, such as DER, or its encoding is not UTF-8. Convert it to PEM in UTF-8")]
    NotText,
    /// The file was copied from a JSON string or an environment variable.
    #[error(r"it has the two characters \n where its line breaks should be")]
    EscapedLineBreaks,
    /// A section is incomplete.
    #[error("a section is cut off or damaged. Each needs a BEGIN line, Base64 and an END line")]
    Damaged,
    /// The key is encrypted.
    #[error("the key has a passphrase. Remove it with `openssl pkey -in KEY -out NEW_KEY`")]
    Passphrase,
    /// No section is a private key.
    #[error("it contains no private key")]
    NoKey,
    /// The key's certificate has this position in the chain, counted from 1.
    #[error(
        "the private key belongs to certificate {0} in the file. Put that one first, and the \
         certificates of its CAs after it"
    )]
    WrongOrder(usize),
}

/// The certificates of a PEM file, at least one.
pub(super) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let sections = sections(file).map_err(unreadable(file, "certificates"))?;
    let certificates = sections.into_iter().filter(|section| section.tag() == "CERTIFICATE");
    let found: Vec<_> = certificates.map(|section| section.into_contents().into()).collect();
    if found.is_empty() { Err(TlsError::Empty(file.to_owned())) } else { Ok(found) }
}

/// The first private key of a PEM file.
pub(super) fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let first_key = |sections: Vec<Pem>| {
        let mut absence = PemError::NoKey;
        for section in sections {
            let der = section.contents().to_vec();
            match section.tag() {
                "PRIVATE KEY" => return Ok(PrivateKeyDer::Pkcs8(der.into())),
                "RSA PRIVATE KEY" => return Ok(PrivateKeyDer::Pkcs1(der.into())),
                "EC PRIVATE KEY" => return Ok(PrivateKeyDer::Sec1(der.into())),
                "ENCRYPTED PRIVATE KEY" => absence = PemError::Passphrase,
                _ => {}
            }
        }
        Err(absence)
    };
    sections(file).and_then(first_key).map_err(unreadable(file, "private key"))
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
        Some(index) => Err(unreadable(file, "certificates")(PemError::WrongOrder(index + 1))),
    }
}

fn unreadable(file: &Path, what: &'static str) -> impl FnOnce(PemError) -> TlsError {
    move |error| TlsError::Unreadable { file: file.to_owned(), what, error }
}

fn sections(file: &Path) -> Result<Vec<Pem>, PemError> {
    // Bytes, not a string: the text between sections may be in any encoding.
    let whole = text_file::decode_bytes(File::open(file)?, BYTES_MAX)?;
    let text = lines_of_sections(&whole).join(&b'\n');

    let begun = memmem::find_iter(&text, BEGIN).count();
    let has = |words: &str| memmem::find(&whole, words.as_bytes()).is_some();
    match pem::parse_many(&text) {
        _ if begun == 0 && whole.contains(&0) => Err(PemError::NotText),
        // A file in UTF-16 was appended to another, and its sections would be left out.
        _ if has("-\0B\0E\0G\0I\0N\0") => Err(PemError::NotText),
        // The parser silently drops a last section that is cut off.
        Ok(sections) if begun > 0 && sections.len() == begun => Ok(sections),
        // OpenSSL's older format, whose headers are not Base64.
        _ if has("Proc-Type: 4,ENCRYPTED") => Err(PemError::Passphrase),
        _ if has(r"\n-----END ") => Err(PemError::EscapedLineBreaks),
        _ if begun == 0 => Ok(Vec::new()),
        _ => Err(PemError::Damaged),
    }
}

/// The lines that belong to sections. People disable a CA by putting any text before its BEGIN
/// line, and the parser would ignore that text and trust the CA.
fn lines_of_sections(text: &[u8]) -> Vec<&[u8]> {
    let mut lines = Vec::new();
    let mut is_inside = false;
    for line in text.split(|byte| b"\r\n".contains(byte)) {
        // Files that were joined keep their marks.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        is_inside |= line.starts_with(BEGIN) && !line.starts_with(b"-----BEGIN PGP ");
        // The parser takes a blank line for the end of a section's headers.
        if is_inside && !line.trim_ascii().is_empty() {
            lines.push(line.trim_ascii());
        }
        // The next section may begin on the same line.
        is_inside &= memmem::rfind(line, b"-----END ") <= memmem::rfind(line, BEGIN);
    }
    lines
}
