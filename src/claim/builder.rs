//! Builds every claim: for the gateway, for shadow mode and for the claims API.

use std::sync::Arc;

use cluster::features::{CALLER_TAGS, SAFER_MISSES};
use http::HeaderMap;
use protocol::fingerprint::OutlineKey;
use protocol::record::{OnUnknown, RecordPolicy, Retention};
use protocol::{
    Claim, Fence, Fingerprint, HolderId, Millis, RecordName, Scope, Token, anonymous_holder,
};

use crate::auth::tenant::{Identity, has_long_token, requires_match, shares_with_unverified};
use crate::config::{OperationSettings, RouteMatch};
use crate::problem::{Code, Problem};
use crate::recovery::journal::Proof;
use crate::request::context::RequestContext;
use crate::request::details::{Details, NewDetails, Origin, UpstreamKey, own_gateway};
use crate::request::input::{Binding, ClaimContent, ClaimInput};
use crate::request::naming::{ForwardedKey, NamedRecord};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Identical keyless requests within this window count as duplicates. It covers automatic retries
/// but not most deliberate repeat orders.
const TWIN_WINDOW: Millis = Millis::from_secs(60);

/// Caps the retention of shadow records to limit disk usage. Most clients retry within hours.
const SHADOW_RETENTION_MAX: Millis = Millis::from_secs(7 * 86_400);

/// A claim that is ready to submit.
pub(crate) struct PreparedClaim {
    pub(crate) claim: Claim,
    /// Kept to compare the request with a record that was stored under other fingerprint rules.
    pub(crate) input: Arc<ClaimInput>,
}

/// Builds a claim from an operation's settings.
pub(crate) struct ClaimBuilder<'a> {
    policy: &'a ClusterPolicy,
    route: &'a RouteMatch<'a>,
    record: &'a NamedRecord,
    attempt: Option<&'a str>,
    lease: Millis,
    terms: RecordPolicy,
    origin: Option<&'a Origin>,
    context: Option<RequestContext>,
    may_resume: bool,
    proof: Proof<'a>,
}

impl<'a> ClaimBuilder<'a> {
    /// Starts a claim of `record`, with the settings of `route` in the active `policy`.
    pub(crate) fn new(
        policy: &'a ClusterPolicy,
        route: &'a RouteMatch<'a>,
        record: &'a NamedRecord,
    ) -> Self {
        let (lease, terms) = (route.settings.lease, route.record_policy());
        Self {
            policy,
            route,
            record,
            attempt: None,
            lease,
            terms,
            origin: None,
            context: None,
            may_resume: true,
            proof: Proof::None,
        }
    }

    /// Uses the caller's attempt id, so that a retried claim gets the same grant. The default is a
    /// random id, which neither another process nor a restarted one reuses.
    pub(crate) fn attempt(self, attempt: &'a str) -> Self {
        Self { attempt: Some(attempt), ..self }
    }

    /// Overrides the operation's lease.
    pub(crate) fn lease(self, lease: Millis) -> Self {
        Self { lease, ..self }
    }

    /// Overrides the operation's retention and its handling of unknown outcomes.
    pub(crate) fn terms(self, terms: RecordPolicy) -> Self {
        Self { terms, ..self }
    }

    /// Lets a worker opt out of its operation's journal.
    pub(crate) fn may_resume(self, may_resume: bool) -> Self {
        Self { may_resume, ..self }
    }

    /// Lets the claim's holder run a request that requires a journal.
    pub(crate) fn proof(self, proof: Proof<'a>) -> Self {
        Self { proof, ..self }
    }

    /// Sets the identifiers of the call. A request ID in the claim's content takes precedence.
    pub(crate) fn origin(self, origin: Option<&'a Origin>) -> Self {
        Self { origin, ..self }
    }

    /// Sets the context of a client's request. The claim of a worker has none.
    pub(crate) fn context(self, context: Option<RequestContext>) -> Self {
        Self { context, ..self }
    }

