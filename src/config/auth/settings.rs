//! The settings of `[auth]`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, Uri};

use super::TENANT_PLACEHOLDER;
use crate::config::operation::callers::Callers;

static API_KEY_HEADER: HeaderName = HeaderName::from_static("x-api-key");

/// `[auth]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuthSettings {
    pub(crate) jwt: Option<JwtSettings>,
    pub(crate) trusted_header: Option<TrustedHeader>,
    /// Excludes `forward`.
    pub(crate) passthrough: Option<Passthrough>,
    pub(crate) forward: Option<ForwardAuth>,
    pub(crate) api_key_header: Option<HeaderName>,
    /// Whether a verified tenant must also have a `[[tenant]]` entry.
    pub(crate) rejects_unlisted: bool,
    /// Whether the policy names records as the feature versions before 18 do, which leave a long
    /// token to passthrough or forward auth. The text does not show this, but the cluster's namings
    /// do.
    pub(crate) skips_long_tokens: bool,
}

/// `[auth.jwt]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JwtSettings {
    /// The required `iss` claim.
    pub(crate) issuer: String,
    /// The values of which the `aud` claim must have one.
    pub(crate) audiences: Vec<String>,
    pub(crate) keys: JwtKeys,
    pub(crate) tenant: JwtTenant,
    /// Whether tokens with `token_use = "id"` are accepted.
    pub(crate) accepts_id_tokens: bool,
}

/// Where the issuer's public keys are, as a JWK Set (RFC 7517).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JwtKeys {
    File(PathBuf),
    Url(Endpoint),
}

/// The tenant of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JwtTenant {
    Fixed(Arc<str>),
    /// The claim that names it.
    Claim(String),
}

/// `[auth.trusted_header]`: a tenant header set by a trusted gateway, which authenticates with
/// either a secret or a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrustedHeader {
    /// The header that names the tenant.
    pub(crate) name: HeaderName,
    /// The header that names the caller.
    pub(crate) caller: Option<HeaderName>,
    /// The secret that authenticates the gateway.
    pub(crate) secret: Option<SharedSecret>,
    /// Accepted client certificate names: lowercase DNS names or URIs.
    pub(crate) client_names: Vec<String>,
}

/// A secret that a trusted gateway sends with each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedSecret {
    /// The header that holds it.
    pub(crate) header: HeaderName,
    /// Its SHA-256, or several during a rotation.
    pub(crate) sha256: Vec<[u8; 32]>,
}

impl JwtSettings {
    /// Whether this is the configured issuer, for any tenant.
    pub(crate) fn is_issuer(&self, issuer: &str) -> bool {
        match self.issuer.split_once(TENANT_PLACEHOLDER) {
            Some((prefix, suffix)) => issuer.starts_with(prefix) && issuer.ends_with(suffix),
            None => issuer == self.issuer,
        }
    }
}

impl TrustedHeader {
    /// The tenant header and the secret header.
    pub(super) fn headers(&self) -> impl Iterator<Item = &HeaderName> {
        std::iter::once(&self.name).chain(self.secret.iter().map(|secret| &secret.header))
    }
}

/// `[auth.passthrough]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Passthrough {
    pub(crate) tenant: Arc<str>,
    pub(crate) from: Vec<CredentialSource>,
    pub(crate) rotation: Rotation,
}

/// Which passthrough credentials may change between a request and its retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rotation {
    /// None.
    Stable,
    /// All.
    Rotating,
    /// Only cookies. They identify the caller only if the request has no header credential.
    Mixed,
}

/// `[auth.forward]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForwardAuth {
    pub(crate) target: ForwardTarget,
    pub(crate) from: Vec<CredentialSource>,
    pub(crate) tenant: ForwardTenant,
    pub(crate) caller: ForwardCaller,
    pub(crate) cache: Duration,
    pub(crate) timeout: Duration,
}

