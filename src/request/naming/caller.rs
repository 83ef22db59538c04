//! The callers of each entry point, and who previous key schemes took them for.

use http::request::Parts;

use super::record::Identified;
use crate::auth::tenant::{Identity, Tenants, unauthenticated};
use crate::config::policy::reserved::{ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, CALLER_PREFIX};
use crate::config::{CallerKind, RouteMatch};
use crate::problem::Problem;
use crate::schemes::{ApiKeyOwner, ClusterPolicy, SchemeEnd};
use crate::store::Store;

/// Who sent a request.
#[derive(Clone, Copy)]
pub(crate) enum Caller<'a> {
    /// A client of the gateway, and the result of authenticating it under the active policy.
    Client { head: &'a Parts, tenants: &'a Tenants, identity: Result<&'a Identity, &'a Problem> },
    /// A caller of the claims API.
    Worker(&'a Identity),
    /// Middleware in an application, and the user that the application has authenticated.
    Application { service: &'a Identity, user: Option<&'a str> },
    /// The tenant and credential that an admin names. The credential may be empty.
    Selected(&'a Identity),
}

/// An identity whose records a caller may find, up to the end of a naming.
pub(super) struct FormerIdentity {
    pub(super) caller: Identified,
    pub(super) end: SchemeEnd,
    /// Whether it is that of a revoked API key.
    pub(super) is_revoked: bool,
}

impl Caller<'_> {
    /// The caller under the active policy.
    ///
    /// # Errors
    ///
    /// If that policy does not accept it.
    pub(crate) fn identify(&self, route: &RouteMatch<'_>) -> Result<Identified, Problem> {
        match *self {
            Self::Client { identity, .. } => self.through(identity.map_err(Clone::clone)?, route),
            Self::Worker(own) | Self::Application { service: own, .. } | Self::Selected(own) => {
                self.through(own, route)
            }
        }
    }

    /// Like [`Self::identify`], for the name and the binding of a record.
    pub(super) async fn identify_fully(
        &self,
        route: &RouteMatch<'_>,
    ) -> Result<Identified, Problem> {
        self.with_forwarded_pieces(None, self.identify(route)?).await
    }

    /// Adds the cookie pieces that only the auth endpoint of former policy `index`, or of the
    /// active one, shows to be missing from the caller's name.
    async fn with_forwarded_pieces(
        &self,
        index: Option<usize>,
        mut caller: Identified,
    ) -> Result<Identified, Problem> {
        if let Self::Client { head, tenants, .. } = self {
            let pieces = tenants.former(index).unforwarded_pieces(head, &caller.identity).await?;
            caller.pieces = caller.pieces.or(pieces);
        }
        Ok(caller)
    }

    /// The caller, given the identity of the credential that it presented.
    fn through(&self, own: &Identity, route: &RouteMatch<'_>) -> Result<Identified, Problem> {
        if let Self::Client { head, .. } = self {
            return Ok(Identified::client(own, route, &head.headers));
        }
        let is_application_user = matches!(self, Self::Application { .. } | Self::Selected(_));
        let Self::Application { user, .. } = self else {
            return Ok(Identified { identity: own.clone(), is_application_user, pieces: None });
        };
        // An application never acts for another tenant, even if the operation names one.
        let callers = &route.settings.callers;
        let credential = match user {
            Some(user) if !callers.ignores_credentials => format!("{CALLER_PREFIX}{user}"),
            _ if callers.tenant.is_some() && (user.is_some() || !callers.needs_credential) => {
                ANONYMOUS_CREDENTIAL.to_owned()
            }
            _ => {
                return Err(unauthenticated("an idempotent request needs an authenticated caller"));
            }
        };
        let identity = Identity { tenant: own.tenant.clone(), credential: credential.into() };
        Ok(Identified { identity, is_application_user, pieces: None })
    }

    /// The caller's identities for `route`, an operation of the active policy or of its former
    /// policy number `index`: one for each owner that its API key has had.
    ///
    /// # Errors
    ///
    /// If a former authentication method is unavailable, so that an identity may be missing.
    pub(super) async fn former_identities(
        &self,
        active: &ClusterPolicy,
        active_route: Option<&RouteMatch<'_>>,
        index: Option<usize>,
        route: &RouteMatch<'_>,
        store: &Store,
    ) -> Result<Vec<FormerIdentity>, Problem> {
        let (own, digest) = match *self {
            Self::Client { head, tenants, .. } => {
                let digest = tenants.former(index).api_key_digest(&head.headers);
                (digest.and_then(|it| tenants.api_key_owner(&it)), digest)
            }
            Self::Worker(own) | Self::Application { service: own, .. } | Self::Selected(own) => {
                (Some(own), None)
            }
        };
        let current = own.map(ApiKeyOwner::from);
        let former = active.previous.owners(digest.as_ref(), current.as_ref());
        let former =
            former.into_iter().map(|it| (it.owner.map(Identity::from), it.end, it.is_revoked));
        let mut identities = Vec::new();
        let owners = [(own.cloned(), SchemeEnd::OPEN, false)].into_iter().chain(former);
        for (owner, end, is_revoked) in owners {
            let is_current = owner.as_ref() == own;
            let callers = match (*self, owner) {
                (Self::Client { .. }, owner) => {
                    self.former_client(index, route, active_route, owner, is_current, store).await?
                }
                (_, owner) => Vec::from_iter(owner.and_then(|it| self.through(&it, route).ok())),
            };
            for caller in callers {
                let caller = self.with_forwarded_pieces(index, caller).await?;
                identities.push(FormerIdentity { caller, end, is_revoked });
            }
        }
        Ok(identities)
    }

    /// Runs a policy's authentication methods, as if the request's API key belonged to `owner`.
    async fn former_client(
        &self,
        index: Option<usize>,
        route: &RouteMatch<'_>,
        active_route: Option<&RouteMatch<'_>>,
        owner: Option<Identity>,
        is_current: bool,
        store: &Store,
    ) -> Result<Vec<Identified>, Problem> {
        let Self::Client { head, tenants, identity } = *self else { return Ok(Vec::new()) };
        let (former, callers) = (tenants.former(index), &route.settings.callers);
        let active = identity.ok().zip(active_route).filter(|_| is_current);
        if let Some((identity, active_route)) = active
            && former.is_same(tenants)
            && active_route.settings.callers == *callers
        {
            return Ok(vec![self.through(identity, route)?]);
        }
        let key = store.credential_key();
        let identity = match former.identify_as(head, callers, owner, store.wall(), key).await {
            Ok(identity) => Some(identity),
            Err(problem) if problem.code().retryable() => return Err(problem),
            Err(_) => None,
        };

        // A verified caller may have switched to a method that the former policy lacked.
        let is_unknown = identity.as_ref().is_none_or(|it| &*it.credential == ABSENT_CREDENTIAL);
        let switched = active.filter(|(it, route)| {
            is_unknown && route.caller_kind(&it.credential) == CallerKind::Verified
        });
        let identities = identity.iter().chain(switched.map(|(identity, _)| identity));
        identities.map(|identity| self.through(identity, route)).collect()
    }
}

impl From<&ApiKeyOwner> for Identity {
    fn from(owner: &ApiKeyOwner) -> Self {
        Self { tenant: owner.tenant.as_str().into(), credential: owner.credential.as_str().into() }
    }
}

impl From<&Identity> for ApiKeyOwner {
    fn from(owner: &Identity) -> Self {
        Self { tenant: owner.tenant.to_string(), credential: owner.credential.to_string() }
    }
}
