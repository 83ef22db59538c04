//! Compares two policies, to decide what to keep of the old one as a previous key scheme.
//!
//! Suppose that a new policy changes the `scope` of `payments`, and the `lease` of `emails`. The
//! scope is part of a record's name, so retries need the old settings of `payments` to find their
//! records. A lease affects no name, so nothing is kept for `emails`.
//!
//! The comparison does not predict which records a change affects. If a setting that takes part in
//! naming differs, the old settings are kept, because keeping too much only costs lookups. The
//! comparisons destructure their structs without `..`, so that a new setting does not compile until
//! somebody has decided here whether it affects names.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use cluster::meta::PolicyDocument;

use super::document::{ApiKeyChange, HomeChange};
use super::{ApiKeyOwner, ClusterPolicy, PreviousRules, PreviousScheme, SchemeHistory};
use crate::auth::tenant::identifies_alike;
use crate::config::{
    FALLBACK_KEY_HEADER, ForwardTenant, Mode, OperationSettings, Protect, Route, RouteMatch,
    TenantBlocks,
};

/// The replacement of one policy by another.
pub(crate) struct PolicyChange<'a> {
    /// The policy that is replaced, with its own previous key schemes.
    pub(crate) old: &'a ClusterPolicy,
    pub(crate) new: &'a ClusterPolicy,
}

/// Whether all shards must switch to a new policy before any process loads it. Without that
/// barrier, two processes could start the same request under two record names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Barrier {
    /// No request that the new policy accepts gets a different record name.
    Unneeded,
    /// The change revokes API keys, and perhaps adds others. The holder of a revoked key would
    /// count as a new caller under passthrough or forward auth, and so get new record names. The
    /// barrier can follow later, provided that the changed API keys are refused until then.
    Deferrable,
    /// The barrier must come before the new policy is activated.
    Required,
}

