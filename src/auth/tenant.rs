//! Identifies the tenant and the caller of a request. The first method that applies decides:
//!
//! 1. The headers of a trusted proxy. `Authorization` is then left to the upstream.
//! 2. An API key of the policy, or a JWT of the configured issuer.
//! 3. Forward auth or passthrough, for other credentials.
//! 4. The operation's `tenant`, if there is no credential.
//! 5. `"rotating"` passthrough, for any other request without a credential.
//!
//! A credential that its method rejects never falls through to the next: a retry would get another
//! record name and execute again. Only API keys can open the claims API.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::Timestamp;
use ring::digest::SHA256;

pub(crate) use cookie_pieces::may_hold_credential;
pub(crate) use credentials::{Credentials, cookies, unnamed_pieces};
pub(crate) use delegated::has_long_token;
pub(crate) use former::identifies_alike;
pub(crate) use forward::AuthUpstream;
use forward::Forwarder;
use jwt::{Bearer, TokenVerifier};
use reachable::is_fixed;
pub(crate) use reachable::{
    has_no_gateway_callers, may_belong, may_prove, requires_match, separates_callers,
    shares_records, shares_with_unverified,
};

use super::token::{TOKEN_BYTES_MAX, TokenError, is_subject};
use crate::auth::published;
use crate::config::keyring::CredentialKey;
use crate::config::policy::reserved::{
    ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, CALLER_PREFIX, JWT_PREFIX, TRUSTED_CREDENTIAL,
};
use crate::config::{AuthSettings, Callers, Passthrough, Policy, Rotation, is_name};
use crate::net::listener::Client;
use crate::problem::{Code, NO_CREDENTIAL, Problem};

mod cookie_pieces;
mod credentials;
mod delegated;
mod former;
mod forward;
mod jwks_file;
mod jwt;
mod offline;
mod reachable;
mod trusted_header;

/// Maximum API key length. Longer values are not hashed.
const KEY_BYTES_MAX: usize = 512;

/// The policy's tenants and their credentials.
///
/// API keys are looked up by SHA-256 digest. Timing can reveal information only about digests, not
/// keys, so comparisons need not be constant-time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tenants {
    shared: Arc<Registry>,
}

#[derive(Debug, Default)]
struct Registry {
    /// Indexed by API key digest.
    credentials: HashMap<[u8; 32], Credential>,
    /// The digests of the API keys whose change awaits its barrier.
    suspended_keys: HashSet<[u8; 32]>,
    names: HashSet<Arc<str>>,
    tokens: Option<TokenVerifier>,
    forwarder: Option<Forwarder>,
    auth: AuthSettings,
    /// Whether this process cannot read some of the policy's tenants.
    is_incomplete: bool,
    /// The methods of the former policies.
    former: Vec<Option<Tenants>>,
    /// Whether these are the methods of a former policy.
    is_former: bool,
}

/// A credential and its permissions.
#[derive(Clone, Debug)]
struct Credential {
    identity: Identity,
    gateway: bool,
    claims: bool,
    /// It stays listed, or passthrough would take it for another caller and run its keys again.
    is_rejected: bool,
}

/// An identified caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The tenant's name.
    pub tenant: Arc<str>,
    /// The credential's name within the tenant: the configured name for an API key, `jwt:` plus the
    /// subject for a token, `caller:` plus a name, `passthrough:` plus a digest, `trusted-header`
    /// or `anonymous`.
    pub credential: Arc<str>,
}

/// The interface that a credential is presented to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// Calls through the gateway.
    Gateway,
    /// The claims API.
    Claims,
}

