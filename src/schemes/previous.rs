//! The previous key schemes of the active policy, parsed and indexed for use by requests.
//!
//! A request must look for its record under every name that it could have had earlier. Suppose that
//! an API key has moved from the tenant `acme` to `globex`, and `payouts` has been renamed to
//! `transfers`. To name a retry as its first attempt was named, a process needs the API key's
//! previous owner and the replaced policy.
//!
//! Parsing the stored document for each request would be slow, so [`PreviousSchemes`] is built when
//! a policy is loaded. This file also answers the reverse question: given the operation name in an
//! old record, which settings apply to that record now?

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use protocol::Fence;

use super::document::ApiKeyChange;
use super::isolation::Isolation;
use super::{ApiKeyOwner, ClusterPolicy, PreviousRules, PreviousScheme, SchemeHistory};
use crate::config::keyring::KeyId;
use crate::config::policy::lookup::is_custom_name;
use crate::config::policy::reserved::CALLER_PREFIX;
use crate::config::{Policy, RequestPath, Route, RouteMatch, parse_unlisted, variant};

/// The boundary of the active key scheme, and of a previous scheme whose boundary is not known yet.
/// No generation ID is higher, so a lookup with this boundary accepts every record.
pub(crate) const NO_BOUNDARY: Fence = Fence::from_number(u64::MAX);

/// The point at which a key scheme was replaced. An older scheme compares as less.
///
/// The boundary alone cannot order schemes, because two boundaries are equal if no key was granted
/// between the two changes. The scheme's ID breaks that tie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SchemeEnd {
    pub(crate) boundary: Fence,
    id: u64,
}

impl SchemeEnd {
    /// The end of the active key scheme, which is later than every other end.
    pub(crate) const OPEN: Self = Self { boundary: NO_BOUNDARY, id: u64::MAX };
}

/// All previous key schemes of a policy.
#[derive(Debug, Default)]
pub(crate) struct PreviousSchemes {
    /// The replaced policies, newest first.
    policies: Vec<PreviousPolicy>,
    /// The changes of API keys, newest first.
    keys: Vec<(SchemeEnd, ApiKeyChange)>,
    /// For each API key, the indexes of its changes in `keys`.
    keys_by_digest: HashMap<[u8; 32], Vec<usize>>,
    /// For each credential, the indexes of the changes in `keys` that moved an API key to it.
    keys_by_new_owner: HashMap<ApiKeyOwner, Vec<usize>>,
    /// The digests of the API keys whose change still awaits its barrier. Requests that these keys
    /// identify are refused until then.
    pub(crate) suspended_keys: HashSet<[u8; 32]>,
    /// The previous homes of each tenant. `None` stands for a time without a home.
    homes: HashMap<String, Vec<(Option<String>, SchemeEnd)>>,
    /// See [`SchemeHistory::merged_at`].
    pub(crate) merged_at: Option<Fence>,
    /// See [`SchemeHistory::ranked_at`].
    pub(crate) ranked_at: Option<Fence>,
    /// See [`SchemeHistory::long_tokens_at`].
    pub(crate) long_tokens_at: Option<Fence>,
    /// The error, if a previous key scheme could not be loaded. Any key might then have a record
    /// that cannot be found, so no key may be treated as new.
    pub(crate) unreadable: Option<String>,
}

/// A replaced policy, which is used only to name requests.
#[derive(Debug)]
pub(crate) struct PreviousPolicy {
    /// The ID of its [`PreviousScheme`].
    pub(crate) id: u64,
    pub(crate) policy: Arc<ClusterPolicy>,
    pub(crate) boundary: Fence,
    pub(crate) isolation: Isolation,
    /// See [`PreviousRules::operations`].
    operations: BTreeSet<String>,
    /// The entries of [`PreviousRules::listed`], each with its parsed form if it is a route.
    listed: Vec<(String, Option<Route>)>,
    /// The paths of [`PreviousRules::spellings`], grouped by their outline, which is a text that
    /// all variants of a path have in common.
    pub(super) spellings: HashMap<String, Vec<String>>,
    /// See [`PreviousRules::patterns`].
    pub(super) patterns: BTreeSet<String>,
}

/// The credential that an API key belonged to under a previous key scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreviousOwner<'a> {
    /// `None` if the policy did not list the key.
    pub(crate) owner: Option<&'a ApiKeyOwner>,
    pub(crate) end: SchemeEnd,
    /// Whether the key has been revoked since.
    pub(crate) is_revoked: bool,
}

