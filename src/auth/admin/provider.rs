//! Verifies the tokens of the admins' identity provider, and maps their groups to roles.

use std::collections::BTreeSet;

use protocol::Timestamp;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::{Principal, ProviderUser};
use crate::auth::jwks_url::{JwksUrl, Unavailable};
use crate::auth::tenant::unauthenticated;
use crate::auth::token::{
    SignedToken, TokenError, audiences, claim, claimed_issuer, is_subject, strings,
};
use crate::config::{Permission, SSO_PREFIX, SsoSettings};
use crate::problem::{Code, Problem};

/// Bounds the calls to the token endpoint, which unauthenticated requests can cause.
const EXCHANGES_MAX: usize = 16;

/// An OpenID Connect provider.
#[derive(Debug)]
pub(crate) struct Provider {
    pub(super) settings: SsoSettings,
    pub(super) keys: JwksUrl,
    pub(super) exchanges: Semaphore,
    groups: Vec<(String, Permission)>,
}

impl Provider {
    pub(super) fn new(settings: &SsoSettings, groups: &[(String, Permission)]) -> Self {
        Self {
            settings: settings.clone(),
            keys: JwksUrl::of_issuer(&settings.issuer, &settings.endpoint),
            exchanges: Semaphore::new(EXCHANGES_MAX),
            groups: groups.to_vec(),
        }
    }

    pub(crate) fn issuer(&self) -> &str {
        &self.settings.issuer
    }

    /// Returns the claims of a token that is valid for the admin API at `now`.
    pub(super) async fn verify(&self, token: &str, now: Timestamp) -> Result<Value, Problem> {
        // Checked first, so that other issuers' tokens never wait for this one.
        if claimed_issuer(token).as_deref() != Some(self.issuer()) {
            return Err(rejected(TokenError::Issuer));
        }
        let token = SignedToken::parse(token).map_err(rejected)?;
        let key = self.keys.key(&token.kid).await?;
        let key = key.ok_or_else(|| rejected(TokenError::UnknownKey))?;
        let claims = token.verify(&key, now).map_err(rejected)?;
        let SsoSettings { client_id, audience, tenant_audiences, .. } = &self.settings;
        let is_for = |wanted: &str| audiences(&claims).any(|name| name == wanted);
        if tenant_audiences.iter().any(|name| is_for(name)) {
            return Err(unauthenticated("the token is a tenant's: it has the [auth.jwt] audience"));
        }
        // Keycloak lists a client in the audience of tokens that it issues to other clients.
        let is_consoles = is_for(client_id) && claims.get("azp").is_none_or(|it| it == client_id);
        if !is_consoles && !audience.as_deref().is_some_and(is_for) {
            return Err(unauthenticated(
                "the token was not issued to sso.client_id, and its audience (aud) is not \
                 sso.audience",
            ));
        }
        Ok(claims)
    }

    /// The admin that verified claims describe.
    pub(super) fn principal(&self, claims: &Value) -> Result<Principal, Problem> {
        let text = |name: &str| claims.get(name)?.as_str().filter(|it| is_subject(it));
        let subject = text("sub").ok_or_else(|| rejected(TokenError::Subject))?;
        let is_unverified =
            claims["email_verified"] == false || claims["email_verified"] == "false";
        let email = text("email").filter(|_| !is_unverified);
        let name = email.or(text("preferred_username")).or(text("upn")).unwrap_or(subject);
        // In Microsoft Entra ID and Okta, `sub` depends on the kind of token.
        let id = text("oid").or(text("uid")).unwrap_or(subject);
        let groups_claim = &self.settings.groups_claim;
        let listed = claim(claims, groups_claim);
        let has_role = |group: &&str| self.groups.iter().any(|(known, _)| known == group);
        let groups: BTreeSet<_> =
            listed.into_iter().flat_map(strings).filter(has_role).map(str::to_owned).collect();
        let user = ProviderUser { issuer: self.issuer().to_owned(), id: id.to_owned(), groups };
        self.principal_of(&format!("{SSO_PREFIX}{name}"), &user).ok_or_else(|| {
            let cause = match listed {
                Some(_) => "none of the user's groups is the \"group\" of an [[admin]]".to_owned(),
                None => format!("the identity provider sent no \"{groups_claim}\" claim"),
            };
            let detail = format!("user {name} has no role: {cause}; ask an operator for access");
            Problem::new(Code::Forbidden, detail)
        })
    }

    /// Returns `None` if the user belongs to another provider, or no group of theirs has a role.
    pub(super) fn principal_of(&self, name: &str, user: &ProviderUser) -> Option<Principal> {
        let groups = self.groups.iter().filter(|(group, _)| user.groups.contains(group));
        let permissions = groups.map(|(_, permission)| permission.clone()).collect();
        Principal::of_user(name, user, permissions).filter(|_| user.issuer == self.issuer())
    }
}

fn rejected(error: TokenError) -> Problem {
    unauthenticated(&error.to_string())
}

impl From<Unavailable> for Problem {
    fn from(Unavailable(cause): Unavailable) -> Self {
        Self::unavailable(format!(
            "the identity provider is unavailable ({cause}); retry later or use an admin token"
        ))
    }
}
