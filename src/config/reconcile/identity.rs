//! Decides whether a lookup names exactly one request, by values that the API received.
//!
//! A derived key is unique by itself. Clients choose every other value, so the lookup must then
//! cover each part of the record's scope in which two requests can differ. `config check` applies
//! the rule to an operation, and the reconciler applies it again to each record.

use std::collections::BTreeSet;

use http::HeaderName;
use protocol::Scope;
use thiserror::Error;

use super::{Placeholder, Reconcile};
use crate::config::policy::reserved::ANONYMOUS_CREDENTIAL;
use crate::config::{
    Field, ForwardTenant, Isolate, KeyScope, OperationSettings, Policy, Rotation, Route, Source,
    sub_account_of,
};

const DERIVE: &str = "look up {upstream_key} with forward = { key = \"scoped\" }";

/// The key under which the API knows a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    /// The one that the client chose.
    Client,
    Derived,
    /// A derived key that is the same for every generation.
    Scoped,
    /// None, because a worker claimed a natural key.
    Natural,
}

/// Why a lookup could miss its request, or find another one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Flaw {
    #[error(
        "the API does not receive the client's {{key}} if the key is natural or derived; use \
         {{upstream_key}}, or list the key's fields in \"references\" and use those"
    )]
    KeyNotSent,
    #[error("the API does not receive the client's {0} header; {DERIVE}")]
    HeaderNotSent(HeaderName),
    #[error("its values are the same for different requests; add {{upstream_key}}")]
    Constant,
    #[error("it omits {0}, which is part of \"natural_key\"; use {{upstream_key}}")]
    PartialKey(String),
    #[error(
        "two callers of a tenant can send the same key and values; {DERIVE}, or with \"derived\" \
         if callers are guests or have rotating credentials"
    )]
    Callers,
    #[error(
        "two sub-accounts can send the same key and values; use every part of \"scope_by\", as a \
         reference or {{path:N}}, or {DERIVE}"
    )]
    SubAccounts,
    #[error("two tenants can send the same key and values; add {{tenant}}, or {DERIVE}")]
    Tenants,
}

/// What an operation's lookup can identify.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LookupRule {
    /// The key that the operation forwards.
    forwarded: KeyKind,
    sends_client_key: bool,
    selects_upstream_key: bool,
    selects_key: bool,
    /// A header that the lookup sends although the gateway does not forward it.
    removed_header: Option<HeaderName>,
    /// What makes the lookup ambiguous unless it selects a derived key.
    ambiguity: Option<Flaw>,
    /// The tenants that the lookup is meant for, or `None` if it selects the tenant.
    tenants: Option<BTreeSet<String>>,
    sub_account_fields: usize,
}

impl KeyKind {
    /// The key that the gateway and middleware forward for this operation.
    pub(crate) fn of(operation: &OperationSettings) -> Self {
        if operation.is_key_scoped {
            return Self::Scoped;
        }
        let is_derived = operation.forward.derived_key || !operation.natural_key.is_empty();
        if is_derived { Self::Derived } else { Self::Client }
    }
}

impl LookupRule {
    pub(crate) fn new(policy: &Policy, operation: &OperationSettings, lookup: &Reconcile) -> Self {
        let (sent, selected): (Vec<_>, Vec<_>) =
            (lookup.request.placeholders().collect(), lookup.selectors().collect());
        let is_key_header = |name: &HeaderName| operation.headers.contains(name);
        let is_client_key = |it: &&Placeholder| match lookup.field(it) {
            Some(Field::Header(name)) => is_key_header(name),
            _ => **it == Placeholder::Key,
        };
        let keys = &operation.keys;
        let scope_by = &operation.scope_by;
        let is_selected = |source: &Source| selected.iter().any(|it| reads(it, source, lookup));
        let differs_within_account = |it: &&Placeholder| {
            varies(it, operation) && !scope_by.iter().any(|source| reads(it, source, lookup))
        };
        let omitted = keys.natural.iter().find(|source| !is_selected(source));
        let selects_upstream_key = selected.contains(&&Placeholder::UpstreamKey);
        let selects_key = selects_upstream_key
            || selected.iter().any(is_client_key)
            || keys.client.iter().any(is_selected)
            || (!keys.natural.is_empty() && omitted.is_none());
        let tenants =
            (!selected.contains(&&Placeholder::Tenant)).then(|| tenants(policy, operation));
        let ambiguity = if !selects_key && !selected.iter().any(differs_within_account) {
            Some(Flaw::Constant)
        } else if let Some(field) = omitted {
            Some(Flaw::PartialKey(field.to_string()))
        } else if has_separate_callers(policy, operation) {
            Some(Flaw::Callers)
        } else if !scope_by.iter().all(is_selected) {
            Some(Flaw::SubAccounts)
        } else {
            matches!(tenants, Some(None)).then_some(Flaw::Tenants)
        };
        let removed_header = sent.iter().find_map(|it| match lookup.field(it)? {
            Field::Header(name) if is_removed(policy, name) => Some(name.clone()),
            _ => None,
        });
        Self {
            forwarded: KeyKind::of(operation),
            sends_client_key: sent.iter().any(is_client_key),
            selects_upstream_key,
            selects_key,
            removed_header,
            ambiguity,
            tenants: tenants.flatten(),
            sub_account_fields: operation.scope_by.len(),
        }
    }