impl PreviousSchemes {
    fn load(document: &[u8], active: &ClusterPolicy, file: &Path) -> Result<Self, String> {
        let history = SchemeHistory::decode(document).map_err(|error| error.to_string())?;
        let SchemeHistory { namings, merged_at, ranked_at, long_tokens_at } = history;
        let mut former = Self { merged_at, ranked_at, long_tokens_at, ..Self::default() };
        for naming in namings.into_iter().rev() {
            let PreviousScheme { id, rules, api_keys, homes, raised: _, boundary, awaits_barrier } =
                naming;
            let boundary = boundary.unwrap_or(NO_BOUNDARY);
            let end = SchemeEnd { boundary, id };
            if let Some(rules) = rules {
                former.policies.push(PreviousPolicy::load(id, boundary, rules, active, file)?);
            }
            for key in api_keys {
                let index = former.keys.len();
                former.suspended_keys.extend(awaits_barrier.then_some(key.digest));
                former.keys_by_digest.entry(key.digest).or_default().push(index);
                if let Some(owner) = key.after.clone().filter(|_| key.before.is_some()) {
                    former.keys_by_new_owner.entry(owner).or_default().push(index);
                }
                former.keys.push((end, key));
            }
            for home in homes {
                former.homes.entry(home.tenant).or_default().push((home.before, end));
            }
        }
        Ok(former)
    }

    /// Whether every request has only its current name.
    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty()
            && self.keys.is_empty()
            && self.homes.is_empty()
            && self.unreadable.is_none()
    }

    /// The replaced policies, newest first.
    pub(crate) fn policies(&self) -> &[PreviousPolicy] {
        &self.policies
    }

    /// Whether the latest change of the API key with this digest was its revocation.
    pub(crate) fn has_revoked(&self, digest: &[u8; 32]) -> bool {
        self.revocation(digest).is_some()
    }

    /// The tenant that had the API key with this digest, if its latest change was its revocation.
    pub(crate) fn revoked_from(&self, digest: &[u8; 32]) -> Option<&str> {
        self.revocation(digest)?.tenant.as_deref()
    }

    fn revocation(&self, digest: &[u8; 32]) -> Option<&ApiKeyChange> {
        let (_, latest) = &self.keys[*self.keys_by_digest.get(digest)?.first()?];
        latest.is_revoked.then_some(latest)
    }

    /// Returns the credentials of `tenant` that have lost an API key since `fence`, where that API
    /// key now belongs to a different tenant.
    pub(crate) fn departures(&self, tenant: &str, fence: Fence) -> impl Iterator<Item = &str> {
        self.keys.iter().filter(move |(end, _)| fence <= end.boundary).filter_map(
            move |(_, key)| {
                let before = key.before.as_ref().filter(|owner| owner.tenant == tenant)?;
                let (_, latest) = &self.keys[*self.keys_by_digest.get(&key.digest)?.first()?];
                (latest.after.as_ref()?.tenant != tenant).then_some(before.credential.as_str())
            },
        )
    }

    /// Returns the previous homes of `tenant`, each with the end of the scheme that used it.
    pub(crate) fn homes(&self, tenant: &str) -> impl Iterator<Item = (Option<&str>, SchemeEnd)> {
        self.homes.get(tenant).into_iter().flatten().map(|(home, at)| (home.as_deref(), *at))
    }

    /// Returns every credential under which a caller may have older records. These are the previous
    /// owners of the API key with this `digest`, and the earlier names of those owners and of the
    /// caller's `current` credential.
    ///
    /// Suppose that the credential `ci` is renamed to `deploy`, and its API key is then rotated.
    /// The new API key never belonged to `ci`, but a retry with it must find the records of `ci`.
    pub(crate) fn owners(
        &self,
        digest: Option<&[u8; 32]>,
        current: Option<&ApiKeyOwner>,
    ) -> Vec<PreviousOwner<'_>> {
        let own = digest.and_then(|it| self.keys_by_digest.get(it)).map_or(&[][..], Vec::as_slice);
        let inherited = self.predecessors(current, SchemeEnd::OPEN, own);
        // A lower index is a newer change, and each step leads to an older one. Taking the lowest
        // index first therefore walks backwards in time, and terminates.
        let mut pending: BTreeSet<_> = inherited.map(|index| (index, false)).collect();
        let is_revoked = own.iter().any(|index| self.keys[*index].1.is_revoked);
        pending.extend(own.iter().map(|index| (*index, is_revoked)));
        let mut owners = Vec::new();
        while let Some((index, is_revoked)) = pending.pop_first() {
            let (end, key) = &self.keys[index];
            let (owner, is_revoked) = (key.before.as_ref(), is_revoked || key.is_revoked);
            owners.push(PreviousOwner { owner, end: *end, is_revoked });
            pending.extend(self.predecessors(owner, *end, own).map(|it| (it, is_revoked)));
        }
        owners
    }

    /// Returns the indexes of the changes before `at` that moved an API key to `owner`. A change
    /// counts if `owner` still had that key just before `at`, or had rotated it out by then. It
    /// does not count if the key had moved on to a further owner.
    ///
    /// `own` has the changes of the caller's own API key. Up to the last of those before `at`, they
    /// show exactly who the caller was, so the changes of other keys until then are ignored.
    fn predecessors(
        &self,
        owner: Option<&ApiKeyOwner>,
        at: SchemeEnd,
        own: &[usize],
    ) -> impl Iterator<Item = usize> {
        let own = own.iter().map(|index| &self.keys[*index]);
        let known_until =
            own.filter(|(end, key)| *end < at && key.before.is_some()).map(|it| it.0).max();
        let changes = owner.and_then(|it| self.keys_by_new_owner.get(it)).into_iter().flatten();
        changes.copied().filter(move |index| {
            let (end, key) = &self.keys[*index];
            let mut later = self.keys_by_digest[&key.digest].iter().map(|it| &self.keys[*it]);
            let has_moved_on =
                later.any(|(next, key)| end < next && *next < at && key.after.is_some());
            *end < at && known_until < Some(*end) && !has_moved_on
        })
    }

    /// Returns the `digest_key` of each replaced policy in which it differs from `active`, with
    /// that policy's boundary, oldest first.
    pub(crate) fn digest_keys(&self, active: Option<KeyId>) -> Vec<(Option<KeyId>, Fence)> {
        let keys =
            self.policies.iter().rev().map(|it| (it.policy.encryption.digest_key, it.boundary));
        keys.filter(|(key, _)| *key != active).collect()
    }
}

