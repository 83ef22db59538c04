//! Works out what an operation's lookup can tell about a request.
//!
//! A lookup must use values that the API received, and search the request's tenant and sub-account.
//! `config check` applies that rule to an operation, and the reconciler applies it again to each
//! record. What an answer then proves is decided by the record's [`Attribution`].

use std::collections::BTreeSet;

use http::HeaderName;
use protocol::Scope;
use protocol::reconcile::{Attribution, SearchedKey};
use thiserror::Error;

use super::sharing::twins;
use super::{Placeholder, Reconcile};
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

/// Why a lookup could miss its request, or search the wrong account.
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
    #[error(
        "two sub-accounts can send the same key and values; use every part of \"scope_by\", as a \
         reference or {{path:NAME}}, or {DERIVE}"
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
    /// Whether it selects a value that is neither a key nor a part of the account.
    selects_reference: bool,
    is_declared_unique: bool,
    /// A header that the lookup sends although the gateway does not forward it.
    removed_header: Option<HeaderName>,
    /// The request headers that cannot lead the API to another account than the lookup's.
    covered_headers: Vec<HeaderName>,
    /// The request headers that are part of a record's name, and so of its scoped key.
    scope_headers: Vec<HeaderName>,
    /// What is wrong with the lookup unless it selects a derived or scoped key.
    ambiguity: Option<Flaw>,
    /// The tenants that the lookup is meant for, or `None` if it selects the tenant.
    tenants: Option<BTreeSet<String>>,
    sub_account_fields: usize,
    has_separate_callers: bool,
    /// Whether another operation with keys of its own has the same lookup.
    has_twin: bool,
}

