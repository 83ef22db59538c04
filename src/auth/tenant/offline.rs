//! Identifies a caller without a cluster or a network, for `oncegate policy explain`.

use http::header::AUTHORIZATION;
use http::request::Parts;
use protocol::Timestamp;

use super::{Identity, Tenants};
use crate::config::JwtKeys;
use crate::config::keyring::CredentialKey;
use crate::config::policy::reserved::{
    CALLER_PREFIX, JWT_PREFIX, PASSTHROUGH_PREFIX, TRUSTED_CREDENTIAL,
};
use crate::config::{Callers, ForwardTenant};
use crate::problem::Problem;

impl Tenants {
    /// Like [`Self::identify`]. If that would call another server, this returns a placeholder and
    /// the setting that names the server.
    pub(crate) async fn identify_offline(
        &self,
        head: &Parts,
        callers: &Callers,
        now: Timestamp,
    ) -> Result<(Identity, Option<&'static str>), Problem> {
        let (headers, auth) = (&head.headers, &self.shared.auth);
        if (!callers.ignores_credentials || callers.needs_credential)
            && self.trusted(headers, &[])?.is_none()
        {
            let secret = self.secret(headers).filter(|it| self.api_key(it).is_none());
            let secret = secret.filter(|_| !self.delegates_long_token(headers));
            let is_token = secret.is_some_and(|it| self.own_token(&it).is_some());
            let fetches_keys = auth.jwt.iter().any(|jwt| matches!(jwt.keys, JwtKeys::Url(_)));
            if is_token && headers.contains_key(AUTHORIZATION) && fetches_keys {
                return Ok((self.token_user(), Some("auth.jwt.jwks_url")));
            }
            let asked_as = if callers.needs_credential { &Callers::default() } else { callers };
            if let Some(forward) = &auth.forward
                && self.delegated(headers, &forward.from, asked_as).is_some()
                && self.verify(headers, &[], now, |key| self.api_key(key)).await?.is_none()
            {
                return Ok((self.typical_caller(), Some("auth.forward.url")));
            }
        }
        // Only the cluster has the real digest key.
        Ok((self.identify(head, callers, now, async { Ok(CredentialKey::unused()) }).await?, None))
    }

    /// A placeholder for a caller of the policy's most general authentication method.
    pub(crate) fn typical_caller(&self) -> Identity {
        let auth = &self.shared.auth;
        let named = |tenant: Option<&str>| placeholder(tenant, &format!("{CALLER_PREFIX}NAME"));
        match (auth.forward.as_ref().map(|it| &it.tenant), &auth.passthrough) {
            (Some(ForwardTenant::Fixed(tenant)), _) => named(Some(tenant)),
            (Some(ForwardTenant::Header(_)), _) => named(None),
            (_, Some(it)) => placeholder(Some(&it.tenant), &format!("{PASSTHROUGH_PREFIX}DIGEST")),
            _ if self.shared.tokens.is_some() => self.token_user(),
            _ if auth.trusted_caller().is_some() => named(None),
            _ if self.shared.auth.trusted_header.is_some() => placeholder(None, TRUSTED_CREDENTIAL),
            _ => placeholder(None, "NAME"),
        }
    }

    fn token_user(&self) -> Identity {
        placeholder(
            self.shared.auth.jwt_tenant().map(|tenant| &**tenant),
            &format!("{JWT_PREFIX}SUBJECT"),
        )
    }
}

fn placeholder(tenant: Option<&str>, credential: &str) -> Identity {
    Identity { tenant: tenant.unwrap_or("TENANT").into(), credential: credential.into() }
}
