//! Notices a request that the API may route to another operation than the policy does.

use std::cell::LazyCell;

use protocol::record::OnUnknown;

use super::{Coverage, EntryPoint, Reason, Routed};
use crate::config::policy::lookalikes::bare_segments;
use crate::config::{Isolate, OperationSettings, Route, Source};
use crate::problem::Problem;
use crate::request::field_key::UnreadKey;
use crate::request::naming::key::brings_key;

impl Routed<'_> {
    /// Rejects `/pay;v=1` if it would lack the protection of `/pay`, whose handler it may reach.
    pub(super) fn refuse_escaping_parameter(&self, coverage: Coverage) -> Result<(), Problem> {
        let Self { route, head, .. } = *self;
        let Some(other) = self.enforced(route.lookalikes.without_parameters) else { return Ok(()) };

        let has_key = brings_key(&head.headers, other);
        let loses_protection = coverage != Coverage::Protected
            || (other.separates_callers() && !can_stand_in(route.settings, other));
        if has_key && loses_protection {
            return Err(Problem::invalid("this operation's path must have no \";\" parameter"));
        }
        Ok(())
    }

    /// Rejects `/v1%2Fpay` and `/v1\pay` if they would lack the protection of `/v1/pay`.
    pub(super) fn refuse_disguised_slash(&self, coverage: Coverage) -> Result<(), Problem> {
        let Self { route, head, .. } = *self;
        let Some(other) = self.enforced(route.lookalikes.with_slashes) else { return Ok(()) };

        let reads_fields = !(other.keys.client.is_empty() && other.keys.natural.is_empty());
        let may_have_key = reads_fields || brings_key(&head.headers, other);
        let loses_protection = coverage != Coverage::Protected
            || (protects_more(other, route.settings) && !can_stand_in(route.settings, other));
        if may_have_key && loses_protection {
            return Err(Problem::invalid(
                "this operation's path must have plain slashes, not \"%2F\" or backslashes",
            ));
        }
        Ok(())
    }

    /// Middleware has no lookalike, because its application has already routed the request.
    fn enforced<'s>(&self, other: Option<&'s OperationSettings>) -> Option<&'s OperationSettings> {
        other.filter(|other| self.entry != EntryPoint::Middleware && self.enforces(other))
    }

    /// A servlet container serves `/orders;v=1` as `/orders`, but another API may have two routes
    /// there. Case and slashes matter only until the cluster has merged spellings.
    pub(super) fn misspelled_route(&self, coverage: Coverage) -> Option<UnreadKey> {
        let Self { entry, policy, route, head, path } = *self;
        let passes = matches!(coverage, Coverage::Unprotected(it) if it != Reason::Observed);
        let has_escaped =
            !route.listed || (path.contains(';') && route.settings.routes().any(Route::has_rest));
        if !passes || !has_escaped || entry == EntryPoint::Middleware {
            return None;
        }
        let reads_fields = |it: &&OperationSettings| {
            let has_fields = !(it.keys.client.is_empty() && it.keys.natural.is_empty());
            has_fields
                && it.route != route.settings.route
                && !it.is_exempt
                && self.enforces(it)
                && it.service.as_deref().is_none_or(|own| Some(own) == route.service)
        };
        let segments = LazyCell::new(|| bare_segments(path));
        let similar = policy.listed().filter(reads_fields).filter_map(|settings| {
            let pattern = settings.route.as_ref().filter(|it| *it.method() == head.method)?.path();
            let detail = "the key fields are read only if the path is spelled";
            resembles(&segments, pattern)
                .then(|| UnreadKey::new(settings, format!("{detail} \"{pattern}\"")))
        });
        similar.max_by_key(|unread| unread.is_refused)
    }
}

/// Whether a request for `intended` could run twice under `actual`, or get another's response.
fn protects_more(intended: &OperationSettings, actual: &OperationSettings) -> bool {
    (intended.money && !actual.money)
        || (intended.isolate == Isolate::Credential && actual.isolate != Isolate::Credential)
        || intended.scope_by.iter().any(|source| !actual.scope_by.contains(source))
        || (!intended.keys.natural.is_empty() && intended.keys.natural != actual.keys.natural)
}

/// Whether a request that `actual` protects is safe in the handler of `intended`. It takes on that
/// operation's `money`, `isolate` and `retention`, but keeps its own key and its own recovery.
fn can_stand_in(actual: &OperationSettings, intended: &OperationSettings) -> bool {
    let rules = &actual.fingerprint;
    let compares_all = rules.ignored_places().is_empty() && rules.only_places().is_none();
    // Another sub-account's request gets no replay if its fingerprint differs.
    let keeps_apart = |source: &Source| {
        actual.scope_by.contains(source)
            || matches!(source, Source::Path(_))
            || (compares_all && source.header().is_none())
    };
    let keeps_key = (intended.keys.natural.is_empty()
        || intended.keys.natural == actual.keys.natural)
        && (actual.forward.derives_key() || !intended.forward.derives_key());

    let resumes_alike = actual.resume().is_some() == intended.resume().is_some();
    let takes_over_safely = actual.on_unknown.stored() == OnUnknown::FailClosed
        || actual.on_unknown == intended.on_unknown;

    intended.scope_by.iter().all(keeps_apart) && keeps_key && resumes_alike && takes_over_safely
}

/// Whether `segments` match `pattern` apart from case.
fn resembles(segments: &[&str], pattern: &str) -> bool {
    let mut segments = segments.iter();
    let has_all = pattern.split('/').filter(|it| !it.is_empty()).all(|wanted| {
        let Some(segment) = segments.next() else { return false };
        let Some((_, suffix)) = wanted.split_once('}') else {
            return segment.eq_ignore_ascii_case(wanted);
        };
        let end = segment.get(segment.len().saturating_sub(suffix.len())..);
        end.is_some_and(|end| end.eq_ignore_ascii_case(suffix))
    });
    has_all && (pattern.contains("{*") || segments.next().is_none())
}