impl PolicyChange<'_> {
    /// Appends the replaced settings to `history`, and returns whether the change needs a barrier.
    /// `document` is the stored form of the old policy.
    ///
    /// A barrier needs every shard. A change that only revokes API keys never requires one in
    /// advance, so that a key can be revoked while a shard is unavailable.
    pub(crate) fn record(&self, document: &PolicyDocument, history: &mut SchemeHistory) -> Barrier {
        let returned = self.link_returning_keys(history);
        let naming = PreviousScheme {
            id: history.next_id(document),
            rules: self.rules(&document.text),
            api_keys: self.api_keys(),
            homes: self.homes(),
            raised: self.raised(),
            boundary: None,
            awaits_barrier: false,
        };
        let delegates = self.new.auth.delegates();
        // A removed API key is simply refused, unless passthrough or forward auth now accepts it.
        let is_renamed = |key: &ApiKeyChange| delegates || key.after.is_some();
        let is_required = returned
            || naming.rules.is_some()
            || naming.api_keys.iter().any(|key| key.before.is_some() && key.after.is_some())
            || !naming.homes.is_empty()
            || !naming.raised.is_empty();
        let barrier = match (is_required, naming.api_keys.iter().any(is_renamed)) {
            (false, false) => Barrier::Unneeded,
            (false, true) if naming.revokes() => Barrier::Deferrable,
            _ => Barrier::Required,
        };
        history.namings.push(naming);
        self.record_isolation(history);
        barrier
    }

    /// Whether the old policy enforces an operation and the new policy does not. `name` is the
    /// operation's name as records have it.
    pub(crate) fn ends_protection(&self, name: &str) -> bool {
        let is_enforced = |route: &RouteMatch<'_>| route.settings.mode == Mode::Enforce;
        let old = self.old.named(name).filter(is_enforced);
        old.is_some_and(|old| !self.new.successor(&old).is_some_and(|new| is_enforced(&new)))
    }

    /// Whether [`Self::ends_protection`] can be true for any name.
    pub(crate) fn may_end_protection(&self) -> bool {
        let is_newly_unenforced = |new: &OperationSettings| {
            let old = self.old.with_unlisted().find(|old| old.name == new.name);
            !new.is_enforced() && old.is_none_or(OperationSettings::is_enforced)
        };
        self.old.listed().any(|old| self.ends_protection(&old.name))
            || self.new.with_unlisted().any(is_newly_unenforced)
            || (self.old.protect, self.new.protect) == (Protect::Keyed, Protect::Listed)
    }

    /// Returns the operations of the old policy whose requests may get different record names under
    /// the new policy.
    pub(crate) fn renamed(&self) -> BTreeSet<String> {
        self.rules("").map(|rules| rules.operations).unwrap_or_default()
    }

    /// Whether an API key of the new policy used to identify a different caller. Either the key had
    /// another owner, or passthrough or forward auth may have accepted it.
    pub(crate) fn reassigns_api_key(&self) -> bool {
        self.api_keys().iter().any(|key| key.after.is_some())
    }

    /// Whether the two policies may identify different callers for a request that both accept.
    pub(super) fn changes_callers(&self) -> bool {
        let delegates = self.new.auth.delegates();
        !identifies_alike(self.old, self.new)
            || self.api_keys().iter().any(|key| delegates || key.after.is_some())
    }

    /// Returns what to keep of the old policy, whose source is `text`. Returns `None` if the change
    /// affects record names at most through API keys and homes, which are kept separately.
    fn rules(&self, text: &str) -> Option<PreviousRules> {
        let (old, new) = (self.old, self.new);
        let is_same_everywhere = identifies_alike(old, new)
            && old.services == new.services
            && old.encryption.digest_key == new.encryption.digest_key;
        let known: HashSet<_> = old.listed().map(identity).collect();
        let added: Vec<_> = new.listed().filter(|it| !known.contains(&identity(it))).collect();
        let routes = || added.iter().flat_map(|it| it.routes());
        // An operation with unchanged settings can still lose requests to a route that was added.
        let loses_requests = |operation: &OperationSettings| {
            routes().any(|route| {
                operation.routes().any(|own| {
                    // `resembles` covers routes that differ by a prefix, such as `/orders` and
                    // `/api/orders`. Middleware may match the same request to either of them.
                    route.may_capture(own)
                        || (route.resembles(own) && route.precedence() >= own.precedence())
                        || (old.routes.merges_spellings && route.shares_spelling(own))
                })
            })
        };
        let is_unchanged = |operation: &OperationSettings| {
            let same_name = new.with_unlisted().find(|it| it.name == operation.name);
            is_same_everywhere
                && same_name.is_some_and(|successor| names_alike(operation, successor))
                && (operation.route.is_some() || old.protect == new.protect)
        };
        let has_unlisted = old.protect == Protect::Keyed;
        let named = || old.with_unlisted().filter(|it| has_unlisted || it.route.is_some());
        let kept = named().filter(|own| !is_unchanged(own) || loses_requests(own));
        let mut operations: BTreeSet<_> = kept.map(|own| own.name.clone()).collect();

        // A change to `former_names` gives a name to a different operation. The name's records are
        // with the operation that had it before: a listed one, or else the unlisted routes.
        let redirected = self.redirected_names();
        let sources = redirected.iter().filter_map(|name| old.listed_as(name));
        operations.extend(sources.map(|source| source.name.clone()));
        let only_lists = redirected.is_empty() && named().all(is_unchanged);

        // Newly listed names and routes take requests from the unlisted routes. They need entries
        // of their own, unless the old settings are kept for all unlisted routes anyway.
        let routes = routes().map(Route::to_string);
        let names = added.iter().map(|it| &it.name).chain(redirected);
        let listed = names.cloned().chain(routes);
        let is_separate = has_unlisted && !operations.contains("");
        let listed: BTreeSet<_> = listed.filter(|_| is_separate).collect();
        (!operations.is_empty() || !listed.is_empty()).then(|| PreviousRules {
            operations,
            listed,
            only_lists,
            ..PreviousRules::of(old, text)
        })
    }

    /// Returns the API keys that were removed or given to another owner, and the added ones that
    /// may already have records.
    fn api_keys(&self) -> Vec<ApiKeyChange> {
        let (before, after) = (owners(self.old), owners(self.new));
        let credentials: HashSet<_> = after.values().collect();
        let changes_method = !identifies_alike(self.old, self.new);
        let changed = before.iter().filter(|(digest, owner)| after.get(*digest) != Some(owner));
        let mut changes: Vec<_> = changed
            .map(|(digest, owner)| ApiKeyChange {
                digest: *digest,
                before: Some(owned(owner)),
                after: after.get(digest).map(owned),
                is_revoked: !after.contains_key(digest)
                    && (!changes_method || credentials.contains(owner)),
                tenant: Some(owner.0.to_owned()),
            })
            .collect();
        // An added API key has no records, unless an earlier policy accepted it as an unknown
        // credential through passthrough or forward auth.
        let former = self.old.previous.policies().iter().map(|it| &*it.policy);
        let delegated: BTreeSet<_> =
            former.chain([self.old]).filter_map(delegated_tenant).collect();
        if let Some(first) = delegated.first() {
            let added = after.iter().filter(|(digest, _)| !before.contains_key(*digest));
            changes.extend(added.map(|(digest, owner)| ApiKeyChange {
                digest: *digest,
                before: None,
                after: Some(owned(owner)),
                is_revoked: false,
                tenant: first.filter(|_| delegated.len() == 1).map(str::to_owned),
            }));
        }
        changes
    }

    /// Finds the API keys that an earlier change removed and the new policy lists again, and
    /// rewrites each removal in `history` as a move to the key's new owner. Returns whether any of
    /// these keys now has a different owner than before its removal.
    fn link_returning_keys(&self, history: &mut SchemeHistory) -> bool {
        let mut keys =
            history.namings.iter_mut().flat_map(|naming| &mut naming.api_keys).peekable();
        if keys.peek().is_none() {
            return false;
        }
        let (listed, mut is_any_moved) = (owners(self.new), false);
        for key in keys.filter(|key| key.after.is_none()) {
            if let Some(owner) = listed.get(&key.digest) {
                (key.after, key.is_revoked) = (Some(owned(owner)), false);
                is_any_moved |= key.after != key.before;
            }
        }
        is_any_moved
    }

    /// Returns the tenants whose home differs between the two policies.
    fn homes(&self) -> Vec<HomeChange> {
        let (before, after) = (&self.old.at_home, &self.new.at_home);
        let tenants: BTreeSet<_> = before.keys().chain(after.keys()).collect();
        let changed = tenants.into_iter().filter(|it| before.get(*it) != after.get(*it));
        changed
            .map(|it| HomeChange { tenant: it.clone(), before: before.get(it).cloned() })
            .collect()
    }

    /// Returns the operations of the new policy that have a longer retention than an operation
    /// whose requests they take over. The longer retention also applies to existing records.
    fn raised(&self) -> BTreeSet<String> {
        let (old, new) = (self.old, self.new);
        let listed = old.listed().filter_map(|operation| {
            Some((operation, new.successor(&old.named(&operation.name)?)?.settings.as_ref()))
        });
        let unlisted = new.with_unlisted().filter(|it| {
            !old.by_name.contains_key(&it.name) || self.shares_name(old.defaults(), it)
        });
        let unlisted = unlisted.filter(|_| old.protect == Protect::Keyed);
        let pairs = listed.chain(unlisted.map(|successor| (old.defaults(), successor)));
        let raised = pairs.filter(|(old, new)| new.retention > old.retention);
        raised.map(|(_, new)| new.name.clone()).collect()
    }
}