impl Tenants {
    /// Indexes the tenants of a policy and starts watching its JWKS file, if any.
    ///
    /// `replaced` are the policies of the previous key schemes, newest first. `suspended_keys` are
    /// the digests of the API keys whose change awaits its barrier.
    pub(crate) fn new<'a>(
        policy: &Policy,
        replaced: impl Iterator<Item = &'a Policy>,
        suspended_keys: HashSet<[u8; 32]>,
    ) -> Self {
        let auth = &policy.auth;
        let mut known = Registry {
            tokens: policy.auth.jwt.as_ref().map(TokenVerifier::new),
            forwarder: auth.forward.as_ref().map(Forwarder::new),
            auth: auth.clone(),
            suspended_keys,
            is_incomplete: policy.disabled.tenants,
            ..Registry::default()
        };
        for tenant in &policy.tenants {
            let name: Arc<str> = tenant.name.as_str().into();
            known.names.insert(Arc::clone(&name));
            for credential in &tenant.credentials {
                let identity = Identity {
                    tenant: Arc::clone(&name),
                    credential: credential.name.as_str().into(),
                };
                let (gateway, claims) = (credential.gateway, credential.claims);
                let is_rejected = published::is_rejected(&credential.api_key_sha256);
                let credential_of_key = Credential { identity, gateway, claims, is_rejected };
                known.credentials.insert(credential.api_key_sha256, credential_of_key);
            }
        }
        known.former = former::methods(policy, replaced, &known);
        Self { shared: Arc::new(known) }
    }

    /// Keeps the keys that `previous` has fetched, so that a reload does not depend on the issuer.
    pub(crate) fn inherit(&self, previous: &Self) {
        if let (Some(own), Some(previous)) = (&self.shared.tokens, &previous.shared.tokens) {
            own.inherit(previous);
        }
    }

    /// Lets forward auth reach an endpoint that this policy, or a former one, gives as a path.
    pub(crate) fn use_upstream(&self, upstream: &Arc<dyn AuthUpstream>) {
        let all = self.shared.former.iter().flatten().chain([self]);
        for forwarder in all.filter_map(|tenants| tenants.shared.forwarder.as_ref()) {
            forwarder.use_upstream(upstream);
        }
    }

    /// Authenticates a request as of `now`. `names` are the verified names in the client
    /// certificate.
    ///
    /// # Errors
    ///
    /// `unauthenticated` without a valid credential; `forbidden` if the credential does not permit
    /// `wanted`.
    pub(crate) async fn authenticate(
        &self,
        headers: &HeaderMap,
        names: &[String],
        wanted: Use,
        now: Timestamp,
    ) -> Result<Identity, Problem> {
        let caller = self.verify(headers, names, now, |key| self.api_key(key)).await?;
        caller.ok_or_else(|| self.unknown_credential(headers))?.permit(wanted)
    }

    /// Identifies the caller of a protected gateway request, by any method. `digest_key` is awaited
    /// only for a passthrough credential.
    pub(crate) async fn identify(
        &self,
        head: &Parts,
        callers: &Callers,
        now: Timestamp,
        digest_key: impl Future<Output = Result<CredentialKey, Problem>>,
    ) -> Result<Identity, Problem> {
        self.refuse_suspended_key(head, callers)?;
        if callers.needs_credential {
            // Only the verdict counts, so any digest key will do.
            let (anyone, unused) = (Callers::default(), async { Ok(CredentialKey::unused()) });
            Box::pin(self.identify_with(head, &anyone, |key| self.api_key(key), now, unused))
                .await?;
        }
        self.identify_with(head, callers, |key| self.api_key(key), now, digest_key).await
    }

    /// Makes the next [`Self::identify`] of this request bypass the cache of forward auth.
    pub(crate) fn forget_approval(&self, head: &Parts) {
        if let Some(forwarder) = &self.shared.forwarder {
            forwarder.forget(head);
        }
    }

    /// Like [`Self::identify`], as if the request's API key belonged to `owner`, or were unknown.
    pub(crate) async fn identify_as(
        &self,
        head: &Parts,
        callers: &Callers,
        owner: Option<Identity>,
        now: Timestamp,
        digest_key: impl Future<Output = Result<CredentialKey, Problem>>,
    ) -> Result<Identity, Problem> {
        let api_key = |_: &[u8]| owner.map(|it| gateway_only(it.tenant, it.credential));
        self.identify_with(head, callers, api_key, now, digest_key).await
    }

    async fn identify_with(
        &self,
        head: &Parts,
        callers: &Callers,
        api_key: impl FnOnce(&[u8]) -> Option<Credential>,
        now: Timestamp,
        digest_key: impl Future<Output = Result<CredentialKey, Problem>>,
    ) -> Result<Identity, Problem> {
        let (headers, auth) = (&head.headers, &self.shared.auth);
        if !callers.ignores_credentials {
            let names = Client::names_in(&head.extensions);
            if let Some(caller) = self.verify(headers, names, now, api_key).await? {
                return caller.permit(Use::Gateway);
            }
            if let Some(forwarder) = &self.shared.forwarder
                && let Some(credentials) =
                    self.delegated(headers, &forwarder.settings.from, callers)
            {
                self.require_complete()?;
                let identity = Box::pin(forwarder.verify(head, &credentials)).await?;
                return Ok(Identity { tenant: self.tenant(&identity.tenant)?, ..identity });
            }
            if let Some(passthrough) = &auth.passthrough
                && let Some(credentials) = self.delegated(headers, &passthrough.from, callers)
            {
                self.require_complete()?;
                let credential = credentials.name(passthrough.rotation, &digest_key.await?).into();
                return Ok(Identity { tenant: Arc::clone(&passthrough.tenant), credential });
            }
            if self.has_credential_header(headers) && !self.leaves_any_header_to_api() {
                return Err(self.unlisted_credential(headers));
            }
        }

        let (tenant, credential) = match (&callers.tenant, self.admitting_anyone(callers)) {
            (Some(tenant), _) => (tenant, ANONYMOUS_CREDENTIAL),
            (None, Some(passthrough)) => (&passthrough.tenant, ABSENT_CREDENTIAL),
            (None, None) => return Err(self.unlisted_credential(headers)),
        };
        self.require_complete()?;
        Ok(Identity { tenant: Arc::clone(tenant), credential: credential.into() })
    }

    /// `"rotating"` passthrough, unless users who sign in through a JWT or a proxy have other keys.
    /// A retry after that sign-in would run again.
    fn admitting_anyone(&self, callers: &Callers) -> Option<&Passthrough> {
        let Registry { auth, tokens, .. } = &*self.shared;
        let rotating = auth.passthrough.as_ref().filter(|it| it.rotation == Rotation::Rotating)?;
        let shares_keys = auth.jwt_tenant() == Some(&rotating.tenant) && !callers.isolates;
        (auth.trusted_header.is_none() && (tokens.is_none() || shares_keys)).then_some(rotating)
    }

    /// Whether a request with an unlisted `Authorization` or API key header counts as anonymous. If
    /// oncegate verifies such headers, it may be the retry of a caller with other keys.
    fn leaves_any_header_to_api(&self) -> bool {
        let Registry { auth, tokens, credentials, .. } = &*self.shared;
        auth.rotation() == Some(Rotation::Rotating)
            && tokens.is_none()
            && !credentials.values().any(|credential| credential.gateway)
    }

    /// Whether `caller` was named by a token or an auth endpoint, and a fresh token would be too.
    pub(crate) fn accepts_tokens_of(&self, caller: &Identity) -> bool {
        let is_named = |prefix| caller.credential.starts_with(prefix);
        let has_method = (is_named(JWT_PREFIX) && self.shared.tokens.is_some())
            || (is_named(CALLER_PREFIX) && self.shared.forwarder.is_some());
        has_method && self.tenant(&caller.tenant).is_ok()
    }

    /// Removes `Authorization`, and the API key header if it holds a key of the policy.
    pub(crate) fn remove_credentials(&self, headers: &mut HeaderMap) {
        headers.remove(AUTHORIZATION);
        let name = self.shared.auth.api_key_header();
        if headers.get_all(name).iter().any(|key| self.api_key(key.as_bytes()).is_some()) {
            headers.remove(name);
        }
    }

    /// The caller header, if the trusted proxy sent it. The API may depend on it too.
    pub(crate) fn trusted_caller<'a>(
        &'a self,
        headers: &'a HeaderMap,
        names: &[String],
    ) -> Option<(&'a HeaderName, &'a HeaderValue)> {
        let name = self.shared.auth.trusted_caller()?;
        self.trusted(headers, names).ok()??;
        Some((name, headers.get(name)?))
    }

    /// Verifies a credential locally. Returns `None` if no local method recognizes it.
    async fn verify(
        &self,
        headers: &HeaderMap,
        names: &[String],
        now: Timestamp,
        api_key: impl FnOnce(&[u8]) -> Option<Credential>,
    ) -> Result<Option<Credential>, Problem> {
        if let Some(caller) = self.trusted(headers, names)? {
            return Ok(Some(caller));
        }
        let Some(secret) = self.secret(headers) else { return Ok(None) };
        match api_key(&secret) {
            None if self.delegates_long_token(headers) => Ok(None),
            None if headers.contains_key(AUTHORIZATION) => self.token(&secret, now).await,
            caller => Ok(caller),
        }
    }

    /// The request's API key or token.
    fn secret<'a>(&self, headers: &'a HeaderMap) -> Option<Cow<'a, [u8]>> {
        if !headers.contains_key(AUTHORIZATION) {
            let key = single_header(headers, self.shared.auth.api_key_header())?;
            return Some(key.as_bytes().into());
        }
        basic_user(headers).map(Cow::Owned).or_else(|| any_bearer(headers).ok().map(Cow::Borrowed))
    }

    /// Refuses a gateway request that no method has recognized.
    fn unlisted_credential(&self, headers: &HeaderMap) -> Problem {
        if !self.shared.auth.delegates() {
            return self.unknown_credential(headers);
        }
        let detail = if self.delegates_long_token(headers) && self.shared.tokens.is_some() {
            "a token of over 8 KiB is not verified until the idempotency cluster's upgrade is \
             complete"
        } else {
            "the request has no credential that the idempotency policy lists"
        };
        unauthenticated(detail).caused_by(NO_CREDENTIAL)
    }

    /// Explains why no method recognized the request's credential.
    fn unknown_credential(&self, headers: &HeaderMap) -> Problem {
        let in_key_header = !headers.contains_key(AUTHORIZATION)
            && headers.contains_key(self.shared.auth.api_key_header());
        match bearer(headers) {
            Err(malformed) if !in_key_header && basic_user(headers).is_none() => malformed,
            _ => unauthenticated("invalid API key"),
        }
    }

    /// The caller asserted by the trusted gateway, if any.
    fn trusted(
        &self,
        headers: &HeaderMap,
        names: &[String],
    ) -> Result<Option<Credential>, Problem> {
        let Some(header) = &self.shared.auth.trusted_header else { return Ok(None) };
        let Some(named) = trusted_header::tenant(header, headers, names)? else {
            return Ok(None);
        };
        let tenant = self.tenant(&String::from_utf8_lossy(named))?;
        let credential = match &header.caller {
            None => TRUSTED_CREDENTIAL.into(),
            Some(name) => named_caller(headers, name).ok_or_else(|| {
                unauthenticated("the caller header is missing, repeated or invalid")
            })?,
        };
        Ok(Some(gateway_only(tenant, credential)))
    }

    fn api_key(&self, key: &[u8]) -> Option<Credential> {
        let listed = &self.shared.credentials;
        let digest = (key.len() <= KEY_BYTES_MAX && !listed.is_empty()).then(|| sha256(key))?;
        listed.get(&digest).cloned()
    }

    /// `secret` and its verifier, if it is a JWT that is not left to the API.
    fn own_token<'a>(&self, secret: &'a [u8]) -> Option<(&TokenVerifier, &'a str)> {
        let token = str::from_utf8(secret).ok().filter(|it| it.matches('.').count() == 2)?;
        let tokens = self.shared.tokens.as_ref()?;
        let has_other_issuers = self.shared.auth.delegates() || self.shared.is_former;
        (!has_other_issuers || tokens.is_issuer_of(token)).then_some((tokens, token))
    }

    /// Verifies `secret` if it is a JWT that is not left to the API.
    async fn token(&self, secret: &[u8], now: Timestamp) -> Result<Option<Credential>, Problem> {
        let Some((tokens, token)) = self.own_token(secret) else { return Ok(None) };
        if token.len() > TOKEN_BYTES_MAX {
            return Err(unauthenticated("the token is too long"));
        }
        let is_former = self.shared.is_former;
        let verified = tokens.verify(token, now).await;
        let Bearer { tenant, subject } = verified.map_err(|error| match error {
            TokenError::KeysUnavailable => Problem::unavailable(error.to_string()),
            // Taking the caller for a new one could execute its retry.
            TokenError::UnknownKey if is_former && tokens.lacks_key_file() => {
                Problem::unavailable(TokenError::KeysUnavailable.to_string())
            }
            _ => unauthenticated(&error.to_string()),
        })?;
        Ok(Some(gateway_only(self.tenant(&tenant)?, format!("{JWT_PREFIX}{subject}").into())))
    }

    /// Accepts a tenant name from a verified source.
    fn tenant(&self, name: &str) -> Result<Arc<str>, Problem> {
        if let Some(listed) = self.shared.names.get(name) {
            return Ok(Arc::clone(listed));
        }
        self.require_complete()?;
        if !is_name(name) {
            return Err(unauthenticated("the tenant name is empty, too long or not ASCII"));
        }
        if self.shared.auth.rejects_unlisted && !is_fixed(&self.shared.auth, name) {
            return Err(unauthenticated("unknown tenant"));
        }
        Ok(name.into())
    }

    /// An unreadable tenant's API keys and home are unknown, so its records would be misnamed.
    fn require_complete(&self) -> Result<(), Problem> {
        if self.shared.is_incomplete {
            return Err(Problem::unavailable(
                "this process cannot read all tenants of the policy; the request was not \
                 executed, retry later",
            ));
        }
        Ok(())
    }
}