impl PreviousPolicy {
    pub(crate) fn end(&self) -> SchemeEnd {
        SchemeEnd { boundary: self.boundary, id: self.id }
    }

    fn load(
        id: u64,
        boundary: Fence,
        rules: PreviousRules,
        active: &ClusterPolicy,
        file: &Path,
    ) -> Result<Self, String> {
        let PreviousRules { text, rest_routes, operations, listed, isolation, patterns, .. } =
            rules;
        let mut spellings = HashMap::<_, Vec<_>>::new();
        for path in rules.spellings {
            spellings.entry(variant::outline(&path)).or_default().push(path);
        }
        let parsed = Policy::parse_accepted(file, &text);
        let (parsed, _) = parsed.map_err(|error| format!("former naming {id}: {error}"))?;
        let mut policy = ClusterPolicy::from(parsed);
        policy.routes.merges_spellings = rules.merges_spellings;
        policy.routes.ranks_spellings = rules.ranks_spellings;
        policy.auth.skips_long_tokens = !rules.verifies_long_tokens;
        if !rest_routes {
            policy.disable_rest_routes();
        }
        // A replaced policy only names records. The active policy decides who may call, and how
        // records are encrypted.
        policy.tenants.clear();
        policy.auth.rejects_unlisted = false;
        policy.encryption.required_key = active.encryption.required_key;
        policy.naming = active.naming;
        let listed = listed.into_iter().map(|text| (text.clone(), Route::parse(&text).ok()));
        let (policy, listed) = (Arc::new(policy), listed.collect());
        Ok(Self { id, policy, boundary, isolation, operations, listed, spellings, patterns })
    }

    /// Returns the entries of [`PreviousRules::operations`] and [`PreviousRules::listed`] that a
    /// record with this operation name may need. The census drops the entries that no record needs.
    ///
    /// If this release cannot interpret the name, the record may need any of the entries.
    pub(crate) fn needed_by(&self, operation: &str) -> Vec<&str> {
        let route = self.policy.of_record(operation);
        if !route.has_route() && !is_custom_name(route.name_in_policy()) {
            let listed = self.listed.iter().map(|(text, _)| text);
            return self.operations.iter().chain(listed).map(String::as_str).collect();
        }
        // Middleware names a record after the path that it received, so the record may belong to
        // other operations too. That path is enough to find the record. But the operation's old
        // settings are still needed to derive its upstream key, or to identify an anonymous client.
        let mut routes = self.policy.framework_routes(&route);
        routes.retain(|it| {
            it.settings.idempotent_downstream || it.settings.callers != route.settings.callers
        });
        routes.iter().chain([&route]).filter_map(|it| self.kept_for(it)).collect()
    }

