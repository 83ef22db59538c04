//! Derives from an operation's settings which responses are stored, released or unknown.

use http::{HeaderMap, HeaderValue};
use protocol::policy::{Effect, ResponseSource, classify};

use crate::config::{CallerKind, OperationSettings, Profile, RouteMatch};
use crate::protocols::RequestShape;
use crate::protocols::effect::{EffectRules, OUTCOME, ResponseParts, exact_rule};

impl RouteMatch<'_> {
    /// The rules for a kind of caller.
    pub(crate) fn effect_rules(&self, caller: CallerKind, source: ResponseSource) -> EffectRules {
        let rules = EffectRules::new(self.settings, caller, source);
        EffectRules { money: self.may_move_money(), ..rules }
    }

    /// Whether a worker or an operator may store this status. Reporting a response declares it
    /// final, which has the same effect for every kind of caller.
    pub(crate) fn can_store(&self, status: u16) -> bool {
        self.can_store_response(status, HeaderMap::new(), None)
    }

    /// Like [`Self::can_store`], but also considers an RPC status in the headers or the body.
    pub(crate) fn can_store_response(
        &self,
        status: u16,
        mut headers: HeaderMap,
        body: Option<&[u8]>,
    ) -> bool {
        headers.insert(OUTCOME, HeaderValue::from_static("final"));
        let response = ResponseParts::new(status, &headers, body);
        let rules = self.effect_rules(CallerKind::Verified, ResponseSource::Application);
        rules.effect(&response) == Effect::Store
    }
}

impl EffectRules {
    pub(crate) fn new(
        operation: &OperationSettings,
        caller: CallerKind,
        source: ResponseSource,
    ) -> Self {
        let mut statuses = operation.store.clone();
        // A handler can fail after it has charged, and a lookup finds out whether it has.
        if operation.money
            && operation.reconcile.is_some()
            && exact_rule(&statuses, 500).is_none()
            && classify(&statuses, source, 500, None, false, 1) == Effect::Store
        {
            statuses.set("500", "unknown").expect("any error can be unknown");
        }
        let mut verified = None;
        // An API that authenticates its own users reports a failed login or CSRF check with 403.
        if caller != CallerKind::Verified && exact_rule(&statuses, 403).is_none() {
            verified = Some(Box::new(statuses.clone()));
            statuses.set("403", "release").expect("403 can always be released");
        }
        let derived_key = operation.forward.derives_key() || !operation.keys.natural.is_empty();
        Self {
            statuses,
            verified,
            bodies: operation.body_rules.clone().map(|rules| rules as _),
            source,
            money: operation.money,
            has_proxy: source == ResponseSource::Proxy,
            protocol: operation.protocol(),
            retry_headers: matches!(
                operation.profile,
                Profile::Stripe | Profile::Adyen | Profile::Paypal
            ),
            derived_key,
            deduplicated: operation.idempotent_downstream && !derived_key,
            lacks_journal: operation.lacks_journal(),
            request: RequestShape::default(),
            is_closing: false,
        }
    }
}