/// Where the auth endpoint is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardTarget {
    Url(Endpoint),
    /// A path, which goes wherever the gateway would send a client's request for it.
    Path(Uri),
}

/// Where the auth endpoint's response names the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardCaller {
    Header(HeaderName),
    /// Valid JSON pointers into the body: at least one, sorted and distinct.
    Json(Vec<String>),
}

impl ForwardTarget {
    pub(crate) fn uri(&self) -> &Uri {
        match self {
            Self::Url(endpoint) => &endpoint.url,
            Self::Path(path) => path,
        }
    }
}

impl ForwardCaller {
    pub(crate) fn is_json(&self) -> bool {
        matches!(self, Self::Json(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForwardTenant {
    Fixed(Arc<str>),
    /// A header of the auth endpoint's response.
    Header(HeaderName),
}

/// A part of a request that may hold a credential.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CredentialSource {
    /// A lowercase header name other than `cookie`.
    Header(String),
    Cookie(String),
    AllCookies,
}

/// An HTTP(S) URL, and the CAs that replace the system's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) url: Uri,
    pub(crate) ca_file: Option<PathBuf>,
}

impl CredentialSource {
    pub(crate) fn is_cookie(&self) -> bool {
        !matches!(self, Self::Header(_))
    }

    pub(crate) fn reads_cookie(&self, name: &[u8]) -> bool {
        match self {
            Self::Cookie(wanted) => wanted.as_bytes() == name,
            Self::AllCookies => true,
            Self::Header(_) => false,
        }
    }
}

impl AuthSettings {
    /// The header fields that only a trusted gateway may set. No upstream sees them.
    pub(crate) fn headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.trusted_header.iter().flat_map(TrustedHeader::headers)
    }

    /// The header in which a trusted proxy names the caller.
    pub(crate) fn trusted_caller(&self) -> Option<&HeaderName> {
        self.trusted_header.as_ref()?.caller.as_ref()
    }

    /// The tenant of every token, unless a claim names it.
    pub(crate) fn jwt_tenant(&self) -> Option<&Arc<str>> {
        match &self.jwt.as_ref()?.tenant {
            JwtTenant::Fixed(tenant) => Some(tenant),
            JwtTenant::Claim(_) => None,
        }
    }

    /// Whether a long token names another caller than it did before feature version 18, or would.
    pub(crate) fn has_tokens_beside_delegate(&self) -> bool {
        self.jwt.is_some() && self.delegates()
    }

    /// The header that may hold an API key if there is no `Authorization`.
    pub(crate) fn api_key_header(&self) -> &HeaderName {
        self.api_key_header.as_ref().unwrap_or(&API_KEY_HEADER)
    }

    /// The passthrough mode, if passthrough is enabled.
    pub(crate) fn rotation(&self) -> Option<Rotation> {
        self.passthrough.as_ref().map(|it| it.rotation)
    }

    /// Where passthrough or forward auth looks for credentials.
    pub(crate) fn delegated_sources(&self) -> &[CredentialSource] {
        let passed = self.passthrough.as_ref().map(|it| it.from.as_slice());
        passed.or(self.forward.as_ref().map(|it| it.from.as_slice())).unwrap_or_default()
    }

    /// Whether unknown credentials are left to the API or its auth endpoint.
    pub(crate) fn delegates(&self) -> bool {
        self.passthrough.is_some() || self.forward.is_some()
    }

    /// Whether a user of forward auth may lose a cookie, and so retry as one of these guests.
    pub(crate) fn needs_shared_keys(&self, callers: &Callers) -> bool {
        let mut sources = self.forward.iter().flat_map(|forward| &forward.from);
        callers.anonymous_tenant().is_some() && sources.any(CredentialSource::is_cookie)
    }

    /// Whether a proxy or an auth endpoint names individual callers.
    pub(crate) fn names_callers(&self) -> bool {
        self.trusted_caller().is_some() || self.forward.is_some()
    }
}