impl KeyKind {
    /// The key that the gateway and middleware forward for this operation.
    pub(crate) fn of(operation: &OperationSettings) -> Self {
        if operation.is_key_scoped() {
            return Self::Scoped;
        }
        let is_derived = operation.forward.derives_key() || !operation.keys.natural.is_empty();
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
        let is_key = |it: &&Placeholder| is_client_key(it) || **it == Placeholder::UpstreamKey;
        let selects_upstream_key = selected.contains(&&Placeholder::UpstreamKey);
        let selects_key = selects_upstream_key
            || selected.iter().any(is_client_key)
            || keys.client.iter().any(is_selected)
            || (!keys.natural.is_empty() && keys.natural.iter().all(is_selected));
        let tenants =
            (!selected.contains(&&Placeholder::Tenant)).then(|| tenants(policy, operation));
        let ambiguity = if !selects_key && !selected.iter().any(differs_within_account) {
            Some(Flaw::Constant)
        } else if !scope_by.iter().all(is_selected) {
            Some(Flaw::SubAccounts)
        } else {
            matches!(tenants, Some(None)).then_some(Flaw::Tenants)
        };
        let removed_header = sent.iter().find_map(|it| match lookup.field(it)? {
            Field::Header(name) if is_removed(policy, name) => Some(name.clone()),
            _ => None,
        });
        let selected_headers = selected.iter().filter_map(|it| lookup.source(it)?.header());
        let has_own_keys = |other: &&OperationSettings| {
            operation.scope == KeyScope::Route || other.scope == KeyScope::Route
        };
        Self {
            forwarded: KeyKind::of(operation),
            sends_client_key: sent.iter().any(is_client_key),
            selects_upstream_key,
            selects_key,
            selects_reference: selected.iter().any(|it| differs_within_account(it) && !is_key(it)),
            is_declared_unique: lookup.is_unique,
            removed_header,
            covered_headers: selected_headers.chain(&policy.tenant_headers).cloned().collect(),
            scope_headers: scope_by.iter().filter_map(Source::header).cloned().collect(),
            has_separate_callers: has_separate_callers(policy, operation),
            has_twin: twins(policy, operation, lookup).any(|other| has_own_keys(&other)),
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
        if self.selects_computed_key(key) {
            Ok(())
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
        self.ambiguity.clone().filter(|_| !self.selects_computed_key(key)).map_or(Ok(()), Err)
    }

    /// Whether the lookup selects a key that is computed from the record's whole name.
    pub(crate) fn selects_computed_key(&self, key: KeyKind) -> bool {
        self.selects_upstream_key && matches!(key, KeyKind::Derived | KeyKind::Scoped)
    }

    /// What the lookup can tell about a request with this kind of key, as far as the policy shows.
    /// The request's record may show less.
    pub(crate) fn attribution(&self, key: Option<KeyKind>) -> Attribution {
        let key = match key.unwrap_or(self.forwarded) {
            KeyKind::Derived if self.selects_upstream_key => SearchedKey::Derived,
            KeyKind::Scoped if self.selects_upstream_key => SearchedKey::Scoped,
            _ if self.selects_key && !self.has_twin => SearchedKey::Chosen,
            _ => SearchedKey::None,
        };
        Attribution {
            key,
            has_unique_reference: self.is_declared_unique && self.selects_reference,
            names_account: true,
            is_name_shared: false,
            has_other_callers: self.has_separate_callers,
        }
    }

    /// Whether the lookup searches the account that a request's header of this name selects.
    pub(crate) fn covers_header(&self, name: &str) -> bool {
        self.covered_headers.iter().any(|covered| covered == name)
    }

    /// Whether requests that differ in this header have different scoped keys.
    pub(crate) fn scopes_by_header(&self, name: &str) -> bool {
        self.scope_headers.iter().any(|scoping| scoping == name)
    }

    /// Whether the lookup could find the request of a caller whom it does not expect, among those
    /// that were sent under the `earlier` rule.
    pub(crate) fn may_find_stranger(&self, earlier: &Self) -> bool {
        !self.selects_computed_key(self.forwarded)
            && (earlier.ambiguity.is_some()
                || earlier.tenants != self.tenants
                || (earlier.has_separate_callers && !self.has_separate_callers))
    }

    /// Whether `unique` can be true of what the lookup selects.
    pub(super) fn selects_reference(&self) -> bool {
        self.selects_reference
    }

    /// Whether the lookup selects the key in some form, rather than only other request values.
    pub(crate) fn selects_key(&self) -> bool {
        self.selects_key
    }
}

/// Whether a placeholder has the value of a part of the record's name.
fn reads(placeholder: &Placeholder, source: &Source, lookup: &Reconcile) -> bool {
    match (source, placeholder) {
        (Source::Path(it), Placeholder::PathSegment(at)) => it.position() == Some(*at),
        _ => lookup.source(placeholder) == Some(source),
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
        Placeholder::Tenant
        | Placeholder::Secret(_)
        | Placeholder::Random
        | Placeholder::Response(_) => false,
    }
}

/// Whether the gateway removes or overwrites a client's header of this name.
fn is_removed(policy: &Policy, name: &HeaderName) -> bool {
    policy.tenant_headers.iter().chain(policy.auth.headers()).any(|it| it == name)
        && policy.auth.trusted_caller() != Some(name)
}

/// Whether a tenant can have callers that must not receive each other's responses.
fn has_separate_callers(policy: &Policy, operation: &OperationSettings) -> bool {
    let (auth, callers) = (&policy.auth, &operation.callers);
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

/// The tenants in which guests or rotating credentials use the operation's common key space. Only a
/// record's fingerprint tells the callers of that space apart.
pub(crate) fn tenants_with_strangers<'a>(
    policy: &'a Policy,
    operation: &'a OperationSettings,
) -> BTreeSet<&'a str> {
    let passthrough = policy.auth.passthrough.as_ref();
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
    let (auth, callers) = (&policy.auth, &operation.callers);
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
        let passed_through = auth.passthrough.as_ref().map(|it| &it.tenant);
        let fixed = auth.jwt_tenant().into_iter().chain(forwarded).chain(passed_through);
        names.extend(fixed.chain(&callers.tenant).map(|it| &**it));
    }
    let is_single = names.len() <= 1 && !policy.disabled.tenants;
    names.extend(callers.tenant.as_deref());
    is_single.then(|| names.into_iter().map(str::to_owned).collect())
}