impl PreviousRules {
    /// Returns the rules of `policy`, whose source is `text`, with an empty list of operations.
    fn of(policy: &ClusterPolicy, text: &str) -> Self {
        Self {
            text: TenantBlocks::without_tenants(text),
            rest_routes: policy.rest_routes().next().is_some(),
            merges_spellings: policy.routes.merges_spellings,
            ranks_spellings: policy.routes.ranks_spellings,
            verifies_long_tokens: !policy.auth.skips_long_tokens,
            ..Self::default()
        }
    }
}

impl SchemeHistory {
    /// Returns the replaced policy's version, or a higher number if that is needed to keep the IDs
    /// increasing.
    fn next_id(&self, replaced: &PolicyDocument) -> u64 {
        self.namings.last().map_or(0, |last| last.id + 1).max(replaced.version)
    }

    /// Appends a previous key scheme that covers every operation of `policy`.
    ///
    /// This is for an upgrade that replaces the rules for path variants or long tokens, which can
    /// affect the record names or the fingerprints of any operation.
    pub(crate) fn keep_every_operation(
        &mut self,
        policy: &ClusterPolicy,
        document: &PolicyDocument,
    ) {
        let operations = policy.with_unlisted().map(|it| it.name.clone()).collect();
        let rules = PreviousRules::of(policy, &document.text);
        let rules = Some(PreviousRules { operations, ..rules });
        self.namings.push(PreviousScheme {
            id: self.next_id(document),
            rules,
            ..PreviousScheme::default()
        });
    }
}

