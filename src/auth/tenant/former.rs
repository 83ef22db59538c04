//! The authentication methods of former policies, which only tell who a caller was taken for.
//!
//! Secrets, signing keys and endpoints can change without changing any record name. A former policy
//! therefore uses those of the newest policy that has the same method.

use std::sync::Arc;

use http::HeaderMap;
use http::request::Parts;
use sha2::{Digest, Sha256};

use super::forward::Forwarder;
use super::jwt::TokenVerifier;
use super::{Identity, KEY_BYTES_MAX, Registry, Tenants, unauthenticated};
use crate::config::{AuthSettings, Callers, ForwardAuth, JwtSettings, Policy, TrustedHeader};
use crate::net::listener::Client;
use crate::problem::Problem;

impl Tenants {
    /// The methods of the policy's former policy number `index`, or its own for `None`.
    pub(crate) fn former(&self, index: Option<usize>) -> &Self {
        index.and_then(|index| self.shared.former.get(index)?.as_ref()).unwrap_or(self)
    }

    /// Whether both are the same set of methods.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// The digest of what would be the request's API key.
    pub(crate) fn api_key_digest(&self, headers: &HeaderMap) -> Option<[u8; 32]> {
        let secret = self.secret(headers).filter(|secret| secret.len() <= KEY_BYTES_MAX)?;
        Some(Sha256::digest(secret).into())
    }

    /// Refuses an API key that was revoked or added while a shard was unavailable. A process with
    /// the previous policy may still start its records under another name.
    pub(super) fn refuse_suspended_key(
        &self,
        head: &Parts,
        callers: &Callers,
    ) -> Result<(), Problem> {
        let suspended = &self.shared.suspended_keys;
        if suspended.is_empty() {
            return Ok(());
        }
        match self.identifying_key(head, callers)?.filter(|digest| suspended.contains(digest)) {
            None => Ok(()),
            Some(digest) if self.api_key_owner(&digest).is_some() => Err(Problem::unavailable(
                "this API key is new, and works once every shard is available; retry later",
            )),
            Some(_) => Err(unauthenticated("this API key has been revoked")),
        }
    }

    /// Refuses an API key that was revoked around a restore. Its holder would be a new
    /// caller, whose retry starts a new journal and repeats the steps of the lost one.
    pub(crate) fn refuse_revoked_key(
        &self,
        head: &Parts,
        callers: &Callers,
        is_revoked: impl FnOnce(&[u8; 32]) -> bool,
    ) -> Result<(), Problem> {
        let unlisted =
            self.identifying_key(head, callers)?.filter(|it| self.api_key_owner(it).is_none());
        if unlisted.as_ref().is_some_and(is_revoked) {
            return Err(unauthenticated("this API key has been revoked").may_have_executed());
        }
        Ok(())
    }

    /// The digest of the request's API key, unless something else identifies its caller.
    fn identifying_key(
        &self,
        head: &Parts,
        callers: &Callers,
    ) -> Result<Option<[u8; 32]>, Problem> {
        let is_ignored = callers.ignores_credentials
            || self.trusted(&head.headers, Client::names_in(&head.extensions))?.is_some();
        Ok(self.api_key_digest(&head.headers).filter(|_| !is_ignored))
    }

    /// The credential that has the API key with this digest.
    pub(crate) fn api_key_owner(&self, digest: &[u8; 32]) -> Option<&Identity> {
        self.shared.credentials.get(digest).map(|credential| &credential.identity)
    }
}

/// Whether two policies derive the same tenant and caller from a request that both accept, given
/// the same API keys.
pub(crate) fn identifies_alike(one: &Policy, other: &Policy) -> bool {
    fn settings(policy: &Policy) -> impl PartialEq {
        let AuthSettings {
            jwt,
            trusted_header,
            passthrough,
            forward,
            api_key_header: _,
            rejects_unlisted: _,
            skips_long_tokens,
        } = &policy.auth;
        let token = jwt.as_ref().map(|jwt| {
            let JwtSettings { issuer, tenant, audiences: _, keys: _, accepts_id_tokens: _ } = jwt;
            (issuer, tenant)
        });
        let proxy = trusted_header.as_ref().map(|proxy| {
            let TrustedHeader { name, caller, secret: _, client_names: _ } = proxy;
            (name, caller)
        });
        let forward = forward.as_ref().map(|it| (&it.from, &it.tenant, &it.caller));
        let delegates_tokens = *skips_long_tokens && policy.auth.has_tokens_beside_delegate();
        (token, delegates_tokens, proxy, passthrough, forward, policy.auth.api_key_header())
    }
    settings(one) == settings(other)
}

/// The methods of each former policy; `None` where they equal those of `policy` and `active`.
pub(super) fn methods<'a>(
    policy: &Policy,
    replaced: impl Iterator<Item = &'a Policy>,
    active: &Registry,
) -> Vec<Option<Tenants>> {
    let mut all: Vec<Option<Tenants>> = Vec::new();
    for former in replaced {
        if identifies_alike(former, policy) {
            all.push(None);
            continue;
        }
        let newer = || [active].into_iter().chain(all.iter().flatten().map(|it| &*it.shared));
        let auth = &former.auth;
        let tokens = former.auth.jwt.as_ref().map(|jwt| {
            let renamed = newer().find_map(|it| it.tokens.as_ref()?.renamed(jwt));
            renamed.unwrap_or_else(|| TokenVerifier::new(jwt)).accepting_id_tokens()
        });
        // A proxy proves itself with its present secrets, whatever the former policy listed.
        let trusted_header = auth.trusted_header.as_ref().map(|own| {
            let mut proxies = newer().filter_map(|it| it.auth.trusted_header.as_ref());
            let newest = proxies.find(|it| is_same_proxy(it, own)).unwrap_or(own);
            TrustedHeader { name: own.name.clone(), caller: own.caller.clone(), ..newest.clone() }
        });
        let forwarder = auth.forward.as_ref().map(|own| {
            let mut endpoints = newer().filter_map(|it| it.auth.forward.as_ref());
            Forwarder::former(endpoints.find(|it| is_same_endpoint(it, own)).unwrap_or(own))
        });
        let registry = Registry {
            tokens,
            forwarder,
            auth: AuthSettings { trusted_header, ..auth.clone() },
            is_former: true,
            ..Registry::default()
        };
        all.push(Some(Tenants { shared: Arc::new(registry) }));
    }
    all
}

fn is_same_proxy(one: &TrustedHeader, other: &TrustedHeader) -> bool {
    let secret_header = |it: &TrustedHeader| it.secret.as_ref().map(|secret| secret.header.clone());
    one.name == other.name || secret_header(one) == secret_header(other)
}

fn is_same_endpoint(one: &ForwardAuth, other: &ForwardAuth) -> bool {
    (&one.from, &one.tenant, &one.caller) == (&other.from, &other.tenant, &other.caller)
}
