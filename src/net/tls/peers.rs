//! Mutual TLS between the nodes and gateways of a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::{PeerCertificates, PeerTls};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use thiserror::Error;

use super::{InUse, TlsError, provider};
use crate::net::file_watch::{Files, Watched};

/// The files configured in `[peer_tls]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerFiles {
    /// This process's PEM certificate chain, leaf first.
    pub cert_file: PathBuf,
    /// The PEM private key.
    pub key_file: PathBuf,
    /// The PEM CA certificates used to verify peers.
    pub ca_file: PathBuf,
}

/// The files of one process.
pub(crate) struct PeerIdentity {
    pub(crate) files: PeerFiles,
    /// Whether it accepts connections, as a node does. Every process dials.
    pub(crate) is_node: bool,
}

/// Why the files cannot be used.
#[derive(Debug, Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Files(#[from] TlsError),
    #[error(
        "({}) does not allow {usage}, so its peers would reject it; issue a certificate with \
         extendedKeyUsage=serverAuth,clientAuth",
        .file.display()
    )]
    Usage { file: PathBuf, usage: &'static str },
}

impl PeerIdentity {
    /// Loads the files and reloads them when they change.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub(crate) fn start(self) -> Result<PeerTls, PeerError> {
        let followed = Watched::start(self)?;
        Ok(PeerTls::new(move || PeerCertificates::clone(&followed.value().0)))
    }

    /// Verifies the chain as a peer would. Established connections would otherwise hide a wrong
    /// usage until they break, and then every node fails together.
    fn check_usage(
        &self,
        chain: &[CertificateDer<'_>],
        roots: &RootCertStore,
        clients: &dyn ClientCertVerifier,
    ) -> Result<(), PeerError> {
        let Some((leaf, intermediates)) = chain.split_first() else { return Ok(()) };
        let as_client = |now| clients.verify_client_cert(leaf, intermediates, now).map(drop);
        let as_server = |now| {
            let leaf = ParsedCertificate::try_from(leaf)?;
            let algorithms = provider().signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)
        };
        let usage = if has_wrong_usage(as_client) {
            "client use"
        } else if self.is_node && has_wrong_usage(as_server) {
            "server use"
        } else {
            return Ok(());
        };
        Err(PeerError::Usage { file: self.files.cert_file.clone(), usage })
    }
}

/// Other errors prove nothing, because a peer may have another clock and other CAs.
fn has_wrong_usage(verify: impl Fn(UnixTime) -> Result<(), rustls::Error>) -> bool {
    use CertificateError::{InvalidPurpose, InvalidPurposeContext, NotValidYetContext};
    use rustls::Error::InvalidCertificate;

    // The validity is checked first, and a certificate that was just issued may be ahead of us.
    let result = match verify(UnixTime::now()) {
        Err(InvalidCertificate(NotValidYetContext { not_before, .. })) => verify(not_before),
        result => result,
    };
    matches!(result, Err(InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. })))
}

impl Files for PeerIdentity {
    type Value = (PeerCertificates, InUse);
    type Error = PeerError;
    const LABEL: &'static str = "peer certificates";

    fn paths(&self) -> Vec<&Path> {
        vec![&self.files.cert_file, &self.files.key_file, &self.files.ca_file]
    }

    fn objection(&self, (_, working): &Self::Value, (_, next): &Self::Value) -> Option<String> {
        working.objection_to(next)
    }

    fn announce(&self, (_, in_use): &Self::Value) {
        in_use.complain();
    }

    fn read(&self) -> Result<Self::Value, PeerError> {
        let PeerFiles { cert_file, key_file, ca_file } = &self.files;
        let mut in_use = InUse::default();
        let differs = |error| TlsError::KeyDiffers { file: cert_file.clone(), error };
        let (chain, key) = in_use.identity(cert_file, key_file)?;
        let roots = Arc::new(in_use.authorities(ca_file)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
            .build()
            .map_err(TlsError::from)?;
        self.check_usage(&chain, &roots, &*verifier)?;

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

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{CertificateParams, date_time_ymd};

    use super::*;
    use crate::net::tls::tests::Authority;

    #[test]
    fn certificate_must_allow_every_use_of_its_process() {
        let authority = Authority::new();
        for (usages, is_node, missing) in [
            (vec![], true, None),
            (vec![ServerAuth, ClientAuth], true, None),
            (vec![ClientAuth], false, None),
            (vec![ClientAuth], true, Some("server use")),
            (vec![ServerAuth], true, Some("client use")),
            (vec![ServerAuth], false, Some("client use")),
        ] {
            for valid_from in [2020, 2100] {
                let mut params = CertificateParams::new(["node".to_owned()]).unwrap();
                params.extended_key_usages.clone_from(&usages);
                params.not_before = date_time_ymd(valid_from, 1, 1);
                let (cert_file, key_file) = authority.sign("node", &params);
                let files = PeerFiles { cert_file, key_file, ca_file: authority.ca_file() };
                let refused = match (PeerIdentity { files, is_node }).read() {
                    Ok(_) => None,
                    Err(PeerError::Usage { usage, .. }) => Some(usage),
                    Err(error) => panic!("{error}"),
                };
                assert_eq!(refused, missing, "{usages:?} from {valid_from}");
            }
        }
    }
}
