//! Notices a request that the API may route to an operation whose key fields were not read.

use std::cell::LazyCell;

use super::{Coverage, EntryPoint, Reason, Routed};
use crate::config::OperationSettings;
use crate::service::field_key::UnreadKey;

impl Routed<'_> {
    /// A servlet container serves `/orders;v=1` as `/orders`, but another API may have two routes
    /// there. Case and slashes matter only until the cluster has merged spellings.
    pub(super) fn misspelled_route(&self, coverage: Coverage) -> Option<UnreadKey> {
        let Self { entry, policy, route, head, path } = *self;
        let passes = matches!(coverage, Coverage::Unprotected(it) if it != Reason::Observed);
        if !passes || route.listed || entry == EntryPoint::Middleware {
            return None;
        }
        let reads_fields = |it: &&OperationSettings| {
            let has_fields = !(it.keys.client.is_empty() && it.keys.natural.is_empty());
            has_fields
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
