//! The part of the decision that depends only on the method, the route and the headers.

use std::cell::LazyCell;

use http::{HeaderMap, Method};

use super::{Coverage, EntryPoint, Reason, Routed};
use crate::config::{Field, Mode, OperationSettings, RequestPath};
use crate::gateway::headers::KEY;
use crate::protocols::Extent;
use crate::request::field_key::{can_rule_out_key, may_be_in_body};
use crate::request::naming::key::brings_key;

/// Whether a request has a key or must have one, whatever its body holds.
pub(super) fn is_keyed(settings: &OperationSettings, headers: &HeaderMap) -> bool {
    brings_key(headers, settings) || settings.required || !settings.keys.natural.is_empty()
}

impl Routed<'_> {
    /// Only `POST` and `PATCH` are protected, and only on routes whose keys the policy honours.
    pub(in crate::gateway) fn coverage(&self) -> Coverage {
        let settings = self.route.settings;
        if !matches!(self.head.method, Method::POST | Method::PATCH) {
            Coverage::Unprotected(Reason::Method)
        } else if !self.policy.honours(self.route) {
            Coverage::Unprotected(Reason::Route)
        } else if !self.enforces(settings) {
            Coverage::Unprotected(Reason::Observed)
        } else if is_keyed(settings, &self.head.headers) {
            Coverage::Protected
        } else {
            Coverage::Unprotected(Reason::Keyless)
        }
    }

    pub(super) fn enforces(&self, settings: &OperationSettings) -> bool {
        settings.mode == Mode::Enforce || self.entry == EntryPoint::Shadow
    }

    /// How much of the body can change `coverage`, or `None` if that is final.
    pub(super) fn extent(&self, coverage: Coverage) -> Option<Extent> {
        let (settings, headers) = (self.route.settings, &self.head.headers);
        let (protocol, fields) = (settings.protocol(), &settings.keys.client);
        let needs_body = match coverage {
            Coverage::Protected | Coverage::Unprotected(Reason::Keyless)
                if protocol.has_envelope() =>
            {
                true
            }
            Coverage::Unprotected(Reason::Keyless) if !fields.is_empty() => {
                fields.iter().any(|it| may_be_in_body(it, settings, headers))
            }
            _ => return None,
        };
        let reads_form = fields.iter().any(|it| matches!(it.field(), Some(Field::Form(_))));
        Some(if needs_body {
            protocol.extent(headers, reads_form)
        } else if settings.money && can_rule_out_key(settings, headers) {
            // Without a look at its body, the request would be refused.
            Extent::WholeIfSmall
        } else {
            Extent::Nothing
        })
    }

    /// Whether a request that passes for this reason has a key header, which its client relies on.
    pub(in crate::gateway) fn ignores_header(&self, reason: Reason) -> bool {
        let headers = &self.head.headers;
        let has_own = || brings_key(headers, self.route.settings);
        match reason {
            Reason::Method if self.head.method.is_safe() => false,
            Reason::Method => has_own() || headers.contains_key(KEY) || self.has_key_of_path(),
            Reason::Route => has_own(),
            Reason::Observed => false,
            Reason::Keyless | Reason::Harmless | Reason::Unprotectable => {
                let reads_fallback = self.route.settings.has_fallback_header;
                headers.contains_key(KEY) || (reads_fallback && has_own())
            }
        }
    }

    /// Whether the request has the key header of an operation on its path.
    fn has_key_of_path(&self) -> bool {
        let operations = self.policy.listed();
        let keyed = operations.filter(|it| brings_key(&self.head.headers, it));
        let mut routes = keyed.filter_map(|operation| operation.route.as_ref());
        let path = LazyCell::new(|| RequestPath::new(self.path));
        routes.any(|route| route.matches(route.method(), &path))
    }
}
