//! Finds the operations that share a lookup.
//!
//! Suppose that a payment and its refund both ask whether order 7 is paid. "Yes" does not show that
//! the refund has run, and "no" may mean that it has.

use super::{LookupRequest, Placeholder, Reconcile, Template};
use crate::config::{OperationSettings, Policy, Route};

/// Stands for any value of a request in a [`Signature`].
const ANY_VALUE: &str = "{value}";

/// A lookup's request as texts that can be compared. `{random}` is left out of both.
#[derive(Debug, PartialEq)]
pub(super) struct Signature {
    /// With the field that each value comes from.
    exact: String,
    /// As the API sees it, which cannot tell an order number from a body from one in a path.
    received: String,
}

impl Signature {
    pub(super) fn new(request: &LookupRequest, route: Option<&Route>) -> Self {
        let exact = |placeholder: &Placeholder| format!("{{{placeholder:?}}}");
        let literal_at = |position: usize| {
            route?.path().split('/').nth(position).filter(|segment| !segment.starts_with('{'))
        };
        let received = |placeholder: &Placeholder| match placeholder {
            Placeholder::Reference(_) => ANY_VALUE.to_owned(),
            Placeholder::PathSegment(at) => literal_at(*at).unwrap_or(ANY_VALUE).to_owned(),
            other => exact(other),
        };
        Self { exact: text(request, exact), received: text(request, received) }
    }
}

fn text(request: &LookupRequest, value: impl Fn(&Placeholder) -> String) -> String {
    let fill = |template: &Template| template.render(|it, _| Ok(value(it))).unwrap_or_default();
    let random = value(&Placeholder::Random);
    let is_only_random = |pair: &str| pair.split_once('=').map_or(pair, |it| it.1) == random;

    let url = fill(&request.url);
    let (path, query) = url.split_once('?').unwrap_or((&url, ""));
    let pairs = query.split('&').filter(|pair| !pair.is_empty() && !is_only_random(pair));
    let query = Vec::from_iter(pairs);
    let headers = Vec::from_iter(request.headers.iter().map(|(name, it)| (name, fill(it))));
    let body = request.body.as_ref().map(fill);
    format!("{} {path} {query:?} {headers:?} {body:?}", request.method).replace(&random, "")
}

/// The other operations that ask the API the same question, wherever they take its values from.
pub(super) fn sharers<'a>(
    policy: &'a Policy,
    operation: &'a OperationSettings,
    lookup: &'a Reconcile,
) -> impl Iterator<Item = &'a OperationSettings> {
    others(policy, operation, |other| {
        other.signature.received == lookup.signature.received && other.found == lookup.found
    })
}

/// The other operations that send the same lookup for the same values. The position of a path
/// segment may select each one's own literal.
pub(super) fn twins<'a>(
    policy: &'a Policy,
    operation: &'a OperationSettings,
    lookup: &'a Reconcile,
) -> impl Iterator<Item = &'a OperationSettings> {
    let uses_position =
        lookup.request.placeholders().any(|it| matches!(it, Placeholder::PathSegment(_)));
    others(policy, operation, move |other| {
        !uses_position
            && other.signature.exact == lookup.signature.exact
            && other.found == lookup.found
    })
}

fn others<'a>(
    policy: &'a Policy,
    operation: &'a OperationSettings,
    is_same: impl Fn(&Reconcile) -> bool,
) -> impl Iterator<Item = &'a OperationSettings> {
    policy.listed().filter(move |other| {
        other.name != operation.name && other.reconcile.as_deref().is_some_and(&is_same)
    })
}