impl Credential {
    fn permit(self, wanted: Use) -> Result<Identity, Problem> {
        if self.is_rejected {
            return Err(unauthenticated(published::REJECTION));
        }
        let (allowed, use_name) = match wanted {
            Use::Gateway => (self.gateway, "gateway"),
            Use::Claims => (self.claims, "claims"),
        };
        if !allowed {
            let detail = format!("the credential may not be used for \"{use_name}\"");
            return Err(Problem::new(Code::Forbidden, detail));
        }
        Ok(self.identity)
    }
}

impl Identity {
    /// A cluster-wide credential ID: the tenant and credential names, length-prefixed so that
    /// distinct pairs never collide.
    pub(crate) fn qualified(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(16 + self.tenant.len() + self.credential.len());
        for part in [&self.tenant, &self.credential] {
            bytes.extend_from_slice(&(part.len() as u64).to_be_bytes());
            bytes.extend_from_slice(part.as_bytes());
        }
        bytes
    }
}

/// The value of a header that occurs exactly once.
fn single_header<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    let mut lines = headers.get_all(name).iter();
    let (Some(line), None) = (lines.next(), lines.next()) else { return None };
    str::from_utf8(line.as_bytes()).ok()
}

/// The credential name of the caller that a header names.
fn named_caller(headers: &HeaderMap, name: &HeaderName) -> Option<Arc<str>> {
    let caller = single_header(headers, name).filter(|caller| is_subject(caller))?;
    Some(format!("{CALLER_PREFIX}{caller}").into())
}

