//! Client-side TLS configuration.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use http::Uri;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};

use super::{ClientCertFiles, InUse, TlsError, provider};
use crate::net::file_watch::Watched;

/// Outgoing connections offer only HTTP/1.1.
const ALPN: &[u8] = b"http/1.1";

/// Trusted CAs and an optional client certificate. Clones share the configuration.
#[derive(Clone)]
pub(crate) struct ClientTls {
    config: Arc<ClientConfig>,
    in_use: InUse,
}

/// A certificate and its private key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity<'a> {
    /// The PEM certificate chain, leaf first.
    pub cert_file: &'a Path,
    /// The PEM private key.
    pub key_file: &'a Path,
}

impl ClientTls {
    /// Trusts only the CAs in `ca_file` if set, otherwise the system roots. Presents `identity` to
    /// servers that request a client certificate.
    ///
    /// # Errors
    ///
    /// Fails if there are no CAs, or a file is unreadable or invalid.
    pub(crate) fn new(
        ca_file: Option<&Path>,
        identity: Option<Identity<'_>>,
    ) -> Result<Self, TlsError> {
        let mut in_use = InUse::default();
        let roots = ca_file.map_or_else(system_roots, |file| in_use.authorities(file))?;
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions")
            .with_root_certificates(roots);
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(Identity { cert_file, key_file }) => {
                let (chain, key) = in_use.identity(cert_file, key_file)?;
                builder
                    .with_client_auth_cert(chain, key)
                    .map_err(|error| TlsError::KeyDiffers { file: cert_file.to_owned(), error })?
            }
        };
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Self { config: Arc::new(config), in_use })
    }

    /// Presents the certificate in `files` instead, and reloads it when they change.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub(crate) fn presenting(&self, files: ClientCertFiles) -> Result<Self, TlsError> {
        let mut config = ClientConfig::clone(&self.config);
        config.client_auth_cert_resolver = Arc::new(Watched::start(files)?);
        // A resumed session would keep the identity of a replaced certificate.
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), in_use: self.in_use.clone() })
    }

    /// The rustls configuration.
    pub(crate) fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

/// Loads the system trust store.
fn system_roots() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    // System stores often contain unparsable certificates; skip them.
    let (added, _ignored) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if added == 0 { Err(TlsError::NoSystemRoots) } else { Ok(roots) }
}

/// The name to verify the server certificate against, or `None` if `uri` has no valid DNS name or
/// IP address.
pub(crate) fn server_name(uri: &Uri) -> Option<ServerName<'static>> {
    // Strip the brackets from an IPv6 literal.
    let host = uri.host()?.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned()).ok()
}
