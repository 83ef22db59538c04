//! Which of a request's credentials name its caller under passthrough and forward auth.

use http::HeaderMap;
use http::header::AUTHORIZATION;
use http::request::Parts;

use super::{Credentials, Identity, Tenants};
use crate::config::policy::reserved::CALLER_PREFIX;
use crate::config::{Callers, CredentialSource};
use crate::net::listener::Client;
use crate::problem::Problem;

/// The longest token that is verified beside passthrough or forward auth before feature version 18.
const SHORT_TOKEN_BYTES_MAX: usize = 8 * 1024;

/// Whether `Authorization` has more than [`SHORT_TOKEN_BYTES_MAX`] after its scheme.
pub(crate) fn has_long_token(headers: &HeaderMap) -> bool {
    let line = headers.get(AUTHORIZATION).map(|line| line.as_bytes());
    let token = line.and_then(|line| line.splitn(2, |byte| *byte == b' ').nth(1));
    token.is_some_and(|token| token.trim_ascii().len() > SHORT_TOKEN_BYTES_MAX)
}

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

    /// Whether the request's token is left to passthrough or forward auth because it is long.
    ///
    /// Before feature version 18, its records are named after that method. Only previous key
    /// schemes, and a cluster that has yet to reach that version, do the same.
    pub(super) fn delegates_long_token(&self, headers: &HeaderMap) -> bool {
        let auth = &self.shared.auth;
        auth.skips_long_tokens && auth.delegates() && has_long_token(headers)
    }

    pub(super) fn has_credential_header(&self, headers: &HeaderMap) -> bool {
        headers.contains_key(AUTHORIZATION)
            || headers.contains_key(self.shared.auth.api_key_header())
    }

    /// The digest of the cookie pieces that forward auth has left out when it named `caller`.
    pub(crate) async fn unforwarded_pieces(
        &self,
        head: &Parts,
        caller: &Identity,
    ) -> Result<Option<[u8; 32]>, Problem> {
        let Some(forwarder) = &self.shared.forwarder else { return Ok(None) };
        let by_proxy = || self.trusted(&head.headers, Client::names_in(&head.extensions));
        if !caller.credential.starts_with(CALLER_PREFIX) || !matches!(by_proxy(), Ok(None)) {
            return Ok(None);
        }
        forwarder.unnamed_pieces(head, caller).await
    }
}