    /// Returns the entry of [`PreviousRules::operations`] or [`PreviousRules::listed`] that covers
    /// `route`, which was matched under this replaced policy. `None` means that the scheme is not
    /// kept for that route.
    pub(crate) fn kept_for(&self, route: &RouteMatch<'_>) -> Option<&str> {
        if let Some(name) = self.operations.get(&route.settings.name) {
            return Some(name);
        }
        let request = parse_unlisted(route.name_in_policy());
        let request = request.map(|(method, path)| (method, RequestPath::new(path)));
        let took_over = |(text, listed): &&(String, Option<Route>)| match (listed, &request) {
            (Some(listed), Some((method, path))) => listed.may_be_of(method, path),
            _ => *text == route.name || text == route.name_in_policy(),
        };
        self.listed.iter().filter(|_| !route.listed).find(took_over).map(|(text, _)| text.as_str())
    }
}

impl ClusterPolicy {
    /// Adopts the rules for path variants and long tokens that the stored `document` has reached.
    pub(crate) fn follow_rules_of(&mut self, document: &[u8]) {
        self.routes.merges_spellings = SchemeHistory::is_merged(document);
        self.routes.ranks_spellings = SchemeHistory::is_ranked(document);
        self.auth.skips_long_tokens = !SchemeHistory::verifies_long_tokens(document);
    }

    /// Attaches the previous key schemes that are stored in `document`. File paths in the replaced
    /// policies are resolved as if those policies were in `file`.
    pub(crate) fn with_previous_schemes(mut self, document: &[u8], file: &Path) -> Self {
        self.follow_rules_of(document);
        let former = PreviousSchemes::load(document, &self, file).unwrap_or_else(|error| {
            PreviousSchemes { unreadable: Some(error), ..Default::default() }
        });
        Self { previous: Arc::new(former), ..self }
    }

    /// Returns the operation of this policy that takes over the requests of `route`, which was
    /// matched under a different policy. Returns `None` if this policy does not protect them.
    ///
    /// The first choice is the operation with the same name. The second is the operation with the
    /// same method and path, and the third is the end of a chain of `former_names` declarations.
    pub(crate) fn successor<'a>(&'a self, route: &RouteMatch<'_>) -> Option<RouteMatch<'a>> {
        let service = route.service.and_then(|it| self.services.names().get(it).copied());
        let Some(pattern) = &route.settings.route else {
            let without_service =
                || self.named(route.name_in_policy()).filter(|_| service.is_none());
            return self.named(&route.name).or_else(without_service);
        };
        let same_name = self.named(&route.name).filter(|it| it.listed);
        let otherwise = || {
            let same_route = self.matching_in(service, pattern.method(), pattern.path());
            if same_route.listed {
                return same_route;
            }
            self.declared_successor(&route.name).unwrap_or(same_route)
        };
        Some(same_name.unwrap_or_else(otherwise)).filter(|it| self.honours(it))
    }

    /// Returns the settings that apply to the operation name in a record or a grant.
    ///
    /// If only a replaced policy lists the name, these are the settings of the listed operation
    /// that succeeded it. Without such a successor, they are the replaced policy's own settings.
    pub(crate) fn of_stored<'a>(&'a self, name: &str) -> RouteMatch<'a> {
        let active = self.of_record(name);
        let former = self.previous.policies.iter().filter(|_| !active.listed).find_map(|former| {
            Some(former.policy.of_record(name))
                .filter(|it| it.listed && former.kept_for(it).is_some())
        });
        former.map_or(active, |former| {
            self.successor(&former).filter(|it| it.listed).unwrap_or(former)
        })
    }

    /// Like [`Self::of_stored`], for an operator's decision on a record of `credential`.
    ///
    /// Middleware names a record after the path that it received, so the name may hide the real
    /// operation. If that operation could be one that needs a second approval, its settings apply.
    pub(crate) fn of_decided<'a>(&'a self, name: &str, credential: Option<&str>) -> RouteMatch<'a> {
        let named = self.of_stored(name);
        let is_user = credential.is_some_and(|it| it.starts_with(CALLER_PREFIX));
        let is_stricter = |it: &RouteMatch<'_>| {
            (it.settings.second_approval && !named.settings.second_approval)
                && (is_user || it.settings.callers.tenant.is_some())
        };
        match self.framework_routes(&named).into_iter().find(is_stricter) {
            Some(RouteMatch { settings, .. }) => RouteMatch { settings, ..named },
            None => named,
        }
    }

    /// Returns the policy under which `generation` started, if that policy named the records of
    /// `operation` differently than this one does. Otherwise returns this policy.
    pub(crate) fn origin_of(&self, operation: &str, generation: Fence) -> &Self {
        let started = |it: &&PreviousPolicy| {
            generation <= it.boundary && it.kept_for(&it.policy.of_record(operation)).is_some()
        };
        self.previous.policies.iter().rev().find(started).map_or(self, |it| &it.policy)
    }
}
