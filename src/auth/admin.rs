//! Authenticates administrators by a static token, or by a token of their identity provider.

use std::collections::HashMap;
use std::sync::Arc;

use http::HeaderMap;
use protocol::Timestamp;

pub(crate) use self::principal::{Principal, ProviderUser};
pub(crate) use self::provider::Provider;
pub(crate) use self::sign_in::{Authorization, TokenRequest, Tokens};
use crate::auth::published;
use crate::auth::tenant::{bearer, bearer_digest, unauthenticated};
use crate::auth::token::claimed_issuer;
use crate::config::{AdminIdentity, AdminSettings, Permission, Policy, Role};
use crate::problem::{Code, Problem};

mod principal;
mod provider;
mod sign_in;

/// The policy's admins, indexed by token digest. [`Tenants`](crate::auth::tenant::Tenants) explains
/// why the lookup is safe from timing attacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Admins {
    by_token: Arc<HashMap<[u8; 32], AdminSettings>>,
    provider: Option<Arc<Provider>>,
}

impl Admins {
    /// The admins of a policy.
    pub(crate) fn new(policy: &Policy) -> Self {
        let (mut by_token, mut groups) = (HashMap::new(), Vec::new());
        for admin in &policy.admins {
            match &admin.identity {
                AdminIdentity::Token(digest) if published::is_rejected(digest) => {}
                AdminIdentity::Token(digest) => drop(by_token.insert(*digest, admin.clone())),
                AdminIdentity::Group(group) => {
                    groups.push((group.clone(), admin.permission.clone()))
                }
            }
        }
        let provider = policy.sso.as_ref().map(|sso| Arc::new(Provider::new(sso, &groups)));
        Self { by_token: Arc::new(by_token), provider }
    }

    /// Adds the operator whose token is in this node's data directory. No policy locks it out.
    pub(crate) fn with_local(mut self, digest: Option<[u8; 32]>) -> Self {
        if let Some(token_sha256) = digest {
            let admin = AdminSettings {
                name: "local".to_owned(),
                identity: AdminIdentity::Token(token_sha256),
                permission: Permission { role: Role::Operator, tenants: None },
            };
            Arc::make_mut(&mut self.by_token).entry(token_sha256).or_insert(admin);
        }
        self
    }

    /// Keeps the keys that `previous` has fetched, so that a reload does not need the provider.
    pub(crate) fn inherit(&self, previous: &Self) {
        if let (Some(own), Some(previous)) = (&self.provider, &previous.provider) {
            own.keys.inherit(&previous.keys);
        }
    }

    /// Identifies an admin of any kind, who then acts as a viewer.
    pub(crate) async fn identify(
        &self,
        headers: &HeaderMap,
        now: Timestamp,
    ) -> Result<Principal, Problem> {
        let token = str::from_utf8(bearer(headers)?).unwrap_or_default();
        let known = bearer_digest(headers).ok().and_then(|digest| self.by_token.get(&digest));
        let principal = match (known, &self.provider) {
            (Some(entry), _) => Principal::of_token(entry),
            (None, Some(provider)) if claimed_issuer(token).is_some() => {
                provider.principal(&provider.verify(token, now).await?)?
            }
            (None, _) if bearer_digest(headers).is_ok_and(|it| published::is_rejected(&it)) => {
                return Err(unauthenticated(published::REJECTION));
            }
            (None, _) => return Err(unknown_token()),
        };
        require_same_origin(headers)?;
        Ok(principal)
    }

    /// Whether this policy lets an admin of an earlier request change `tenant`. A user's groups are
    /// those that the provider listed then.
    pub(crate) fn is_operator(
        &self,
        name: &str,
        user: Option<&ProviderUser>,
        tenant: &str,
    ) -> bool {
        let principal = match user {
            Some(user) => self.provider.as_ref().and_then(|it| it.principal_of(name, user)),
            None => self.by_token.values().find(|it| it.name == name).map(Principal::of_token),
        };
        let operator = principal.and_then(|it| it.acting_as(Role::Operator).ok());
        operator.is_some_and(|it| it.may_access(tenant))
    }

    /// The identity provider, if the policy has one.
    pub(crate) fn provider(&self) -> Option<&Provider> {
        self.provider.as_deref()
    }
}

fn unknown_token() -> Problem {
    unauthenticated("invalid admin token")
}

/// Rejects a request that a browser sent from another origin.
pub(crate) fn require_same_origin(headers: &HeaderMap) -> Result<(), Problem> {
    if is_cross_origin(headers) {
        let detail = "the admin API rejects browser requests from other origins; a proxy in front \
                      of the console must use HTTPS or preserve the Host header";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    Ok(())
}

/// Detects cross-site request forgery. Browsers never add a bearer token by themselves, but an
/// authenticating proxy may. They send `Sec-Fetch-Site` only over HTTPS and to localhost.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => {
            let hosts = origin.split_once("://").zip(text("host"));
            !hosts.is_some_and(|((_, origin), host)| origin.eq_ignore_ascii_case(host))
        }
        (None, None) => false,
    }
}

#[cfg(test)]
pub(crate) mod tests;