/// Whether `new` gives every request of `old` the same record name and upstream key as `old` did.
fn names_alike(old: &OperationSettings, new: &OperationSettings) -> bool {
    let OperationSettings {
        // `identity` compares these four.
        name: _,
        route: _,
        aliases: _,
        is_exempt: _,
        // Compared below through its accessor, for which an empty list equals no list.
        former_names: _,
        // Of a profile, only the protocol is in no other field.
        profile: _,
        headers,
        has_fallback_header,
        keys,
        key_max,
        quoted_keys,
        idempotent_downstream,
        forward,
        isolate,
        scope,
        scope_by,
        callers,
        service,
        mode,
        // These affect no name. Either a record stores its own copy, or they do not concern
        // records.
        required: _,
        lease: _,
        answer_within: _,
        max_execution: _,
        on_unknown: _,
        retention: _,
        retention_min: _,
        fingerprint: _,
        ignored: _,
        store: _,
        store_headers: _,
        body_rules: _,
        max_snapshot: _,
        indeterminate_status: _,
        echo_key: _,
        style: _,
        replay: _,
        money: _,
        second_approval: _,
        stream: _,
        timing: _,
        compress: _,
        echo: _,
        redelivery: _,
        references: _,
        searched_fields: _,
        lacks_references: _,
        reconcile: _,
        digest: _,
    } = old;

    // An added field takes precedence over the fallback header.
    let keeps_fallback = keys.client == new.keys.client && new.reads_key_in(&FALLBACK_KEY_HEADER);
    let finds_key = headers.iter().all(|header| new.headers.contains(header))
        && (!has_fallback_header || keeps_fallback)
        && keys.are_kept_by(&new.keys)
        && *key_max <= new.key_max
        && *quoted_keys == new.quoted_keys
        && old.names_by_graphql() == new.names_by_graphql()
        // A protocol with an envelope (JSON-RPC) passes notifications through. Switching to it
        // would miss the records that notifications got under the old protocol.
        && (old.protocol().has_envelope() || !new.protocol().has_envelope());

    let keeps_scope = (*isolate, *scope) == (new.isolate, new.scope)
        && (scope_by, callers, service) == (&new.scope_by, &new.callers, &new.service)
        && old.former_names() == new.former_names()
        // Switching from shadow mode to enforcement renames nothing, because imports and workers
        // already use the enforced names in shadow mode.
        && (*mode == new.mode || new.mode == Mode::Enforce);

    // Unless it is scoped, the upstream key must stay the same only if a request may be sent again.
    let keeps_upstream_key = old.is_key_scoped() == new.is_key_scoped()
        && (!idempotent_downstream
            || (new.idempotent_downstream && forward.derives_key() == new.forward.derives_key()));

    identity(old) == identity(new) && finds_key && keeps_scope && keeps_upstream_key
}

/// Returns a value that is equal for two operations if they have the same name, match the same
/// requests, and are both exempt or both not.
fn identity(operation: &OperationSettings) -> impl Eq + std::hash::Hash {
    let routes = Vec::from_iter(operation.routes().map(|it| (it.shape(), it.has_rest())));
    // Parameter names matter only with aliases, whose parameters are paired with the route's by
    // name.
    let aliased = operation.routes().filter(|_| !operation.aliases.is_empty());
    let names = Vec::from_iter(aliased.map(Route::parameter_names));
    (&operation.name, operation.is_exempt, routes, names)
}

/// Returns the tenant and the credential name of each API key, by the key's digest.
pub(super) fn owners(policy: &ClusterPolicy) -> BTreeMap<[u8; 32], (&str, &str)> {
    let keys = policy.tenants.iter().flat_map(|tenant| {
        tenant.credentials.iter().map(|it| (it.api_key_sha256, (&*tenant.name, &*it.name)))
    });
    keys.collect()
}

pub(super) fn owned((tenant, credential): &(&str, &str)) -> ApiKeyOwner {
    ApiKeyOwner { tenant: (*tenant).to_owned(), credential: (*credential).to_owned() }
}

/// Returns the tenant that passthrough or forward auth gives to unknown credentials. That is `None`
/// if the policy has neither method, and `Some(None)` if the auth endpoint chooses the tenant.
fn delegated_tenant(policy: &ClusterPolicy) -> Option<Option<&str>> {
    let forwarded = policy.auth.forward.as_ref().map(|forward| match &forward.tenant {
        ForwardTenant::Fixed(tenant) => Some(&**tenant),
        ForwardTenant::Header(_) => None,
    });
    forwarded.or(policy.auth.passthrough.as_ref().map(|it| Some(&*it.tenant)))
}
