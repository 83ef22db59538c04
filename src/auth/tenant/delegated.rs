//! Which of a request's credentials name its caller under passthrough and forward auth.

use http::HeaderMap;
use http::header::AUTHORIZATION;
use http::request::Parts;

use super::{Credentials, Identity, SHORT_TOKEN_BYTES_MAX, Tenants};
use crate::config::policy::reserved::CALLER_PREFIX;
use crate::config::{Callers, CredentialSource};
use crate::net::listener::Client;

impl Tenants {
    /// The credentials that passthrough or forward auth identifies the caller by.
    ///
    /// The pieces of a cookie do not keep a request from being a guest's. Its live keys are in the
    /// guests' tenant, and would run again in another.
    pub(super) fn delegated<'a>(
        &self,
        headers: &'a HeaderMap,
        sources: &'a [CredentialSource],
        callers: &Callers,
    ) -> Option<Credentials<'a>> {
        let may_be_guest = || callers.tenant.is_some() && !self.has_credential_header(headers);
        Credentials::find(headers, sources).filter(|it| !(it.are_only_pieces() && may_be_guest()))
    }

    /// Whether `token` is long, and is therefore left to passthrough or forward auth.
    ///
    /// Releases up to 0.11.0 verified no such token, so its caller's live keys are named after the
    /// delegate. They would run again under the token's subject. The request's other headers do
    /// not matter, or a retry that has gained a cookie would change its tenant.
    pub(super) fn delegates_long_token(&self, token: &[u8]) -> bool {
        token.len() > SHORT_TOKEN_BYTES_MAX && self.shared.options.delegates()
    }

    pub(super) fn has_credential_header(&self, headers: &HeaderMap) -> bool {
        headers.contains_key(AUTHORIZATION)
            || headers.contains_key(self.shared.options.api_key_header())
    }

    /// The digest of the cookie pieces that forward auth has left out when it named `caller`.
    pub(crate) async fn unforwarded_pieces(
        &self,
        head: &Parts,
        caller: &Identity,
    ) -> Option<[u8; 32]> {
        let forwarder = self.shared.forwarder.as_ref()?;
        let by_proxy = || self.trusted(&head.headers, Client::names_in(&head.extensions));
        if !caller.credential.starts_with(CALLER_PREFIX) || !matches!(by_proxy(), Ok(None)) {
            return None;
        }
        forwarder.unnamed_pieces(head, caller).await
    }
}
