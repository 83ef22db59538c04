//! Mutual TLS between the nodes and gateways of a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::{PeerCertificates, PeerTls};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};

use super::{InUse, TlsError, private_key, provider};
use crate::net::file_watch::{Files, Watched};

/// The files configured in `[peer_tls]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    /// This process's PEM certificate chain, leaf first.
    pub cert_file: PathBuf,
    /// The PEM private key.
    pub key_file: PathBuf,
    /// The PEM CA certificates used to verify peers.
    pub ca_file: PathBuf,
}

impl PeerFiles {
    /// Loads the files and reloads them when they change.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub(crate) fn start(self) -> Result<PeerTls, TlsError> {
        let followed = Watched::start(self)?;
        Ok(PeerTls::new(move || PeerCertificates::clone(&followed.value().0)))
    }
}

impl Files for PeerFiles {
    type Value = (PeerCertificates, InUse);
    type Error = TlsError;
    const LABEL: &'static str = "peer certificates";

    fn paths(&self) -> Vec<&Path> {
        vec![&self.cert_file, &self.key_file, &self.ca_file]
    }

    fn read(&self) -> Result<Self::Value, TlsError> {
        let mut in_use = InUse::default();
        let differs = |error| TlsError::KeyDiffers { file: self.cert_file.clone(), error };
        let (chain, key) = (in_use.certificates(&self.cert_file)?, private_key(&self.key_file)?);
        let roots = Arc::new(in_use.authorities(&self.ca_file)?);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider()).build()?;
        // Both ends are oncegate, so TLS 1.2 is not needed.
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(differs)?;
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(differs)?;
        Ok((PeerCertificates { server: Arc::new(server), client: Arc::new(client) }, in_use))
    }
}