/// A JWT or trusted-header caller, restricted to the gateway. Such callers are the tenant's end
/// clients. The claims API stores responses that are replayed to all of them, so it requires a
/// dedicated credential.
fn gateway_only(tenant: Arc<str>, credential: Arc<str>) -> Credential {
    let identity = Identity { tenant, credential };
    Credential { identity, gateway: true, claims: false, is_rejected: false }
}

/// The SHA-256 digest of the `Authorization: Bearer` secret.
///
/// # Errors
///
/// `unauthenticated` unless there is exactly one valid such header.
pub(crate) fn bearer_digest(headers: &HeaderMap) -> Result<[u8; 32], Problem> {
    let secret = bearer(headers)?;
    if secret.len() > KEY_BYTES_MAX {
        return Err(unauthenticated("the secret is too long"));
    }
    Ok(sha256(secret))
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    ring::digest::digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Extracts an API key sent as the Basic user name with an empty password (`curl -u KEY:`), a form
/// that some providers document.
fn basic_user(headers: &HeaderMap) -> Option<Vec<u8>> {
    let mut lines = headers.get_all(AUTHORIZATION).iter();
    let (Some(line), None) = (lines.next(), lines.next()) else { return None };
    let (scheme, rest) = line.as_bytes().split_at_checked("Basic ".len())?;
    let is_basic = scheme.eq_ignore_ascii_case(b"Basic ");
    let mut user = is_basic.then(|| BASE64.decode(rest.trim_ascii()).ok()).flatten()?;
    // Keys contain no colon, so the separator must be the last byte.
    (user.pop() == Some(b':') && !user.is_empty() && !user.contains(&b':')).then_some(user)
}

/// Extracts the secret from a single `Authorization: Bearer` header.
pub(super) fn bearer(headers: &HeaderMap) -> Result<&[u8], Problem> {
    let secret = any_bearer(headers)?;
    if secret.len() > TOKEN_BYTES_MAX {
        return Err(unauthenticated("the credential is too long"));
    }
    Ok(secret)
}

/// Like [`bearer`], for any length. A token that is too long must be refused, and not taken for a
/// credential of the next method.
fn any_bearer(headers: &HeaderMap) -> Result<&[u8], Problem> {
    let mut lines = headers.get_all(AUTHORIZATION).iter();
    let Some(line) = lines.next() else {
        return Err(unauthenticated("no Authorization header"));
    };
    if lines.next().is_some() {
        return Err(unauthenticated("more than one Authorization header"));
    }
    let (scheme, rest) = line.as_bytes().split_at(line.len().min("Bearer ".len()));
    if !scheme.eq_ignore_ascii_case(b"Bearer ") {
        return Err(unauthenticated("the Authorization header must have the form: Bearer KEY"));
    }
    let key = rest.trim_ascii();
    if key.is_empty() {
        return Err(unauthenticated("the credential is empty"));
    }
    Ok(key)
}

pub(crate) fn unauthenticated(detail: &str) -> Problem {
    Problem::new(Code::Unauthenticated, detail)
}

#[cfg(test)]
pub(crate) use tests::issuer;

#[cfg(test)]
mod tests;
