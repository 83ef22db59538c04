//! Finds the callers whom a policy change may move to a different tenant.
//!
//! Normally such a move is safe, because a previous key scheme leads the caller to its old records.
//! But a request that a restored backup lacks has no record, and only the quarantine of its tenant
//! keeps it from running again. Suppose that an API key moves from `acme`, which is in quarantine,
//! to `globex`, whose quarantine has ended. A retry with that API key would run again. Only the two
//! policies show that the request used to belong to `acme`.
//!
//! Callers also move if a method under `[auth]` changes, or an operation's `tenant` setting. This
//! module lists the moves that a change may cause, and `recovery::quarantine` decides which of them
//! are dangerous. Below, a *delegate* is passthrough or forward auth: a method that leaves unknown
//! credentials to the API or to its auth endpoint.

use std::collections::BTreeSet;

use super::changes::owners;
use super::{ClusterPolicy, PolicyChange};
use crate::auth::tenant::identifies_alike;
use crate::config::{CredentialSource, ForwardTenant, JwtTenant, OperationSettings};

/// Where a policy gets a caller's tenant from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TenantSource<'a> {
    /// The policy itself names the tenant.
    Fixed(&'a str),
    /// The claim with this name in the caller's token.
    Claim(&'a str),
    /// The header with this name, from a trusted proxy or an auth endpoint.
    Header(&'a str),
}

/// The group of callers that a move affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Movers<'a> {
    /// The holder of the API key with this digest.
    ApiKey([u8; 32]),
    /// The callers that a method under `[auth]` identifies.
    Method,
    /// The callers of the old policy's operation with this name.
    Operation(&'a str),
}

/// The move of a group of callers from one tenant to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TenantMove<'a> {
    movers: Movers<'a>,
    pub(crate) from: TenantSource<'a>,
    pub(crate) to: TenantSource<'a>,
}

/// A move, and the one operation of the new policy that it affects. `None` means that it affects
/// every operation.
pub(crate) type MoveTo<'a> = (TenantMove<'a>, Option<&'a str>);

/// An authentication method under `[auth]`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Method<'a> {
    kind: Kind<'a>,
    tenant: TenantSource<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind<'a> {
    /// A trusted proxy's header, which takes precedence over every credential.
    Proxy,
    /// JWTs from this issuer. Tokens from any other issuer are left to passthrough or forward auth.
    Token(&'a str),
    /// Passthrough or forward auth. It gets the credentials in these places, if no other method
    /// recognizes them.
    Delegate(&'a [CredentialSource]),
}

/// An authentication method of one policy, and how it differs from the other policy's methods.
struct Compared<'a> {
    tenant: TenantSource<'a>,
    is_proxy: bool,
    is_token: bool,
    is_delegate: bool,
    /// Whether this method is a delegate, and the other policy has no delegate. A very long JWT is
    /// left to the delegate if there is one, so only the other policy verifies such a token.
    takes_long_tokens: bool,
    /// Whether the other policy lacks an identical method.
    is_changed: bool,
    /// Whether the other policy also lacks a method that [can replace](Kind::can_replace) this
    /// one.
    is_withdrawn: bool,
}

impl<'a> PolicyChange<'a> {
    /// Returns the moves that the change may cause.
    pub(crate) fn tenant_moves(&self) -> Vec<MoveTo<'a>> {
        let before = compare(self.old, self.new);
        let after = compare(self.new, self.old);

        // Changes to API keys and to `[auth]` affect every operation.
        let mut everywhere = self.key_moves(&before, &after);
        for old in &before {
            let targets =
                after.iter().filter(|new| old.swaps_callers(new) || new.swaps_callers(old));
            for new in targets {
                let movers = Movers::Method;
                everywhere.push(TenantMove { movers, from: old.tenant, to: new.tenant });
            }
        }

        // An operation's `tenant` setting moves callers into or out of that tenant, but only for
        // that operation.
        let mut moves = Vec::from_iter(everywhere.into_iter().map(|moved| (moved, None)));
        for new in self.new.with_unlisted() {
            for old in self.sources(new).into_iter().filter(|old| old.is_enforced()) {
                let movers = Movers::Operation(&old.name);
                let mut add = |from, to| {
                    moves.push((TenantMove { movers, from, to }, Some(new.name.as_str())));
                };
                if let Some(from) = anonymous_tenant(old) {
                    let targets = authenticated_tenants(old, new, self.new, &after);
                    targets.into_iter().chain(anonymous_tenant(new)).for_each(|to| add(from, to));
                }
                if let Some(to) = anonymous_tenant(new) {
                    let sources = authenticated_tenants(new, old, self.old, &before);
                    sources.into_iter().for_each(|from| add(from, to));
                }
            }
        }

        moves.retain(|(moved, _)| moved.from != moved.to);
        moves
    }

    /// Returns the moves from the old policy to the new one, without those that the intermediate
    /// policy `between` has already made.
    ///
    /// The remaining moves concern callers whom `between` does not admit. For example, one change
    /// can remove an API key, and a later change can list it again in a different tenant.
    pub(crate) fn tenant_moves_since(&self, between: &'a ClusterPolicy) -> Vec<MoveTo<'a>> {
        let made = PolicyChange { old: self.old, new: between }.tenant_moves();
        let made = BTreeSet::from_iter(made.into_iter().map(|(moved, _)| moved));
        let listed = owners(between);

        let mut moves = self.tenant_moves();
        moves.retain(|(moved, _)| match moved.movers {
            Movers::ApiKey(digest) if listed.contains_key(&digest) => false,
            _ => !made.contains(moved),
        });
        moves
    }

    /// Returns the moves of the holders of API keys. `before` and `after` are the methods of the
    /// old and the new policy.
    fn key_moves(&self, before: &[Compared<'a>], after: &[Compared<'a>]) -> Vec<TenantMove<'a>> {
        let old_keys = owners(self.old);
        let new_keys = owners(self.new);
        let is_revocation = identifies_alike(self.old, self.new);
        let changes_header = self.old.auth.api_key_header() != self.new.auth.api_key_header();

        // Whether `method` may identify the holder of an API key. `is_listed` says whether the
        // method's own policy lists that key. A listed key identifies its holder, unless a proxy
        // takes precedence, or the holder sends it in a header that the policy does not read.
        let identifies = |method: &Compared<'_>, is_listed: bool| match is_listed {
            true => {
                (method.is_proxy && method.is_changed) || (method.is_delegate && changes_header)
            }
            false => method.is_changed || method.is_delegate,
        };

        let mut moves = Vec::new();
        for (digest, &(tenant, _)) in &old_keys {
            let owner = new_keys.get(digest).map(|&(tenant, _)| TenantSource::Fixed(tenant));
            // A revocation must never be refused. So while `[auth]` identifies callers as before, a
            // removed API key counts as no move, even if a delegate now accepts it. Instead, the
            // gateway refuses that key where it would lead from a closed tenant to an open one.
            let targets =
                after.iter().filter(|new| !is_revocation && identifies(new, owner.is_some()));
            for to in targets.map(|new| new.tenant).chain(owner) {
                let from = TenantSource::Fixed(tenant);
                moves.push(TenantMove { movers: Movers::ApiKey(*digest), from, to });
            }
        }
        for (digest, &(tenant, _)) in &new_keys {
            // An API key that is merely added counts as a new caller. Otherwise no open tenant
            // could rotate its keys. But if a method is withdrawn, its callers may switch to the
            // new key.
            let was_listed = old_keys.contains_key(digest);
            let sources = before.iter().filter(|old| was_listed || old.is_withdrawn);
            for old in sources.filter(|old| identifies(old, was_listed)) {
                let to = TenantSource::Fixed(tenant);
                moves.push(TenantMove { movers: Movers::ApiKey(*digest), from: old.tenant, to });
            }
        }
        moves
    }
}

