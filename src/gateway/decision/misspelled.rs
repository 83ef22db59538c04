//! Notices a request that the API may route to another operation than the policy does.

use std::cell::LazyCell;

use super::{Coverage, EntryPoint, Reason, Routed};
use crate::config::{Isolate, OperationSettings, RequestPath, Route};
use crate::problem::Problem;
use crate::service::field_key::UnreadKey;
use crate::service::naming::key::brings_key;

impl Routed<'_> {
    /// Rejects `/pay;v=1` if it would lack the protection of `/pay`, whose handler a servlet
    /// container calls for both. They cannot share records, because other APIs tell them apart.
    pub(super) fn refuse_escaping_parameter(&self, coverage: Coverage) -> Result<(), Problem> {
        let Self { entry, policy, route, head, path } = *self;
        if !path.contains(';') || entry == EntryPoint::Middleware {
            return Ok(());
        }
        let is_declared = route.settings.routes().any(|listed| listed.path().contains(';'));
        let bare_path = format!("/{}", bare_segments(path).join("/"));
        let bare = policy.matching_request(&head.method, &bare_path, &head.headers);
        if is_declared || !bare.listed || bare.name == route.name {
            return Ok(());
        }

        let settings = bare.settings;
        let has_key = brings_key(&head.headers, &settings.headers);
        let loses_protection = coverage != Coverage::Protected || settings.separates_callers();
        if has_key && loses_protection && !settings.is_exempt && self.enforces(settings) {
            return Err(Problem::invalid("this operation's path must have no \";\" parameter"));
        }
        Ok(())
    }

    /// Rejects `/v1%2Fpay` and `/v1\pay` if they would lack the protection of `/v1/pay`. WSGI and
    /// ASGI servers decode a path before it is routed, and JavaScript's `URL` reads `\` as `/`.
    /// Other APIs take both for part of a segment, so the paths cannot share records.
    pub(super) fn refuse_disguised_slash(&self, coverage: Coverage) -> Result<(), Problem> {
        let Self { entry, policy, route, head, path } = *self;
        if !path.contains(['%', '\\']) || entry == EntryPoint::Middleware {
            return Ok(());
        }
        let plain_path = path.replace("%2F", "/").replace("%2f", "/").replace('\\', "/");
        if plain_path == path {
            return Ok(());
        }
        let plain = policy.matching_in(route.service, &head.method, &plain_path);
        let settings = plain.settings;
        if plain.name == route.name || settings.is_exempt || !self.enforces(settings) {
            return Ok(());
        }

        // `/files/a%2Fb` belongs to `/files/{name}`, even if a catch-all would match `/files/a/b`.
        let precedence = |operation: &OperationSettings, path: &str| {
            let path = RequestPath::new(path);
            let routes = operation.routes().filter(|listed| listed.may_be_of(&head.method, &path));
            routes.map(Route::precedence).max()
        };
        let is_more_specific = precedence(settings, &plain_path) > precedence(route.settings, path);

        let reads_fields = !(settings.keys.client.is_empty() && settings.keys.natural.is_empty());
        let may_have_key = reads_fields || brings_key(&head.headers, &settings.headers);
        let loses_protection =
            coverage != Coverage::Protected || protects_more(settings, route.settings);
        if is_more_specific && may_have_key && loses_protection {
            return Err(Problem::invalid(
                "this operation's path must have plain slashes, not \"%2F\" or backslashes",
            ));
        }
        Ok(())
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

/// The segments of `path` that are not empty, without their `;` parameters.
fn bare_segments(path: &str) -> Vec<&str> {
    let segments = path.split('/').filter_map(|segment| segment.split(';').next());
    segments.filter(|segment| !segment.is_empty()).collect()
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
