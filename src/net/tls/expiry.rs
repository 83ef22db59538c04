//! Tracks when the certificates that this process uses expire.
//!
//! A loaded configuration owns its entries, so they describe what is in use rather than what is on
//! disk: they outlive a failed reload, and disappear with the configuration.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;
use super::fitness::Presented;
use super::pem::{certificates, check_order, private_key};

static ENTRIES: Mutex<Vec<Weak<Entry>>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Entry {
    file: PathBuf,
    expires: Duration,
    /// Whether the file now holds a certificate that cannot work.
    is_replacement_refused: AtomicBool,
}

/// Loads certificate files, which count as in use until all clones are dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct InUse {
    entries: Vec<Arc<Entry>>,
    identity: Option<Arc<Presented>>,
}

impl InUse {
    /// A certificate chain and its private key.
    pub(super) fn identity(
        &mut self,
        cert_file: &Path,
        key_file: &Path,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        let chain = self.certificates(cert_file)?;
        let key = private_key(key_file)?;
        check_order(cert_file, &chain, &key)?;
        self.identity = Some(Arc::new(Presented::own(cert_file, chain.clone())));
        Ok((chain, key))
    }

    /// Says why the certificate of `next` must not replace this one, and notes it for a metric.
    pub(super) fn objection_to(&self, next: &Self) -> Option<String> {
        let own = self.identity.as_ref()?;
        let objection = own.objection_to(next.identity.as_ref()?)?;
        for entry in self.entries.iter().filter(|entry| entry.file == own.file) {
            entry.is_replacement_refused.store(true, Ordering::Relaxed);
        }
        Some(objection)
    }

    /// Logs why others would reject the certificate.
    pub(super) fn complain(&self) {
        for complaint in self.identity.iter().flat_map(|identity| identity.complaints()) {
            tracing::error!("{complaint}");
        }
    }

    /// The certificates of a PEM file, at least one.
    pub(super) fn certificates(
        &mut self,
        file: &Path,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let found = certificates(file)?;
        if let Some(expires) = earliest(&found) {
            let entry = Arc::new(Entry {
                file: file.to_owned(),
                expires,
                is_replacement_refused: AtomicBool::new(false),
            });
            entries().push(Arc::downgrade(&entry));
            self.entries.push(entry);
        }
        Ok(found)
    }

    /// The CA certificates of a PEM file.
    pub(super) fn authorities(&mut self, file: &Path) -> Result<RootCertStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates(file)? {
            let refused = |error| TlsError::NotAnAuthority { file: file.to_owned(), error };
            roots.add(certificate).map_err(refused)?;
        }
        Ok(roots)
    }
}

fn entries() -> MutexGuard<'static, Vec<Weak<Entry>>> {
    let mut entries = ENTRIES.lock().unwrap_or_else(PoisonError::into_inner);
    entries.retain(|entry| entry.strong_count() > 0);
    entries
}

/// The earliest expiry, in Unix time, of the certificates in use from each file.
pub(crate) fn of_files_in_use() -> BTreeMap<PathBuf, Duration> {
    let mut files = BTreeMap::new();
    for entry in entries().iter().filter_map(Weak::upgrade) {
        let expires = files.entry(entry.file.clone()).or_insert(entry.expires);
        *expires = entry.expires.min(*expires);
    }
    files
}

/// For each file in use, whether its present certificate has been refused.
pub(crate) fn refusals() -> BTreeMap<PathBuf, bool> {
    let mut files = BTreeMap::new();
    for entry in entries().iter().filter_map(Weak::upgrade) {
        let is_refused = entry.is_replacement_refused.load(Ordering::Relaxed);
        *files.entry(entry.file.clone()).or_insert(false) |= is_refused;
    }
    files
}

/// The earliest expiry, in Unix time, of the certificates in a file that can be read.
pub(crate) fn of_file(file: &Path) -> Option<Duration> {
    earliest(&certificates(file).ok()?)
}

fn earliest(certificates: &[CertificateDer<'_>]) -> Option<Duration> {
    certificates.iter().filter_map(|certificate| Some(validity(certificate).ok()?.end)).min()
}

/// Reads `tbsCertificate.validity` (RFC 5280, section 4.1), in Unix time.
pub(super) fn validity(certificate: &[u8]) -> der::Result<Range<Duration>> {
    let signed: AnyRef<'_> = SliceReader::new(AnyRef::from_der(certificate)?.value())?.decode()?;
    let mut fields = SliceReader::new(signed.value())?;
    // The optional version precedes the serial number. The algorithm and the issuer follow it.
    let has_version = fields.decode::<AnyRef<'_>>()?.tag().is_context_specific();
    for _ in 0..2 + usize::from(has_version) {
        fields.tlv_bytes()?;
    }
    let mut validity = SliceReader::new(fields.decode::<AnyRef<'_>>()?.value())?;
    // This library reads no time before 1970, which some CAs choose as a start.
    let start = unix_time(validity.tlv_bytes()?).unwrap_or_default();
    Ok(start..unix_time(validity.tlv_bytes()?)?)
}

fn unix_time(encoded: &[u8]) -> der::Result<Duration> {
    Ok(match AnyRef::from_der(encoded)?.tag() {
        Tag::UtcTime => UtcTime::from_der(encoded)?.to_unix_duration(),
        _ => GeneralizedTime::from_der(encoded)?.to_unix_duration(),
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;
    use crate::net::outbound::Outbound;
    use crate::net::tls::ClientTls;

    const YEAR_2040: Duration = Duration::from_secs(2_208_988_800);
    const YEAR_2060: Duration = Duration::from_secs(2_840_140_800);

    fn expiring_in(year: i32) -> String {
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn file_reports_its_earliest_certificate_while_any_client_uses_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("ca.pem");
        let client = |pem: String| {
            std::fs::write(&file, pem).unwrap();
            Outbound::new(Some(&ClientTls::new(Some(&file), None).unwrap()))
        };
        // Dates from 2050 have another encoding.
        let old = client(expiring_in(2060) + &expiring_in(2040));
        let new = client(expiring_in(2060));
        assert_eq!(of_files_in_use().get(&file), Some(&YEAR_2040));
        drop(old);
        assert_eq!(of_files_in_use().get(&file), Some(&YEAR_2060));
        drop(new);
        assert_eq!(of_files_in_use().get(&file), None);
    }
}