    /// Fingerprints `content` and builds a claim.
    ///
    /// # Errors
    /// If this process must not submit claims, for example because its clock is not trusted.
    pub(crate) fn build(
        self,
        store: &Store,
        content: ClaimContent,
    ) -> Result<PreparedClaim, Problem> {
        let name = self.record.name.clone();
        let had_other_name = self.had_other_name(store, &content);
        let mut details = self.details(&content, &name, store);
        let input = ClaimInput::new(content, || OutlineKey::new(&store.outline_secret(), &name));
        let is_indexed = self.route.settings.is_indexed();
        let (policy, route, tenant) = (self.policy, self.route, &self.record.identity.tenant);
        let journal =
            crate::recovery::journal::claim(store, self.policy, self.route, &name, self.proof)?;
        let journal = journal.filter(|_| self.may_resume);
        let input =
            input.routed_as(self.record.upstream_key.as_ref().map(|_| route.settings.clone()));
        let is_gateway = self.record.upstream_key.is_some();
        let mut prepared = self.finish(store, input, |_| name)?;
        let claim = &mut prepared.claim;
        claim.journal = journal;
        if had_other_name {
            claim.journal.iter_mut().for_each(|it| it.spans_restore = false);
            if let OnUnknown::Takeover { by_client_key, .. } = &mut claim.terms.on_unknown {
                *by_client_key = false;
            }
        }
        if is_indexed {
            let details = Details::decode(&claim.name, Some(&details), Fence::new(0, 0));
            claim.set_search_terms(details.terms());
        }
        prepared.input.comparison(route.settings, &claim.print).put(&mut details);
        if let Some(gateway) = own_gateway().filter(|_| is_gateway) {
            gateway.put_place(&mut details);
        }
        claim.print.set_details(details).expect("encoded details are bounded");
        crate::recovery::quarantine::mark(claim, store, policy, route, tenant);
        Ok(prepared)
    }

    /// Whether a lost cluster may have named the request after its spelling or its long token, and
    /// so sent it with another key and without a journal.
    fn had_other_name(&self, store: &Store, content: &ClaimContent) -> bool {
        let RouteMatch { settings, listed, path, is_respelled, .. } = self.route;
        // The first attempt may have had any spelling that the backup shows in use.
        let was_respelled =
            |route| self.policy.previous.policies().iter().any(|it| it.was_respelled(route));
        if self.policy.precedents.of(settings).is_none() {
            return false;
        }

        let restored_in = store.with_quarantine(|quarantine, _| quarantine.epoch);
        let is_since_restore = |boundary: Option<Fence>| boundary.map(Fence::epoch) >= restored_in;
        if is_since_restore(self.policy.previous.long_tokens_at)
            && self.policy.auth.has_tokens_beside_delegate()
            && matches!(content, ClaimContent::Request(request) if has_long_token(&request.headers))
        {
            return true;
        }
        if is_since_restore(self.policy.previous.merged_at) {
            return *is_respelled
                || (!listed && path.is_some() && settings.is_key_scoped())
                || settings.routes().any(was_respelled);
        }
        *is_respelled
            && is_since_restore(self.policy.previous.ranked_at)
            && self.policy.routes.has_route_within_catch_all()
    }

