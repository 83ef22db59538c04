//! TLS configuration, certificate loading and sockets.
//!
//! This module only verifies names. The policy decides what a verified name is authorized to do.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::server::VerifierBuilderError;
use thiserror::Error;

use self::pem::PemError;
pub(crate) use client::server_name;
pub(crate) use client::{ClientTls, Identity};
pub(crate) use client_cert::{ClientCertFiles, is_certificate_rejection};
pub(crate) use expiry::InUse;
pub(crate) use peers::PeerFiles;
pub(crate) use peers::PeerIdentity;
pub(crate) use server::{ClientCerts, ServerFiles};
pub(crate) use server::{HTTP_2, ServerTls, names};
pub(crate) use socket::Socket;

mod client;
mod client_cert;
pub(crate) mod expiry;
pub(crate) mod fitness;
mod peers;
mod pem;
mod server;
mod socket;
#[cfg(test)]
pub(crate) mod tests;

/// An error loading certificates or keys.
#[derive(Debug, Error)]
pub(crate) enum TlsError {
    /// The system trust store has no usable CA certificates.
    #[error("the system trust store has no CA certificates; specify a CA file")]
    NoSystemRoots,
    /// A file cannot be read as PEM.
    #[error("({}) cannot be read as PEM {what}: {error}", .file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The expected contents.
        what: &'static str,
        /// The underlying error.
        error: PemError,
    },
    /// There is no certificate in a file.
    #[error("({}) contains no certificate", .0.display())]
    Empty(PathBuf),
    /// A certificate is not valid as a trust anchor.
    #[error("({}) contains an invalid CA certificate: {error}", .file.display())]
    NotAnAuthority {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        error: rustls::Error,
    },
    /// A client certificate verifier cannot be built from the CAs.
    #[error("has CA certificates that cannot verify clients: {0}")]
    NoVerifier(#[from] VerifierBuilderError),
    /// The private key does not match the certificate or has an unsupported type.
    #[error("({}) and its private key cannot be used together: {error}", .file.display())]
    KeyDiffers {
        /// The certificate's file.
        file: PathBuf,
        /// The underlying error.
        error: rustls::Error,
    },
}

/// The crypto provider for all TLS connections.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
