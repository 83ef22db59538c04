//! The settings of `[auth]` that the public structs do not expose.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, Uri};

use super::JwtSettings;
use crate::config::Policy;

static API_KEY_HEADER: HeaderName = HeaderName::from_static("x-api-key");

#[derive(Clone, Debug, Default)]
pub(crate) struct AuthOptions {
    pub(crate) jwt: JwtOptions,
    /// The header in which a trusted proxy names the caller.
    pub(crate) trusted_caller: Option<HeaderName>,
    pub(crate) trusted_secrets: ProxySecrets,
    /// Excludes `forward`.
    pub(crate) passthrough: Option<Passthrough>,
    pub(crate) forward: Option<ForwardAuth>,
    pub(in crate::config) api_key_header: Option<HeaderName>,
    /// Whether a verified tenant must also have a `[[tenant]]` entry.
    pub(crate) rejects_unlisted: bool,
    /// Whether the policy names records as releases up to 0.12.0 do, which leave a long token to
    /// passthrough or forward auth. The text does not show this, but the cluster's namings do.
    pub(crate) skips_long_tokens: bool,
}

/// The digests that a trusted proxy's secret may have during a rotation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProxySecrets {
    /// All but the first, which is in the public settings.
    pub(crate) others: Vec<[u8; 32]>,
    /// Whether they are written as a list, which releases before 0.10.0 cannot read.
    pub(crate) is_list: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct JwtOptions {
    /// Replaces `jwks_file`.
    pub(crate) jwks_url: Option<Endpoint>,
    /// Replaces `tenant_claim`.
    pub(crate) tenant: Option<Arc<str>>,
    /// Whether tokens with `token_use = "id"` are accepted.
    pub(crate) accepts_id_tokens: bool,
    /// Every `audience`, if that is a list. The public settings have only the first.
    pub(crate) audience_list: Option<Vec<String>>,
}

impl JwtOptions {
    /// The audiences of which a token must have one.
    pub(crate) fn audiences<'a>(
        &'a self,
        settings: &'a JwtSettings,
    ) -> impl Iterator<Item = &'a str> {
        let single = std::slice::from_ref(&settings.audience);
        self.audience_list.as_deref().unwrap_or(single).iter().map(String::as_str)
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
#[derive(Clone, Debug)]
pub(crate) struct ForwardAuth {
    pub(crate) target: ForwardTarget,
    pub(crate) from: Vec<CredentialSource>,
    pub(crate) tenant: ForwardTenant,
    pub(crate) caller: ForwardCaller,
    /// Whether `caller` is written as a list, which releases before 0.8.0 cannot read.
    pub(crate) has_caller_list: bool,
    pub(crate) cache: Duration,
    pub(crate) timeout: Duration,
}

/// Where the auth endpoint is.
#[derive(Clone, Debug)]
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

    pub(crate) fn is_path(&self) -> bool {
        matches!(self, Self::Path(_))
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

impl Policy {
    /// Whether a long token names another caller than it did in releases up to 0.12.0, or would.
    pub(crate) fn has_tokens_beside_delegate(&self) -> bool {
        self.auth.jwt.is_some() && self.auth_options.delegates()
    }
}

impl AuthOptions {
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

    /// Whether a proxy or an auth endpoint names individual callers.
    pub(crate) fn names_callers(&self) -> bool {
        self.trusted_caller.is_some() || self.forward.is_some()
    }
}