    /// Checks the lookup for one record, which middleware or an earlier policy may have named.
    /// `key` is `None` if the record does not say which key the API received.
    pub(crate) fn check_record(&self, scope: &Scope, key: Option<KeyKind>) -> Result<(), Flaw> {
        let key = key.unwrap_or(self.forwarded);
        self.check(key)?;
        if self.is_unique(key) {
            Ok(())
        } else if scope.credential.as_ref().is_some_and(|name| name != ANONYMOUS_CREDENTIAL) {
            Err(Flaw::Callers)
        } else if sub_account_of(scope).len() != self.sub_account_fields {
            Err(Flaw::SubAccounts)
        } else if self.tenants.as_ref().is_some_and(|known| !known.contains(&scope.tenant)) {
            Err(Flaw::Tenants)
        } else {
            Ok(())
        }
    }

    /// Checks the lookup for the records that the gateway creates under this policy.
    pub(crate) fn check_operation(&self) -> Result<(), Flaw> {
        self.check(self.forwarded)
    }

    fn check(&self, key: KeyKind) -> Result<(), Flaw> {
        if self.sends_client_key && key != KeyKind::Client {
            return Err(Flaw::KeyNotSent);
        }
        if let Some(name) = &self.removed_header {
            return Err(Flaw::HeaderNotSent(name.clone()));
        }
        self.ambiguity.clone().filter(|_| !self.is_unique(key)).map_or(Ok(()), Err)
    }

    /// Whether the lookup selects a value that no other request can have.
    pub(crate) fn is_unique(&self, key: KeyKind) -> bool {
        self.selects_upstream_key && matches!(key, KeyKind::Derived | KeyKind::Scoped)
    }

    /// Whether the lookup could find the request of a caller whom it does not expect, among those
    /// that were sent under the `earlier` rule.
    pub(crate) fn may_find_stranger(&self, earlier: &Self) -> bool {
        !self.is_unique(self.forwarded)
            && (earlier.ambiguity.is_some() || earlier.tenants != self.tenants)
    }

    /// Whether the lookup selects the key in some form, rather than only other request values.
    pub(crate) fn selects_key(&self) -> bool {
        self.selects_key
    }
}

/// Whether a placeholder has the value of a part of the record's name.
fn reads(placeholder: &Placeholder, source: &Source, lookup: &Reconcile) -> bool {
    match source {
        Source::Field(_) | Source::Proto(_) => lookup.source(placeholder) == Some(source),
        Source::Path(it) => {
            it.position().map(Placeholder::PathSegment).as_ref() == Some(placeholder)
        }
    }
}

/// Whether a value can differ between two requests of one tenant.
fn varies(placeholder: &Placeholder, operation: &OperationSettings) -> bool {
    let is_parameter = |route: &Route, position| match route.path().split('/').nth(position) {
        Some(segment) => segment.starts_with('{'),
        None => route.has_rest(),
    };
    match placeholder {
        Placeholder::Key | Placeholder::UpstreamKey | Placeholder::RequestId => true,
        Placeholder::PathSegment(at) => operation.route.iter().any(|it| is_parameter(it, *at)),
        Placeholder::Reference(_) => true,
        Placeholder::Tenant | Placeholder::Secret(_) | Placeholder::Response(_) => false,
    }
}