impl Kind<'_> {
    /// Whether this method reads every credential that `other` reads, so that no caller of `other`
    /// needs to switch to an API key.
    fn can_replace(self, other: Self) -> bool {
        match (self, other) {
            (Self::Delegate(own), Self::Delegate(sources)) => {
                sources.iter().all(|source| own.contains(source))
            }
            (Self::Proxy, Self::Proxy) | (Self::Token(_), Self::Token(_)) => true,
            _ => false,
        }
    }
}

impl Compared<'_> {
    /// Whether adding or removing this method may move callers between it and `other`, which is a
    /// method of the other policy.
    fn swaps_callers(&self, other: &Self) -> bool {
        (self.is_changed && (self.is_proxy || other.is_changed || other.is_delegate))
            || (self.takes_long_tokens && other.is_token)
    }
}

/// Returns the tenant of the operation's anonymous clients, if it admits any.
fn anonymous_tenant(operation: &OperationSettings) -> Option<TenantSource<'_>> {
    operation.callers.tenant.as_deref().map(TenantSource::Fixed)
}

/// Returns the tenants that `other` may assign, by authenticating them, to callers whom `operation`
/// treats as anonymous clients. `other` is an operation of `policy`, whose methods are `methods`.
fn authenticated_tenants<'a>(
    operation: &OperationSettings,
    other: &OperationSettings,
    policy: &'a ClusterPolicy,
    methods: &[Compared<'a>],
) -> BTreeSet<TenantSource<'a>> {
    if other.callers.ignores_credentials {
        return BTreeSet::new();
    }

    // If `operation` ignores credentials, its callers may send any credential. Otherwise its
    // anonymous clients send no token or API key, but may send a cookie or pass through a proxy.
    let sends_anything = operation.callers.ignores_credentials;
    let identifying = methods.iter().filter(|method| {
        sends_anything || (method.is_changed && (method.is_proxy || method.is_delegate))
    });
    let mut tenants = BTreeSet::from_iter(identifying.map(|method| method.tenant));
    if sends_anything && other.route.is_some() {
        tenants.extend(owners(policy).into_values().map(|(tenant, _)| TenantSource::Fixed(tenant)));
    }
    tenants
}