    fn details(&self, content: &ClaimContent, name: &RecordName, store: &Store) -> Vec<u8> {
        let hides_key = store.hides_keys();
        let origin = match (self.origin, content) {
            (Some(origin), ClaimContent::Request(request)) => &origin.with(&request.headers),
            (Some(origin), _) => origin,
            (None, ClaimContent::Request(request)) => &Origin::of(&request.headers),
            (None, _) => &Origin::of(&HeaderMap::new()),
        };
        crate::stats::request_log::note_request_id(&origin.request_id.0);
        let references = &self.route.settings.searched_fields;
        let upstream_key = self.record.upstream_key.as_ref().map(|key| match key {
            ForwardedKey::Raw(key) => UpstreamKey::Raw(key),
            ForwardedKey::Derived { .. } => UpstreamKey::Derived,
            ForwardedKey::Scoped { .. } => UpstreamKey::Scoped,
        });
        // A lookup by that key would miss the lost cluster's request.
        let is_misleading = |key: &UpstreamKey<'_>| {
            matches!(key, UpstreamKey::Scoped) && self.had_other_name(store, content)
        };
        let upstream_key = upstream_key.filter(|key| !is_misleading(key));
        let protocol = self.route.settings.protocol();
        let details = NewDetails {
            origin,
            content,
            upstream_key,
            references,
            protocol,
            hides_key,
            marks_whole_floats: store.supports(SAFER_MISSES),
        };
        details.encode(name)
    }

    /// Like [`Self::build`], in the separate key space of shadow mode. There, a request without a
    /// key is named after its fingerprint, within the scope `keyless`.
    pub(crate) fn build_shadow(
        self,
        store: &Store,
        mut content: ClaimContent,
        keyless: Option<&Scope>,
    ) -> Result<PreparedClaim, Problem> {
        if let (ClaimContent::Request(request), Some(_)) = (&mut content, keyless) {
            request.spell(self.route);
        }
        let (record, operation) = (self.record, &self.route.name);
        let name = |fingerprint: &Fingerprint| match keyless {
            Some(scope) => {
                RecordName::keyless(scope, &record.identity.credential, operation, fingerprint)
            }
            None => record.name.clone(),
        };
        // Shadow mode tells no client which fields differ, so outlines need no per-record key.
        let key = || OutlineKey::new(&store.outline_secret(), &RecordName::from_bytes(vec![]));
        let input = ClaimInput::new(content, key).routed_as(Some(self.route.settings.clone()));

        // Keyless records are never completed; they expire with their lease.
        let settings = self.route.settings;
        let lease = if keyless.is_some() { TWIN_WINDOW } else { settings.max_execution };
        let builder = self.lease(lease).terms(shadow_terms(settings));
        builder.finish(store, input, |fingerprint| name(fingerprint).observed())
    }

    fn finish(
        self,
        store: &Store,
        input: ClaimInput,
        name: impl FnOnce(&Fingerprint) -> RecordName,
    ) -> Result<PreparedClaim, Problem> {
        require_keys(store, self.policy)?;
        let (policy, route, record) = (self.policy, self.route, self.record);
        let Identity { tenant, credential } = &record.identity;
        // Under "stable", only the pieces of a cookie may tell the callers of one name apart.
        let is_name_shared = record.pieces.is_some() && !record.is_bound;
        let binding = record.binding();
        let input = input
            .bound_to(binding)
            .in_context(self.context)
            .with_derived_key(record.has_derived_key())
            .meeting_foreign(record.is_foreign)
            .sharing_with_bound(shares_with_unverified(policy, route, tenant, credential))
            .with_protocol(self.route.settings.protocol())
            .requiring_match(is_name_shared || requires_match(policy, route, tenant, credential));
        let mut request_digest = input.request_digest(route.settings);
        input.note_escapes(&mut request_digest);
        let name = name(&request_digest.fingerprint);
        let lookup = route.settings.reconcile.as_ref();
        // Any other upstream key is the same for every request with this name.
        let is_derived = matches!(record.upstream_key, Some(ForwardedKey::Derived { .. }));
        let tagged = binding.filter(|_| is_derived && store.supports(CALLER_TAGS));
        let token = Token::new(rand::random());
        let claim = Claim {
            holder: match self.attempt {
                Some(attempt) => HolderId::of(&record.identity.qualified(), attempt.as_bytes()),
                None => anonymous_holder(token),
            },
            seen: store.seen(&name)?,
            print: request_digest,
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            lease: self.lease,
            terms: self.terms,
            keeps_attempts: true,
            caller_tag_bytes: tagged.map_or(0, Binding::tag_bytes),
            lookup_max_age: lookup.map(|it| it.max_age),
            naming: self.policy.naming_version(),
            token,
            operation: record.operation.clone(),
            journal: None,
            name,
        };
        Ok(PreparedClaim { claim, input: Arc::new(input) })
    }
}

/// The policy for shadow records: capped retention, and unknown outcomes are forgotten.
fn shadow_terms(operation: &OperationSettings) -> RecordPolicy {
    let retention = match operation.retention {
        Retention::For(span) => span.min(SHADOW_RETENTION_MAX),
        Retention::Forever => SHADOW_RETENTION_MAX,
    };
    RecordPolicy {
        retention: Retention::For(retention),
        on_unknown: OnUnknown::Forget,
        max_execution: operation.max_execution,
        expires_unknown: false,
    }
}

/// Refuses to create records if this process lacks an encryption key that the policy requires.
pub(crate) fn require_keys(store: &Store, policy: &ClusterPolicy) -> Result<(), Problem> {
    let Some(reason) = store.missing_key(policy) else { return Ok(()) };
    Err(Problem::new(Code::ConfigMismatch, reason).retry_after(Millis::from_secs(1)))
}