/// Whether the gateway removes or overwrites a client's header of this name.
fn is_removed(policy: &Policy, name: &HeaderName) -> bool {
    policy.tenant_headers.iter().chain(policy.auth.headers()).any(|it| it == name)
        && policy.auth_options.trusted_caller.as_ref() != Some(name)
}

/// Whether a tenant can have callers that must not receive each other's responses.
fn has_separate_callers(policy: &Policy, operation: &OperationSettings) -> bool {
    let (auth, callers) = (&policy.auth_options, &operation.callers);
    let has_identified = || {
        policy.auth != Default::default()
            || auth.delegates()
            || policy.tenants.iter().any(|tenant| !tenant.credentials.is_empty())
    };
    !callers.ignores_credentials
        && (operation.isolate == Isolate::Credential
            || auth.passthrough.is_some()
            || (auth.names_callers() && !callers.shares_keys)
            || (callers.tenant.is_some() && has_identified()))
}

/// Whether callers who must not get each other's responses can send the API the same scoped key.
pub(super) fn strangers_share_keys(policy: &Policy, operation: &OperationSettings) -> bool {
    let has_rotating = !operation.callers.ignores_credentials
        && policy.auth_options.rotation().is_some_and(|rotation| rotation != Rotation::Stable);
    let has_guests =
        operation.isolate != Isolate::Credential && mixes_guests_with_verified(policy, operation);
    has_rotating || has_guests
}

/// Whether guests have the tenant of verified callers.
fn mixes_guests_with_verified(policy: &Policy, operation: &OperationSettings) -> bool {
    let callers = &operation.callers;
    callers.anonymous_tenant().is_some_and(|name| {
        policy.auth != Default::default()
            || (policy.auth_options.names_callers() && callers.shares_keys)
            || policy.tenants.iter().any(|it| it.name == name && !it.credentials.is_empty())
    })
}

/// The tenants in which guests or rotating credentials use the operation's common key space. Only a
/// record's fingerprint tells the callers of that space apart.
pub(crate) fn tenants_with_strangers<'a>(
    policy: &'a Policy,
    operation: &'a OperationSettings,
) -> BTreeSet<&'a str> {
    let passthrough = policy.auth_options.passthrough.as_ref();
    let rotating = passthrough.filter(|it| it.rotation == Rotation::Rotating).map(|it| &*it.tenant);

    let mut sharing = vec![operation];
    if operation.scope == KeyScope::Account {
        sharing.extend(policy.with_unlisted().filter(|other| other.scope == KeyScope::Account));
    }
    sharing.retain(|it| it.isolate != Isolate::Credential && !it.callers.ignores_credentials);

    let tenants = sharing.into_iter().flat_map(|it| [rotating, it.callers.anonymous_tenant()]);
    tenants.flatten().collect()
}

/// The names of the operation's only tenant, or `None` if it can have several. A webhook that
/// arrives through middleware belongs to the application's tenant instead of the operation's.
fn tenants(policy: &Policy, operation: &OperationSettings) -> Option<BTreeSet<String>> {
    let (auth, callers) = (&policy.auth_options, &operation.callers);
    let listed = policy.tenants.iter().filter(|tenant| {
        !callers.ignores_credentials || tenant.credentials.iter().any(|it| it.claims)
    });
    let mut names: BTreeSet<&str> = listed.map(|tenant| tenant.name.as_str()).take(2).collect();
    if !callers.ignores_credentials {
        if policy.accepts_unlisted_tenants() {
            return None;
        }
        let forwarded = auth.forward.as_ref().and_then(|it| match &it.tenant {
            ForwardTenant::Fixed(name) => Some(name),
            ForwardTenant::Header(_) => None,
        });
        names
            .extend(auth.jwt.tenant.iter().chain(forwarded).chain(&callers.tenant).map(|it| &**it));
    }
    let is_single = names.len() <= 1 && !policy.disabled.tenants;
    names.extend(callers.tenant.as_deref());
    is_single.then(|| names.into_iter().map(str::to_owned).collect())
}
