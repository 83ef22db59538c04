//! A client certificate that is reloaded when its files change.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, SignatureScheme};

use super::{InUse, TlsError, provider};
use crate::net::file_watch::{Files, Watched};

/// The PEM files of a certificate chain and its private key.
#[derive(Debug)]
pub(crate) struct ClientCertFiles {
    pub(crate) cert_file: PathBuf,
    pub(crate) key_file: PathBuf,
}

impl Files for ClientCertFiles {
    type Value = (Arc<CertifiedKey>, InUse);
    type Error = TlsError;
    const LABEL: &'static str = "client certificate";

    fn paths(&self) -> Vec<&Path> {
        vec![&self.cert_file, &self.key_file]
    }

    fn objection(&self, (_, working): &Self::Value, (_, next): &Self::Value) -> Option<String> {
        working.objection_to(next)
    }

    fn read(&self) -> Result<Self::Value, TlsError> {
        let mut in_use = InUse::default();
        let (chain, key) = in_use.identity(&self.cert_file, &self.key_file)?;
        CertifiedKey::from_der(chain, key, &provider())
            .map(|key| (Arc::new(key), in_use))
            .map_err(|error| TlsError::KeyDiffers { file: self.cert_file.clone(), error })
    }
}

impl ResolvesClientCert for Watched<(Arc<CertifiedKey>, InUse)> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.value().0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Whether the server rejected the client certificate or its absence. In TLS 1.3, a client learns
/// this only after it has written its request, but the server reads no data before that check.
pub(crate) fn is_certificate_rejection(error: &(dyn Error + 'static)) -> bool {
    const ALERTS: [AlertDescription; 7] = [
        AlertDescription::BadCertificate,
        AlertDescription::CertificateExpired,
        AlertDescription::CertificateRequired,
        AlertDescription::CertificateRevoked,
        AlertDescription::CertificateUnknown,
        AlertDescription::UnknownCA,
        AlertDescription::UnsupportedCertificate,
    ];
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
        .any(|cause| matches!(cause, rustls::Error::AlertReceived(it) if ALERTS.contains(it)))
}
