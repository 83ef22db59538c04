//! Finds the callers whom a policy change may give to another tenant.
//!
//! A former naming leads such callers to their records, but a request that a restored backup lacks
//! has none. Only the policies say which tenant it belonged to.

use std::collections::BTreeSet;

use super::changes::owners;
use super::{PolicyChange, identifies_alike};
use crate::config::{CredentialSource, ForwardTenant, OperationSettings, Policy};

/// Where a policy gets a caller's tenant from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TenantSource<'a> {
    Fixed(&'a str),
    /// A claim of the caller's token.
    Claim(&'a str),
    /// A header from a trusted proxy or an auth endpoint.
    Header(&'a str),
}

/// The callers that move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Movers<'a> {
    /// The holder of the API key with this digest.
    ApiKey([u8; 32]),
    /// Those of a method under `[auth]`.
    Method,
    /// Those of this operation of the old policy.
    Operation(&'a str),
}

/// Some callers' change of tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TenantMove<'a> {
    movers: Movers<'a>,
    pub(crate) from: TenantSource<'a>,
    pub(crate) to: TenantSource<'a>,
}

/// A move, and the only operation of the new policy that it concerns. `None` stands for all.
pub(crate) type MoveTo<'a> = (TenantMove<'a>, Option<&'a str>);

/// A method under `[auth]`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Method<'a> {
    kind: Kind<'a>,
    tenant: TenantSource<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind<'a> {
    /// It precedes every credential.
    Proxy,
    /// Tokens of this issuer. Those of any other are left to passthrough or forward auth.
    Token(&'a str),
    /// Passthrough or forward auth, which gets these credentials if nothing else recognizes them.
    Delegate(&'a [CredentialSource]),
}

/// A method of one policy, compared with those of the other.
struct Compared<'a> {
    tenant: TenantSource<'a>,
    is_proxy: bool,
    is_token: bool,
    is_delegate: bool,
    /// Whether it is a delegate, and the other policy has none. Only that one verifies long tokens.
    takes_long_tokens: bool,
    /// Whether the other policy lacks it.
    is_changed: bool,
    /// Whether the other policy also lacks a method that [stands in](Kind::stands_in_for) for it.
    is_withdrawn: bool,
}

impl<'a> PolicyChange<'a> {
    /// The moves that the change may cause.
    pub(crate) fn tenant_moves(&self) -> Vec<MoveTo<'a>> {
        let before = compare(self.old, self.new);
        let after = compare(self.new, self.old);

        let mut everywhere = self.key_moves(&before, &after);
        for old in &before {
            let heirs = after.iter().filter(|new| old.trades_with(new) || new.trades_with(old));
            for new in heirs {
                let movers = Movers::Method;
                everywhere.push(TenantMove { movers, from: old.tenant, to: new.tenant });
            }
        }

        let mut moves = Vec::from_iter(everywhere.into_iter().map(|moved| (moved, None)));
        for new in self.new.with_unlisted() {
            for old in self.sources(new).into_iter().filter(|old| old.is_enforced()) {
                let movers = Movers::Operation(&old.name);
                let mut add = |from, to| {
                    moves.push((TenantMove { movers, from, to }, Some(new.name.as_str())));
                };
                if let Some(from) = guests(old) {
                    let heirs = counterparts(old, new, self.new, &after);
                    heirs.into_iter().chain(guests(new)).for_each(|to| add(from, to));
                }
                if let Some(to) = guests(new) {
                    let sources = counterparts(new, old, self.old, &before);
                    sources.into_iter().for_each(|from| add(from, to));
                }
            }
        }

        moves.retain(|(moved, _)| moved.from != moved.to);
        moves
    }

    /// The moves that the change adds to those which `between` has already made. They concern
    /// callers that `between` does not admit, such as the holder of a key that is listed again.
    pub(crate) fn tenant_moves_since(&self, between: &'a Policy) -> Vec<MoveTo<'a>> {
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

    fn key_moves(&self, before: &[Compared<'a>], after: &[Compared<'a>]) -> Vec<TenantMove<'a>> {
        let old_keys = owners(self.old);
        let new_keys = owners(self.new);
        let is_revocation = identifies_alike(self.old, self.new);
        let changes_header =
            self.old.auth_options.api_key_header() != self.new.auth_options.api_key_header();

        // Whether `method` identifies the holder of a key, which its own policy may list.
        let identifies = |method: &Compared<'_>, is_listed: bool| match is_listed {
            true => {
                (method.is_proxy && method.is_changed) || (method.is_delegate && changes_header)
            }
            false => method.is_changed || method.is_delegate,
        };

        let mut moves = Vec::new();
        for (digest, &(tenant, _)) in &old_keys {
            let owner = new_keys.get(digest).map(|&(tenant, _)| TenantSource::Fixed(tenant));
            // A revocation must always work, so the gateway refuses that key instead.
            let heirs =
                after.iter().filter(|new| !is_revocation && identifies(new, owner.is_some()));
            for to in heirs.map(|new| new.tenant).chain(owner) {
                let from = TenantSource::Fixed(tenant);
                moves.push(TenantMove { movers: Movers::ApiKey(*digest), from, to });
            }
        }
        for (digest, &(tenant, _)) in &new_keys {
            // A key that is merely added counts as new, or no open tenant could rotate its keys. It
            // may instead replace a method that is withdrawn.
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
    /// Whether it reads every credential that `other` does, so that no caller needs an API key.
    fn stands_in_for(self, other: Self) -> bool {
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
    /// Whether adding or removing this method moves callers between it and `other`.
    fn trades_with(&self, other: &Self) -> bool {
        (self.is_changed && (self.is_proxy || other.is_changed || other.is_delegate))
            || (self.takes_long_tokens && other.is_token)
    }
}

/// The tenant of the callers whom the operation does not identify.
fn guests(operation: &OperationSettings) -> Option<TenantSource<'_>> {
    operation.callers.tenant.as_deref().map(TenantSource::Fixed)
}

/// The tenants that `other`, an operation of `policy`, may find for the guests of `operation`.
fn counterparts<'a>(
    operation: &OperationSettings,
    other: &OperationSettings,
    policy: &'a Policy,
    methods: &[Compared<'a>],
) -> BTreeSet<TenantSource<'a>> {
    if other.callers.ignores_credentials {
        return BTreeSet::new();
    }

    // Other guests send no token or API key, but may send a cookie or pass through a proxy.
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

/// The methods of `policy`, compared with those of `other`.
fn compare<'a>(policy: &'a Policy, other: &'a Policy) -> Vec<Compared<'a>> {
    let others = methods(other);
    let compared = methods(policy).into_iter().map(|method| Compared {
        tenant: method.tenant,
        is_proxy: method.kind == Kind::Proxy,
        is_token: matches!(method.kind, Kind::Token(_)),
        is_delegate: matches!(method.kind, Kind::Delegate(_)),
        takes_long_tokens: matches!(method.kind, Kind::Delegate(_))
            && !other.auth_options.delegates(),
        is_changed: !others.contains(&method),
        is_withdrawn: !others.iter().any(|other| other.kind.stands_in_for(method.kind)),
    });
    compared.collect()
}

fn methods(policy: &Policy) -> Vec<Method<'_>> {
    let options = &policy.auth_options;
    let proxy = policy.auth.trusted_header.as_ref().map(|header| Method {
        kind: Kind::Proxy,
        tenant: TenantSource::Header(header.name.as_str()),
    });
    let token = policy.auth.jwt.as_ref().map(|jwt| {
        let fixed = options.jwt.tenant.as_deref().map(TenantSource::Fixed);
        Method {
            kind: Kind::Token(&jwt.issuer),
            tenant: fixed.unwrap_or(TenantSource::Claim(&jwt.tenant_claim)),
        }
    });
    let passthrough = options.passthrough.as_ref().map(|passthrough| Method {
        kind: Kind::Delegate(&passthrough.from),
        tenant: TenantSource::Fixed(&passthrough.tenant),
    });
    let forward = options.forward.as_ref().map(|forward| Method {
        kind: Kind::Delegate(&forward.from),
        tenant: match &forward.tenant {
            ForwardTenant::Fixed(tenant) => TenantSource::Fixed(tenant),
            ForwardTenant::Header(name) => TenantSource::Header(name.as_str()),
        },
    });
    [proxy, token, passthrough, forward].into_iter().flatten().collect()
}