/// Returns the methods of `policy`, each compared with the methods of `other`.
fn compare<'a>(policy: &'a ClusterPolicy, other: &'a ClusterPolicy) -> Vec<Compared<'a>> {
    let others = methods(other);
    let compared = methods(policy).into_iter().map(|method| Compared {
        tenant: method.tenant,
        is_proxy: method.kind == Kind::Proxy,
        is_token: matches!(method.kind, Kind::Token(_)),
        is_delegate: matches!(method.kind, Kind::Delegate(_)),
        takes_long_tokens: matches!(method.kind, Kind::Delegate(_)) && !other.auth.delegates(),
        is_changed: !others.contains(&method),
        is_withdrawn: !others.iter().any(|other| other.kind.can_replace(method.kind)),
    });
    compared.collect()
}

fn methods(policy: &ClusterPolicy) -> Vec<Method<'_>> {
    let auth = &policy.auth;
    let proxy = policy.auth.trusted_header.as_ref().map(|header| Method {
        kind: Kind::Proxy,
        tenant: TenantSource::Header(header.name.as_str()),
    });
    let token = policy.auth.jwt.as_ref().map(|jwt| Method {
        kind: Kind::Token(&jwt.issuer),
        tenant: match &jwt.tenant {
            JwtTenant::Fixed(tenant) => TenantSource::Fixed(tenant),
            JwtTenant::Claim(claim) => TenantSource::Claim(claim),
        },
    });
    let passthrough = auth.passthrough.as_ref().map(|passthrough| Method {
        kind: Kind::Delegate(&passthrough.from),
        tenant: TenantSource::Fixed(&passthrough.tenant),
    });
    let forward = auth.forward.as_ref().map(|forward| Method {
        kind: Kind::Delegate(&forward.from),
        tenant: match &forward.tenant {
            ForwardTenant::Fixed(tenant) => TenantSource::Fixed(tenant),
            ForwardTenant::Header(name) => TenantSource::Header(name.as_str()),
        },
    });
    [proxy, token, passthrough, forward].into_iter().flatten().collect()
}
