//! TLS flags of the commands that connect to a server.

use std::path::PathBuf;

use clap::Args;
use http::Uri;
use http::uri::Scheme;

use super::{CliError, variable};
use crate::net::tls::{ClientTls, Identity};

const CA_FILE: &str = "ONCEGATE_CA_FILE";
const CERT_FILE: &str = "ONCEGATE_CERT_FILE";
const KEY_FILE: &str = "ONCEGATE_KEY_FILE";

/// Trusted CAs and the client certificate.
#[derive(Clone, Debug, Args)]
pub(super) struct TlsArgs {
    /// PEM file of CA certificates for verifying the server [default: system CAs]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// PEM file of the client certificate for mutual TLS
    #[arg(long, value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// PEM file of the client certificate's private key
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
}

impl TlsArgs {
    /// Takes what the flags leave out from the environment. A certificate and its key always come
    /// from the same source.
    pub(super) fn or_environment(&self) -> Result<Self, CliError> {
        let file = |name| variable(name).map(PathBuf::from);
        let (cert_file, key_file) = match self.cert_file {
            Some(_) => (self.cert_file.clone(), self.key_file.clone()),
            None => (file(CERT_FILE), file(KEY_FILE)),
        };
        if cert_file.is_some() != key_file.is_some() {
            let message = format!("set both {CERT_FILE} and {KEY_FILE}, or neither");
            return Err(CliError::Message(message));
        }
        Ok(Self { ca_file: self.ca_file.clone().or_else(|| file(CA_FILE)), cert_file, key_file })
    }

    /// Whether any TLS flag is set.
    pub(super) fn are_given(&self) -> bool {
        self.ca_file.is_some() || self.cert_file.is_some()
    }

    /// The TLS configuration for `uri`, or `None` for plaintext.
    pub(super) fn tls(&self, uri: &Uri) -> Result<Option<ClientTls>, CliError> {
        if uri.scheme() != Some(&Scheme::HTTPS) {
            if self.are_given() {
                let message =
                    format!("{uri} does not use TLS: the TLS flags need an https address");
                return Err(CliError::Message(message));
            }
            return Ok(None);
        }
        let identity = self.cert_file.as_deref().zip(self.key_file.as_deref());
        let identity = identity.map(|(cert_file, key_file)| Identity { cert_file, key_file });
        let tls = ClientTls::new(self.ca_file.as_deref(), identity);
        tls.map(Some).map_err(|error| CliError::Message(format!("TLS: {error}")))
    }
}
