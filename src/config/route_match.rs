//! A request's matched operation and key scope.

use std::borrow::Cow;
use std::sync::Arc;

use protocol::Scope;

use super::policy::lookalikes::Lookalikes;
use super::policy::reserved::{CALLER_PREFIX, ROTATING_CREDENTIAL};
use super::policy::services;
use super::{AuthSettings, CallerKind, Isolate, KeyScope, OperationSettings, Rotation, route};

/// Starts the extra sub-account value that names the service of an account-scoped key.
const SERVICE_MARKER: &str = "\0service:";

/// Starts the extra sub-account value of a request that follows a stored redirect.
pub(crate) const REDIRECT_MARKER: &str = "\0redirect:";

/// The values of a scope's `scope_by` fields.
pub(crate) fn sub_account_of(scope: &Scope) -> &[String] {
    [REDIRECT_MARKER, SERVICE_MARKER].iter().fold(&scope.sub_account, |values, marker| {
        let marked = values.split_last().filter(|(last, _)| last.starts_with(marker));
        marked.map_or(values, |(_, rest)| rest)
    })
}

/// The operation that a request belongs to.
#[derive(Clone, Debug)]
pub struct RouteMatch<'a> {
    /// Its settings.
    pub(crate) settings: &'a Arc<OperationSettings>,
    /// The name used in record names: method and canonical path for an unlisted route.
    pub name: Cow<'a, str>,
    /// Whether the operation is listed in the policy.
    pub listed: bool,
    /// The canonical spelling of the request's path, unless it was sent that way.
    pub(crate) path: Option<String>,
    /// Whether the path matches no route as it stands, and is only another spelling of this one.
    pub(crate) is_respelled: bool,
    pub(crate) lookalikes: Lookalikes<'a>,
    pub(crate) auth: &'a AuthSettings,
    /// The service, which is also the prefix of `name`.
    pub(crate) service: Option<&'a str>,
}

impl<'a> RouteMatch<'a> {
    /// Moves an operation that applies to all services into the key space of `service`.
    pub(super) fn within(self, service: Option<&'a str>) -> Self {
        if service.is_none() || self.service.is_some() {
            return self;
        }
        Self { name: services::qualify(service, self.name.into_owned()).into(), service, ..self }
    }

    /// The name before [`Self::within`] added a service to it.
    pub(crate) fn name_in_policy(&self) -> &str {
        let added = self.service.filter(|_| self.settings.service.is_none());
        &self.name[added.map_or(0, |service| service.len() + 1)..]
    }

    /// The scope of this operation's keys for a credential of a tenant, and the values of the
    /// fields that `scope_by` lists. The caller adds the shard set.
    pub fn scope(&self, tenant: &str, credential: &str, mut sub_account: Vec<String>) -> Scope {
        let credential = self.key_space(credential).map(str::to_owned);
        if self.settings.scope == KeyScope::Account {
            sub_account.extend(self.service.map(|service| format!("{SERVICE_MARKER}{service}")));
        }
        Scope {
            tenant: tenant.to_owned(),
            home: None,
            sub_account,
            credential,
            operation: match self.settings.scope {
                KeyScope::Route => Some(self.name.clone().into_owned()),
                KeyScope::Account => None,
            },
        }
    }

    /// Like [`Self::scope`], but a caller that middleware names always has separate keys.
    pub(crate) fn caller_scope(
        &self,
        tenant: &str,
        credential: &str,
        sub_account: Vec<String>,
    ) -> Scope {
        let mut scope = self.scope(tenant, credential, sub_account);
        if credential.starts_with(CALLER_PREFIX) {
            scope.credential = Some(credential.to_owned());
        }
        scope
    }

    /// The authentication settings of the operation's policy.
    pub(crate) fn auth(&self) -> &'a AuthSettings {
        self.auth
    }

    pub(crate) fn caller_kind(&self, credential: &str) -> CallerKind {
        CallerKind::of(credential, self.auth, self.settings.callers.tenant.is_some())
    }

    /// Whether anyone can call with such a credential. As for the default quota, the sender of a
    /// webhook does not count.
    pub(crate) fn is_unverified(&self, credential: &str) -> bool {
        match self.caller_kind(credential) {
            CallerKind::Verified | CallerKind::Named => false,
            CallerKind::Stable | CallerKind::Rotating => true,
            CallerKind::Anonymous => !self.settings.callers.ignores_credentials,
        }
    }

    /// The credential part of a caller's record names; `None` for the tenant's shared key space.
    pub(crate) fn key_space<'c>(&self, credential: &'c str) -> Option<&'c str> {
        let isolates = self.settings.isolate == Isolate::Credential;
        match self.caller_kind(credential) {
            CallerKind::Verified | CallerKind::Anonymous => isolates.then_some(credential),
            CallerKind::Named => (!self.settings.callers.shares_keys).then_some(credential),
            CallerKind::Stable => Some(credential),
            CallerKind::Rotating => (isolates || self.auth.rotation() == Some(Rotation::Mixed))
                .then_some(ROTATING_CREDENTIAL),
        }
    }

    /// The credential to bind fingerprints to. Unverified callers in a shared key space need this,
    /// so that they never receive another caller's response. So does any caller there whose request
    /// may reach an operation that isolates credentials.
    pub(crate) fn binding<'c>(&self, credential: &'c str) -> Option<&'c str> {
        match self.caller_kind(credential) {
            CallerKind::Rotating => Some(credential),
            CallerKind::Anonymous if !self.settings.callers.ignores_credentials => Some(credential),
            CallerKind::Verified | CallerKind::Named if self.lookalikes.isolate() => {
                let is_application_user = credential.starts_with(CALLER_PREFIX);
                let has_own_keys = is_application_user || self.key_space(credential).is_some();
                (!has_own_keys).then_some(credential)
            }
            _ => None,
        }
    }

    /// Whether naming this credential makes a difference to a record.
    pub(crate) fn distinguishes(&self, credential: &str) -> bool {
        self.key_space(credential).or(self.binding(credential)).is_some()
    }

    /// Whether the operation has an HTTP route, unlike a custom claims API name.
    pub(crate) fn has_route(&self) -> bool {
        self.listed || route::parse_unlisted(self.name_in_policy()).is_some()
    }

    /// The operation name to store in the record, if the record name omits it.
    pub fn unnamed_operation(&self) -> Option<String> {
        match self.settings.scope {
            KeyScope::Route => None,
            KeyScope::Account => Some(self.name.clone().into_owned()),
        }
    }
}
