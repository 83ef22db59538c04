//! Server-side TLS configuration, including client certificate verification.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use webpki::EndEntityCert;

use super::{InUse, TlsError, provider};
use crate::net::file_watch::{Files, Watched};

/// The ALPN protocols that a listener offers, in order of preference.
pub(crate) const HTTP_2: &[u8] = b"h2";
const HTTP_1: &[u8] = b"http/1.1";

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCerts {
    /// The handshake fails without a certificate.
    Required,
    /// Clients without a certificate may connect and authenticate by other means.
    Optional,
}

/// A listener's TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// The PEM certificate chain, leaf first.
    pub cert_file: PathBuf,
    /// The PEM private key.
    pub key_file: PathBuf,
    /// The PEM CA certificates used to verify clients. If `None`, no certificate is requested.
    pub client_ca: Option<(PathBuf, ClientCerts)>,
}

/// A listener's reloadable TLS configuration. A reload affects only new connections.
#[derive(Debug)]
pub(crate) struct ServerTls(Watched<(Arc<ServerConfig>, InUse)>);

impl ServerTls {
    /// Loads the files and reloads them when they change.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub(crate) fn start(files: ServerFiles) -> Result<Self, TlsError> {
        Watched::start(files).map(Self)
    }

    /// The current rustls configuration.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.value().0)
    }
}

impl Files for ServerFiles {
    type Value = (Arc<ServerConfig>, InUse);
    type Error = TlsError;
    const LABEL: &'static str = "certificates";

    fn paths(&self) -> Vec<&Path> {
        let client_ca = self.client_ca.iter().map(|(file, _)| file);
        [&self.cert_file, &self.key_file].into_iter().chain(client_ca).map(AsRef::as_ref).collect()
    }

    fn objection(&self, (_, working): &Self::Value, (_, next): &Self::Value) -> Option<String> {
        working.objection_to(next)
    }

    fn read(&self) -> Result<Self::Value, TlsError> {
        let mut in_use = InUse::default();
        let verifier = match &self.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some((file, certs)) => {
                let roots = Arc::new(in_use.authorities(file)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
                match certs {
                    ClientCerts::Required => verifier.build()?,
                    ClientCerts::Optional => verifier.allow_unauthenticated().build()?,
                }
            }
        };
        let (chain, key) = in_use.identity(&self.cert_file, &self.key_file)?;
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions")
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(|error| TlsError::KeyDiffers { file: self.cert_file.clone(), error })?;
        config.alpn_protocols = vec![HTTP_2.to_vec(), HTTP_1.to_vec()];
        // Disable 0-RTT: an attacker could replay a POST sent as early data.
        config.max_early_data_size = 0;
        Ok((Arc::new(config), in_use))
    }
}

/// The DNS (lowercased) and URI subject alternative names of a verified certificate. The deprecated
/// common name is ignored.
pub(crate) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(parsed) = EndEntityCert::try_from(certificate) else { return Vec::new() };
    let dns = parsed.valid_dns_names().map(str::to_ascii_lowercase);
    dns.chain(parsed.valid_uri_names().map(str::to_owned)).collect()
}
